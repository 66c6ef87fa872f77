//! The configuration that the agent sends to the proxy.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use wharfie_core::ingress::{Route, Settings};
use wharfie_core::stack::rollout::Split;
use wharfie_edge::forward::{ClientHeader, Destination};
use wharfie_edge::relay::Relay;

/// The configuration of a proxy.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Config {
    /// Ports, trusted proxies and the log.
    pub settings: Settings,
    /// Where it listens. Addresses that are missing here are closed; open connections continue.
    pub listen: Vec<Listen>,
    /// The routes, by descending priority.
    pub routes: Vec<Route>,
    /// Addresses of the ready tasks behind each target of a route, by its key.
    pub services: BTreeMap<String, Vec<SocketAddr>>,
    /// Further tasks behind each target, which the agents connect to.
    pub relayed: BTreeMap<String, Vec<RelayedTask>>,
    /// Containers of an earlier version behind each target. They get the requests that its tasks fail.
    pub fallbacks: BTreeMap<String, Vec<SocketAddr>>,
    /// The targets whose requests judge rollouts, by their keys.
    pub judged: BTreeMap<String, JudgedTarget>,
    /// The agent's socket for relayed tasks.
    pub relay_socket: PathBuf,
    /// Services that are not awake, as `stack/service`, with the request to the agent that wakes them.
    pub held: BTreeMap<String, Relay>,
    /// Tasks of services that may sleep.
    pub sleepers: Vec<SocketAddr>,
    /// Ports that are forwarded as they are.
    pub forwards: Vec<Forward>,
    /// Whether a service publishes the UDP port of HTTPS, so that there is no HTTP/3.
    pub without_http3: bool,
    /// File for the access log.
    pub log: PathBuf,
    /// Certificates. The first one is for clients that name no host.
    pub certificates: Vec<Certificate>,
}

/// A target whose requests are counted by task.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct JudgedTarget {
    /// The service that is rolled out with its tasks, as `stack/service`.
    pub service: String,
    /// Its tasks.
    pub tasks: Vec<JudgedTask>,
    /// Set while one revision has a fixed share of the requests.
    pub split: Option<Split>,
}

/// A task of a [`JudgedTarget`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JudgedTask {
    /// Its address in [`Config::services`], or else its [`RelayedTask::address`].
    pub address: SocketAddr,
    /// Its [`RelayedTask::node`], if it has one.
    pub node: Option<String>,
    /// Its revision.
    pub revision: String,
}

/// A task that the agent of its node connects to, since it is on a network of that node alone.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct RelayedTask {
    /// Name of the node.
    pub node: String,
    /// The address of the task there.
    pub address: SocketAddr,
    /// An address in [`Config::services`] at which it may answer too. That way is faster, and needs no agent.
    pub direct: Option<SocketAddr>,
}

impl RelayedTask {
    /// The first word of the request to the agent.
    pub const VERB: &str = "task";

    /// The request to the agent, for a port of the task.
    #[must_use]
    pub fn relay(&self, socket: &std::path::Path, port: u16) -> Relay {
        Relay {
            socket: socket.to_owned(),
            request: format!(
                "{} {}@{}",
                Self::VERB,
                SocketAddr::new(self.address.ip(), port),
                self.node
            ),
        }
    }
}

/// An address of the proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Listen {
    /// The address.
    pub address: SocketAddr,
    /// Whether clients speak TLS there. If so, the proxy also serves HTTP/3 at the UDP port with this number, once there
    /// is a certificate, and if that port is not forwarded.
    pub tls: bool,
}

/// A port of the host that leads to servers, whatever their protocol.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Forward {
    /// Port number.
    pub port: u16,
    /// Whether it is a UDP port. Otherwise it is a TCP port.
    pub udp: bool,
    /// The servers. Clients get one after the other, and the next one if it refuses them.
    pub to: Vec<Destination>,
    /// Servers for clients that none of the others accepts.
    #[serde(default)]
    pub backup: Vec<Destination>,
    /// How servers learn the client's address.
    #[serde(default)]
    pub header: ClientHeader,
    /// Connections that began with another generation end.
    #[serde(default)]
    pub generation: u64,
    /// Whether clients at other addresses than the loopback are refused.
    #[serde(default)]
    pub is_loopback_only: bool,
}

/// A certificate with its key.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Certificate {
    /// The certificate and those of its issuers, in PEM format.
    pub chain: String,
    /// The private key, in PEM format.
    pub key: String,
    /// Whether it answers a challenge of a certificate authority (RFC 8737). Only clients that speak `acme-tls/1` get
    /// it, and they get no other one.
    #[serde(default)]
    pub challenge: bool,
}
