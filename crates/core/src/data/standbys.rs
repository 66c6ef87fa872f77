//! Which nodes get copies, and which copy takes over.

use std::collections::BTreeSet;

use wharfie_time::Millis;

use super::descent::node_with_newer_copy;
use super::lease::{LEASE_MS, MIN_VOTERS};
use super::{DataSet, Term};
use crate::NodeId;
use crate::cluster::snapshot::{ClusterSnapshot, NodeSnapshot};
use crate::model::report::DataReport;
use crate::stack::schedule::{self, Readiness};
use crate::support::hash;

/// A complete copy on a standby.
#[derive(Debug, Clone, Copy)]
pub struct CopyAge<'a> {
    /// The standby.
    pub node: &'a NodeSnapshot,
    /// Time since the instant that the copy shows.
    pub age: Millis,
}

pub(super) fn reported<'a>(node: &'a NodeSnapshot, term: &Term) -> Option<&'a DataReport> {
    node.report
        .as_ref()?
        .data
        .iter()
        .find(|data| data.lineage == term.lineage)
}

fn age(node: &NodeSnapshot, term: &Term, now: Millis) -> Option<Millis> {
    let taken = reported(node, term)?.taken?;
    // A copy from the future means that a clock was set back, so its age is not known.
    Some(
        now.saturating_sub(taken.saturating_sub(node.skew))
            .saturating_abs(),
    )
}

/// The copies that the nodes have reported, the latest first.
#[must_use]
pub fn copies<'a>(snapshot: &'a ClusterSnapshot, term: &Term, now: Millis) -> Vec<CopyAge<'a>> {
    let standbys = snapshot.nodes.iter().filter(|node| node.id != term.node);
    let mut copies: Vec<_> = standbys
        .filter_map(|node| {
            Some(CopyAge {
                node,
                age: age(node, term, now)?,
            })
        })
        .collect();
    // All nodes have to get the same order, so it does not depend on their estimates of each other's clocks.
    copies.sort_by_key(|copy| {
        (
            std::cmp::Reverse(reported(copy.node, term).map(|data| data.serial)),
            &copy.node.id,
        )
    });
    copies
}

/// Ids of the nodes that the constraints of all services of a set allow.
#[must_use]
pub fn eligible_nodes(snapshot: &ClusterSnapshot, set: &DataSet) -> BTreeSet<NodeId> {
    let mut nodes: BTreeSet<NodeId> = snapshot.nodes.iter().map(|node| node.id.clone()).collect();
    if let Some(entry) = snapshot.stored.stacks.get(&set.stack)
        && !snapshot.is_alone()
    {
        let stack = &entry.stack;
        // Other services have no say in where a set runs, unless they share a volume that belongs to no set.
        let mut volumes = stack.project.volumes.values();
        // The set of an anonymous volume lacks the other services of its pod.
        let is_named = DataSet::named(&set.members).next().is_some();
        let part = if is_named && volumes.all(|volume| volume.driver_opts.is_empty()) {
            crate::jobs::part_of(stack, &set.services)
        } else {
            let jobs = set.services.intersection(&stack.jobs);
            crate::jobs::stack_with(stack, jobs.filter_map(|job| stack.project.any_service(job)))
        };
        let current = part.active.iter().filter_map(|service| {
            Some((
                service.clone(),
                entry.assignments.get(service)?.tasks.clone(),
            ))
        });
        let cluster = schedule::Cluster::new(&snapshot.places, &snapshot.stored.volumes);
        let allowed = if set.protection.is_default() {
            schedule::allowed_nodes_with_copies(&part, &current.collect(), &cluster)
        } else {
            schedule::allowed_nodes(&part, &current.collect(), &cluster)
        };
        for allowed in set
            .services
            .iter()
            .filter_map(|service| allowed.get(service))
        {
            nodes.retain(|node| allowed.contains(node));
        }
    }
    nodes
}

/// Id of the standby that takes over a set when its primary is drained.
#[must_use]
pub fn drain_target(
    snapshot: &ClusterSnapshot,
    set: &DataSet,
    term: &Term,
    now: Millis,
) -> Option<NodeId> {
    standbys(snapshot, set, term, now).into_iter().find(|id| {
        let mut places = snapshot.places.iter();
        places.any(|place| place.id == *id && place.readiness == Readiness::Ready)
    })
}

/// Ids of the nodes that should have copies. A standby that is down is replaced once its copy is stale: a reboot should
/// not cause a whole new copy.
#[must_use]
pub fn standbys(
    snapshot: &ClusterSnapshot,
    set: &DataSet,
    term: &Term,
    now: Millis,
) -> Vec<NodeId> {
    let eligible = eligible_nodes(snapshot, set);
    let site_of =
        |place: &schedule::Node| place.labels.get(crate::cluster::site::SITE_LABEL).cloned();
    let primary_site = snapshot
        .places
        .iter()
        .find(|place| place.id == term.node)
        .and_then(site_of);
    // A stack without settings runs on one node, and should do so after a failover.
    let spread_by = if term.is_default {
        &term.stack
    } else {
        &term.lineage
    };
    let rank = |(node, place): (&NodeSnapshot, &schedule::Node)| {
        let is_capable = node.report.as_ref()?.is_complete();
        let is_fresh = age(node, term, now).is_some_and(|age| age < set.protection.stale_after());
        let has_begun = reported(node, term).map(|data| data.problem.is_empty());
        let class = match &place.readiness {
            _ if node.id == term.node || !is_capable || !eligible.contains(&node.id) => {
                return None;
            }
            Readiness::Closed(_) => return None,
            // Nobody has asked for the traffic between sites.
            _ if term.is_default && site_of(place) != primary_site => return None,
            Readiness::Drained => 4,
            _ if is_fresh => 0,
            Readiness::Ready => has_begun.map_or(2, |works| if works { 1 } else { 3 }),
            Readiness::Unsure(_) | Readiness::Gone(_) => return None,
        };
        Some((
            class,
            // A copy at another site survives the loss of the primary's.
            site_of(place) == primary_site,
            hash::pair(hash::text(spread_by), hash::text(&node.id)),
            node.id.clone(),
        ))
    };
    let mut ranked: Vec<_> = snapshot
        .nodes
        .iter()
        .zip(&snapshot.places)
        .filter_map(rank)
        .collect();
    ranked.sort_unstable();
    ranked
        .into_iter()
        .take(set.protection.standby())
        .map(|(.., id)| id)
        .collect()
}

/// The state of a primary, as the other nodes see it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum PrimaryState {
    /// It answers, and has an Engine.
    #[default]
    Up,
    /// It may be booting, after a power cut of all hosts.
    Expected,
    /// It, or its Engine, is gone.
    Lost,
}

/// The node that takes a set over without a command.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Succession {
    /// The state of the primary.
    pub primary: PrimaryState,
    /// Id of the node with the latest copy that could run the services, unless that copy is older than `max-loss`.
    pub successor: Option<NodeId>,
}

impl Succession {
    /// The succession in a term.
    #[must_use]
    pub fn of(snapshot: &ClusterSnapshot, set: &DataSet, term: &Term, now: Millis) -> Self {
        if !set.protection.is_automatic() || snapshot.nodes.len() < MIN_VOTERS {
            return Self::default();
        }
        let readiness = |id: &NodeId| {
            let place = snapshot.places.iter().find(|place| place.id == id);
            place.map(|place| &place.readiness)
        };
        let eligible = eligible_nodes(snapshot, set);
        let can_run = |copy: &CopyAge<'_>| {
            readiness(&copy.node.id) == Some(&Readiness::Ready) && eligible.contains(&copy.node.id)
        };
        let best = copies(snapshot, term, now).into_iter().find(can_run);
        let best = best.filter(|copy| copy.age <= set.protection.max_loss());
        Self {
            primary: match readiness(&term.node) {
                None | Some(Readiness::Gone(_)) => PrimaryState::Lost,
                Some(Readiness::Unsure(_)) => PrimaryState::Expected,
                Some(_) => PrimaryState::Up,
            },
            successor: best.map(|copy| copy.node.id.clone()),
        }
    }

    /// Whether a node should take over, if the voters agree. `expired_for` is how long a majority has said that the
    /// primary's lease has expired.
    #[must_use]
    pub fn lets_take_over(&self, node: &NodeId, expired_for: Millis) -> bool {
        let is_lost = match self.primary {
            PrimaryState::Lost => true,
            PrimaryState::Expected => false,
            // After a partition it needs a moment to renew its lease, and then nothing is lost.
            PrimaryState::Up => expired_for >= LEASE_MS,
        };
        is_lost && self.successor.as_deref() == Some(node)
    }
}

/// Why a command must not make a node the primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PromotionError {
    /// The constraints of the services rule the node out.
    NotEligible,
    /// The primary works, so a move would lose nothing.
    PrimaryWorks,
    /// The node is the primary already, without the data.
    NoData,
}

/// Whether the primary of a term is up, reports no problem with its data, and has all writes that its copies have.
#[must_use]
pub fn has_working_primary(snapshot: &ClusterSnapshot, term: &Term) -> bool {
    let works = |node: &NodeSnapshot| {
        // A failed default copy does not mean that the data is damaged.
        let has_problem = reported(node, term).is_some_and(|data| {
            if term.is_default {
                data.lacks_data
            } else {
                !data.problem.is_empty()
            }
        });
        node.id == term.node && node.has_engine() && !has_problem
    };
    node_with_newer_copy(snapshot, term).is_none() && snapshot.nodes.iter().any(works)
}

/// Checks that a command may make the node with id `me` the primary.
///
/// # Errors
/// It may not.
pub fn check_promotion(
    snapshot: &ClusterSnapshot,
    set: &DataSet,
    term: &Term,
    me: &NodeId,
    has_data: bool,
) -> Result<(), PromotionError> {
    if !eligible_nodes(snapshot, set).contains(me) {
        Err(PromotionError::NotEligible)
    } else if term.node == me && !has_data {
        Err(PromotionError::NoData)
    } else if term.node != me && has_working_primary(snapshot, term) {
        Err(PromotionError::PrimaryWorks)
    } else {
        Ok(())
    }
}

/// Ids of the nodes that may read the credentials of a set's backups: those that may have the data. If that is only one, a
/// second node keeps them for the day on which it is lost.
#[must_use]
pub fn credential_readers(snapshot: &ClusterSnapshot, set: &DataSet) -> BTreeSet<NodeId> {
    let mut readers = eligible_nodes(snapshot, set);
    let others = snapshot.nodes.iter().filter(|n| !readers.contains(&n.id));
    let spare = others.max_by_key(|n| hash::pair(hash::text(&set.stack), hash::text(&n.id)));
    if readers.len() < 2 {
        readers.extend(spare.map(|node| node.id.clone()));
    }
    readers
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;
    use wharfie_compose::model::Volume;

    use super::*;
    use crate::cluster::presence::Partition;
    use crate::model::protection::Protection;
    use crate::model::report::Report;

    const NOW: Millis = 1_000_000_000;

    /// The primary `h0`, and nodes with copies of some age in seconds, as `h1` sees them.
    fn cluster(primary: Readiness, others: &[(Readiness, Option<Millis>)]) -> ClusterSnapshot {
        let all = [(primary, None)]
            .into_iter()
            .chain(others.iter().cloned())
            .enumerate();
        let node = |(number, (readiness, age)): (usize, (Readiness, Option<Millis>))| {
            let id = format!("h{number}");
            let taken = age.map(|age| NOW - 1000 * age);
            let data = taken.map(|at| DataReport {
                taken,
                serial: (1, at),
                ..DataReport::default()
            });
            let node = NodeSnapshot {
                id: id.clone().into(),
                name: id.clone().into(),
                me: number == 1,
                reachable: matches!(readiness, Readiness::Ready | Readiness::Drained),
                is_back: false,
                is_suspected: false,
                is_drained: readiness == Readiness::Drained,
                skew: 0,
                report: Some(Arc::new(Report {
                    level: crate::model::requirements::LEVEL,
                    data: Vec::from_iter(data),
                    ..Report::default()
                })),
            };
            (
                node,
                schedule::Node {
                    id: id.into(),
                    readiness,
                    ..schedule::Node::default()
                },
            )
        };
        let (nodes, places) = all.map(node).unzip();
        ClusterSnapshot {
            nodes,
            places,
            stored: Default::default(),
            partition: Partition::Majority,
            coordinators: Vec::new(),
            expelled: false,
            wake: None,
            unsettled: false,
        }
    }

    fn set_and_term(failover: &str) -> (DataSet, Term) {
        let extensions = [(
            "x-wharfie".to_owned(),
            json!({"standby": 1, "failover": failover, "max-loss": "5m"}),
        )]
        .into();
        let protection = Protection::of_volume(&Volume {
            extensions,
            ..Volume::default()
        });
        (
            DataSet {
                protection,
                ..DataSet::default()
            },
            Term {
                node: "h0".into(),
                ..Term::default()
            },
        )
    }

    fn gone() -> Readiness {
        Readiness::Gone(String::new())
    }

    #[test]
    fn only_the_latest_copy_takes_over_and_only_within_max_loss() {
        use Readiness::{Drained, Ready, Unsure};
        let takes_over = |failover, primary, others: &[_], expired_for| {
            let (set, term) = set_and_term(failover);
            Succession::of(&cluster(primary, others), &set, &term, NOW)
                .lets_take_over(&"h1".into(), expired_for)
        };
        let recent = [(Ready, Some(299)), (Ready, None)];
        assert!(takes_over("auto", gone(), &recent, 0));
        assert!(!takes_over("manual", gone(), &recent, 0));
        assert!(!takes_over("auto", gone(), &recent[..1], 0));
        assert!(!takes_over(
            "auto",
            gone(),
            &[(Ready, Some(301)), (Ready, None)],
            0
        ));
        assert!(!takes_over(
            "auto",
            gone(),
            &[(Ready, Some(-301)), (Ready, None)],
            0
        ));
        assert!(!takes_over(
            "auto",
            gone(),
            &[(Ready, Some(20)), (Ready, Some(10))],
            0
        ));
        assert!(takes_over(
            "auto",
            gone(),
            &[(Ready, Some(20)), (Drained, Some(10))],
            0
        ));
        assert!(!takes_over(
            "auto",
            Unsure(String::new()),
            &recent,
            10 * LEASE_MS
        ));
        assert!(!takes_over("auto", Ready, &recent, LEASE_MS - 1));
        assert!(takes_over("auto", Ready, &recent, LEASE_MS));
    }

    #[test]
    fn an_outdated_primary_is_named_with_both_ways_out() {
        let (mut set, term) = set_and_term("manual");
        set.members.push("/srv/my data".to_owned());
        let mut snapshot = cluster(Readiness::Ready, &[(Readiness::Ready, Some(1))]);
        let report = Arc::make_mut(snapshot.nodes[1].report.as_mut().unwrap());
        report.data[0].outdated_in = Some(term.epoch);
        let problems = crate::data::standby_problems(&snapshot, &set, Some(&term), NOW);
        assert_eq!(problems.len(), 1);
        for node in ["h0", "h1"] {
            let command = format!("`wharfie volume promote --to {node} '/srv/my data'`");
            assert!(problems[0].fix.contains(&command), "{problems:?}");
        }
        let chosen = term.next(1, &"h0".into(), NOW);
        assert_eq!(
            crate::data::standby_problems(&snapshot, &set, Some(&chosen), NOW),
            []
        );
    }

    #[test]
    fn a_standby_that_is_down_is_replaced_once_its_copy_is_stale() {
        use Readiness::{Drained, Ready};
        let (set, term) = set_and_term("manual");
        let chosen = |others: &[_]| standbys(&cluster(Ready, others), &set, &term, NOW);
        assert_eq!(chosen(&[(Ready, None), (gone(), Some(179))]), ["h2"]);
        assert_eq!(chosen(&[(Ready, None), (gone(), Some(181))]), ["h1"]);
        assert_eq!(chosen(&[(Drained, Some(1)), (Ready, None)]), ["h2"]);
        assert_eq!(chosen(&[(Ready, Some(999)), (Ready, None)]), ["h1"]);
        assert!(chosen(&[(gone(), None)]).is_empty());
    }
}
