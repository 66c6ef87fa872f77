//! Checks the ports that Wharfie uses, and what occupies them.

use std::collections::BTreeMap;

use super::Finding;
use crate::port_owner::{self, Listener, Scope};

/// A port and its purpose.
#[derive(Debug, Clone, Copy)]
struct Port {
    number: u16,
    protocol: &'static str,
    purpose: &'static str,
    /// Whether Wharfie cannot work without it.
    needed: bool,
    /// How to make Wharfie use another port, if that is possible.
    other: Option<&'static str>,
}

const DNS_PORT: u16 = 53;
const CHANGE_CLUSTER_PORT: &str = "set `cluster-listen` in /etc/wharfie/wharfie.toml";
const CHANGE_DNS_PORT: &str = "choose another one with `wharfie director init --dns-port`";

/// Ports that Wharfie uses.
const PORTS: [Port; 5] = [
    port(
        7700,
        "udp",
        "communication between nodes",
        true,
        Some(CHANGE_CLUSTER_PORT),
    ),
    port(
        DNS_PORT,
        "udp",
        "the director's zone",
        false,
        Some(CHANGE_DNS_PORT),
    ),
    port(
        DNS_PORT,
        "tcp",
        "the director's zone",
        false,
        Some(CHANGE_DNS_PORT),
    ),
    port(4789, "udp", "networks across hosts", false, None),
    port(4790, "udp", "encryption between hosts", false, None),
];

const fn port(
    number: u16,
    protocol: &'static str,
    purpose: &'static str,
    needed: bool,
    other: Option<&'static str>,
) -> Port {
    Port {
        number,
        protocol,
        purpose,
        needed,
        other,
    }
}

/// What occupies a port.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Owner {
    Nobody,
    Container(String),
    Listens(Listener),
}

/// The ports and what occupies them.
#[derive(Debug, Clone)]
pub(super) struct Facts(Vec<(Port, Owner)>);

/// Finds out what occupies the ports. `published` contains the ports that containers publish.
pub(super) fn probe(published: Option<&BTreeMap<String, String>>) -> Facts {
    let owner = |port: &Port| {
        let key = format!("{}/{}", port.number, port.protocol);
        if let Some(container) = published.and_then(|p| p.get(&key)) {
            return Owner::Container(container.clone());
        }
        // The zone is not served on the loopback, so it works beside a local resolver, such as systemd's stub.
        let scope = match port.number {
            DNS_PORT => Scope::Outside,
            _ => Scope::AnyAddress,
        };
        port_owner::listener(port.number, &tables(port.protocol), scope)
            .map_or(Owner::Nobody, Owner::Listens)
    };
    Facts(PORTS.iter().map(|p| (*p, owner(p))).collect())
}

fn tables(protocol: &str) -> [&'static str; 2] {
    match protocol {
        "udp" => port_owner::UDP_TABLES,
        _ => port_owner::TCP_TABLES,
    }
}

/// Whether something on this host listens on a port for other hosts.
#[must_use]
pub fn is_in_use(port: super::Port) -> bool {
    port_owner::listener(port.number, &tables(port.protocol()), Scope::Outside).is_some()
}

pub(super) fn judge(Facts(ports): &Facts) -> Vec<Finding> {
    ports
        .iter()
        .map(|(port, owner)| judge_port(*port, owner))
        .collect()
}

fn judge_port(port: Port, owner: &Owner) -> Finding {
    let check = format!("port {}/{}", port.number, port.protocol);
    let who = match owner {
        Owner::Nobody => {
            return Finding::ok(check, format!("free; Wharfie uses it for {}", port.purpose));
        }
        Owner::Listens(Listener::Process { name, .. }) if name == "wharfie" => {
            return Finding::ok(check, format!("Wharfie uses it for {}", port.purpose));
        }
        Owner::Listens(Listener::Process { name, pid }) => format!("{name} (process {pid})"),
        Owner::Listens(Listener::Kernel) => {
            return Finding::ok(
                check,
                format!(
                    "a kernel network device uses it: for {}, or for another program",
                    port.purpose
                ),
            );
        }
        Owner::Listens(Listener::Hidden) => {
            let seen = "a process that only root can see uses it, perhaps the agent";
            return Finding::unknown(check, seen)
                .with_fix("run this as root: `sudo wharfie doctor`");
        }
        Owner::Container(name) => format!("container {name}"),
    };
    let seen = format!("{who} has it; Wharfie uses it for {}", port.purpose);
    let mend = match owner {
        Owner::Listens(Listener::Process { name, .. }) if name == "systemd-resolve" => {
            let advice = "remove `DNSStubListenerExtra` from /etc/systemd/resolved.conf and `systemctl restart systemd-resolved`";
            join_advice(advice.to_owned(), port.other)
        }
        Owner::Container(name) => {
            join_advice(format!("publish another port for {name}"), port.other)
        }
        _ => join_advice("stop it".to_owned(), port.other),
    };
    let finding = if port.needed {
        Finding::broken(check, seen)
    } else {
        Finding::warning(check, seen)
    };
    finding.with_fix(mend)
}

fn join_advice(first: String, second: Option<&str>) -> String {
    match second {
        Some(second) => format!("{first}, or {second}"),
        None => first,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::Verdict;

    fn judge_port_with(number: u16, owner: Owner) -> Finding {
        let port = PORTS.iter().find(|p| p.number == number).unwrap();
        judge_port(*port, &owner)
    }

    fn process(name: &str) -> Owner {
        Owner::Listens(Listener::Process {
            name: name.to_owned(),
            pid: "7".to_owned(),
        })
    }

    #[test]
    fn free_ports_and_our_own_are_ok() {
        assert_eq!(judge_port_with(4790, Owner::Nobody).verdict, Verdict::Ok);
        assert_eq!(
            judge_port_with(7700, process("wharfie")).verdict,
            Verdict::Ok
        );
        assert_eq!(
            judge_port_with(4789, Owner::Listens(Listener::Kernel)).verdict,
            Verdict::Ok
        );
        let hidden = judge_port_with(7700, Owner::Listens(Listener::Hidden));
        assert_eq!(hidden.verdict, Verdict::Unknown);
    }

    #[test]
    fn the_owner_is_named() {
        let nginx = judge_port_with(4790, process("nginx"));
        assert_eq!(nginx.verdict, Verdict::Warning);
        assert!(nginx.seen.contains("nginx (process 7)"), "{}", nginx.seen);
        let taken = judge_port_with(7700, process("nginx"));
        assert_eq!(taken.verdict, Verdict::Broken);
        let mend = taken.mend.unwrap();
        assert!(mend.contains("set `cluster-listen` in"), "{mend}");
        let resolved = judge_port_with(53, process("systemd-resolve"));
        assert!(resolved.mend.unwrap().contains("DNSStubListenerExtra"));
        let container = judge_port_with(53, Owner::Container("shop-web-1".to_owned()));
        assert!(container.seen.contains("container shop-web-1"));
    }

    #[test]
    fn published_ports_belong_to_containers() {
        let published = [("53/tcp".to_owned(), "shop-web-1".to_owned())];
        let Facts(ports) = probe(Some(&published.into()));
        let owner = &ports
            .iter()
            .find(|(p, _)| (p.number, p.protocol) == (53, "tcp"))
            .unwrap()
            .1;
        assert_eq!(*owner, Owner::Container("shop-web-1".to_owned()));
    }
}
