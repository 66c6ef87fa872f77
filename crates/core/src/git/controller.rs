//! The followed repositories on one node, as a state machine without I/O: when each is polled, and what becomes of the
//! head of each stack. The agent performs the actions, and so does the simulator.
//!
//! ```text
//! Tick ─▶ Poll ─▶ Found ─▶ Begin ─▶ Ended ─▶ Store ─▶ Left
//! ```

use std::collections::{BTreeMap, BTreeSet};

use wharfie_time::Millis;

use super::step::{MAX_ATTEMPTS, Situation, Step, next_step};
use super::{Deployment, GitUrl, Inputs, Phase, PollFindings, Repository, StackKind};
use crate::NodeId;
use crate::model::origin::{Commit, Origin, short_id};

/// Interval of a repository's polls, unless it has its own.
const DEFAULT_INTERVAL_MS: Millis = 60_000;
/// Least time between two such polls on one node. Each starts programs, so this bounds the cost of an idle node.
const POLL_SPACING_MS: Millis = 6_000;
/// How long a fix is expected after a deployment has begun or failed.
const FIX_PERIOD_MS: Millis = 10 * 60_000;
/// Least time between two polls for a fix on one node.
const FIX_SPACING_MS: Millis = 2_000;
/// Their interval over SSH. `ufw limit` blocks a client at its sixth connection in 30 s.
const FIX_SSH_INTERVAL_MS: Millis = 15_000;
/// Pause before a deployment is tried again. After failures it doubles.
const RETRY_PAUSE_MS: Millis = 5_000;
const MAX_RETRY_PAUSE_MS: Millis = 5 * 60_000;
/// How long a commit is tried.
const RETRY_PERIOD_MS: Millis = 24 * 3_600_000;

/// Whether the error of a command that has not changed its stack names something that may arrive later. Engines and builders
/// give the cause only as text.
#[must_use]
pub fn may_pass(error: &str) -> bool {
    const CAUSES: [&str; 9] = [
        "cannot pull ",
        "is declared as external, but it does not exist",
        // The base image of a build, by BuildKit and by the classic builder.
        "failed to resolve source metadata",
        "failed to resolve reference",
        "failed to do request",
        "pull access denied",
        "manifest unknown",
        "toomanyrequests",
        "/v2/\": ",
    ];
    CAUSES.iter().any(|cause| error.contains(cause))
}

/// What a node knows.
#[derive(Clone, Copy)]
pub struct GitFacts<'a> {
    /// Its id.
    pub me: &'a NodeId,
    /// Whether it may write what it decides. One that is cut off, or has just started, may not know what others have done.
    pub may_act: bool,
    /// Whether less than half of the nodes answer.
    pub is_in_minority: bool,
    /// The repositories, by name.
    pub repositories: &'a BTreeMap<String, Repository>,
    /// The last deployments, by stack.
    pub deployments: &'a BTreeMap<String, Deployment>,
    /// The problems of polls, by repository.
    pub findings: &'a BTreeMap<String, PollFindings>,
    /// Whether it is the node that polls a repository.
    pub is_poller: &'a dyn Fn(&str) -> bool,
    /// Whether another node answers, by its id.
    pub is_reachable: &'a dyn Fn(&NodeId) -> bool,
    /// The commits that a stack has got.
    pub origin: &'a dyn Fn(&str) -> Option<Origin>,
}

impl<'a> GitFacts<'a> {
    /// Whether the last poll of a repository has succeeded. A server that refuses is not asked every few seconds.
    fn answers(&self, name: &str) -> bool {
        self.findings
            .get(name)
            .is_none_or(|found| found.error.is_none())
    }

    /// The repositories whose last commit may have taken a service down, with the interval of their polls. A revert should
    /// not wait for the usual interval, or for the queue of the server's webhooks.
    fn awaiting_fix(&self, now: Millis) -> BTreeMap<&'a str, Millis> {
        let recent = self
            .deployments
            .iter()
            .filter(|(_, last)| (now - last.since).abs() < FIX_PERIOD_MS);
        let awaiting = recent.filter_map(|(stack, last)| {
            let name = StackKind::of(stack, &last.commit.repository).0;
            let settings = &self.repositories.get(name)?.settings;
            // Each deployment ends with a poll anyway. After that, a user's own interval holds.
            let is_doubtful = last.phase == Phase::Deploying
                || last.phase == Phase::Failed && settings.every_ms.is_none();
            if !is_doubtful
                || !self.answers(name)
                || !last.is_stored_in((self.origin)(stack).as_ref())
            {
                return None;
            }
            let is_ssh = GitUrl::parse(&settings.url).is_ok_and(|url| url.scheme == "ssh");
            Some((
                name,
                if is_ssh {
                    FIX_SSH_INTERVAL_MS
                } else {
                    FIX_SPACING_MS
                },
            ))
        });
        awaiting.collect()
    }
}

/// The commit that a poll has found for a stack.
#[derive(Debug, Clone, Copy)]
pub struct Head<'a> {
    /// Name of the stack.
    pub stack: &'a str,
    /// Its [`Commit::repository`].
    pub source: &'a str,
    /// The branch or tag.
    pub branch: &'a str,
    /// Id of the commit.
    pub id: &'a str,
    /// Id of an earlier commit of the stack whose [`Deployment::inputs`] it has.
    pub same_as: Option<&'a str>,
}

/// How an attempt has ended.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Outcome {
    /// Its result.
    pub phase: Phase,
    /// Why it has failed or was interrupted.
    pub error: String,
    /// See [`Deployment::needs`].
    pub needs: super::Needs,
    /// Whether the cause of its failure may pass.
    pub may_pass: bool,
    /// The first line of the commit's message, if it was fetched.
    pub subject: Option<String>,
    /// The end of its output, and the number of lines before that.
    pub log: (String, usize),
    /// See [`Deployment::warnings`].
    pub warnings: Vec<String>,
    /// The files that the commit's project depends on, if it has loaded.
    pub inputs: Option<Inputs>,
}

impl Outcome {
    /// An outcome without details.
    pub fn of(phase: Phase, error: impl Into<String>) -> Self {
        Self {
            phase,
            error: error.into(),
            ..Self::default()
        }
    }
}

/// Something that a controller reacts to.
#[derive(Debug, Clone, Copy)]
pub enum Event<'a> {
    /// Time has passed, or the store has changed.
    Tick,
    /// A webhook or another node asks for a poll of a repository. Many requests during a poll lead to one more.
    Triggered(&'a str),
    /// After [`Action::Poll`].
    PollEnded(&'a str),
    /// A poll has found the head of a stack.
    Found(Head<'a>),
    /// The attempt for a stack has ended.
    Ended(&'a str, &'a Outcome),
    /// The actions of [`Event::Ended`] are done, or the claim could not be stored.
    Left(&'a str),
}

/// What the caller of a controller has to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Poll a repository, and report [`Event::Found`] for each of its stacks.
    Poll(String),
    /// Store a claim, so that no other node begins the same, and deploy its commit.
    Begin {
        /// The stack.
        stack: String,
        /// The claim.
        claim: Box<Deployment>,
        /// Whether the stack has the commit already, so that only its rollouts are to be watched.
        is_stored: bool,
    },
    /// Store how a deployment has ended.
    Store {
        /// The stack.
        stack: String,
        /// The deployment.
        ended: Box<Deployment>,
        /// Whether the forge has yet to learn this result.
        is_news: bool,
        /// Whether receivers are told of a failure now.
        is_alarm: bool,
    },
    /// Ask the node that polls a repository to do so. A push during a deployment has had to wait.
    RequestPoll(String),
    /// Report the same event again in a moment.
    Repeat,
}

#[derive(Debug, Clone, Default)]
struct Poller {
    /// When the last poll began.
    last: Option<Millis>,
    is_triggered: bool,
    is_polling: bool,
}

/// The polls and deployments of one agent.
#[derive(Debug, Clone, Default)]
pub struct GitController {
    pollers: BTreeMap<String, Poller>,
    /// When the last poll at the default interval began.
    last_spaced: Option<Millis>,
    /// When the last poll for a fix began.
    last_for_fix: Option<Millis>,
    /// The claims that this agent works on, by stack.
    attempts: BTreeMap<String, Deployment>,
    /// The stacks with a newer head than the commit that is being built.
    overtaken: BTreeSet<String>,
}

/// Whether a pause has passed since a time, or the clock was set back.
fn has_waited(since: Option<Millis>, pause: Millis, now: Millis) -> bool {
    since.is_none_or(|since| !(0..pause).contains(&(now - since)))
}

fn store(stack: &str, ended: Deployment, is_news: bool, now: Millis) -> Action {
    let mut ended = Deployment {
        since: now,
        ..ended
    };
    let is_alarm = ended.phase == Phase::Failed && !ended.is_patient() && !ended.was_announced;
    ended.was_announced |= is_alarm;
    Action::Store {
        stack: stack.to_owned(),
        ended: Box::new(ended),
        is_news,
        is_alarm,
    }
}

fn interrupted(last: &Deployment, error: String) -> Deployment {
    Deployment {
        phase: Phase::Interrupted,
        error,
        ..last.clone()
    }
}

impl GitController {
    /// The actions after an event.
    pub fn step(&mut self, event: Event<'_>, facts: &GitFacts<'_>, now: Millis) -> Vec<Action> {
        match event {
            Event::Tick if facts.may_act => {
                let mut actions = self.release_claims(facts, now);
                actions.extend(self.due_polls(facts, now).into_iter().map(Action::Poll));
                return actions;
            }
            Event::Found(head) if facts.may_act => {
                return Vec::from_iter(self.advance(head, facts, now));
            }
            Event::Ended(stack, outcome) => return self.conclude(stack, outcome, facts, now),
            Event::Tick => {}
            Event::Found(Head { stack, source, .. }) => {
                self.poller(StackKind::of(stack, source).0).is_triggered = true
            }
            Event::Triggered(name) => self.poller(name).is_triggered = true,
            Event::PollEnded(name) => self.poller(name).is_polling = false,
            Event::Left(stack) => {
                self.attempts.remove(stack);
            }
        }
        Vec::new()
    }

    fn poller(&mut self, name: &str) -> &mut Poller {
        self.pollers.entry(name.to_owned()).or_default()
    }

    /// Whether a node is working on the last deployment of a stack.
    #[must_use]
    pub fn is_busy(&self, stack: &str, facts: &GitFacts<'_>) -> bool {
        let is_elsewhere = |last: &Deployment| {
            last.phase == Phase::Deploying
                && last.node != facts.me
                && (facts.is_reachable)(&last.node)
        };
        self.attempts.contains_key(stack) || facts.deployments.get(stack).is_some_and(is_elsewhere)
    }

    /// Why this node must not go on with its attempt, if there is a reason.
    #[must_use]
    pub fn obstacle(&self, stack: &str, facts: &GitFacts<'_>) -> Option<&'static str> {
        let Some(claim) = self
            .attempts
            .get(stack)
            .filter(|claim| facts.deployments.get(stack) == Some(claim))
        else {
            return Some("another deployment has taken over");
        };
        let (name, kind) = StackKind::of(stack, &claim.commit.repository);
        if facts
            .repositories
            .get(name)
            .is_some_and(|r| r.generation_of(stack, kind) != claim.generation)
        {
            return Some("a user has asked for a new deployment");
        }
        facts
            .is_in_minority
            .then_some("its node was cut off from the others")
    }

    /// Ends the deployments that an earlier agent of this node has begun. Other nodes wait for them.
    fn release_claims(&self, facts: &GitFacts<'_>, now: Millis) -> Vec<Action> {
        let own = facts.deployments.iter().filter(|(stack, last)| {
            last.phase == Phase::Deploying
                && last.node == facts.me
                && !self.attempts.contains_key(*stack)
        });
        let why = "the agent of its node has stopped";
        own.map(|(stack, last)| store(stack, interrupted(last, why.to_owned()), false, now))
            .collect()
    }

    /// The repositories with a deployment that nobody works on, although it has not ended or is not the one to have.
    fn unfinished<'f>(&self, facts: &GitFacts<'f>, now: Millis) -> BTreeSet<&'f str> {
        let open = facts.deployments.iter().filter_map(|(stack, last)| {
            let (name, kind) = StackKind::of(stack, &last.commit.repository);
            let repository = facts.repositories.get(name)?;
            let is_open = matches!(last.phase, Phase::Deploying | Phase::Interrupted)
                || last.retry_at.is_some_and(|at| at <= now)
                || last.generation != repository.generation_of(stack, kind);
            (is_open
                && facts.answers(name)
                && !repository.pauses(stack)
                && !self.is_busy(stack, facts))
            .then_some(name)
        });
        open.collect()
    }

    fn due_polls(&mut self, facts: &GitFacts<'_>, now: Millis) -> Vec<String> {
        for stack in std::mem::take(&mut self.overtaken) {
            let Some(last) = facts.deployments.get(&stack) else {
                continue;
            };
            if self.is_busy(&stack, facts) && !last.is_stored_in((facts.origin)(&stack).as_ref()) {
                self.overtaken.insert(stack);
            } else {
                self.poller(StackKind::of(&stack, &last.commit.repository).0)
                    .is_triggered = true;
            }
        }
        let own = facts
            .repositories
            .iter()
            .filter(|(name, r)| !r.is_paused && (facts.is_poller)(name));
        let own = BTreeMap::from_iter(own);
        let unfinished = self.unfinished(facts, now);
        self.pollers
            .retain(|name, poller| own.contains_key(name) || poller.is_polling);
        let awaiting_fix = facts.awaiting_fix(now);
        let (mut due, mut for_fix, mut spaced) = (Vec::new(), Vec::new(), Vec::new());
        for (name, repository) in own {
            let poller = self.poller(name);
            let every = repository.settings.every_ms;
            let has_waited = |pause| has_waited(poller.last, pause, now);
            if poller.is_polling {
                continue;
            }
            if poller.is_triggered
                || every.is_some_and(has_waited)
                || unfinished.contains(name.as_str()) && has_waited(RETRY_PAUSE_MS)
            {
                due.push(name.clone());
            } else if awaiting_fix
                .get(name.as_str())
                .copied()
                .is_some_and(has_waited)
            {
                for_fix.push((poller.last, name));
            } else if (every.is_none() || !facts.answers(name)) && has_waited(DEFAULT_INTERVAL_MS) {
                // The poll that has failed may have been the one of a webhook.
                spaced.push((poller.last, name));
            }
        }
        for (waiting, last, spacing) in [
            (for_fix, &mut self.last_for_fix, FIX_SPACING_MS),
            (spaced, &mut self.last_spaced, POLL_SPACING_MS),
        ] {
            if let Some((_, name)) = waiting.into_iter().min()
                && has_waited(*last, spacing, now)
            {
                *last = Some(now);
                due.push(name.clone());
            }
        }
        for name in &due {
            *self.poller(name) = Poller {
                last: Some(now),
                is_triggered: false,
                is_polling: true,
            };
        }
        due
    }

    /// Takes the next step for one stack.
    fn advance(&mut self, head: Head<'_>, facts: &GitFacts<'_>, now: Millis) -> Option<Action> {
        let stack = head.stack;
        let (name, kind) = StackKind::of(head.stack, head.source);
        let repository = facts
            .repositories
            .get(name)
            .filter(|repository| !repository.pauses(stack))?;
        let generation = repository.generation_of(stack, kind);
        let origin = (facts.origin)(stack);
        let last = facts.deployments.get(stack);
        let is_busy = self.is_busy(stack, facts);
        // For this stack, a commit that changes none of its files is the one before it.
        let is_last = |id: &&str| last.is_some_and(|last| last.commit.id == *id);
        let counts_as = head.same_as.filter(is_last).unwrap_or(head.id);
        let step = next_step(Situation {
            head: counts_as,
            generation,
            last,
            is_busy,
            origin: origin.as_ref(),
            now,
        });
        let last = last.cloned().unwrap_or_default();
        let (commit, attempts) = match step {
            Step::Wait => {
                if is_busy && last.commit.id != counts_as {
                    self.overtaken.insert(stack.to_owned());
                }
                return None;
            }
            Step::Supersede => {
                self.overtaken.insert(stack.to_owned());
                let why = format!("commit {} has replaced it", short_id(head.id));
                return Some(store(stack, interrupted(&last, why), true, now));
            }
            Step::GiveUp => {
                let why = if last.error.is_empty() {
                    "its node was lost"
                } else {
                    &last.error
                };
                let failed = Deployment {
                    phase: Phase::Failed,
                    error: format!("it was tried {MAX_ATTEMPTS} times: {why}"),
                    retry_at: None,
                    inputs: None,
                    ..last.clone()
                };
                return Some(store(stack, failed, true, now));
            }
            Step::Deploy { .. } | Step::Conclude if self.attempts.contains_key(stack) => {
                return None;
            }
            Step::Conclude => (origin.unwrap_or_default().latest, last.attempts),
            Step::Deploy { seen, attempt } => {
                let commit = Commit {
                    repository: head.source.to_owned(),
                    id: head.id.to_owned(),
                    subject: String::new(),
                    // Two commits never have the same time.
                    seen: seen
                        + Millis::from(seen == last.commit.seen && head.id != last.commit.id),
                };
                (commit, attempt)
            }
        };
        let mut claim = Deployment {
            commit,
            branch: head.branch.to_owned(),
            generation,
            attempts,
            node: facts.me.to_owned(),
            since: now,
            pulls: repository.pulls_for(stack, generation) && last.generation != generation,
            ..Deployment::default()
        };
        if last.generation == generation
            && last.phase != Phase::Deployed
            && last.commit.id == counts_as
        {
            // Another attempt at the same.
            (claim.pulls, claim.retries, claim.was_announced) =
                (last.pulls, last.retries, last.was_announced);
            if last.retries > 0 {
                claim.error = last.error;
            }
        }
        self.attempts.insert(stack.to_owned(), claim.clone());
        Some(Action::Begin {
            stack: stack.to_owned(),
            claim: Box::new(claim),
            is_stored: step == Step::Conclude,
        })
    }

    fn conclude(
        &self,
        stack: &str,
        outcome: &Outcome,
        facts: &GitFacts<'_>,
        now: Millis,
    ) -> Vec<Action> {
        let Some(claim) = self.attempts.get(stack) else {
            return Vec::new();
        };
        let poll = Action::RequestPoll(StackKind::of(stack, &claim.commit.repository).0.to_owned());
        if facts.deployments.get(stack) != Some(claim) {
            return vec![poll];
        }
        // A node that is cut off would overwrite the newer records of the others.
        if !facts.may_act {
            return vec![Action::Repeat];
        }
        let outcome = outcome.clone();
        let mut ended = Deployment {
            phase: outcome.phase,
            error: outcome.error,
            needs: outcome.needs,
            log: outcome.log.0,
            skipped_lines: outcome.log.1,
            warnings: outcome.warnings,
            inputs: outcome.inputs,
            ..claim.clone()
        };
        if let Some(subject) = outcome.subject {
            ended.commit.subject = subject;
        }
        if ended.phase == Phase::Failed
            && outcome.may_pass
            && now - claim.commit.seen < RETRY_PERIOD_MS
        {
            let pause = (RETRY_PAUSE_MS << claim.retries.min(16)).min(MAX_RETRY_PAUSE_MS);
            (ended.retry_at, ended.retries) = (Some(now + pause), claim.retries + 1);
        }
        if ended.phase == Phase::Interrupted {
            return vec![store(stack, ended, false, now)];
        }
        let is_news = ended.retry_at.is_none() || claim.retries == 0;
        vec![store(stack, ended, is_news, now), poll]
    }
}
