//! Settings that make the Engine connect to a server on its own host.

use url::Url;
use wharfie_compose::model::{Project, Service};

use crate::model::cidr::is_loopback;
use crate::model::published_port::PublishedPort;

/// Where the `fluentd` driver connects without `fluentd-address`.
const FLUENTD_DEFAULT: &str = "localhost:24224";
/// The socket of every host's syslog.
const SYSLOG_SOCKET: &str = "/dev/log";

/// Whether an address of a log driver, with or without a scheme, means something else on each host.
fn is_of_one_host(project: &Project, address: &str) -> bool {
    let url = if address.contains("://") {
        Url::parse(address)
    } else {
        Url::parse(&format!("tcp://{address}"))
    };
    let Ok(url) = url else { return false };
    if url.scheme().starts_with("unix") {
        return url.path() != SYSLOG_SOCKET;
    }
    // Every node answers at such a port, or has a task for it.
    let is_everywhere = project.services.values().any(|service| {
        service.ports.iter().any(|port| {
            url.port_or_known_default()
                .is_some_and(|number| port.published == number.to_string())
                && (service.is_global() || PublishedPort::of(port).is_some())
        })
    });
    url.host_str().is_some_and(is_loopback) && !is_everywhere
}

/// The first server on its host that the Engine uses for a service, in words that follow "the node has".
pub(super) fn server_on_host(project: &Project, service: &Service) -> Option<String> {
    let mut logs = service.logging.iter().flat_map(|logging| {
        let is_address = |key: &str| {
            ["-address", "-url", "-endpoint"]
                .iter()
                .any(|end| key.ends_with(end))
        };
        let stated = logging
            .options
            .iter()
            .filter(move |(key, _)| is_address(key));
        let has_default =
            logging.driver == "fluentd" && !logging.options.contains_key("fluentd-address");
        stated
            .map(|(_, address)| address.as_str())
            .chain(has_default.then_some(FLUENTD_DEFAULT))
    });
    // The address may have a password.
    if logs.any(|address| is_of_one_host(project, address)) {
        return Some("the server for its logs".to_owned());
    }
    let mut volumes = service
        .volumes
        .iter()
        .filter_map(|mount| project.volumes.get(&mount.source));
    let volume = volumes.find(|volume| {
        let option = |key: &str| volume.driver_opts.get(key).map_or("", String::as_str);
        let mut stated = option("o")
            .split(',')
            .filter_map(|one| one.strip_prefix("addr="));
        let share = option("device")
            .strip_prefix("//")
            .and_then(|rest| rest.split('/').next());
        stated.next().or(share).is_some_and(is_loopback)
    })?;
    Some(format!("the server of volume {}", volume.name))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn server(service: &Value) -> Option<String> {
        let share = |options: Value| json!({"name": "share", "driver_opts": options});
        let project = json!({
            "name": "shop",
            "services": {"web": service, "logs": {"ports": [{"target": 514, "published": "5514"}]}},
            "volumes": {
                "nfs": share(json!({"o": "rw,addr=127.0.0.1", "device": ":/export"})),
                "cifs": share(json!({"device": "//localhost/files"})),
                "nas": share(json!({"o": "addr=192.0.2.1", "device": ":/export"})),
            },
        });
        let project: Project = serde_json::from_value(project).unwrap();
        server_on_host(&project, &project.services["web"])
    }

    #[test]
    fn a_log_server_on_the_loopback_counts_unless_every_node_has_it() {
        let ties = |driver: &str, options: Value| {
            server(&json!({"logging": {"driver": driver, "options": options}})).is_some()
        };
        assert!(ties("fluentd", json!({})));
        assert!(ties(
            "fluentd",
            json!({"fluentd-address": "127.0.0.1:24224"})
        ));
        assert!(ties("gelf", json!({"gelf-address": "udp://[::1]:12201"})));
        assert!(ties(
            "loki",
            json!({"loki-url": "http://localhost:3100/loki/api/v1/push"})
        ));
        assert!(ties(
            "syslog",
            json!({"syslog-address": "unix:///run/own.sock"})
        ));
        assert!(!ties(
            "syslog",
            json!({"syslog-address": "unixgram:///dev/log"})
        ));
        assert!(!ties(
            "syslog",
            json!({"syslog-address": "tcp://localhost:5514"})
        ));
        assert!(!ties(
            "fluentd",
            json!({"fluentd-address": "logs.example.org:24224"})
        ));
        assert!(!ties("json-file", json!({"tag": "localhost"})));
    }

    #[test]
    fn a_share_of_the_own_host_counts() {
        let of = |volume: &str| {
            server(&json!({"volumes": [{"type": "volume", "source": volume, "target": "/data"}]}))
        };
        assert_eq!(of("nfs").unwrap(), "the server of volume share");
        assert!(of("cifs").is_some());
        assert_eq!(of("nas"), None);
    }
}
