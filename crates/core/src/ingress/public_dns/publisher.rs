//! Decides the publisher's next step. All times are those of a monotonic clock.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use wharfie_time::{Backoff, Millis, millis};

use super::hosts::{ADDRESS_LABEL, AddressSource, Answer, PublicHost, Targets};
use super::{
    Addresses, Edit, FoundRecords, MARK_OFF, NameState, PublicName, Publishing, mark_name,
};
use crate::ingress::certificates::DnsProvider;
use crate::support::shell::quote;

/// Pauses after the failures of one name.
const RETRY: Backoff = Backoff::from_millis(1_000, 300_000);
/// Interval in which a name is read again while its records may be changed by others: a user, or another partition.
const WATCH_MS: Millis = 30_000;
/// Interval in which any other name is read again.
const RECHECK_MS: Millis = 600_000;
/// Shortest time between two of those. It leaves most of a provider's limit of requests to changes.
const RECHECK_SPACING_MS: Millis = 5_000;
/// Time for which a withdrawn address stays if it is put back. Otherwise two partitions would keep removing each other's.
const TRUCE_MS: Millis = 600_000;
/// For how many TTLs a name outlives its route. Resolvers remember a missing name for long, which `down` and `up` must not cause.
const UNUSED_TTLS: Millis = 60;

/// The inputs of the records. All names are written again when one changes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Goal {
    /// The settings.
    pub publishing: Publishing,
    /// The cluster's mark.
    pub mark: String,
    /// The credentials. New ones end the pauses after failures.
    pub credentials: BTreeMap<String, String>,
    /// The addresses.
    pub targets: Targets,
}

/// The work on one name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Work {
    /// The name.
    pub name: String,
    /// Whether its records are removed.
    pub removes: bool,
}

/// Why the work on a name has failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// The provider's error.
    pub why: String,
    /// For how long the provider wants no requests at all.
    pub pause: Millis,
}

/// Something that keeps names from following the nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DnsProblem {
    /// Description in one line.
    pub text: String,
    /// The next step.
    pub fix: String,
}

#[derive(Debug, Clone, Default)]
struct Progress {
    /// When the records were last found to match the present goal.
    checked_at: Option<Millis>,
    failures: u32,
    retry_at: Millis,
    error: Option<String>,
    /// When addresses were removed from the name.
    withdrawn: BTreeMap<IpAddr, Millis>,
    unused_since: Option<Millis>,
}

/// The state of the node that publishes. Another node begins with a new one.
#[derive(Debug, Clone, Default)]
pub struct Publisher {
    /// By address, and by whether its node was up. So a node that goes down is probed again.
    answers: BTreeMap<(IpAddr, bool), Answer>,
    /// The addresses of nodes that are down which have answered, but not to the last probe.
    missed: Addresses,
    goal: Goal,
    names: BTreeMap<String, Progress>,
    paused_until: Millis,
    next_recheck: Millis,
}

impl Publisher {
    /// The addresses to probe now: those without a result, and those whose result contradicts the state of their node.
    pub fn due_probes(&mut self, hosts: &[PublicHost]) -> Vec<(IpAddr, bool)> {
        let each = hosts
            .iter()
            .flat_map(|host| host.addresses.iter().map(|a| (*a, host.is_up)));
        let all = BTreeSet::from_iter(each);
        self.answers.retain(|key, _| all.contains(key));
        let is_due = |key: &(IpAddr, bool)| match self.answers.get(key) {
            None => true,
            Some(answer) if key.1 => matches!(answer, Answer::Silent | Answer::BehindRouter),
            Some(answer) => *answer == Answer::Open,
        };
        all.into_iter().filter(is_due).collect()
    }

    /// Notes the result of one of the [`Self::due_probes`].
    pub fn note_answer(&mut self, probe: (IpAddr, bool), answer: Answer) {
        let (address, is_up) = probe;
        // A withdrawal lasts until the agent returns, so one lost packet must not cause it.
        let has_answered = !is_up && self.answers.get(&probe) == Some(&Answer::Open);
        if has_answered && answer != Answer::Open && self.missed.insert(address) {
            return;
        }
        self.missed.remove(&address);
        self.answers.insert(probe, answer);
    }

    fn answer(&self, host: &PublicHost, address: IpAddr) -> Answer {
        let known = self.answers.get(&(address, host.is_up));
        known.copied().unwrap_or(Answer::Unknown)
    }

    /// The addresses of the nodes, after their probes.
    #[must_use]
    pub fn targets(&self, hosts: &[PublicHost], is_minority: bool) -> Targets {
        Targets::new(hosts, is_minority, |host, address| {
            self.answer(host, address)
        })
    }

    /// Sets the goal, and the names: those that routes have, and the `stored` ones. Names expire only while this node
    /// `knows_all_routes`.
    pub fn aim(
        &mut self,
        goal: Goal,
        routed: &BTreeSet<String>,
        stored: &BTreeMap<String, PublicName>,
        knows_all_routes: bool,
        now: Millis,
    ) {
        self.names
            .retain(|name, _| routed.contains(name) || stored.contains_key(name));
        let has_new_targets = goal.targets != self.goal.targets;
        self.goal.targets.clone_from(&goal.targets);
        let has_new_settings = goal != self.goal;
        self.goal = goal;
        for name in routed.iter().chain(stored.keys()) {
            let progress = self.names.entry(name.clone()).or_default();
            // Other names would only use up the provider's limit during a failover.
            let is_ours = stored.get(name).is_none_or(|known| {
                matches!(known.state, NameState::Pending | NameState::Published(_))
            });
            if has_new_settings || has_new_targets && is_ours {
                progress.checked_at = None;
                progress.retry_at = 0;
                progress.failures = 0;
            }
            progress.withdrawn.retain(|address, at| {
                now - *at < TRUCE_MS && !self.goal.targets.is_serving(address)
            });
            let is_unused = knows_all_routes && !routed.contains(name);
            progress.unused_since = is_unused.then(|| progress.unused_since.unwrap_or(now));
        }
    }

    /// The goal that was last set.
    #[must_use]
    pub fn goal(&self) -> &Goal {
        &self.goal
    }

    /// The names to work on now, at most `limit`. Those that have visitors come first.
    pub fn due(
        &mut self,
        hosts: &[PublicHost],
        stored: &BTreeMap<String, PublicName>,
        limit: usize,
        now: Millis,
    ) -> Vec<Work> {
        if now < self.paused_until {
            return Vec::new();
        }
        let lifetime = UNUSED_TTLS * 1_000 * Millis::from(self.goal.publishing.ttl);
        let has_expired = |p: &Progress| p.unused_since.is_some_and(|at| now - at >= lifetime);
        let work = |(name, progress): (&String, &Progress)| Work {
            name: name.clone(),
            removes: has_expired(progress),
        };
        let ready = self.names.iter().filter(|(_, p)| now >= p.retry_at);
        let changed = ready
            .clone()
            .filter(|(_, p)| p.checked_at.is_none() || has_expired(p));
        let mut changed = Vec::from_iter(changed);
        let provider = &self.goal.publishing.provider;
        changed.sort_by_key(|(name, _)| {
            stored
                .get(*name)
                .is_none_or(|n| n.addresses_at(provider).is_none())
        });
        let mut due = Vec::from_iter(changed.into_iter().take(limit).map(work));
        if due.is_empty() && now >= self.next_recheck {
            let is_split = hosts.iter().any(|host| !host.is_up);
            let is_old = |(name, progress): &(&String, &Progress)| {
                let is_foreign = stored.get(*name).map(|n| &n.state) == Some(&NameState::Foreign);
                let interval = if is_split || is_foreign {
                    WATCH_MS
                } else {
                    RECHECK_MS
                };
                progress.checked_at.is_some_and(|at| now - at >= interval)
            };
            let oldest = ready.filter(is_old).min_by_key(|(_, p)| p.checked_at);
            due.extend(oldest.map(work));
            if !due.is_empty() {
                self.next_recheck = now + RECHECK_SPACING_MS;
            }
        }
        due
    }

    /// The change of a name's records, if they need one, and its state after that.
    #[must_use]
    pub fn edit(
        &self,
        work: &Work,
        found: &FoundRecords,
        stored: Option<&PublicName>,
    ) -> (Option<Edit>, NameState) {
        let is_own = found.is_own(&self.goal.mark);
        if work.removes {
            return (is_own.then_some(Edit::Remove), NameState::Pending);
        }
        if !is_own && !found.may_be_free() {
            return (None, found.state_of_other());
        }
        let none = Addresses::new();
        let present = if is_own { &found.addresses } else { &none };
        let withdrawn = self.names.get(&work.name).map(|p| p.withdrawn.keys());
        let restored = withdrawn.into_iter().flatten().copied().collect();
        let chosen = self.goal.targets.choose(present, &restored);
        if chosen.is_empty() {
            return (None, NameState::Pending);
        }
        let may_have_other_ttl = stored.is_none_or(|name| {
            name.publishing != self.goal.publishing
                || !matches!(name.state, NameState::Published(_))
        });
        let edit = if !is_own {
            Some(Edit::Claim(chosen.clone()))
        } else if may_have_other_ttl || chosen != *present {
            Some(Edit::Replace(chosen.clone()))
        } else {
            None
        };
        (edit, NameState::Published(chosen))
    }

    /// Notes that a name matches the goal, after the `withdrawn` addresses have left it.
    pub fn succeed(&mut self, name: &str, withdrawn: &Addresses, now: Millis) {
        if let Some(progress) = self.names.get_mut(name) {
            progress.checked_at = Some(now);
            progress.failures = 0;
            progress.error = None;
            let times = withdrawn.iter().map(|address| (*address, now));
            progress.withdrawn.extend(times);
        }
    }

    /// Notes that the work on a name has failed.
    pub fn fail(&mut self, name: &str, failure: Failure, now: Millis) {
        self.paused_until = self.paused_until.max(now + failure.pause);
        if let Some(progress) = self.names.get_mut(name) {
            progress.checked_at = None;
            progress.retry_at = now + millis(RETRY.next(&mut progress.failures));
            progress.error = Some(failure.why);
        }
    }

    /// The problems that keep the names from following the nodes.
    #[must_use]
    pub fn problems(
        &self,
        hosts: &[PublicHost],
        stored: &BTreeMap<String, PublicName>,
    ) -> Vec<DnsProblem> {
        if self.names.is_empty() {
            return Vec::new();
        }
        let mut problems = self.problems_of_hosts(hosts);
        let mut add = |text, fix| problems.push(DnsProblem { text, fix });
        let mut failed = self.names.iter().filter(|(_, p)| p.error.is_some());
        if let Some((name, progress)) = failed.next() {
            let names = match failed.count() {
                0 => name.clone(),
                more => format!("{name} and {more} more"),
            };
            let why = progress.error.as_deref().unwrap_or_default();
            add(
                format!("cannot update the records of {names}: {why}"),
                "fix the cause; the agent retries by itself. `wharfie ingress init --dns-credentials FILE` replaces the credentials".to_owned(),
            );
        }
        let used = self.names.iter().filter(|(_, p)| p.unused_since.is_none());
        let states = Vec::from_iter(used.map(|(name, _)| (name, stored.get(name))));
        let is_in = |known: Option<&PublicName>, state| known.is_some_and(|n| n.state == state);
        for (name, _) in states.iter().filter(|(_, n)| is_in(*n, NameState::Foreign)) {
            add(
                format!(
                    "{name} does not follow the nodes: it has records that this cluster has not written"
                ),
                match &self.goal.publishing.provider {
                    DnsProvider::Command(program) => {
                        format!("let {program} accept the claim to it, or remove the route")
                    }
                    _ => format!(
                        "set the TXT record {} to \"{}\" to let the cluster replace them, or to \"{MARK_OFF}\" to keep them",
                        mark_name(name),
                        self.goal.mark
                    ),
                },
            );
        }
        if let Some((name, _)) = states.first()
            && states.iter().all(|(_, n)| is_in(*n, NameState::NoZone))
        {
            let provider = &self.goal.publishing.provider;
            add(
                format!("{provider} has no zone for {name}, nor for any other name of a route"),
                "give the credentials access to the zone, or name its provider with `wharfie ingress init --publish-dns PROVIDER`".to_owned(),
            );
        }
        problems
    }

    fn problems_of_hosts(&self, hosts: &[PublicHost]) -> Vec<DnsProblem> {
        let label =
            |node: &str, value| format!("`wharfie node label {node} {ADDRESS_LABEL}={value}`");
        let mut problems = Vec::new();
        let mut add = |text, fix| problems.push(DnsProblem { text, fix });
        for host in hosts {
            let name = &host.name;
            let quoted = quote(name);
            if host.source == AddressSource::Invalid {
                add(
                    format!("the label {ADDRESS_LABEL} of {name} is not understood"),
                    format!(
                        "{} takes addresses with commas between them, an https:// URL, router or none",
                        label(&quoted, "VALUE")
                    ),
                );
            }
            let is_silent = |address: &&IpAddr| self.answer(host, **address) == Answer::Silent;
            if host.is_up
                && !host.is_drained
                && let Some(address) = host.addresses.iter().find(is_silent)
            {
                add(
                    format!(
                        "the proxy of {name} does not answer at {address}, so no name gets that address"
                    ),
                    format!(
                        "open the proxy's ports in its firewall or router. {} leaves the node out",
                        label(&quoted, "none")
                    ),
                );
            }
        }
        if hosts.iter().all(|host| host.addresses.is_empty()) {
            add(
                "no node knows a public address, so no name is published".to_owned(),
                format!(
                    "name it with {}. An https:// URL that answers with the address works too",
                    label("NODE", "ADDRESS")
                ),
            );
        }
        problems
    }
}
