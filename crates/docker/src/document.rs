//! The table of routes in `docs/docker-api.md`, and its comparison with Docker's documentation.

use std::collections::BTreeSet;

use crate::routes::{Handler, Kind, Need, OnImage, ROUTES, Route};

/// All that follows this line in the document is generated.
const MARK: &str = "<!-- Generated from crates/docker/src/routes.rs by `make docs`. -->\n";

fn outcome(route: &Route) -> String {
    let words = match route.handler {
        Handler::Ping | Handler::Version => "this node, with the API version that all nodes have",
        Handler::Info | Handler::Events | Handler::DiskUsage | Handler::List(_) => {
            "merged from all nodes"
        }
        Handler::Prune(_) | Handler::PruneBuildCache => "all nodes",
        Handler::CreateContainer => "placed",
        Handler::Container(_)
        | Handler::Exec(_)
        | Handler::Commit
        | Handler::Connect
        | Handler::Disconnect => "the container's node",
        Handler::Build | Handler::ThisNode => "this node",
        Handler::PullOrImport => "this node; a pull also on the nodes that have the image",
        Handler::Image(OnImage::Remove) => "all nodes that have the image",
        Handler::Image(_) => "the node with the newest image of that name",
        Handler::Create(_) => "the node of its compose project, or this node",
        Handler::Inspect(Kind::Network) | Handler::Remove(Kind::Network) => "the network's nodes",
        Handler::Inspect(_) | Handler::Remove(_) => "the volume's node",
        Handler::NamedNode(_) => "refused, unless the request names a node",
        Handler::Refused(why) => {
            return format!("refused: {}", why.split(':').next().unwrap_or(why));
        }
    };
    words.to_owned()
}

fn table() -> String {
    let row = |route: &Route| {
        let need = match route.need {
            _ if matches!(route.handler, Handler::Refused(_)) => "–",
            Need::See => "see",
            Need::Reveal => "reveal",
            Need::Change => "change",
            Need::Admin => "admin",
        };
        format!(
            "| `{} {}` | {} | {need} |\n",
            route.method,
            route.path,
            outcome(route)
        )
    };
    let rows: String = ROUTES.iter().map(row).collect();
    format!("\n| route | goes to | needs |\n| --- | --- | --- |\n{rows}")
}

#[test]
fn the_document_of_routes_is_current() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/docker-api.md");
    let committed = std::fs::read_to_string(path).unwrap();
    let (written, _) = committed.split_once(MARK).unwrap();
    let current = format!("{written}{MARK}{}", table());
    if std::env::var_os("WHARFIE_WRITE_DOCS").is_some() {
        return std::fs::write(path, current).unwrap();
    }
    assert!(
        committed == current,
        "docs/docker-api.md is out of date: run `make docs`"
    );
}

#[test]
fn each_operation_of_dockers_documentation_has_a_route() {
    let lines = include_str!("operations.txt").lines();
    let documented: BTreeSet<String> = lines
        .filter(|line| !line.starts_with('#'))
        .map(str::to_owned)
        .collect();
    let ours: BTreeSet<String> = ROUTES
        .iter()
        .map(|r| format!("{} {}", r.method, r.path))
        .collect();
    assert_eq!(ours.len(), ROUTES.len(), "a route is listed twice");
    assert_eq!(documented.difference(&ours).next(), None);
    let undocumented: Vec<&String> = ours.difference(&documented).collect();
    let expected = [
        "GET /containers/{id}/checkpoints",
        "POST /build/cancel",
        "POST /containers/{id}/checkpoints",
        "POST /containers/{id}/copy",
        "POST /grpc",
    ];
    assert_eq!(undocumented, expected);
}
