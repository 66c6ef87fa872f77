//! Every route, on every kind of object, as admin, owner, other operator and viewer. The objects have marks in them, and each
//! mark has an audience. The rules stand here a second time, so that a wrong one in the table of routes is found.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;
use wharfie_api::routes::{self, Answer as Form, Method, RouteSpec};

use crate::cluster::{Cluster, Node};
use crate::delivery::Repository;
use crate::stack::{agent_env, text, wait_until};
use crate::user::{Answer, User};

/// The users who get past the check of a route. Admins always do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Rule {
    Everybody,
    Operators,
    /// Users who see the stack.
    Spectators,
    Owner,
    Admins,
}

/// The actions of the routes, with hyphens.
const RULES: [(Rule, &str); 5] = [
    (
        Rule::Everybody,
        "agent-info api-describe director-status discover events git-ls git-webhook identity-configuration identity-keys
         image-outdated ingress-ca ingress-check ingress-ls job-alarms job-ls lost-ls metrics network-ls node-connect node-ls
         owner-ls secret-ls stack-ls status template-ls token-ls token-revoke usage usage-history volume-ls volume-snapshots
         volume-status whoami ingress-traffic endpoint-ls env-names",
    ),
    (
        Rule::Operators,
        "ack audit-exec image-claim image-fetch image-refresh notify-add notify-ls notify-mute notify-rm notify-test",
    ),
    (
        Rule::Spectators,
        "image-kept job-history job-logs owner-inspect rollout-status stack-failures stack-history stack-inspect stack-previous",
    ),
    (
        Rule::Owner,
        "bundle-check bundle-put forward git-add git-change git-logs git-output git-plan git-rm git-set git-sync image-check
         image-update job owner-set rollout secret-history secret-prepare secret-put secret-rm secret-rollback stack stack-data
         stack-definition stack-encrypt stack-logins stack-placement stack-plan stack-routes volume-accept volume-backup volume-backups
         volume-promote volume-restore volume-snapshot volume-snapshot-rm volume-verify git-inspect env-keep env-ls maintenance-on
         maintenance-off",
    ),
    (
        Rule::Admins,
        "agent-reload agent-stop ambassador-ls ambassador-rm ambassador-set audit backup backup-omissions cluster-requirement
         dashboard-link dashboard-log-out-all director-init director-release director-show director-unpublished dns-add dns-check
         dns-export dns-import dns-ls dns-rm firewall-counters firewall-follow firewall-start image-prune image-rm ingress-add
         ingress-allow ingress-certificates ingress-explain ingress-import ingress-init ingress-release ingress-renew ingress-rm
         ingress-traefik join join-token network-create network-prune network-rm network-rm-local network-trace node-drain
         node-drain-plan node-label node-ping node-request node-rm node-what-if rebalance restore restore-list restore-repository
         secret-only-on secret-recover secret-recovery-key secret-rotate-all secret-rotate-keys socket-create socket-ls socket-rm template-put template-rm
         template-show token-create user-add user-inspect user-ls user-password user-rm user-set volume-backup-take-over
         volume-forget volume-move volume-move-plan volume-restore-backup volume-restore-part volume-rm volume-setup-backups",
    ),
];

fn rule_of(route: &RouteSpec) -> Rule {
    let action = route.action.replace(' ', "-");
    let found = RULES
        .iter()
        .find(|(_, actions)| actions.split_whitespace().any(|known| known == action));
    found
        .unwrap_or_else(|| panic!("{} has no rule in this test: add {action}", route.path))
        .0
}

/// A stack, or a name that is like one.
struct Object {
    name: String,
    is_of_ada: bool,
    is_public: bool,
}

impl Rule {
    fn admits(self, user: &str, object: &Object) -> bool {
        let owns = user == "ada" && object.is_of_ada;
        user == "admin"
            || match self {
                Self::Everybody => true,
                Self::Operators => user != "eve",
                Self::Spectators => owns || object.is_public,
                Self::Owner => owns,
                Self::Admins => false,
            }
    }
}

/// Each mark, with the users who may get it. No log has one of the first three.
const MARKS: [(&str, &[&str]); 4] = [
    ("marksecret", &[]),
    ("markadmins", &["admin"]),
    ("markowners", &["admin", "ada"]),
    ("markprivate", &["admin", "ada"]),
];

/// The marks in a text that a user must not get. A reply may repeat the names in its request.
fn leaks(user: &str, text: &str, request: &str) -> Vec<&'static str> {
    let forbidden = MARKS
        .iter()
        .filter(|(_, audience)| !audience.contains(&user));
    let marks = forbidden.map(|(mark, _)| *mark);
    marks
        .filter(|mark| text.contains(mark) && !request.contains(mark))
        .collect()
}

/// A stack with one of each kind of object. `MARK` stands in all values, and `NAME` in all that every spectator sees.
const STACK: &str = "
services:
  web:
    image: busybox
    init: true
    command: [sh, -c, 'echo NAME; sleep 1000; true', 'redis://:MARK@db']
    stop_grace_period: 0s
    environment: {PASSWORD: MARK}
    labels: {dsn: 'postgres://app:MARK@db', title: NAME}
    secrets: [key]
    configs: [note]
    volumes: ['data:/data']
    x-wharfie:
      ingress:
        - {host: NAME.lan, port: 80, request-headers: {X-Key: MARK}, users: 'a:{SHA}MARK'}
        - {host: login.NAME.lan, port: 80, auth: 'http://proxy:MARK@web/login'}
  task: {image: busybox, command: echo NAME, network_mode: none, environment: {KEY: MARK}, deploy: {mode: replicated-job}}
volumes: {data: {labels: {share: 'smb://app:MARK@nas'}}}
secrets: {key: {environment: KEY}}
configs: {note: {content: MARK}}
";

const FOLLOWED: &str = "
services:
  web: {image: busybox, init: true, command: sleep 1000, stop_grace_period: 0s, network_mode: none, environment: [KEY]}
";

fn plant(h1: &Node, ada: &User, repository: &Repository<'_>) -> Vec<Object> {
    h1.write(".env", "KEY=marksecret");
    for (name, mark) in [
        ("markprivate", "markowners"),
        ("open", "markowners"),
        ("root", "markadmins"),
    ] {
        h1.write(
            "compose.yaml",
            &STACK.replace("NAME", name).replace("MARK", mark),
        );
        let up = ["-p", name, "up", "-d"];
        if name == "root" {
            h1.run(up)
        } else {
            ada.run(up)
        }
        .has_code(0);
        h1.ok(["volume", "snapshot", &format!("{name}_data")]);
        h1.ok(["-p", name, "env", "set", &format!("SPARE={mark}")]);
    }
    std::fs::remove_file(h1.path("compose.yaml")).unwrap();
    ada.run("owner set open --public").has_code(0);
    h1.write("key", "marksecret");
    h1.ok("secret create shared key");
    h1.ok(["notify", "add", "root", "--", "true", "markadmins"]);
    h1.write(
        "template.json",
        r#"{"Image": "busybox", "Env": ["KEY=markadmins"]}"#,
    );
    h1.ok("template put root template.json");

    repository.commit(
        "first",
        &[("compose.yaml", FOLLOWED), ("wiki/compose.yaml", FOLLOWED)],
    );
    repository.git("branch feature");
    h1.write("variables", "KEY=markowners");
    let add = format!("{} --env-file variables", Repository::URL);
    h1.ok("owner set markprivate-git --to bob --private");
    let previews =
        format!("git add markprivate-git {add} --previews feature --preview-env-file variables");
    h1.fails(1, previews.as_str())
        .says(["belongs to bob", "--yes"]);
    h1.ok(format!("{previews} --yes").as_str());
    h1.ok("owner set markprivate-all --to bob --private");
    h1.ok(format!("git add markprivate-all {add} --folders --yes").as_str());
    let preview = wait_until(|| {
        let all = h1.ok("git ls --format json").json_lines();
        let is_preview = |stack: &&serde_json::Value| {
            text(&stack["name"]).contains("feature") && stack["state"] == "deployed"
        };
        all.iter()
            .find(is_preview)
            .map(|stack| text(&stack["name"]))
            .ok_or_else(|| anyhow::anyhow!("{all:?}"))
    });
    // The former owner loses the preview and the folder at once.
    h1.ok("owner set markprivate-git --to ada");
    h1.ok("owner set markprivate-all --to ada");
    h1.fails(1, ["owner", "set", &preview, "--to", "bob"])
        .says(["is a preview"]);
    h1.fails(1, "owner set wiki --to bob")
        .says(["git set markprivate-all --skip-folder wiki"]);
    // The name of a repository without a stack.
    h1.write("variables", "KEY=markadmins");
    h1.fails(1, format!("git add broken {add} --path missing").as_str());

    let of_ada = [
        "markprivate",
        "open",
        "markprivate-git",
        &preview,
        "markprivate-all",
        "wiki",
    ];
    let object = |name: &str| Object {
        name: name.to_owned(),
        is_of_ada: of_ada.contains(&name),
        is_public: name == "open" || !of_ada.contains(&name),
    };
    of_ada
        .into_iter()
        .chain(["root", "broken"])
        .map(object)
        .collect()
}

/// The arguments of curl for a call about an object.
fn request(user: &User, route: &RouteSpec, object: &str) -> Vec<String> {
    let fill = |part| match part {
        "{node}" => "h1",
        "{service}" => "engine",
        "{kind}" => "secret",
        "{name}" if route.path.starts_with("/v1/jobs") => "task",
        _ if part.starts_with('{') => object,
        _ => part,
    };
    let path =
        Vec::from_iter(route.path.split('/').map(fill)).join("/") + &format!("?to={object}/web:80");
    // Enough for the check of any route, and too little for most handlers.
    let definition = json!({"project": {"name": object}});
    let body = match route.action {
        "secret prepare" => json!({"project": definition, "service": "none", "container": "none"}),
        "stack encrypt" | "stack routes" | "stack data" => definition,
        _ => json!({"name": format!("{object}/key")}),
    };
    let token = user.token();
    let body = body.to_string();
    let mut options = vec!["--oauth2-bearer", &token];
    match (route.method, route.answer) {
        (Method::Get, Form::Other("text/event-stream")) => options.push("--head"),
        (Method::Get, _) => {}
        (method, _) => options.extend(["-X", method.as_str(), "--data", &body]),
    }
    user.request(&path, &options)
}

fn is_refusal(answer: &Answer) -> bool {
    // This one comes from a handler, after the route's check.
    let is_about_settings = answer.body.contains("the settings that an admin has made");
    answer.status == 403 && !is_about_settings
        || answer.status == 404 && answer.body.contains("another user")
}

/// Makes each call that `is_chosen`, and describes those that end otherwise than their rule says.
fn call_all(
    user: &User,
    objects: &[Object],
    is_chosen: impl Fn(&RouteSpec, &Object) -> bool,
) -> Vec<String> {
    let pairs = routes::all().flat_map(|route| objects.iter().map(move |object| (route, object)));
    let has_object = |route: &RouteSpec| matches!(rule_of(route), Rule::Spectators | Rule::Owner);
    let calls = pairs.filter(|(route, object)| {
        is_chosen(route, object) && (has_object(route) || object.name == "root")
    });
    let calls = Vec::from_iter(calls);
    let requests = Vec::from_iter(
        calls
            .iter()
            .map(|(route, object)| request(user, route, &object.name)),
    );
    let mut faults = Vec::new();
    for ((route, object), answer) in calls.into_iter().zip(user.send_all(&requests)) {
        let rule = rule_of(route);
        // All users see the names of certificates.
        let lines = answer.body.lines();
        let shown = lines.filter(|line| !line.starts_with("wharfie_certificate_expiry"));
        let marks = leaks(
            user.name,
            &String::from_iter(shown),
            if has_object(route) && is_refusal(&answer) {
                &object.name
            } else {
                ""
            },
        );
        if is_refusal(&answer) == rule.admits(user.name, object) || !marks.is_empty() {
            let body = String::from_iter(answer.body.chars().take(200));
            faults.push(format!(
                "{}: {} of {} ({rule:?}) has {marks:?}: {} {body}",
                user.name, route.action, object.name, answer.status
            ));
        }
    }
    faults
}

/// All that a user gets from the routes of Docker's API that show objects, and from its events.
fn docker_answers(h1: &Node, user: &str, objects: &[Object]) -> BTreeMap<String, String> {
    let socket = h1.ok(["socket", "create", user, "--user", user]).stdout;
    let now = jiff::Timestamp::now().as_second();
    let mut paths = Vec::from_iter(
        [
            "containers/json?all=1",
            "volumes",
            "networks",
            "images/json",
            "system/df",
            "info",
        ]
        .map(str::to_owned),
    );
    paths.push(format!("events?since=1&until={now}"));
    for Object { name, .. } in objects {
        let of_container = ["json", "top", "logs?stdout=1&details=1"];
        paths.extend(of_container.map(|route| format!("containers/{name}-web-1/{route}")));
        paths.extend([
            format!("volumes/{name}_data"),
            format!("networks/{name}_default"),
        ]);
    }
    let ask = |path: String| {
        let answer = h1.program(
            "curl",
            [
                "-sS",
                "--unix-socket",
                socket.trim(),
                &format!("http://docker/{path}"),
            ],
        );
        (path, answer.has_code(0).stdout.clone())
    };
    paths.into_iter().map(ask).collect()
}

#[test]
fn no_route_gives_a_user_more_than_its_rule() {
    let Some(cluster) = Cluster::standalone(1, "unused", "") else {
        return;
    };
    let h1 = cluster.node(1);
    let roles = [
        ("eve", "viewer"),
        ("bob", "operator"),
        ("ada", "operator"),
        ("admin", "admin"),
    ];
    let users = roles.map(|(name, role)| User::add(h1, h1, name, role));
    let mut streams = users
        .each_ref()
        .map(|user| user.curl("/v1/events", &["--oauth2-bearer", &user.token()]));
    let repository = Repository::serve(h1);
    let objects = plant(h1, &users[2], &repository);
    streams[3].says("markprivate");

    let state = || {
        [
            "owner ls",
            "secret ls -q",
            "notify ls",
            "git ls -q",
            "ps -A -q",
        ]
        .map(|list| BTreeSet::from_iter(h1.run(list).stdout.lines().map(str::to_owned)))
    };
    let before = state();
    let mut faults = Vec::new();
    for user in &users {
        // The calls that this user may make, and that change something, come last.
        let is_harmless = |route: &RouteSpec, object: &Object| {
            !route.changes
                || !rule_of(route).admits(user.name, object)
                || matches!(user.name, "eve" | "bob")
        };
        faults.extend(call_all(user, &objects, is_harmless));
        for (path, answer) in docker_answers(h1, user.name, &objects) {
            let marks = leaks(
                user.name,
                &answer,
                if answer.starts_with("{\"message\"") {
                    &path
                } else {
                    ""
                },
            );
            faults.extend(
                marks
                    .iter()
                    .map(|mark| format!("{}: Docker's /{path} has {mark}", user.name)),
            );
        }
    }
    assert_eq!(state(), before);
    // The marks are there for those who may see them.
    users[2]
        .ask("/v1/stacks/open/definition", &[])
        .has_status(200)
        .body
        .find("markowners")
        .unwrap();
    for (user, stream) in users.iter().zip(&streams) {
        let mut events = stream.stdout();
        if user.name == "bob" {
            // He was their owner for a while.
            events = events
                .replace("markprivate-git", "")
                .replace("markprivate-all", "");
        }
        let marks = leaks(user.name, &events, "");
        faults.extend(
            marks
                .iter()
                .map(|mark| format!("{}: the events have {mark}", user.name)),
        );
    }
    for user in &users[2..] {
        let is_left = |route: &RouteSpec, object: &Object| {
            route.changes
                && rule_of(route).admits(user.name, object)
                && route.action != "agent stop"
        };
        faults.extend(call_all(user, &objects, is_left));
    }
    let state_dir = &agent_env(&h1.host)[1].1;
    let audit = ["audit.log", "audit-refused.log"]
        .map(|file| std::fs::read_to_string(state_dir.join(file)).unwrap());
    for log in audit.iter().chain([&h1.log()]) {
        faults.extend(
            log.lines()
                .filter(|line| !leaks("nobody", line, "markprivate").is_empty())
                .map(str::to_owned),
        );
    }
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}
