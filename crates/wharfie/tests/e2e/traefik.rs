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
