//! Status report that each node sends to the others.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use wharfie_compose::model::ImageBuild;

use crate::NodeId;
use crate::cluster::clock::ClockReport;
use crate::cluster::site::SiteReport;
use crate::model::attachment::{Attachment, Mac};
use crate::model::boot_report::BootReport;
use crate::model::cidr;
use crate::model::condition::{Code, Condition};
use crate::model::crashes::CrashLoop;
use crate::model::encrypt::Encryption;
use crate::model::image_identity;
use crate::model::labels;
use crate::model::listing::Listing;
use crate::model::observed::{Container, Health, PortBinding, State};
use crate::model::repair::Trouble;
use crate::model::scrape::Scrape;
use crate::model::traffic::TrafficReport;
use crate::support::cow_list::SharedList;

/// Observed state of one node. Only the node itself reports it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Report {
    /// When the state was observed, in milliseconds since 1970.
    pub time: i64,
    /// Version of the agent.
    pub version: String,
    /// The agent's [`LEVEL`](crate::model::requirements::LEVEL); 0 until it has observed its Engine.
    #[serde(skip_serializing_if = "is_zero")]
    pub level: u32,
    /// Processors.
    pub cpus: u32,
    /// Memory, in bytes.
    pub memory: u64,
    /// Version of the Engine.
    pub engine: String,
    /// Operating system, such as `linux`.
    pub os: String,
    /// Architecture, such as `amd64`.
    pub arch: String,
    /// Labels of the Engine.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub engine_labels: BTreeMap<String, String>,
    /// Generic resources and devices that the Engine declares, by kind.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub generic: BTreeMap<String, i64>,
    /// The agent is shutting down in order. Its containers keep running, and it is expected back.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub leaving: bool,
    /// The agent is shutting down with its host. Its containers stop as well.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub going: bool,
    /// The node cannot store the desired state: its disk is full or failing, or the others refuse its time.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub unwritable: bool,
    /// The problems of its clock.
    #[serde(skip_serializing_if = "ClockReport::is_empty")]
    pub clock: ClockReport,
    /// Why the Engine cannot be used, if it cannot. Its containers keep running and are reported as
    /// last observed.
    pub engine_away: Option<String>,
    /// All containers, sorted by id, including those of no project.
    pub containers: SharedList<ReportedContainer>,
    /// All images that have a name, sorted by id.
    pub images: Vec<ReportedImage>,
    /// Names of the Engine's local volumes, without anonymous ones.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volumes: Option<Arc<BTreeSet<String>>>,
    /// The host paths of services that are missing on this host, or empty directories.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub empty_paths: Arc<BTreeSet<String>>,
    /// Routes of the host, except those to cluster networks: destination and device.
    #[serde(
        skip_serializing_if = "Vec::is_empty",
        deserialize_with = "cidr::deserialize_routes"
    )]
    pub routes: Vec<(IpNet, String)>,
    /// The Engine's networks by the name of their bridge, for bridges that have routes.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub bridges: BTreeMap<String, String>,
    /// The host's own addresses on cluster networks.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub own: Arc<BTreeMap<String, Attachment>>,
    /// Underlay address: this host's address for packets between containers on different nodes.
    /// `None` if the node is alone.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub underlay: Option<IpAddr>,
    /// MTU of the device with that address, in bytes. `None` if it says nothing about the path to
    /// other nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub mtu: Option<u32>,
    /// How the node encrypts packets between nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub encryption: Option<Encryption>,
    /// The node's place among the sites of the cluster.
    #[serde(skip_serializing_if = "SiteReport::is_empty")]
    pub site: SiteReport,
    /// Ends of runs that the ledgers do not have yet, by job.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub runs: BTreeMap<String, Vec<crate::model::job_task::Reported>>,
    /// Failing tasks, by stack.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub troubles: BTreeMap<String, Vec<Trouble>>,
    /// Addresses in the director's ranges that another machine was seen to use, or that belong to
    /// the node itself.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub taken: Vec<IpAddr>,
    /// Reserved addresses that no machine was found to use, and whose owner has another address on
    /// this node meanwhile.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub vacant: Vec<IpAddr>,
    /// Addresses at which the LAN reaches the node.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub found_at: Vec<IpAddr>,
    /// MAC addresses of the devices that carry the director's addresses.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub macs: Vec<Mac>,
    /// Devices that can carry these addresses: they are up and have a link. `None` until the node
    /// has checked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub devices: Option<BTreeSet<String>>,
    /// DNS zones that the node serves.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub zones: Vec<ServedZone>,
    /// Problems with networks on this node.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub network_faults: Vec<NetworkFault>,
    /// Stack files, dom0 and the boot hook.
    #[serde(skip_serializing_if = "BootReport::is_empty")]
    pub boot: BootReport,
    /// Public key that verifies the tokens of the node's tasks: an uncompressed point of P-256 in base64url. Empty from
    /// older versions.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub identity_key: String,
    /// Tasks that crash again and again, by stack.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub crash_loops: BTreeMap<String, Vec<CrashLoop>>,
    /// The file systems with the Engine's data and the agent's state.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub disks: Vec<DiskUsage>,
    /// The data sets of which the node is the primary or a standby.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub data: Vec<DataReport>,
    /// The problems that only this node can see, and that have no field of their own.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
    /// The requests at this node's proxy that judge rollouts, by `stack/service`.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub traffic: BTreeMap<String, TrafficReport>,
    /// The stacks for which a command on this node waits for `before-rollout` jobs, and will go on after them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub releasing: BTreeSet<String>,
}

/// What a node has of a data set with standby copies.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DataReport {
    /// Identifies the set.
    pub lineage: String,
    /// The instant that the node's complete copy shows, by its own clock. `None` if it has none.
    pub taken: Option<i64>,
    /// Orders copies: the epoch of their primary, and its number.
    pub serial: (u64, i64),
    /// Id of the copy's branch: see [`crate::data::descent`].
    pub branch: String,
    /// The epoch whose primary has data that is older than a standby's copy, if the node has found that.
    pub outdated_in: Option<u64>,
    /// Whether it is the primary of a default copy, and does not find the data.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_data: bool,
    /// Why the node cannot do its part. Empty if it can.
    pub problem: String,
    /// What to do about it.
    pub fix: String,
}

/// Usage of a file system. It is rounded, so that a report does not change with every write.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DiskUsage {
    /// A directory on it.
    pub path: String,
    /// Its size, in bytes.
    pub bytes: u64,
    /// Used space in percent, as `df` shows it.
    pub used_percent: u8,
    /// Used inodes in percent; 0 if the file system does not count them.
    pub used_inodes_percent: u8,
}

impl DiskUsage {
    /// Used space from which a disk is nearly full. On a disk of more than 500 GiB that still leaves plenty.
    fn limit_percent(&self) -> u8 {
        if self.bytes > 500 << 30 { 99 } else { 95 }
    }

    /// Says what the disk is about to run out of, if anything.
    #[must_use]
    pub fn shortage(&self) -> Option<String> {
        let (percent, what) = match (self.used_percent, self.used_inodes_percent) {
            (space, _) if space >= self.limit_percent() => (space, "space"),
            (_, inodes @ 95..) => (inodes, "inodes"),
            _ => return None,
        };
        let path = &self.path;
        Some(format!(
            "the disk with {path} is nearly full: {percent} % of its {what} in use"
        ))
    }
}

#[allow(clippy::trivially_copy_pass_by_ref)] // serde requires this signature
fn is_zero(level: &u32) -> bool {
    *level == 0
}

/// A DNS zone that a node serves.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServedZone {
    /// Name of the zone.
    pub origin: String,
    /// Serial of the zone (RFC 1035 section 3.3.13).
    pub serial: u32,
    /// Digest of the content that this serial stands for.
    pub digest: u64,
}

/// A problem with networks on a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkFault {
    /// Name of the network on the Engine; empty if the problem concerns none or several.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub network: String,
    /// Service, as `stack/service`; empty if the problem concerns none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub service: String,
    /// Whether the problem stops all traffic between this node and others, on every network.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub between: bool,
    /// Description in one sentence.
    pub what: String,
    /// The ingress port that the node does not publish, as in `80/tcp`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub port: String,
    /// Id of a node that is out of reach because its relay is down.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub behind_relay: NodeId,
    /// Id of the other node, if the problem is that probes between the two get no answer.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub peer: NodeId,
    /// What to do about it; empty if `what` says so.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub fix: String,
    /// The host name whose certificate cannot be ordered; empty if the problem is another one.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub failed_order: String,
    /// The code of its condition, if it has a special one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub code: Option<Code>,
}

impl Report {
    /// Whether the agent has observed its Engine since it started. Until then, a report says little.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.level > 0
    }

    /// Finds an image by its name, or by its id, which may be shortened.
    #[must_use]
    pub fn image(&self, called: &str) -> Option<&ReportedImage> {
        let full = full_name(called);
        let digits = called.strip_prefix("sha256:").unwrap_or(called);
        let named = |i: &&ReportedImage| i.tags.iter().any(|t| full_name(t) == full);
        let by_id = |i: &&ReportedImage| {
            let id = i.id.strip_prefix("sha256:").unwrap_or(&i.id);
            !digits.is_empty() && id.starts_with(digits)
        };
        let named = self.images.iter().find(named);
        named.or_else(|| self.images.iter().find(by_id))
    }

    /// Finds a build, whatever its id and names are on this node.
    #[must_use]
    pub fn build(&self, build: &ImageBuild) -> Option<&ReportedImage> {
        let mut images = self.images.iter();
        images.find(|image| image_identity::is_build(build, &image.id, &image.fingerprint))
    }

    /// Whether the node keeps the image with this fingerprint for a version of a stack.
    #[must_use]
    pub fn keeps_image(&self, fingerprint: &str) -> bool {
        let mut images = self.images.iter();
        images.any(|image| image.fingerprint == fingerprint && image.is_kept())
    }

    /// Whether both reports are equal except for their time.
    #[must_use]
    pub fn has_same_content(&self, other: &Self) -> bool {
        let at = |report: &Self| Self {
            time: 0,
            ..report.clone()
        };
        at(self) == at(other)
    }
}

/// The fingerprints of the images in some reports, by their ids.
pub fn fingerprints_by_id<'a>(
    reports: impl Iterator<Item = &'a Report>,
) -> BTreeMap<&'a str, &'a str> {
    let images = reports.flat_map(|report| &report.images);
    let known = images.filter(|image| !image.fingerprint.is_empty());
    known.map(|i| (&*i.id, &*i.fingerprint)).collect()
}

/// An image's name as Engines list it: without `docker.io/library/`, and with a tag.
fn full_name(name: &str) -> String {
    let name = name.strip_prefix("docker.io/").unwrap_or(name);
    let name = name.strip_prefix("library/").unwrap_or(name);
    let last = name.rsplit('/').next().unwrap_or(name);
    if last.contains([':', '@']) {
        name.to_owned()
    } else {
        format!("{name}:latest")
    }
}

impl ReportedContainer {
    /// Whether it is a task of its service; see [`Container::is_task`].
    #[must_use]
    pub fn is_task(&self) -> bool {
        !self.oneoff && self.number > 0
    }

    /// Whether a rollout has replaced it, and keeps it running in case its successor fails.
    #[must_use]
    pub fn is_previous(&self) -> bool {
        crate::model::names::before_previous(&self.name, &self.id).is_some()
    }

    /// The TCP ports that it exposes.
    pub fn tcp_ports(&self) -> impl Iterator<Item = u16> {
        let ports = self.ports.iter().filter(|port| port.protocol == "tcp");
        ports.map(|port| port.private)
    }

    /// Whether it can take the place of another container of its service.
    #[must_use]
    pub fn is_ready(&self) -> bool {
        self.state == State::Running
            && matches!(self.health, Health::None | Health::Healthy)
            && !self.is_port_closed
    }

    /// Whether the main process runs. A paused container counts as running.
    #[must_use]
    pub fn is_running(&self) -> bool {
        matches!(
            self.state,
            State::Running | State::Paused | State::Restarting
        )
    }

    /// State and health in one word.
    #[must_use]
    pub fn condition(&self) -> &'static str {
        match self.health {
            Health::Healthy if self.is_running() => "healthy",
            Health::Unhealthy if self.is_running() => "unhealthy",
            _ => self.state.as_str(),
        }
    }
}

/// A container in a [`Report`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReportedContainer {
    /// Id.
    pub id: String,
    /// Name without the leading slash.
    pub name: String,
    /// Image name that the container was created with.
    pub image: String,
    /// Project; empty if it has none.
    pub project: String,
    /// Service; empty if it has none.
    pub service: String,
    /// Number within the service, from 1; 0 if it has none.
    pub number: u32,
    /// Whether `run` created it.
    pub oneoff: bool,
    /// State.
    pub state: State,
    /// Health.
    pub health: Health,
    /// Exit code, if it has ended.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exit_code: Option<i64>,
    /// Revision of the service that it was created from ([`labels::REVISION`]); empty if it has
    /// none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub revision: String,
    /// IP addresses by network name.
    pub addresses: BTreeMap<String, String>,
    /// Attachments to its networks, by network name.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub attachments: BTreeMap<String, Attachment>,
    /// Id of the container whose network namespace it shares; empty if it has its own.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub joined: String,
    /// Ports, exposed or published.
    pub ports: Vec<PortBinding>,
    /// Value of the label that asks for an address of the LAN ([`labels::ADDRESS_LABEL`]); empty if it
    /// has none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub address: String,
    /// Whether the container is about to stop. It gets no new connections then.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub dying: bool,
    /// Whether it has yet to open the port of its route. With a health check, that is checked only while a rollout changes the port.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_port_closed: bool,
    /// Its labels for Prometheus, if it has any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scrape: Option<Box<Scrape>>,
    /// Its labels for the index page, if it has any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub listing: Option<Box<Listing>>,
    /// The state of its anonymous volumes, if it has any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub anonymous: Option<AnonymousVolumes>,
}

/// The state of a container's anonymous volumes, in the order in which they pass through them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AnonymousVolumes {
    /// As far as is known, they have only the files of the image.
    Unwritten,
    /// A container has written a file to one of them.
    Written,
}

impl From<Container> for ReportedContainer {
    fn from(c: Container) -> Self {
        let label = |key: &str| c.labels.get(key).cloned().unwrap_or_default();
        let project = label(labels::PROJECT);
        let revision = label(labels::REVISION);
        let address = label(labels::ADDRESS_LABEL);
        let scrape = Scrape::of(&c).map(Box::new);
        let listing = Listing::of(&c.labels).map(Box::new);
        let anonymous = c
            .anonymous_volumes()
            .next()
            .map(|_| AnonymousVolumes::Unwritten);
        let mut ports = c.ports;
        // The Engine lists ports in any order.
        ports.sort();
        Self {
            id: c.id,
            name: c.name,
            image: c.image,
            project,
            service: c.service,
            number: c.number,
            oneoff: c.oneoff,
            state: c.state,
            health: c.health,
            exit_code: c.exit_code,
            revision,
            addresses: c.addresses,
            attachments: c.attachments,
            joined: c.joined,
            ports,
            address,
            dying: false,
            is_port_closed: false,
            scrape,
            listing,
            anonymous,
        }
    }
}

impl From<&ReportedContainer> for Container {
    /// Keeps what other nodes know about the container.
    fn from(c: &ReportedContainer) -> Self {
        let labels = [
            (labels::PROJECT, &c.project),
            (labels::REVISION, &c.revision),
        ];
        Self {
            id: c.id.clone(),
            name: c.name.clone(),
            image: c.image.clone(),
            service: c.service.clone(),
            number: c.number,
            oneoff: c.oneoff,
            state: c.state,
            health: c.health,
            exit_code: c.exit_code,
            labels: labels.map(|(k, v)| (k.to_owned(), v.clone())).into(),
            ..Self::default()
        }
    }
}

/// An image in a [`Report`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReportedImage {
    /// Id (`sha256:…`).
    pub id: String,
    /// Names, with tags.
    pub tags: Vec<String>,
    /// Size in bytes.
    pub size: u64,
    /// Its [fingerprint](crate::stack::builds::fingerprint).
    #[serde(skip_serializing_if = "String::is_empty")]
    pub fingerprint: String,
}

impl ReportedImage {
    /// Whether it has its [keep name](crate::stack::builds::keep_name).
    #[must_use]
    pub fn is_kept(&self) -> bool {
        let is_own =
            |tag: &String| image_identity::is_keep_name(tag) && tag.ends_with(&self.fingerprint);
        !self.fingerprint.is_empty() && self.tags.iter().any(is_own)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_are_found_by_name_and_id() {
        let image = |id: &str, tag: &str| ReportedImage {
            id: format!("sha256:{id}"),
            tags: vec![tag.to_owned()],
            size: 1,
            fingerprint: String::new(),
        };
        let report = Report {
            images: vec![image("cafe01", "app:latest"), image("beef02", "cafe:1")],
            ..Report::default()
        };
        let found = |called: &str| report.image(called).map(|i| &i.id[7..]);
        assert_eq!(found("app"), Some("cafe01"));
        assert_eq!(found("docker.io/library/app:latest"), Some("cafe01"));
        assert_eq!(found("app:2"), None);
        // A name takes precedence over an id.
        assert_eq!(found("cafe:1"), Some("beef02"));
        assert_eq!(found("cafe"), Some("cafe01"));
        assert_eq!(found("sha256:beef"), Some("beef02"));
        assert_eq!(found(""), None);
    }

    #[test]
    fn a_container_is_reported() {
        let port = |private| PortBinding {
            private,
            ..PortBinding::default()
        };
        let container = Container {
            id: "a".to_owned(),
            labels: [(labels::PROJECT.to_owned(), "shop".to_owned())].into(),
            addresses: [("shop_default".to_owned(), "172.18.0.2".to_owned())].into(),
            ports: vec![port(90), port(80)],
            ..Container::default()
        };
        let reported = ReportedContainer::from(container);
        assert_eq!(reported.project, "shop");
        assert_eq!(reported.addresses["shop_default"], "172.18.0.2");
        assert_eq!(reported.ports, [port(80), port(90)]);
    }

    #[test]
    fn the_time_makes_no_difference() {
        let report = Report {
            time: 1,
            ..Report::default()
        };
        assert!(report.has_same_content(&Report::default()));
        let other = Report {
            cpus: 2,
            ..Report::default()
        };
        assert!(!report.has_same_content(&other));
    }

    #[test]
    fn a_report_of_another_version_can_be_read() {
        let text = r#"{"time": 5, "containers": [{"id": "a", "colour": "red"}], "mood": "good"}"#;
        let report: Report = serde_json::from_str(text).unwrap();
        assert_eq!((report.time, report.containers[0].id.as_str()), (5, "a"));
    }
}
