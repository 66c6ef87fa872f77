//! Finds the container or process that occupies a port.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bollard::query_parameters::ListContainersOptionsBuilder;

use crate::compiled_here;
use crate::{Engine, Error};

/// If the error says that a port is in use, adds the owner of the port.
pub(crate) async fn explain_port_conflict(engine: &Engine, error: Error) -> Error {
    let Error::Refused {
        context,
        message,
        status,
    } = error
    else {
        return error;
    };
    let Some(port) = parse_port_in_use(&message) else {
        return Error::Refused {
            context,
            message,
            status,
        };
    };
    let owner = owner(port, Some(engine)).await;
    Error::Refused {
        context,
        message: format!("port {port} is taken by {owner}; stop it, or publish another port"),
        status,
    }
}

/// The owner of an occupied port of this host: `container web`, `nginx (process 12)`, or
/// `another program` if it cannot be determined. Containers are only found if `engine` is given.
#[compiled_here]
pub async fn owner(port: u16, engine: Option<&Engine>) -> String {
    if let Some(engine) = engine
        && let Some(name) = container_publishing(engine, port).await
    {
        return format!("container {name}");
    }
    let here = engine.is_none_or(Engine::is_here);
    let process = here.then(|| process_listening_on(port)).flatten();
    if let Some(engine) = engine
        && process
            .as_deref()
            .is_some_and(|p| p.starts_with("docker-proxy "))
        && let Some(name) = wait_for_container_publishing(engine, port).await
    {
        return format!("container {name}");
    }
    process.unwrap_or_else(|| "another program".to_owned())
}

/// The port in one of the Engine's messages about a port that is in use:
/// `Bind for 0.0.0.0:80 failed: port is already allocated`,
/// `listen tcp4 0.0.0.0:80: bind: address already in use`.
fn parse_port_in_use(message: &str) -> Option<u16> {
    let taken = ["port is already allocated", "address already in use"];
    let end = taken.iter().filter_map(|t| message.find(t)).min()?;
    let before = &message[..end];
    // Newer Engines say `host port for 0.0.0.0:80:172.18.0.2:8080/tcp`: the first port counts.
    if let Some((_, binding)) = before.split_once("host port for ") {
        let host = binding.trim_start_matches('[').split_once([']', ':'])?.1;
        return host.trim_start_matches(':').split(':').next()?.parse().ok();
    }
    before
        .split(|c: char| c.is_whitespace() || c == '(' || c == ')')
        .filter_map(|word| {
            let (_, port) = word.trim_end_matches(':').rsplit_once(':')?;
            port.trim_end_matches(|c: char| !c.is_ascii_digit())
                .parse()
                .ok()
        })
        .next_back()
}

/// Waits up to 2 s for a container that is being started. It already occupies the port, but the
/// Engine lists the port only once the container runs.
async fn wait_for_container_publishing(engine: &Engine, port: u16) -> Option<String> {
    for _ in 0..40 {
        tokio::time::sleep(Duration::from_millis(50)).await;
        let found = container_publishing(engine, port).await;
        if found.is_some() {
            return found;
        }
    }
    None
}

async fn container_publishing(engine: &Engine, port: u16) -> Option<String> {
    let options = ListContainersOptionsBuilder::default().build();
    let list = engine.docker.list_containers(Some(options)).await.ok()?;
    list.into_iter()
        .find(|c| {
            c.ports
                .iter()
                .flatten()
                .any(|p| p.public_port == Some(port))
        })
        .and_then(|c| c.names?.into_iter().next())
        .map(|n| n.trim_start_matches('/').to_owned())
}

/// The kernel's tables of TCP sockets and of UDP sockets.
pub(crate) const TCP_TABLES: [&str; 2] = ["/proc/net/tcp", "/proc/net/tcp6"];
pub(crate) const UDP_TABLES: [&str; 2] = ["/proc/net/udp", "/proc/net/udp6"];

/// The process that listens on a port: `nginx (process 123)`.
fn process_listening_on(port: u16) -> Option<String> {
    match listener(port, &[TCP_TABLES, UDP_TABLES].concat(), Scope::AnyAddress)? {
        Listener::Process { name, pid } => Some(format!("{name} (process {pid})")),
        Listener::Kernel | Listener::Hidden => None,
    }
}

/// What listens on a port of this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Listener {
    /// A process.
    Process {
        /// Its command's name.
        name: String,
        /// Its id.
        pid: String,
    },
    /// The kernel itself, such as a VXLAN interface.
    Kernel,
    /// A process that we may not inspect.
    Hidden,
}

/// The sockets that count as listening on a port.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    AnyAddress,
    /// Not those on the loopback.
    Outside,
}

/// Finds what listens on a port. `tables` are the socket tables to search; the process is found
/// through `/proc`.
pub(crate) fn listener(port: u16, tables: &[&str], scope: Scope) -> Option<Listener> {
    let mut sockets: BTreeSet<String> = tables
        .iter()
        .filter_map(|file| fs::read_to_string(file).ok())
        .flat_map(|table| listening_inodes(&table, port, scope))
        .collect();
    let kernel = sockets.remove("0");
    if sockets.is_empty() {
        return kernel.then_some(Listener::Kernel);
    }
    Some(
        match process_ids().find(|pid| open_socket(pid, &sockets).is_some()) {
            Some(pid) => Listener::Process {
                name: process_name(&pid),
                pid,
            },
            // Root sees all processes. The sockets of VXLAN and WireGuard devices have an inode, but no process.
            None if rustix::process::geteuid().is_root() => Listener::Kernel,
            None => Listener::Hidden,
        },
    )
}

pub(crate) fn process_ids() -> impl Iterator<Item = String> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let names = entries.filter_map(|entry| entry.file_name().into_string().ok());
    names.filter(|name| name.bytes().all(|b| b.is_ascii_digit()))
}

/// The name of a process. Wharfie's own are called `wharfie`, although the kernel calls them `exe` if the agent has
/// started them, and the file of a release has a longer name.
fn process_name(pid: &str) -> String {
    let read = |file| fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default();
    match read("comm").trim() {
        "exe" if read("cmdline").starts_with("wharfie\0") => "wharfie".to_owned(),
        name if name.starts_with("wharfie-linux") => "wharfie".to_owned(),
        name => name.to_owned(),
    }
}

/// A descriptor by which a process has one of these sockets open: its link in `/proc`, and the link's target.
pub(crate) fn open_socket(pid: &str, inodes: &BTreeSet<String>) -> Option<(PathBuf, PathBuf)> {
    let is_wanted = |target: &Path| {
        let inode = target
            .to_str()
            .and_then(|t| t.strip_prefix("socket:[")?.strip_suffix(']'));
        inode.is_some_and(|inode| inodes.contains(inode))
    };
    let links = fs::read_dir(format!("/proc/{pid}/fd")).ok()?.flatten();
    let mut open = links.filter_map(|link| Some((link.path(), fs::read_link(link.path()).ok()?)));
    open.find(|(_, target)| is_wanted(target))
}

/// Inodes of the sockets in a `/proc/net` table that listen on a port.
fn listening_inodes(table: &str, port: u16, scope: Scope) -> Vec<String> {
    let wanted = format!(":{port:04X}");
    table
        .lines()
        .skip(1)
        .filter_map(|line| {
            let fields: Vec<&str> = line.split_whitespace().collect();
            let (local, state, inode) = (*fields.get(1)?, *fields.get(3)?, *fields.get(9)?);
            let address = local.strip_suffix(&wanted)?;
            let counts = scope == Scope::AnyAddress || !is_loopback(address);
            // 0A is a listening TCP socket, 07 an unconnected UDP one.
            (counts && matches!(state, "0A" | "07")).then(|| inode.to_owned())
        })
        .collect()
}

/// The tables have an address as words of 32 bits in the host's byte order.
fn is_loopback(address: &str) -> bool {
    let word = |at: usize| u32::from_str_radix(address.get(at..at + 8)?, 16).ok();
    let words = (0..4).map_while(|number| word(number * 8));
    let bytes: Vec<u8> = words.flat_map(u32::to_ne_bytes).collect();
    matches!(bytes[..], [127, _, _, _]) || bytes == std::net::Ipv6Addr::LOCALHOST.octets()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_in_engine_messages() {
        for message in [
            "driver failed programming external connectivity on endpoint x (abc): Bind for 0.0.0.0:8080 failed: port is already allocated",
            "driver failed programming external connectivity on endpoint x (abc): Error starting userland proxy: listen tcp4 0.0.0.0:8080: bind: address already in use",
            "failed to bind host port for 0.0.0.0:8080:172.18.0.2:80/tcp: address already in use",
        ] {
            let found = parse_port_in_use(message);
            assert_eq!(found, Some(8080), "{message}");
        }
        assert_eq!(parse_port_in_use("no such image"), None);
    }

    #[test]
    fn sockets_on_the_loopback_can_be_left_out() {
        let found = |address: &str, scope| {
            let socket = std::net::UdpSocket::bind((address, 0)).unwrap();
            listener(socket.local_addr().unwrap().port(), &UDP_TABLES, scope).is_some()
        };
        assert!(found("127.0.0.53", Scope::AnyAddress));
        assert!(!found("127.0.0.53", Scope::Outside));
        assert!(!is_loopback("00000000") && !is_loopback(&"0".repeat(32)));
    }

    #[test]
    fn listening_sockets() {
        let table = "  sl  local_address rem_address   st tx rx tr tm retr uid timeout inode\n\
             0: 00000000:1F90 00000000:0000 0A 0:0 0:0 0 0 0 4711 1 0\n\
             1: 0100007F:1F90 0100007F:9999 01 0:0 0:0 0 0 0 4712 1 0\n";
        assert_eq!(listening_inodes(table, 8080, Scope::AnyAddress), ["4711"]);
        assert!(listening_inodes(table, 80, Scope::AnyAddress).is_empty());
    }
}
