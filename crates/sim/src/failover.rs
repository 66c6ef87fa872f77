//! Simulates the failover of a data set. Voters and ballots are the real ones. Around them is a model: agents that are
//! killed or paused between any two steps, hosts that lose power, one-way links, late messages, and clocks that drift and
//! jump.
//!
//! The check is the promise: at no time do containers on two nodes reach the network.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use wharfie_core::data::lease::{
    Answer, Ask, Ballot, FENCE_MS, Grant, Holder, RENEW_MS, Request, Tally, Voter,
};
use wharfie_core::data::{Term, Terms};
use wharfie_core::heal::Millis;

const TICK_MS: Millis = 100;
/// Faults happen until this time.
const HEALED: Millis = 300_000;
const END: Millis = HEALED + 90_000;
const VOTE_TIMEOUT_MS: Millis = 2_000;
/// Wall clocks are set forwards or back by up to this.
const MAX_JUMP_MS: Millis = 86_400_000;

/// A fault in the protocol that the check has to detect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mutation {
    /// Containers are not cut off when the lease expires.
    NoFence,
    /// Containers start under a lease, before they have a fence.
    NoHold,
    /// A timer starts when the lease is granted, and not before it is asked for.
    LateTimer,
    /// A voter forgets a running lease when its agent restarts.
    ForgottenLease,
    /// Voters measure leases with the wall clock.
    WallClock,
}

/// A container of the data set.
#[derive(Clone, Copy)]
enum Container {
    Unfenced,
    /// It reaches the network until this time of its host's clock.
    Fenced(Millis),
}

/// A request that waits for answers.
struct Vote {
    id: u64,
    request: Request,
    term: Term,
    tally: Tally,
    /// When the timer runs out that was started for it.
    timer: Millis,
    timeout: Millis,
}

/// The state that is lost when an agent is killed.
struct Agent {
    voter: Voter,
    vote: Option<Vote>,
    next_vote: Millis,
    was_granted: bool,
    paused_until: Millis,
}

struct Node {
    /// A monotonic clock: where it began, and its speed in thousandths.
    clock: (Millis, Millis),
    /// How far the wall clock is ahead of it.
    wall_offset: Millis,
    // On disk.
    term: Term,
    grant: Grant,
    holder: Holder,
    // Until the host loses power.
    is_held: bool,
    container: Option<Container>,
    agent: Option<Agent>,
}

enum Message {
    Request(u64, Request),
    Answer(u64, Answer),
    Term(Term),
}

struct World {
    random: StdRng,
    /// Apart from `random`, so that a seed has the same faults with any clocks.
    jumps: StdRng,
    mutation: Option<Mutation>,
    now: Millis,
    nodes: Vec<Node>,
    /// Pairs of nodes between which no message travels, in this direction.
    blocked: Vec<(usize, usize)>,
    /// Time of arrival, sender, receiver.
    messages: Vec<(Millis, usize, usize, Message)>,
    votes: u64,
    takeovers: usize,
}

impl World {
    fn clock(&self, node: usize) -> Millis {
        let (offset, speed) = self.nodes[node].clock;
        offset + self.now * speed / 1000
    }

    fn wall_clock(&self, node: usize) -> Millis {
        self.clock(node) + self.nodes[node].wall_offset
    }

    fn voters_clock(&self, node: usize) -> Millis {
        if self.mutation == Some(Mutation::WallClock) {
            self.wall_clock(node)
        } else {
            self.clock(node)
        }
    }

    /// Sets a wall clock. The monotonic clock of a host that has lost power begins anywhere.
    fn jump(&mut self) {
        let index = self.jumps.random_range(0..self.nodes.len());
        let node = &mut self.nodes[index];
        node.wall_offset = self.jumps.random_range(-MAX_JUMP_MS..=MAX_JUMP_MS);
        if node.agent.is_none() && node.container.is_none() {
            node.clock.0 = self.jumps.random_range(0..1_000_000);
        }
    }

    fn send(&mut self, from: usize, to: usize, message: Message) {
        let is_late = self.now < HEALED && self.random.random_ratio(1, 20);
        let delay = if is_late {
            self.random.random_range(0..30_000)
        } else {
            0
        };
        if !self.blocked.contains(&(from, to)) {
            self.messages.push((self.now + delay, from, to, message));
        }
    }

    fn start_agent(&mut self, node: usize) {
        let is_forgetful = self.mutation == Some(Mutation::ForgottenLease);
        let since = self.voters_clock(node) - if is_forgetful { END } else { 0 };
        let voter = Voter::new(self.nodes[node].grant.clone(), since);
        self.nodes[node].agent.get_or_insert(Agent {
            voter,
            vote: None,
            next_vote: 0,
            was_granted: false,
            paused_until: 0,
        });
    }

    fn fault(&mut self) {
        let count = self.nodes.len();
        let writer = self.nodes.iter().position(|node| node.container.is_some());
        let any = self.random.random_range(0..count);
        let node = writer
            .filter(|_| self.random.random_bool(0.5))
            .unwrap_or(any);
        let others = (0..count).filter(move |other| *other != node);
        match self.random.random_range(0..12) {
            0 => self.nodes[node].agent = None,
            1 => {
                let node = &mut self.nodes[node];
                (node.agent, node.container, node.is_held) = (None, None, false);
            }
            2 => self.nodes[node].container = None,
            3 => {
                let until = self.now + self.random.random_range(0..40_000);
                self.nodes[node]
                    .agent
                    .iter_mut()
                    .for_each(|agent| agent.paused_until = until);
            }
            4 => self
                .blocked
                .extend(others.flat_map(|other| [(node, other), (other, node)])),
            5 => self.blocked.extend(others.map(|other| (other, node))),
            6 => self.blocked.push((node, any)),
            7 => self.blocked.clear(),
            8 => {
                self.nodes[node].agent = None;
                self.start_agent(node);
            }
            _ => (0..count).for_each(|node| self.start_agent(node)),
        }
    }

    fn is_running(&self, node: usize) -> bool {
        self.nodes[node]
            .agent
            .as_ref()
            .is_some_and(|agent| agent.paused_until <= self.now)
    }

    fn deliver(&mut self) {
        for (at, from, to, message) in std::mem::take(&mut self.messages) {
            if at > self.now || self.nodes[to].agent.is_some() && !self.is_running(to) {
                self.messages.push((at, from, to, message));
                continue;
            }
            let now = self.voters_clock(to);
            let node = &mut self.nodes[to];
            let Some(agent) = &mut node.agent else {
                continue;
            };
            match message {
                Message::Request(id, request) => {
                    let answer = agent.voter.answer(&request, &node.term, now);
                    node.grant.clone_from(&agent.voter.grant);
                    self.send(to, from, Message::Answer(id, answer));
                }
                Message::Answer(id, answer) => {
                    agent
                        .vote
                        .iter_mut()
                        .filter(|vote| vote.id == id)
                        .for_each(|vote| vote.tally.answers.push(answer.clone()));
                }
                Message::Term(term) => {
                    let current = Terms::new([&node.term, &term]).0.into_values().next();
                    node.term = current.unwrap_or(term);
                }
            }
        }
    }

    fn ask(&mut self, node: usize, request: Request) {
        self.votes += 1;
        let (id, now, voters) = (self.votes, self.clock(node), self.nodes.len());
        (0..voters).for_each(|to| self.send(node, to, Message::Request(id, request.clone())));
        let (term, tally) = (
            self.nodes[node].term.clone(),
            Tally {
                voters,
                answers: Vec::new(),
            },
        );
        let vote = Vote {
            id,
            request,
            term,
            tally,
            timer: now + FENCE_MS,
            timeout: now + VOTE_TIMEOUT_MS,
        };
        if let Some(agent) = &mut self.nodes[node].agent {
            (agent.vote, agent.next_vote) = (Some(vote), now + RENEW_MS);
        }
    }

    /// One step of an agent.
    fn step(&mut self, index: usize) {
        let (now, me) = (self.clock(index), index.to_string());
        let node = &mut self.nodes[index];
        let Some(agent) = &mut node.agent else { return };
        let is_over =
            |vote: &mut Vote| vote.tally.answers.len() == vote.tally.voters || now > vote.timeout;
        if let Some(vote) = agent.vote.take_if(is_over) {
            return self.finish(index, vote);
        }
        if node.term.node != me {
            (node.container, node.is_held, node.holder) = (None, false, Holder::default());
        } else if node.container.is_none() && node.is_held {
            node.container = Some(Container::Unfenced);
            return;
        }
        if agent.vote.is_some() || now < agent.next_vote {
            return;
        }
        if node.term.node != me {
            // Any standby may try, whatever it thinks of the primary. In the end only one does, as with the latest copy.
            if self.now > HEALED && index > usize::from(node.term.node == "0") {
                return;
            }
            let request = Request {
                lineage: String::new(),
                node: me,
                ballot: Ballot::default(),
                ask: Ask::Probe,
            };
            return self.ask(index, request);
        }
        let starts = node.container.is_none() && self.mutation != Some(Mutation::NoHold);
        // The agent also holds the set when it stops, and while too few members are up.
        let hold = starts || node.is_held && !agent.was_granted || self.random.random_ratio(1, 30);
        let hold = hold && (node.is_held || node.holder.may_begin_hold(&node.term));
        if !hold && std::mem::take(&mut node.is_held) {
            node.container = node.container.map(|_| Container::Fenced(now + FENCE_MS));
        }
        let request = node.holder.request(&node.term, hold);
        self.ask(index, request);
    }

    fn finish(
        &mut self,
        index: usize,
        Vote {
            request,
            term,
            tally,
            timer,
            ..
        }: Vote,
    ) {
        let (now, is_granted) = (self.clock(index), tally.is_granted());
        let since = self.wall_clock(index);
        let node = &mut self.nodes[index];
        if matches!(request.ask, Ask::Renew | Ask::Hold) {
            node.holder.note(&term, &tally);
            node.agent
                .iter_mut()
                .for_each(|agent| agent.was_granted = is_granted);
        }
        match request.ask {
            Ask::Renew | Ask::Hold if !node.is_held && tally.is_left_without_primary(&term) => {
                return self.ask(
                    index,
                    Request {
                        ballot: tally.next_ballot(&term),
                        ask: Ask::TakeOver,
                        ..request
                    },
                );
            }
            _ if !is_granted => return,
            Ask::Probe => {
                return self.ask(
                    index,
                    Request {
                        ballot: tally.next_ballot(&term),
                        ask: Ask::TakeOver,
                        ..request
                    },
                );
            }
            Ask::Hold => {
                (node.is_held, node.container) = (true, node.container.map(|_| Container::Unfenced))
            }
            Ask::Renew => {
                let timer = if self.mutation == Some(Mutation::LateTimer) {
                    now + FENCE_MS
                } else {
                    timer
                };
                let started =
                    (self.mutation == Some(Mutation::NoHold)).then_some(Container::Unfenced);
                node.container = node.container.map(|_| Container::Fenced(timer)).or(started);
            }
            Ask::TakeOver | Ask::Force => self.takeovers += 1,
        }
        if request.ballot.epoch > node.term.epoch {
            node.term = term.next(request.ballot.epoch, &request.node, since);
        }
    }

    fn writers(&self) -> Vec<usize> {
        let writes = |node: &usize| match self.nodes[*node].container {
            Some(Container::Fenced(until)) => {
                self.clock(*node) < until || self.mutation == Some(Mutation::NoFence)
            }
            container => container.is_some(),
        };
        (0..self.nodes.len()).filter(writes).collect()
    }
}

/// Runs one seed. Returns the number of takeovers.
///
/// # Errors
/// Two nodes write at once, or none does long after the last fault.
pub fn run(seed: u64, mutation: Option<Mutation>) -> Result<usize, String> {
    let mut random = StdRng::seed_from_u64(seed);
    let term = Term {
        lineage: "data".to_owned(),
        epoch: 1,
        node: "0".to_owned(),
        ..Term::default()
    };
    let node = |index: u64| Node {
        clock: (
            random.random_range(0..1_000_000),
            random.random_range(960..=1040),
        ),
        wall_offset: 0,
        term: term.clone(),
        grant: Grant::default(),
        holder: Holder::default(),
        is_held: index == 0,
        container: None,
        agent: None,
    };
    let nodes: Vec<Node> = (0..3 + seed % 3).map(node).collect();
    let count = nodes.len();
    let mut world = World {
        random,
        jumps: StdRng::seed_from_u64(!seed),
        mutation,
        now: 0,
        nodes,
        blocked: Vec::new(),
        messages: Vec::new(),
        votes: 0,
        takeovers: 0,
    };
    while world.now < END {
        if world.now == 0 || world.now == HEALED {
            world.blocked.clear();
            (0..count).for_each(|node| world.start_agent(node));
        } else if world.now < HEALED && world.random.random_ratio(1, 40) {
            world.fault();
        }
        if world.now < HEALED && world.jumps.random_ratio(1, 100) {
            world.jump();
        }
        world.deliver();
        for node in (0..count)
            .filter(|node| world.is_running(*node))
            .collect::<Vec<_>>()
        {
            world.step(node);
            if world.random.random_ratio(1, 10) {
                let (to, term) = (
                    world.random.random_range(0..count),
                    world.nodes[node].term.clone(),
                );
                world.send(node, to, Message::Term(term));
            }
        }
        if let writers @ [_, _, ..] = world.writers().as_slice() {
            return Err(format!("at {} ms the nodes {writers:?} write", world.now));
        }
        world.now += TICK_MS;
    }
    match world.writers().as_slice() {
        [_] => Ok(world.takeovers),
        _ => Err("no node writes, long after the last fault".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn there_is_never_more_than_one_writer() {
        let takeovers: usize = (0..500)
            .map(|seed| run(seed, None).unwrap_or_else(|e| panic!("seed {seed}: {e}")))
            .sum();
        assert!(takeovers > 250, "{takeovers}");
    }

    #[test]
    fn a_failed_hold_of_a_former_primary_does_not_block_half_of_the_voters() {
        run(4585, None).unwrap();
    }

    #[test]
    fn the_check_detects_each_mutation() {
        for mutation in [
            Mutation::NoFence,
            Mutation::NoHold,
            Mutation::LateTimer,
            Mutation::ForgottenLease,
            Mutation::WallClock,
        ] {
            let has_two_writers =
                |seed| run(seed, Some(mutation)).is_err_and(|e| e.starts_with("at "));
            assert!((0..5_000).any(has_two_writers), "{mutation:?}");
        }
    }
}
