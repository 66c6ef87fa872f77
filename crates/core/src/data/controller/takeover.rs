//! How a node becomes the primary: by itself, or on a command.

use wharfie_time::Millis;

use super::{
    Action, Awaited, FailoverController, FailoverFacts, Goal, Next, Record, Refusal, TermCause,
    Work, is_automatic,
};
use crate::data::lease::{Ask, Ballot, Request, Tally};

impl FailoverController {
    pub(super) fn watch_primary(&mut self, work: &mut Work, facts: &FailoverFacts) -> Next {
        work.goal = Goal::Watch;
        (self.failing_since, self.problem) = (None, None);
        if facts.term.node == self.me || !self.suspects_primary(facts) {
            self.expired_since = None;
            return Next::End(Ok(()));
        }
        self.ask(work, Ask::Probe, Ballot::default(), Awaited::Probe)
    }

    pub(super) fn suspects_primary(&self, facts: &FailoverFacts) -> bool {
        is_automatic(facts)
            && !facts.is_closing
            && !facts.is_primary_confirmed
            && facts.succession.successor.as_ref() == Some(&self.me)
    }

    pub(super) fn stand_for_takeover(
        &mut self,
        work: &mut Work,
        probe: &Tally,
        facts: &FailoverFacts,
        now: Millis,
    ) -> Next {
        self.expired_since = probe
            .is_granted()
            .then(|| self.expired_since.unwrap_or(now));
        if let Some(since) = self.expired_since
            && facts.succession.lets_take_over(&self.me, now - since)
        {
            self.candidacy = Some((work.term.clone(), probe.next_ballot(&work.term)));
            work.actions.push(Action::VerifyCopy);
        }
        Next::End(Ok(()))
    }

    /// A command overrides all grants. Only leases end by themselves.
    pub(super) fn outwait_leases(
        &self,
        work: &mut Work,
        probe: &Tally,
        tally: &Tally,
        facts: &FailoverFacts,
    ) -> Next {
        // Another command may be promoting another node. Without a majority for either, the one with more votes goes on.
        let refusals = tally.answers.iter().filter(|answer| !answer.is_granted);
        let rival = refusals.map(|answer| &answer.grant.node).min();
        let against = tally.answers.len() - tally.agreeing();
        if rival.is_some_and(|rival| (against, &self.me) > (tally.agreeing(), rival)) {
            return Next::End(Err(Refusal::Superseded));
        }
        let mut grants = probe.answers.iter().map(|answer| &answer.grant);
        let has_rival = work.term.node != self.me || grants.any(|grant| grant.node != self.me);
        // Released versions do not say what they have overridden.
        let was_held = probe.answers.iter().any(|answer| answer.grant.is_held)
            || tally.answers.iter().any(|answer| answer.was_held);
        let waits = has_rival && facts.wants_failover;
        let leases = tally.answers.iter().map(|answer| answer.wait_ms);
        let wait = if waits { leases.max().unwrap_or(0) } else { 0 };
        work.actions.push(Action::Wait(wait));
        let has_majority = tally.is_granted();
        Next::Await(Awaited::Expiry {
            has_majority,
            is_fenced: has_majority && waits && !was_held,
        })
    }

    pub(super) fn finish_promotion(
        &mut self,
        work: &mut Work,
        has_majority: bool,
        is_fenced: bool,
        facts: &FailoverFacts,
    ) -> Next {
        let Goal::Promote(taken) = work.goal else {
            return Next::End(Err(Refusal::Superseded));
        };
        if facts.term.node != work.term.node {
            if !has_majority || facts.term.epoch > work.ballot.epoch {
                return Next::End(Err(Refusal::Superseded));
            }
            // The voters would refuse the new primary for the sake of a term that nobody writes.
            work.actions.push(Action::Ask(Request {
                lineage: work.term.lineage.clone(),
                node: facts.term.node.clone(),
                ballot: Ballot {
                    epoch: work.ballot.epoch + 1,
                    round: 0,
                },
                ask: Ask::Force,
            }));
            return Next::Await(Awaited::Withdrawal);
        }
        self.record = Record {
            has_data: self.record.has_data,
            // Without a majority, the user vouches for it.
            held_in_boot: (!has_majority).then(|| self.boot.clone()),
            ..Record::default()
        };
        self.granted = None;
        self.save(work);
        Self::write_term(work, &self.me, TermCause::Promotion { taken, is_fenced });
        Next::End(Ok(()))
    }
}
