//! Which changes in the cluster concern the networks of one node. The others need no pass over its kernel state, whose
//! cost grows with the number of stacks.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::overlay::{networks_here, used_here};
use super::{NetworkSnapshot, Networks};
use crate::cluster::concerned::changed_containers;
use crate::cluster::snapshot::StackEntry;
use crate::ingress::{self, ambassador};
use crate::model::report::Report;
use crate::{NodeId, Stack};

/// How often a node of a small cluster checks the kernel for changes of other programs.
pub const REPAIR_INTERVAL: Duration = Duration::from_secs(10);
const MAX_REPAIR_INTERVAL: Duration = Duration::from_secs(120);
const REPAIR_PAUSE_PER_CONTAINER: Duration = Duration::from_millis(100);

/// Limits of [`rest_after`].
const REST_FACTOR: u32 = 8;
const MAX_REST_PER_CONTAINER: Duration = Duration::from_micros(500);
const MAX_REST: Duration = Duration::from_secs(1);

/// How long [additions](only_adds) are collected after a pass that took this long, in a cluster with this many containers. Each
/// node reports its part of a deployment separately. In a small cluster, a slow pass has only waited for the kernel.
#[must_use]
pub fn rest_after(pass: Duration, containers: usize) -> Duration {
    let by_size = MAX_REST_PER_CONTAINER * u32::try_from(containers).unwrap_or(u32::MAX);
    (pass * REST_FACTOR).min(by_size).min(MAX_REST)
}

/// Whether all that worked according to a node's old report is unchanged in the new one. No traffic goes astray then if the
/// new one is applied a moment later.
#[must_use]
pub fn only_adds(old: &Report, new: &Report) -> bool {
    let was_running = |id: &String| {
        let found = old.containers.0.binary_search_by(|c| c.id.cmp(id));
        found.is_ok_and(|index| old.containers[index].is_running())
    };
    (old.underlay, old.mtu, &old.encryption) == (new.underlay, new.mtu, &new.encryption)
        && (&old.bridges, &old.site) == (&new.bridges, &new.site)
        && (old.own == new.own
            || old
                .own
                .iter()
                .all(|(name, at)| new.own.get(name) == Some(at)))
        && !changed_containers(old, new)
            .iter()
            .any(|c| was_running(&c.id))
}

/// The same for the node's own report. A new container waits for its service addresses.
#[must_use]
pub fn only_adds_here(old: &Report, new: &Report) -> bool {
    old.containers == new.containers && only_adds(old, new)
}

/// Whether a stack is new, and has no task on the node `me`. Nothing there waits for its routes and ports then.
#[must_use]
pub fn is_new_elsewhere(
    before: Option<&StackEntry>,
    after: Option<&StackEntry>,
    me: &NodeId,
) -> bool {
    before.is_none() && !after.is_some_and(|entry| is_assigned_to(entry, me))
}

/// Whether a stack has a task on the node `me`.
#[must_use]
pub fn is_assigned_to(entry: &StackEntry, me: &NodeId) -> bool {
    let mut assigned = entry.assignments.values().flat_map(|a| a.tasks.values());
    assigned.any(|node| node == me)
}

/// How soon a node has to apply a change to its networks and its proxy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Urgency {
    /// The change does not concern them.
    Never,
    /// After their [rest](rest_after).
    Later,
    /// At once.
    Now,
}

/// The time between the [checks of the kernel](REPAIR_INTERVAL). It grows with their cost, unless a firewall depends on them,
/// or the silence of a node has to be timed.
#[must_use]
pub fn repair_interval(snapshot: &NetworkSnapshot, has_firewalls: bool) -> Duration {
    if has_firewalls || snapshot.nodes.iter().any(|n| !n.live && !n.is_long_silent) {
        return REPAIR_INTERVAL;
    }
    let containers: usize = snapshot.nodes.iter().map(|n| n.containers.len()).sum();
    let pause = REPAIR_PAUSE_PER_CONTAINER * u32::try_from(containers).unwrap_or(u32::MAX);
    pause.clamp(REPAIR_INTERVAL, MAX_REPAIR_INTERVAL)
}

/// The networks and stacks whose changes concern a node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Interest {
    /// Every change does, or it is not known which.
    #[default]
    All,
    /// Only these do.
    Only {
        /// Networks that the node takes part in or has a bridge of, and all internal ones.
        networks: BTreeSet<String>,
        /// Those of them on which the node has containers.
        used: BTreeSet<String>,
        /// Stacks with ports, routes or ambassadors, which every node serves.
        stacks: BTreeSet<String>,
    },
}

/// Whether every node has to know the tasks of a stack, or the ports that it opens.
fn is_served_everywhere(stack: &Stack, settings: Option<&ingress::Settings>) -> bool {
    let project = &stack.project;
    let mut services = project
        .services
        .values()
        .chain(project.disabled_services.values());
    services.any(|s| !s.ports.is_empty() || ingress::is_routed(s, settings))
        || !ambassador::all([stack], &BTreeMap::new()).is_empty()
}

impl Interest {
    /// The interest of a node without firewalls and LAN addresses, which may refer to any service. `bridged` names the
    /// networks that have a bridge there.
    #[must_use]
    pub fn of<'a>(
        snapshot: &NetworkSnapshot<'a>,
        bridged: impl Iterator<Item = &'a str>,
        settings: Option<&ingress::Settings>,
    ) -> Self {
        let internal = snapshot.networks.iter().filter(|(_, n)| n.internal);
        let networks = networks_here(snapshot).into_iter().chain(bridged);
        let networks = networks.chain(internal.map(|(name, _)| name.as_str()));
        let served = snapshot
            .stacks
            .iter()
            .filter(|s| is_served_everywhere(s, settings));
        let routed = snapshot.routed.iter().map(|(stack, _)| stack.clone());
        let stacks: BTreeSet<String> = served
            .map(|s| s.project.name.clone())
            .chain(routed)
            .collect();
        // A network may arrive after its stack.
        let projects = snapshot
            .stacks
            .iter()
            .map(|s| &s.project)
            .filter(|p| stacks.contains(&p.name));
        let named = projects
            .flat_map(|p| p.networks.values())
            .map(|n| n.name.as_str());
        let awaited = named.filter(|name| !snapshot.networks.contains_key(*name));
        Self::Only {
            networks: networks.chain(awaited).map(str::to_owned).collect(),
            used: used_here(snapshot).into_iter().map(str::to_owned).collect(),
            stacks,
        }
    }

    fn has_network(&self, name: &str) -> bool {
        match self {
            Self::All => true,
            Self::Only { networks, .. } => networks.contains(name),
        }
    }

    /// Whether the node may have containers on a network.
    #[must_use]
    pub fn uses_network(&self, name: &str) -> bool {
        match self {
            Self::All => true,
            Self::Only { used, .. } => used.contains(name),
        }
    }

    fn has_stack(&self, name: &str) -> bool {
        match self {
            Self::All => true,
            Self::Only { stacks, .. } => stacks.contains(name),
        }
    }

    /// How soon the node has to apply a change of a network, or of the addresses on it.
    #[must_use]
    pub fn urgency_of_network(&self, name: &str, networks: &Networks, is_removal: bool) -> Urgency {
        // The rules of an internal network exist before its first container.
        if self.uses_network(name) || networks.get(name).is_some_and(|n| n.internal) {
            Urgency::Now
        } else if !self.has_network(name) {
            Urgency::Never
        } else if is_removal {
            Urgency::Now
        } else {
            Urgency::Later
        }
    }

    /// Whether a stack with these assignments concerns the node `me`. Ask for the versions before and after a change.
    #[must_use]
    pub fn includes_stack(
        &self,
        entry: &StackEntry,
        me: &NodeId,
        settings: Option<&ingress::Settings>,
    ) -> bool {
        let project = &entry.stack.project;
        self.has_stack(&project.name)
            || project.networks.values().any(|n| self.has_network(&n.name))
            || is_assigned_to(entry, me)
            || is_served_everywhere(&entry.stack, settings)
    }

    /// Whether a new report of another node concerns the node.
    #[must_use]
    pub fn includes_report(&self, old: &Report, new: &Report) -> bool {
        let mut own = old.own.keys().chain(new.own.keys());
        let is_used_there = |name: &str| {
            new.containers
                .iter()
                .any(|c| c.attachments.contains_key(name))
        };
        let has_moved = |name| {
            old.own.get(name) != new.own.get(name)
                && (self.uses_network(name) || self.has_network(name) && is_used_there(name))
        };
        (old.underlay, old.mtu, &old.encryption) != (new.underlay, new.mtu, &new.encryption)
            || (old.own != new.own && own.any(|name| has_moved(name.as_str())))
            || changed_containers(old, new).iter().any(|c| {
                self.has_stack(&c.project)
                    || c.attachments.keys().any(|name| self.has_network(name))
            })
            || *self == Self::All
    }
}

/// The changes that concern a node's proxy. By default all do.
#[derive(Debug, Clone, Default)]
pub struct ProxyInterest {
    /// The stacks whose tasks it needs to know. `None` if any may be among them.
    stacks: Option<BTreeSet<String>>,
    /// Whether each route depends on its own stack alone.
    is_self_contained: bool,
}

impl ProxyInterest {
    /// The interest of a proxy with these routes, which lead to these stacks.
    #[must_use]
    pub fn of(
        table: &ingress::Table,
        settings: &ingress::Settings,
        stacks: BTreeSet<String>,
    ) -> Self {
        let stays_in_stack = |route: &ingress::Route| {
            route.all_targets().all(|target| {
                target
                    .service
                    .split_once('/')
                    .is_some_and(|(stack, _)| stack == route.stack())
            })
        };
        Self {
            stacks: Some(stacks),
            // Labels may use those of any stack, and a closed route may wait for one.
            is_self_contained: settings.labels.is_empty()
                && table.ignored.is_empty()
                && table.routes.iter().all(stays_in_stack),
        }
    }

    /// Whether a stack concerns the proxy. Ask for the versions before and after a change.
    #[must_use]
    pub fn includes_stack(&self, stack: &Stack) -> bool {
        !self.is_self_contained
            || self
                .stacks
                .as_ref()
                .is_none_or(|all| all.contains(&stack.project.name))
            || is_served_everywhere(stack, None)
    }

    /// Whether a new report of another node concerns the proxy.
    #[must_use]
    pub fn includes_report(&self, old: &Report, new: &Report) -> bool {
        self.stacks.as_ref().is_none_or(|stacks| {
            (old.underlay, &old.bridges, &old.site) != (new.underlay, &new.bridges, &new.site)
                || changed_containers(old, new)
                    .iter()
                    .any(|c| stacks.contains(&c.project))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use wharfie_compose::model::{Network, Port, Project, Service};

    use super::*;
    use crate::model::assignment::Assignment;
    use crate::model::attachment::Attachment;
    use crate::model::report::ReportedContainer;

    fn interest() -> Interest {
        Interest::Only {
            networks: ["here", "published"].map(str::to_owned).into(),
            used: ["here".to_owned()].into(),
            stacks: ["routed".to_owned()].into(),
        }
    }

    #[test]
    fn a_report_concerns_the_nodes_that_share_a_network_or_serve_the_stack() {
        let with = |project: &str, network: &str| Report {
            containers: vec![ReportedContainer {
                project: project.to_owned(),
                attachments: [(network.to_owned(), Attachment::default())].into(),
                ..ReportedContainer::default()
            }]
            .into(),
            ..Report::default()
        };
        let empty = Report::default();
        let apart = with("other", "there");
        assert!(!interest().includes_report(&empty, &apart));
        assert!(Interest::All.includes_report(&empty, &apart));
        assert!(interest().includes_report(&empty, &with("routed", "there")));
        // The same container has left a network of this node.
        assert!(interest().includes_report(&with("other", "here"), &apart));
        let is_bridge_included = |network: &str, before: &Report| {
            let mut after = before.clone();
            after.own = Arc::new([(network.to_owned(), Attachment::default())].into());
            interest().includes_report(before, &after)
        };
        assert!(is_bridge_included("here", &empty));
        assert!(is_bridge_included(
            "published",
            &with("routed", "published")
        ));
        assert!(!is_bridge_included("published", &apart));
        let moved = Report {
            underlay: Some([192, 0, 2, 1].into()),
            ..Report::default()
        };
        assert!(interest().includes_report(&empty, &moved));
    }

    #[test]
    fn only_additions_may_wait() {
        use crate::State::{Created, Exited, Running};
        let with = |state, dying| Report {
            containers: vec![ReportedContainer {
                state,
                dying,
                ..ReportedContainer::default()
            }]
            .into(),
            ..Report::default()
        };
        let empty = Report::default();
        let running = with(Running, false);
        assert!(only_adds(&empty, &running));
        assert!(!only_adds_here(&empty, &running));
        assert!(only_adds(&with(Created, false), &running));
        for lost in [&with(Running, true), &with(Exited, false), &empty] {
            assert!(!only_adds(&running, lost));
        }
        let bridged = Report {
            own: Arc::new([("here".to_owned(), Attachment::default())].into()),
            ..Report::default()
        };
        assert!(only_adds(&empty, &bridged));
        assert!(only_adds_here(&empty, &bridged));
        assert!(!only_adds(&bridged, &empty));
    }

    #[test]
    fn a_stack_without_routes_concerns_a_proxy_whose_routes_may_name_it() {
        let concerns = |target: &str, labels: &[ingress::LabelKind]| {
            let route = ingress::Route {
                name: "shop/web".to_owned(),
                targets: vec![ingress::Target::new(target, None)],
                ..Default::default()
            };
            let table = ingress::Table {
                routes: vec![route],
                ..Default::default()
            };
            let mut settings = ingress::Settings::default();
            settings.labels.extend(labels);
            ProxyInterest::of(&table, &settings, ["shop".to_owned()].into())
                .includes_stack(&Stack::default())
        };
        assert!(!concerns("shop/web", &[]));
        assert!(concerns("login", &[]));
        assert!(concerns("shop/web", &[ingress::LabelKind::Traefik]));
    }

    #[test]
    fn a_change_of_a_network_may_wait_only_on_a_node_without_containers_on_it() {
        let urgencies = |name: &str| {
            [false, true]
                .map(|is_removal| interest().urgency_of_network(name, &Networks::new(), is_removal))
        };
        assert_eq!(urgencies("here"), [Urgency::Now; 2]);
        assert_eq!(urgencies("published"), [Urgency::Later, Urgency::Now]);
        // Addresses may arrive before their network.
        assert_eq!(urgencies("there"), [Urgency::Never; 2]);
    }

    #[test]
    fn only_a_new_stack_on_other_nodes_may_wait() {
        let assignment = Assignment {
            tasks: [(1, "other".into())].into(),
            ..Assignment::default()
        };
        let entry = StackEntry {
            stack: Arc::default(),
            assignments: Arc::new([("web".to_owned(), assignment)].into()),
        };
        let stack = Some(&entry);
        assert!(is_new_elsewhere(None, stack, &"me".into()));
        assert!(!is_new_elsewhere(None, stack, &"other".into()));
        assert!(!is_new_elsewhere(stack, stack, &"me".into()));
        assert!(!is_new_elsewhere(stack, None, &"me".into()));
    }

    #[test]
    fn a_stack_concerns_the_nodes_of_its_tasks_and_networks_and_all_if_it_has_ports() {
        let concerns = |network: &str, node: &str, ports: Vec<Port>| {
            let network = Network {
                name: network.to_owned(),
                ..Network::default()
            };
            let project = Project {
                services: [(
                    "web".to_owned(),
                    Service {
                        ports,
                        ..Service::default()
                    },
                )]
                .into(),
                networks: [("default".to_owned(), network)].into(),
                ..Project::default()
            };
            let assignment = Assignment {
                tasks: [(1, node.into())].into(),
                ..Assignment::default()
            };
            let entry = StackEntry {
                stack: Arc::new(Stack {
                    project,
                    ..Stack::default()
                }),
                assignments: Arc::new([("web".to_owned(), assignment)].into()),
            };
            interest().includes_stack(&entry, &"me".into(), None)
        };
        assert!(!concerns("there", "other", Vec::new()));
        assert!(concerns("here", "other", Vec::new()));
        assert!(concerns("there", "me", Vec::new()));
        assert!(concerns("there", "other", vec![Port::default()]));
    }
}
