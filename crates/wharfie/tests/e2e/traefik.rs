//! A published compose file with Traefik's labels runs unchanged on three hosts, with the real Traefik in it. Every
//! node's proxy gives the same answers as that Traefik.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use wharfie_lab::Request;

use crate::cluster::{Cluster, Node};
use crate::echo::http_echo_service;
use crate::stack::wait_until;

/// The file, below the corpus. Its service `frontend` is Traefik at port 80, and `backend` has the route for `/`.
const PUBLISHED: &str = "awesome-compose/traefik-golang/compose.yaml";
/// Stand-ins for its images.
const FRONTEND: &str = r#"FROM busybox
ENTRYPOINT ["/traefik", "--global.checknewversion=false", "--global.sendanonymoususage=false"]
"#;
const BACKEND: &str = r#"FROM busybox
CMD ["sh", "-c", "mkdir -p /w; echo backend >/w/index.html; exec httpd -f -h /w"]
"#;

/// A second file. It gives Traefik its program and the socket of the lab's Engine, and keeps all tasks on the one host
/// that Traefik sees. Its own services have the labels that most files use.
const MORE: &str = concat!(
    http_echo_service!("echo front >/w/index.html; exec httpd -f -h /w"),
    r#"  deploy: &here {placement: {constraints: [node.hostname == h1]}}
services:
  frontend: {deploy: *here, volumes: ["$SOCKET:/var/run/docker.sock", "$TRAEFIK:/traefik:ro"]}
  backend: {deploy: *here}
  ill:
    <<: *serve
    labels:
      traefik.enable: 'true'
      traefik.http.routers.ill.rule: Host(`ill.example.org`)
      traefik.http.services.ill.loadbalancer.server.port: '80'
      traefik.http.services.ill.loadbalancer.healthcheck.path: /missing
      traefik.http.services.ill.loadbalancer.healthcheck.interval: 2s
      traefik.http.services.ill.loadbalancer.healthcheck.timeout: 1s
  shop:
    <<: *serve
    hostname: shop
    labels:
      traefik.enable: 'true'
      traefik.http.routers.shop.rule: Host(`shop.example.org`) && PathPrefix(`/api`)
      traefik.http.routers.shop.middlewares: strip,mark
      traefik.http.routers.admin.rule: Host(`shop.example.org`) && PathPrefix(`/api/admin`)
      traefik.http.routers.admin.middlewares: guard,strip
      traefik.http.routers.old.rule: Host(`old.example.org`) || HostRegexp(`^old[0-9]+\.example\.org$$`)
      traefik.http.routers.old.middlewares: move
      traefik.http.routers.secure.rule: Host(`secure.example.org`)
      traefik.http.routers.secure.middlewares: tls
      traefik.http.routers.header.rule: Header(`X-Beta`, `yes`) && !Method(`POST`)
      traefik.http.routers.header.middlewares: prefix
      traefik.http.middlewares.strip.stripprefix.prefixes: /api
      traefik.http.middlewares.mark.headers.customresponseheaders.X-Shop: open
      traefik.http.middlewares.guard.basicauth.users: 'ann:$$apr1$$H6uskkkW$$IgXLP6ewTrSuBkTrqE8wj/'
      traefik.http.middlewares.move.redirectregex.regex: ^http://old[^/]*/(.*)
      traefik.http.middlewares.move.redirectregex.replacement: http://shop.example.org/api/$${1}
      traefik.http.middlewares.tls.redirectscheme.scheme: https
      traefik.http.middlewares.tls.redirectscheme.permanent: 'true'
      traefik.http.middlewares.prefix.addprefix.prefix: /cgi-bin
      traefik.http.services.shop.loadbalancer.server.port: '80'
      traefik.http.services.shop.loadbalancer.sticky.cookie.name: task
      traefik.http.services.shop.loadbalancer.sticky.cookie.secure: 'true'
      traefik.http.services.shop.loadbalancer.sticky.cookie.samesite: lax
  hidden: {<<: *serve, expose: [80], labels: {traefik.http.routers.hidden.rule: Host(`hidden.example.org`)}}
"#
);

/// Method, host, path and one header.
const REQUESTS: [(&str, &str, &str, (&str, &str)); 18] = [
    ("GET", "any.example.org", "/", ("", "")),
    ("GET", "any.example.org", "/other", ("", "")),
    ("GET", "hidden.example.org", "/cgi-bin/who", ("", "")),
    ("GET", "shop.example.org", "/api/cgi-bin/who", ("", "")),
    (
        "GET",
        "SHOP.example.org:80",
        "/api/cgi-bin/who?x=1",
        ("", ""),
    ),
    ("GET", "shop.example.org", "/apis", ("", "")),
    ("GET", "shop.example.org", "/api/missing", ("", "")),
    ("GET", "shop.example.org", "/other", ("", "")),
    ("GET", "shop.example.org", "/api/admin", ("", "")),
    (
        "GET",
        "shop.example.org",
        "/api/admin",
        ("Authorization", "Basic YW5uOndyb25n"),
    ),
    (
        "GET",
        "shop.example.org",
        "/api/admin",
        ("Authorization", "Basic YW5uOnRlc3Q="),
    ),
    ("GET", "old.example.org", "/a/b?c=d", ("", "")),
    ("GET", "ill.example.org", "/cgi-bin/who", ("", "")),
    ("GET", "old7.example.org", "/", ("", "")),
    ("GET", "secure.example.org", "/x?y", ("", "")),
    ("GET", "beta.example.org", "/who", ("X-Beta", "yes")),
    ("GET", "beta.example.org", "/who", ("X-Beta", "no")),
    ("POST", "beta.example.org", "/who", ("X-Beta", "yes")),
];

/// The parts of an answer that Traefik and Wharfie decide on.
type Answer = (u16, BTreeMap<&'static str, String>, String);

fn ask(node: &Node, port: u16, asked: (&str, &str, &str, (&str, &str))) -> Result<Answer> {
    let (method, host, path, (name, value)) = asked;
    let mut request = Request::new(method, path).header("Host", host);
    if !name.is_empty() {
        request = request.header(name, value);
    }
    let url = format!("http://{}:{port}", node.host.address());
    let response = node.host.machine().http(&url, &request)?;
    let kept = ["location", "x-shop", "www-authenticate"];
    let kept = kept.into_iter().filter_map(|name| {
        let value = response.header(name)?;
        // The realm is a text for people.
        let value = value.split(" realm").next().unwrap_or_default();
        Some((name, value.to_owned()))
    });
    let cookie = response.header("set-cookie").map(|cookie| {
        // The value identifies the task in a way of their own.
        let name = cookie.split('=').take(1);
        let mut parts: Vec<&str> = name.chain(cookie.split("; ").skip(1)).collect();
        parts.sort_unstable();
        ("set-cookie", parts.join(" "))
    });
    let text = match response.status {
        // Without the address of the proxy.
        200 => response
            .text()
            .split_whitespace()
            .last()
            .unwrap_or_default()
            .to_owned(),
        // Everybody describes errors in other words.
        _ => String::new(),
    };
    Ok((response.status, kept.chain(cookie).collect(), text))
}

/// The path in a variable, or else one relative to the checkout.
fn path_of(variable: &str, default: &str) -> PathBuf {
    let checkout = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let path = std::env::var_os(variable).map_or_else(|| checkout.join(default), PathBuf::from);
    path.canonicalize()
        .unwrap_or_else(|e| panic!("{}: {e}; set {variable}", path.display()))
}

#[test]
#[ignore = "make test-ingress"]
fn labels_mean_what_they_mean_to_traefik() {
    let traefik = path_of("WHARFIE_TRAEFIK", "target/peers/bin/traefik");
    let published = path_of("WHARFIE_CORPUS", "../shared/corpus").join(PUBLISHED);
    let Some(cluster) = Cluster::new(3, "labelled", &std::fs::read_to_string(published).unwrap())
    else {
        return;
    };
    let h1 = cluster.node(1);
    h1.write("backend/Dockerfile", BACKEND);
    h1.write("images/Dockerfile", FRONTEND);
    h1.write(
        "images/compose.yaml",
        "services: {frontend: {build: ., image: 'traefik:2.6'}}",
    );
    h1.ok("-f images/compose.yaml build");
    h1.write("compose.override.yaml", MORE);
    let socket = h1.host.engine().socket();
    h1.write(
        ".env",
        &format!("SOCKET={}\nTRAEFIK={}", socket.display(), traefik.display()),
    );
    let config = h1.ok("config").stdout;
    assert!(!config.contains("source: /var/run/docker.sock"), "{config}");
    h1.ok("ingress init --http 8080 --labels traefik");
    h1.ok("plan")
        .says(["traefik.http.routers.hidden.rule", "traefik.enable=true"]);
    h1.ok("up -d");
    let answers = |node: &Node, port: u16, request, expected: u16| {
        wait_until(|| {
            let answer = ask(node, port, request)?;
            ensure!(
                answer.0 == expected,
                "{request:?} at {}:{port}: {answer:?}",
                node.name()
            );
            Ok(())
        });
    };
    let (backend, hidden, shop, ill) = (REQUESTS[0], REQUESTS[2], REQUESTS[3], REQUESTS[12]);
    for (node, port) in cluster.nodes().iter().map(|n| (n, 8080)).chain([(h1, 80)]) {
        for (request, status) in [(backend, 200), (shop, 200), (ill, 503), (hidden, 404)] {
            answers(node, port, request, status);
        }
    }
    for request in REQUESTS {
        let theirs = ask(h1, 80, request).unwrap();
        for node in cluster.nodes() {
            let own = ask(node, 8080, request).unwrap();
            assert_eq!(
                own,
                theirs,
                "{request:?}: Wharfie on {}, Traefik",
                node.name()
            );
        }
    }
    h1.ok("ingress init --exposed-by-default true");
    answers(cluster.node(2), 8080, hidden, 200);
}

/// Services with generated routers, each for hosts of its own. Some routers have a label that Wharfie or Traefik does not know.
fn generated_services(count: usize) -> String {
    // A fixed sequence, so that a failure can be repeated.
    let mut state = 39_u64;
    let mut pick = |choices: &[&'static str]| {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        choices[(state >> 33) as usize % choices.len()]
    };
    let mut text = String::new();
    for n in 0..count {
        let mut labels = vec![
            format!("services.s{n}.loadbalancer.server.port: '80'"),
            format!(
                "middlewares.login{n}.basicauth.users: 'ann:$$apr1$$H6uskkkW$$IgXLP6ewTrSuBkTrqE8wj/'"
            ),
            format!("middlewares.lan{n}.ipallowlist.sourcerange: 192.0.2.0/24"),
            format!("middlewares.tls{n}.redirectscheme.scheme: https"),
            format!(
                "middlewares.digest{n}.digestauth.users: 'ann:traefik:00000000000000000000000000000000'"
            ),
            format!("middlewares.root{n}.replacepath.path: /"),
        ];
        for (r, path) in GENERATED_PATHS.iter().enumerate() {
            let router = format!("routers.r{n}x{r}");
            let more = pick(&[
                "",
                "",
                "",
                "",
                "",
                "",
                " && Method(`GET`)",
                " && !QueryRegexp(`a`, `b`)",
            ]);
            labels.push(format!(
                "{router}.rule: 'Host(`g{n}.lan`) && PathPrefix(`{path}`){more}'"
            ));
            let middleware = pick(&[
                "root", "root", "root", "login", "lan", "tls", "digest", "missing",
            ]);
            let key = if pick(&["", "", "", "", "", "", "", "", "", "", "", "x"]).is_empty() {
                "middlewares"
            } else {
                "middleware"
            };
            labels.push(format!("{router}.{key}: {middleware}{n},root{n}"));
            let priority = pick(&["0", "0", "0", "1", "20"]);
            labels.extend((priority != "0").then(|| format!("{router}.priority: '{priority}{r}'")));
        }
        let labels = labels.join("\n      traefik.http.");
        text += &format!(
            "  s{n}:\n    <<: *serve\n    labels:\n      traefik.enable: 'true'\n      traefik.http.{labels}\n"
        );
    }
    text
}

const GENERATED_PATHS: [&str; 3] = ["/", "/admin", "/admin/open"];

#[test]
#[ignore = "make test-ingress"]
fn generated_labels_open_nothing_that_traefik_refuses() {
    const COUNT: usize = 40;
    let traefik = path_of("WHARFIE_TRAEFIK", "target/peers/bin/traefik");
    let Some(cluster) = Cluster::new(1, "generated", "") else {
        return;
    };
    let h1 = cluster.node(1);
    let mounts = format!(
        "['{}:/var/run/docker.sock', '{}:/traefik:ro']",
        h1.host.engine().socket().display(),
        traefik.display()
    );
    let flags = "--global.checknewversion=false --global.sendanonymoususage=false --providers.docker --providers.docker.exposedbydefault=false";
    let compose = format!(
        "x-serve: &serve {{image: busybox, init: true, command: sh -c 'mkdir /w; echo page >/w/index.html; exec httpd -f -h /w'}}\nservices:\n\
         {}  last: {{<<: *serve, expose: [80], labels: {{traefik.enable: 'true', traefik.http.routers.last.rule: Host(`last.lan`)}}}}\n  \
         traefik: {{image: busybox, profiles: [later], command: /traefik {flags}, ports: ['80:80'], volumes: {mounts}}}\n",
        generated_services(COUNT)
    );
    h1.write("compose.yaml", &compose);
    h1.ok("ingress init --http 8080 --https 0 --labels traefik");
    h1.ok("up -d");
    // Traefik then reads all containers at once.
    h1.ok("up -d traefik");
    let status =
        |port, host: &str, path| anyhow::Ok(ask(h1, port, ("GET", host, path, ("", "")))?.0);
    wait_until(|| {
        ensure!([status(80, "last.lan", "/")?, status(8080, "last.lan", "/")?] == [200, 200]);
        Ok(())
    });
    let routes = h1.ok("ingress ls");
    let mut counts: BTreeMap<(u16, u16), usize> = BTreeMap::new();
    for host in (0..COUNT).map(|n| format!("g{n}.lan")) {
        let service = format!("generated/s{}:", &host[1..host.len() - 4]);
        let is_understood = !routes.stderr.contains(&service);
        for path in GENERATED_PATHS {
            let both: Result<_> =
                status(80, &host, path).and_then(|theirs| Ok((theirs, status(8080, &host, path)?)));
            let (theirs, own) = both.unwrap();
            *counts.entry((theirs, own)).or_default() += 1;
            // Traefik drops all routers of a container with a misspelt label. Wharfie closes the one that has it.
            let is_dropped = theirs == 404 && !is_understood;
            assert!(
                own == theirs || (own == 503 && !is_understood) || is_dropped,
                "{host}{path}: Traefik {theirs}, Wharfie {own}\n{compose}"
            );
        }
    }
    println!("requests by the status of Traefik and of Wharfie: {counts:?}");
    for status in [200, 401, 403, 302] {
        assert!(counts.contains_key(&(status, status)), "{counts:?}");
    }
}
