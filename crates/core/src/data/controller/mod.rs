//! One node's part in the failover of one data set, as a state machine without I/O. The agent and the simulator call
//! [`FailoverController::step`], perform its actions in their order, and pass the answer to the last one as the next event.
//!
//! They may give up between any two actions, and go on with a new event: that is no different from a killed agent.
//! [`super::lease`] explains the votes. All times are those of a monotonic clock.

mod messages;
mod takeover;

use wharfie_time::Millis;

use super::Term;
use super::lease::{Ask, Ballot, FENCE_MS, MIN_VOTERS, RENEW_MS, Request, Tally, could_fail_over};
use crate::NodeId;

pub use messages::{Action, Event, FailoverFacts, Listing, Record, Refusal, Role, Step, TermCause};

/// Pause after a vote that has failed, and between the checks of a standby whose primary is silent.
pub const RETRY_MS: Millis = 250;
/// Interval of a standby's checks while its primary renews the lease.
const WATCH_MS: Millis = 1_000;
/// Interval of the votes on a set that is held for good. They only bring new voters up to date.
const HOLD_MS: Millis = 30_000;
/// How long a vote may fail before that is a problem. The other nodes may be starting, or still learn of a term.
const GRACE_MS: Millis = 5_000;
/// How long a primary waits for its Engine before it lets its lease expire. A restart of the Engine should cost no writes.
const ENGINE_GRACE_MS: Millis = 30_000;

#[derive(Debug, Clone, PartialEq, Eq)]
enum Goal {
    Renew,
    /// The vote of a tick on a hold, for a reason that may be a problem.
    KeepHold(Option<Refusal>),
    Hold,
    HandOver(NodeId),
    Watch,
    TakeOver(Millis),
    Promote(Option<Millis>),
}

#[derive(Debug, Clone)]
enum Awaited {
    Containers,
    /// The timers end at this time at the earliest.
    Timers(Millis),
    Lease(Millis),
    /// See [`Holder::may_begin_hold`].
    LeaseBeforeHold,
    Hold,
    /// The hold for the epoch of the next primary.
    LastHold(NodeId),
    /// See [`Tally::is_left_without_primary`].
    Reclaim(Refusal),
    Probe,
    TakeOver(Millis),
    /// With the answers to the probe before it.
    Force(Tally),
    /// The end of the leases that a promotion has overridden.
    Expiry {
        has_majority: bool,
        is_fenced: bool,
    },
    /// A promotion that has lost passes its grants to the winner.
    Withdrawal,
}

/// The work on one event.
#[derive(Debug, Clone)]
struct Work {
    goal: Goal,
    term: Term,
    began: Millis,
    /// The ballot of the last request.
    ballot: Ballot,
    actions: Vec<Action>,
}

/// How far the work on an event has come.
enum Next {
    Await(Awaited),
    End(Result<(), Refusal>),
}

/// See the [module](self).
#[derive(Debug, Clone)]
pub struct FailoverController {
    me: NodeId,
    boot: String,
    record: Record,
    leased_until: Option<Millis>,
    /// The kind of the primary's last request, if a majority has agreed to it.
    granted: Option<Ask>,
    /// Whether the last tick has found a hold that no majority had confirmed.
    had_unconfirmed_hold: bool,
    failing_since: Option<Millis>,
    problem: Option<Refusal>,
    engine_lost_since: Option<Millis>,
    /// Since when a majority says that the primary's lease has expired.
    expired_since: Option<Millis>,
    /// The term to end, and the ballot for that, while the copy is verified.
    candidacy: Option<(Term, Ballot)>,
    pending: Option<(Work, Awaited)>,
}

impl FailoverController {
    /// The controller of the node with id `me`, after the start of its agent.
    #[must_use]
    pub fn new(me: NodeId, boot: String, record: Record) -> Self {
        Self {
            me,
            boot,
            record,
            leased_until: None,
            granted: None,
            had_unconfirmed_hold: false,
            failing_since: None,
            problem: None,
            engine_lost_since: None,
            expired_since: None,
            candidacy: None,
            pending: None,
        }
    }

    /// The record that the node has stored, or is about to.
    #[must_use]
    pub fn record(&self) -> &Record {
        &self.record
    }

    /// Why the primary's votes have been failing for some time.
    #[must_use]
    pub fn problem(&self) -> Option<Refusal> {
        self.problem
    }

    /// The node's role in a term.
    #[must_use]
    pub fn role(&self, term: &Term, now: Millis) -> Role {
        match (term.node == self.me, self.record.has_data) {
            (false, false) => Role::Standby,
            (false, true) => Role::SteppingDown,
            (true, false) => Role::Installing,
            (true, true) if self.is_held() => Role::Held,
            (true, true) => match self.leased_until {
                Some(until) if now < until => Role::Leased { until },
                _ => Role::Fenced,
            },
        }
    }

    fn is_held(&self) -> bool {
        self.record.held_in_boot.as_ref() == Some(&self.boot)
    }

    /// Reacts to an event.
    pub fn step(&mut self, event: Event, facts: &FailoverFacts, now: Millis) -> Step {
        let pending = self.pending.take();
        let new_work = |goal| Work {
            goal,
            term: facts.term.clone(),
            began: now,
            ballot: Ballot::default(),
            actions: Vec::new(),
        };
        let is_writer = facts.term.node == self.me && self.record.has_data;
        let mut work = new_work(Goal::Hold);
        let next = match event {
            // No standby takes a default copy over by itself, so its primary need not ask.
            Event::Tick | Event::HoldNeeded if is_writer && facts.term.is_default => {
                work.goal = Goal::KeepHold(None);
                self.record.held_in_boot = Some(self.boot.clone());
                self.note_data(&mut work)
            }
            Event::Tick if is_writer => self.keep_lease(&mut work, facts, now),
            Event::Tick => self.watch_primary(&mut work, facts),
            Event::HoldNeeded if is_writer => self.hold(&mut work),
            Event::HandOver(to) if is_writer => {
                work.goal = Goal::HandOver(to);
                self.hold(&mut work)
            }
            Event::HoldNeeded | Event::HandOver(_) => Next::End(Err(Refusal::Superseded)),
            Event::Promote(taken) => {
                work.goal = Goal::Promote(taken);
                self.ask(&mut work, Ask::Probe, Ballot::default(), Awaited::Probe)
            }
            Event::CopyVerified(taken) => match self.candidacy.take() {
                Some((term, ballot)) if term == facts.term => {
                    work.goal = Goal::TakeOver(taken);
                    self.ask(&mut work, Ask::TakeOver, ballot, Awaited::TakeOver(taken))
                }
                _ => Next::End(Err(Refusal::Superseded)),
            },
            Event::LineageBegins => {
                self.record.held_in_boot = Some(self.boot.clone());
                self.note_data(&mut work)
            }
            Event::Installed => self.note_data(&mut work),
            Event::SteppedDown => {
                *self = Self::new(self.me.clone(), self.boot.clone(), Record::default());
                self.save(&mut work);
                Next::End(Ok(()))
            }
            answer => match pending {
                Some((begun, awaited)) => {
                    work = begun;
                    self.resume(&mut work, awaited, answer, facts, now)
                }
                None => Next::End(Err(Refusal::Superseded)),
            },
        };
        let mut step = Step {
            actions: std::mem::take(&mut work.actions),
            ..Step::default()
        };
        match next {
            Next::Await(awaited) => self.pending = Some((work, awaited)),
            Next::End(result) => {
                step.result = Some(result);
                step.wake_at = self.end_tick(&work, result, facts, now);
            }
        }
        step
    }

    fn save(&self, work: &mut Work) {
        work.actions.push(Action::Save(self.record.clone()));
    }

    fn note_data(&mut self, work: &mut Work) -> Next {
        self.record.has_data = true;
        self.save(work);
        Next::End(Ok(()))
    }

    fn ask(&self, work: &mut Work, ask: Ask, ballot: Ballot, awaited: Awaited) -> Next {
        work.ballot = ballot;
        work.actions.push(Action::Ask(Request {
            lineage: work.term.lineage.clone(),
            node: self.me.clone(),
            ballot,
            ask,
        }));
        Next::Await(awaited)
    }

    /// Writes the term of the last ballot.
    fn write_term(work: &mut Work, node: &NodeId, cause: TermCause) {
        let epoch = work.ballot.epoch;
        work.term = work.term.next(epoch, node, work.term.since);
        work.actions.push(Action::WriteTerm {
            epoch,
            node: node.to_owned(),
            cause,
        });
    }

    fn resume(
        &mut self,
        work: &mut Work,
        awaited: Awaited,
        answer: Event,
        facts: &FailoverFacts,
        now: Millis,
    ) -> Next {
        match (awaited, answer) {
            (Awaited::Containers, Event::Containers(listing)) => self.fence(work, listing, now),
            (Awaited::Timers(until), Event::TimersStarted(true)) => {
                if self.is_held() {
                    self.leased_until = Some(until);
                }
                self.ask_as_primary(work, Ask::Renew, Awaited::Lease(until))
            }
            (Awaited::Timers(_), _) => self.fence(work, Listing::Unfenceable, now),
            (Awaited::Reclaim(refusal), Event::Tally(tally)) => {
                if tally.is_granted() {
                    Self::write_term(work, &self.me, TermCause::Lease);
                }
                Next::End(Err(refusal))
            }
            (Awaited::Probe, Event::Tally(probe)) if work.goal == Goal::Watch => {
                self.stand_for_takeover(work, &probe, facts, now)
            }
            (Awaited::Probe, Event::Tally(probe)) => {
                let ballot = probe.next_ballot(&work.term);
                self.ask(work, Ask::Force, ballot, Awaited::Force(probe))
            }
            (Awaited::TakeOver(taken), Event::Tally(tally)) => {
                if !tally.is_granted() {
                    return Next::End(Err(no_majority(&tally)));
                }
                Self::write_term(work, &self.me, TermCause::Failover(taken));
                Next::End(Ok(()))
            }
            (Awaited::Force(probe), Event::Tally(tally)) => {
                self.outwait_leases(work, &probe, &tally, facts)
            }
            (
                Awaited::Expiry {
                    has_majority,
                    is_fenced,
                },
                Event::Waited,
            ) => self.finish_promotion(work, has_majority, is_fenced, facts),
            (Awaited::Withdrawal, _) => Next::End(Err(Refusal::Superseded)),
            (awaited, Event::Tally(tally)) => self.count_as_primary(work, awaited, &tally),
            _ => Next::End(Err(Refusal::Superseded)),
        }
    }

    /// The primary's choice between a lease, a hold, and neither.
    fn keep_lease(&mut self, work: &mut Work, facts: &FailoverFacts, now: Millis) -> Next {
        work.goal = Goal::Renew;
        if facts.is_closing {
            return Next::End(Ok(()));
        }
        self.engine_lost_since = facts
            .is_engine_lost
            .then(|| self.engine_lost_since.unwrap_or(now));
        // A set that is held runs without the other nodes. It gives that up only while they answer.
        self.had_unconfirmed_hold = self.is_held() && self.granted.is_none();
        // A node that is being cut off must not ask for a hold, which might arrive although no answer does.
        let is_last_resort =
            self.granted.is_some() && !could_fail_over(facts.members, facts.others_up);
        if !is_automatic(facts) || self.had_unconfirmed_hold || is_last_resort || facts.starting > 0
        {
            work.goal = Goal::KeepHold(None);
            return self.hold(work);
        }
        // Voters that have a hold would keep it for ever.
        if self.granted == Some(Ask::Renew)
            && self.has_given_up_engine(now)
            && facts.succession.successor.is_some()
        {
            return Next::End(Err(Refusal::EngineLost));
        }
        work.actions.push(Action::FindContainers);
        Next::Await(Awaited::Containers)
    }

    fn has_given_up_engine(&self, now: Millis) -> bool {
        self.engine_lost_since
            .is_some_and(|since| now - since >= ENGINE_GRACE_MS)
    }

    fn fence(&mut self, work: &mut Work, listing: Listing, now: Millis) -> Next {
        let are_all_known = match listing {
            Listing::Complete => true,
            // The Engine may have been starting one when it ended.
            Listing::Gone if self.has_given_up_engine(now) => true,
            // Containers start only under a hold.
            Listing::Gone | Listing::Silent => !self.is_held(),
            Listing::Unfenceable => false,
        };
        if !are_all_known {
            let is_problem = listing == Listing::Unfenceable;
            work.goal = Goal::KeepHold(is_problem.then_some(Refusal::Unfenceable));
            return self.hold(work);
        }
        let follows = self.is_held();
        work.actions.push(Action::StartTimers { follows });
        Next::Await(Awaited::Timers(now + FENCE_MS))
    }

    fn hold(&mut self, work: &mut Work) -> Next {
        if self.is_held() || self.record.holder.may_begin_hold(&work.term) {
            self.ask_as_primary(work, Ask::Hold, Awaited::Hold)
        } else {
            self.ask_as_primary(work, Ask::Renew, Awaited::LeaseBeforeHold)
        }
    }

    fn ask_as_primary(&mut self, work: &mut Work, ask: Ask, awaited: Awaited) -> Next {
        let request = self.record.holder.request(&work.term, ask == Ask::Hold);
        if ask == Ask::Renew {
            self.record.held_in_boot = None;
        }
        self.granted = None;
        self.save(work);
        self.ask(work, ask, request.ballot, awaited)
    }

    fn count_as_primary(&mut self, work: &mut Work, awaited: Awaited, tally: &Tally) -> Next {
        let is_hold = matches!(awaited, Awaited::Hold | Awaited::LastHold(_));
        let is_new_epoch = work.ballot.epoch > work.term.epoch;
        self.record.holder.note(&work.term, tally);
        if tally.is_granted() {
            self.granted = Some(if is_hold { Ask::Hold } else { Ask::Renew });
            if is_hold {
                self.record.held_in_boot = Some(self.boot.clone());
            }
            if let Awaited::LastHold(_) = awaited {
                self.record.handed_over = Some(work.ballot.epoch);
            } else if is_new_epoch {
                // A move that was interrupted has not used this epoch.
                self.record.handed_over = None;
            }
        }
        self.save(work);
        if self.is_held() {
            work.actions.push(Action::RemoveFences);
        }
        if !tally.is_granted() {
            let refusal = no_majority(tally);
            if self.is_held() || !tally.is_left_without_primary(&work.term) {
                return Next::End(Err(refusal));
            }
            let ballot = tally.next_ballot(&work.term);
            return self.ask(work, Ask::TakeOver, ballot, Awaited::Reclaim(refusal));
        }
        match &awaited {
            Awaited::Lease(until) => {
                self.leased_until = Some(*until);
                work.actions.push(Action::FollowTimers);
            }
            Awaited::LastHold(to) => {
                Self::write_term(work, to, TermCause::Move);
                return Next::End(Ok(()));
            }
            _ => {}
        }
        if is_new_epoch {
            Self::write_term(work, &self.me, TermCause::Lease);
        }
        match (awaited, work.goal.clone()) {
            (Awaited::LeaseBeforeHold, _) => self.ask_as_primary(work, Ask::Hold, Awaited::Hold),
            (_, Goal::HandOver(to)) => {
                self.record.holder.leave_epoch(&work.term);
                self.ask_as_primary(work, Ask::Hold, Awaited::LastHold(to))
            }
            (_, Goal::KeepHold(Some(problem))) => Next::End(Err(problem)),
            _ => Next::End(Ok(())),
        }
    }

    /// Notes the result of a tick, and returns when the next is due. `None` for other events.
    fn end_tick(
        &mut self,
        work: &Work,
        result: Result<(), Refusal>,
        facts: &FailoverFacts,
        now: Millis,
    ) -> Option<Millis> {
        match work.goal {
            Goal::Watch if self.suspects_primary(facts) => return Some(now + RETRY_MS),
            Goal::Watch if facts.term.is_default => return Some(now + HOLD_MS),
            Goal::Watch => return Some(now + WATCH_MS),
            Goal::Renew | Goal::KeepHold(_) => {}
            _ => return None,
        }
        self.failing_since = result
            .is_err()
            .then(|| self.failing_since.unwrap_or(work.began));
        let is_lasting = self
            .failing_since
            .is_some_and(|since| now - since > GRACE_MS);
        let is_harmless = self.is_held() && !is_automatic(facts);
        self.problem = if is_lasting && !is_harmless {
            result.err()
        } else {
            None
        };
        Some(match result {
            _ if is_harmless && !facts.wants_failover => now + HOLD_MS,
            Err(_) if !self.is_held() => now + RETRY_MS,
            Ok(()) if is_automatic(facts) && self.had_unconfirmed_hold => now + RETRY_MS,
            _ => work.began + RENEW_MS,
        })
    }
}

fn is_automatic(facts: &FailoverFacts) -> bool {
    facts.wants_failover && facts.members >= MIN_VOTERS
}

fn no_majority(tally: &Tally) -> Refusal {
    Refusal::NoMajority {
        agreeing: tally.agreeing(),
        voters: tally.voters,
    }
}
