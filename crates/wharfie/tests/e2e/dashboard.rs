//! The dashboard without a browser: who gets in, and what each role gets.

use anyhow::ensure;
use wharfie_lab::Request;

use crate::cluster::{Cluster, Node};
use crate::stack::wait_until;

const SHOP: &str = "services:
  web:
    image: busybox
    command: sleep 1000
    stop_grace_period: 0s
    environment: {PASSWORD: value-of-a-variable}
    secrets: [key]
    volumes: [data:/data]
volumes: {data: }
secrets: {key: {environment: KEY}}
";
const PAGES: &str = "stacks containers nodes networks names routes jobs secrets volumes images git problems add-repository backups \
    volume?stack=shop&volume=shop_data stack?stack=shop \
    service?stack=shop&service=web history?stack=shop editor?stack=shop logs?stack=shop task?node=h1&container=shop-web-1 node?node=h1";
const PASSWORD: &str = "correct horse battery";

/// A session on the loopback of a node.
#[derive(Default)]
pub(crate) struct Session {
    key: String,
}

impl Session {
    fn send(&self, node: &Node, request: Request) -> wharfie_lab::Response {
        let request = request.header("X-Wharfie-Key", &self.key);
        wait_until(|| node.host.machine().http("http://127.0.0.1:7701", &request))
    }

    fn get(&self, node: &Node, page: &str) -> (u16, String) {
        let response = self.send(node, Request::get(&format!("/ui/{page}")));
        (response.status, response.text())
    }

    #[track_caller]
    pub(crate) fn posts(&self, node: &Node, action: &str, form: &str, expected: &str) -> String {
        let answer = self
            .send(
                node,
                Request::new("POST", &format!("/ui/{action}")).body(form),
            )
            .text();
        assert!(answer.contains(expected), "{action} {form}: {answer}");
        answer
    }

    pub(crate) fn of_root(node: &Node) -> Self {
        let link = node.ok("dashboard").stdout;
        let (_, secret) = link.trim().split_once('#').unwrap();
        Self::log_in(node, &format!("link={secret}")).unwrap()
    }

    fn log_in(node: &Node, form: &str) -> Result<Self, String> {
        let response = Self::default().send(node, Request::new("POST", "/ui/login").body(form));
        // Browsers would send a cookie to the containers on other ports too.
        assert_eq!(response.header("set-cookie"), None);
        if !response.text().starts_with("event: key") {
            return Err(response.text());
        }
        Ok(Self {
            key: response.text().split('"').nth(1).unwrap().to_owned(),
        })
    }
}

/// For a user who sees the stack `shop`, and may not change it.
fn refuses_data_git_and_receivers(h1: &Node, user: &Session, reason: &str, snapshot: &str) {
    let (status, page) = user.get(h1, "volume?stack=shop&volume=shop_data");
    let main = page.split("<main").nth(1).unwrap();
    assert!(
        status == 200 && main.contains(snapshot) && !main.contains("<button"),
        "{main}"
    );
    let (status, page) = user.get(h1, "problems");
    assert!(status == 200 && !page.contains("pager"), "{page}");
    let form = format!(
        "stack=shop&service=web&volume=shop_data&snapshot={snapshot}&to=h1&do=redeploy&variables=A=b\
         &url=git://127.0.0.1/repo&receiver=pager&seconds=60&confirmed=yes"
    );
    let of_receivers = if reason.contains("viewer") {
        reason
    } else {
        "no receiver"
    };
    for (actions, expected) in [
        (
            "snapshot backup verify restore remove-snapshot update check-updates ack",
            reason,
        ),
        (
            "git add-repository repository variables remove-repository",
            reason,
        ),
        ("move setup-backups", "only admins"),
        ("mute unmute test-receiver remove-receiver", of_receivers),
    ] {
        for action in actions.split(' ') {
            user.posts(h1, action, &form, expected);
        }
    }
}

#[test]
fn nobody_gets_in_without_a_link_and_roles_hold() {
    let Some(cluster) = Cluster::standalone(1, "shop", SHOP) else {
        return;
    };
    let h1 = cluster.node(1);
    h1.write(".env", "KEY=content-of-a-secret");
    h1.ok("up -d");
    let outside = || {
        h1.host
            .machine()
            .http_get(&format!("http://{}:7701/ui/", h1.host.address()))
    };
    assert!(
        h1.host
            .machine()
            .http_get("http://127.0.0.1:7701/ui/")
            .is_err()
    );

    let link = h1.ok("dashboard");
    link.says(["http://127.0.0.1:7701/ui/login#", "ssh -L"]);
    assert!(outside().is_err());
    assert_eq!(Session::default().get(h1, "").0, 403);
    let form = format!("link={}", link.stdout.trim().split('#').nth(1).unwrap());
    let root = Session::log_in(h1, &form).unwrap();
    assert!(
        Session::log_in(h1, &form)
            .err()
            .unwrap()
            .contains("used already")
    );
    let policy = root
        .send(h1, Request::get("/ui/"))
        .header("content-security-policy")
        .unwrap()
        .to_owned();
    assert!(
        policy.starts_with("default-src 'none'") && !policy.contains("unsafe"),
        "{policy}"
    );

    // Pages show no values. Without the key there is only the loader, and a key is no token.
    for page in PAGES.split(' ') {
        let (status, html) = root.get(h1, page);
        assert!(
            status == 200 && !html.contains("value-of-a-variable"),
            "{page}: {status} {html}"
        );
    }
    for accepted in ["text/html", "text/event-stream"] {
        let request = Request::get("/ui/stacks").header("Accept", accepted);
        let page = h1
            .host
            .machine()
            .http("http://127.0.0.1:7701", &request)
            .unwrap()
            .text();
        assert!(
            page.contains("id=\"loader\"") && !page.contains("shop"),
            "{page}"
        );
    }
    Session::default().posts(h1, "source", "stack=shop", "session has ended");
    assert_eq!(root.send(h1, Request::get("/v1/stacks")).status, 307);

    // The editor shows what the command line has brought up, and that deploys as it is.
    let editor = root.posts(h1, "source", "stack=shop", "value-of-a-variable");
    assert!(!editor.contains("content-of-a-secret"), "{editor}");
    let file = editor
        .split("keys-hint\\\">")
        .nth(1)
        .unwrap()
        .split("</textarea>")
        .next()
        .unwrap()
        .replace("\\n", "%0A")
        .replace("&quot;", "%22");
    root.posts(
        h1,
        "check",
        &format!("stack=shop&revision=1&source={file}"),
        "Nothing to do",
    );
    root.posts(
        h1,
        "check",
        "stack=new&source=services: {a: {image: absent}}",
        "pull image absent for a",
    );
    let external = "stack=new&source={services: {a: {image: busybox, secrets: [typed]}}, secrets: {typed: {external: true}}}";
    root.posts(h1, "check", external, "wharfie secret create");
    root.posts(h1, "create-secret", "name=typed&content=", "no content");
    root.posts(
        h1,
        "create-secret",
        "name=typed&content=sesame",
        "is stored",
    );
    root.posts(h1, "check", external, "create container new-a-1");
    root.posts(
        h1,
        "scale",
        "stack=shop&service=web&replicas=2",
        "create container shop-web-2",
    );
    root.posts(
        h1,
        "scale",
        "stack=shop&service=web&replicas=2&confirmed=yes&revision=1",
        "Done.",
    );
    assert_eq!(
        h1.ok("exec -T --index 2 web cat /run/secrets/key").stdout,
        "content-of-a-secret"
    );
    root.posts(
        h1,
        "deploy",
        &format!("stack=shop&revision=1&source={file}"),
        "was changed since",
    );

    h1.write("password", &format!("\u{feff}{PASSWORD}\r\n"));
    h1.write("short", "short");
    let set_password = |user: &str, file: &str| {
        h1.program(
            "sh",
            [
                "-c",
                &format!("{} user password {user} <{file}", h1.program),
            ],
        )
    };
    for (user, role) in [("ada", "operator"), ("eve", "viewer")] {
        h1.ok(["user", "add", user, "--role", role]);
        set_password(user, "password").has_code(0);
    }
    set_password("ada", "short")
        .has_code(2)
        .says(["at least 12 characters"]);
    wait_until(|| {
        ensure!(outside()?.0 == 307);
        Ok(())
    });
    let [ada, eve] = ["Ada", "eve"]
        .map(|user| Session::log_in(h1, &format!("user={user}&password={PASSWORD}")).unwrap());
    let snapshot = h1.ok("volume snapshot data").stdout;
    h1.ok("notify add pager -- true");
    let task = "node=h1&container=shop-web-1";
    for user in [&ada, &eve] {
        assert!(
            !user
                .posts(h1, "inspect", task, "PASSWORD")
                .contains("value-of-a-variable")
        );
        assert!(!user.get(h1, "stack?stack=shop").1.contains("Restart"));
        assert_eq!(
            ["users", "audit", "backups"].map(|page| user.get(h1, page).0),
            [403; 3]
        );
        let reason = if std::ptr::eq(user, &ada) {
            "belong to ada"
        } else {
            "is a viewer"
        };
        for action in [
            "source", "diff", "stop", "down", "undo", "terminal", "download",
        ] {
            let object = if matches!(action, "terminal" | "download") {
                task
            } else {
                "stack=shop"
            };
            let expected = if action == "download" {
                "did not work"
            } else {
                reason
            };
            user.posts(
                h1,
                action,
                &format!("{object}&path=/etc/hostname&confirmed=yes"),
                expected,
            );
        }
        refuses_data_git_and_receivers(h1, user, reason, snapshot.trim());
        user.posts(h1, "drain", "node=h1&confirmed=yes", "only admins");
        user.posts(
            h1,
            "add-user",
            &format!("user=x&role=admin&password={PASSWORD}"),
            "only admins",
        );
    }
    eve.posts(h1, "create-secret", "name=mine&content=x", "is a viewer");
    ada.posts(
        h1,
        "deploy",
        "stack=own&source=services: {a: {image: busybox, privileged: true}}",
        "services.a.privileged",
    );
    ada.posts(
        h1,
        "check",
        "stack=own&source=services: {a: {image: busybox, env_file: /etc/passwd}}",
        "not found",
    );
    ada.posts(h1, "deploy", "stack=own&source={services: {a: {image: busybox, command: sleep 1000, stop_grace_period: 0s, volumes: [data:/data]}}, volumes: {data: }}", "Done.");
    ada.posts(
        h1,
        "snapshot",
        "stack=own&volume=own_data&confirmed=yes",
        "Done.",
    );
    wait_until(|| {
        let page = ada.get(h1, "volume?stack=own&volume=own_data").1;
        ensure!(
            page.contains("Restore") && page.contains("<dd>0B"),
            "{page}"
        );
        Ok(())
    });
    assert_eq!(
        [&ada, &eve].map(|user| user.get(h1, "containers").1.contains("own-a-1")),
        [true, false]
    );
    // An admin's visit has left answers about the volume in the agent.
    h1.ok("owner set shop --private");
    assert_eq!(eve.get(h1, "volume?stack=shop&volume=shop_data").0, 404);
    assert!(root.get(h1, "audit?q=ada").1.contains("stack up"));

    // A session outlives the agent, and ends with its token, with a new password, and on request.
    let token = h1.ok("token create eve").stdout;
    let of_token = Session::log_in(h1, &format!("token={}", token.trim())).unwrap();
    h1.kill_agent();
    h1.start_agent();
    assert_eq!(
        [&root, &ada, &of_token].map(|session| session.get(h1, "").0),
        [200; 3]
    );
    h1.ok([
        "token",
        "revoke",
        h1.ok("token ls --format json").json()[0]["id"]
            .as_str()
            .unwrap(),
    ]);
    set_password("ada", "password").has_code(0);
    assert_eq!(
        [&of_token, &ada, &eve].map(|session| session.get(h1, "").0),
        [403, 403, 200]
    );
    eve.posts(h1, "logout", "", "event: key");
    assert_eq!(
        [&eve, &root].map(|session| session.get(h1, "").0),
        [403, 200]
    );
    h1.ok("dashboard --log-out-all");
    assert_eq!(root.get(h1, "").0, 403);

    // The count begins again each minute.
    let mut guesses = (0..21).map(|_| {
        Session::log_in(h1, "user=ada&password=guess")
            .err()
            .unwrap()
    });
    assert!(guesses.any(|answer| answer.contains("many wrong passwords")));
}
