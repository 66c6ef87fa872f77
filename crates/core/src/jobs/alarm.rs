//! Alarms: the problems of jobs, and the events that the webhooks and commands in `x-wharfie.notify` get.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use wharfie_compose::job::format_instant;
use wharfie_compose::model::Project;
use wharfie_time::Millis;

use super::{Job, Ledger, Trigger};
use crate::condition::{Code, Condition, Subject};
use crate::desired::{service_of, task};
use crate::job_task::{Outcome, RunState};
use crate::presence::{MAX_CLOCK_SKEW_MS, Partition};
use crate::report::Report;
use crate::schedule::Readiness;
use crate::{ClusterSnapshot, Health, State, extension};

/// The event of a job that should have started a run.
const OVERDUE: &str = "job-overdue";
/// The event of a data set with too few recent copies.
const STANDBY_STALE: &str = "standby-stale";
/// The event of a backup or a check that has failed or is overdue.
const BACKUP_FAILED: &str = "backup-failed";
/// The event of a service that cannot be healed.
const SERVICE_FAILED: &str = "service-failed";
/// A shorter crash loop is often a service that waits for its database.
const LASTING_LOOP_SECONDS: u32 = 60;
/// Number of skipped runs in a row after which a job counts as stuck.
const STUCK_RUNS: usize = 3;
/// Number of repairs in a row after which a service counts as failing.
const FAILED_REPAIRS: u32 = 3;

/// A receiver of notifications.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
#[serde(default)]
pub struct Receiver {
    /// A webhook.
    pub url: Option<String>,
    /// A command on the host.
    pub command: Option<Vec<String>>,
    /// The name of a receiver of the cluster, which gets conditions instead of these events.
    pub receiver: Option<String>,
}

/// The receivers for a service, or for the whole stack if there is no such service.
#[must_use]
pub fn receivers(project: &Project, service: &str) -> Vec<Receiver> {
    let value = match project.any_service(service) {
        Some(service) => extension::setting(project, service, "notify"),
        None => project
            .extensions
            .get(extension::KEY)
            .and_then(|x| x.get("notify")),
    };
    value
        .and_then(|v| Vec::deserialize(v).ok())
        .unwrap_or_default()
}

/// Whether a project or any of its services has receivers.
#[must_use]
pub fn has_receivers(project: &Project) -> bool {
    let services = project
        .services
        .keys()
        .chain(project.disabled_services.keys());
    let mut names = services.map(String::as_str).chain([""]);
    names.any(|name| !receivers(project, name).is_empty())
}

/// A notification.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Notice {
    /// The kind of event, such as `job-failed`.
    pub event: &'static str,
    /// The job or service as `stack/name`, or the name of the node.
    pub subject: String,
    /// One sentence for people.
    pub text: String,
}

impl Notice {
    /// Whether another notification follows when the problem ends. The next run of an overdue job tells its own result,
    /// and an event that is acknowledged has not recovered.
    #[must_use]
    pub fn has_resolution(&self) -> bool {
        ![OVERDUE, Code::Failover.name(), Code::RolledBack.name()].contains(&self.event)
    }

    /// The notification for the end of a problem.
    #[must_use]
    pub fn recovery(&self) -> Self {
        let (event, kind) = match self.event {
            "node-down" => ("node-recovered", "node"),
            SERVICE_FAILED => ("service-recovered", "service"),
            STANDBY_STALE => ("standby-recovered", "the standby of"),
            BACKUP_FAILED => ("backup-recovered", "the backup of"),
            _ => ("job-recovered", "job"),
        };
        Self {
            event,
            subject: self.subject.clone(),
            text: format!("{kind} {} has recovered", self.subject),
        }
    }
}

/// The ends that say whether a job works, the oldest first.
fn verdicts(ledger: &Ledger) -> impl DoubleEndedIterator<Item = (Millis, &Outcome)> {
    let ends = ledger
        .runs
        .iter()
        .filter_map(|(at, run)| Some((*at, run.outcome()?)));
    ends.filter(|(_, end)| !matches!(end.state, RunState::Skipped | RunState::Cancelled))
}

fn failure(job: &str, (at, end): (Millis, &Outcome)) -> Option<Notice> {
    let (event, verb) = match end.state {
        RunState::Failed => ("job-failed", "failed"),
        RunState::Missed => ("job-missed", "was missed"),
        _ => return None,
    };
    let text = format!(
        "job {job}: the run of {} {verb}: {}",
        format_instant(at),
        end.why
    );
    Some(Notice {
        event,
        subject: job.to_owned(),
        text,
    })
}

/// The failure of a job's last run, if it failed or was missed.
#[must_use]
pub fn last_failure(job: &str, ledger: &Ledger) -> Option<Notice> {
    failure(job, verdicts(ledger).next_back()?)
}

/// The notifications for a change of a ledger.
#[must_use]
pub fn changes(job: &str, old: &Ledger, new: &Ledger) -> Vec<Notice> {
    let is_news = |(at, end): &(Millis, &Outcome)| {
        old.runs.get(at).is_none_or(|run| run.state() != end.state)
    };
    let mut notices: Vec<Notice> = verdicts(new)
        .filter(is_news)
        .filter_map(|end| failure(job, end))
        .collect();
    if verdicts(new)
        .next_back()
        .is_some_and(|(_, end)| end.state == RunState::Succeeded)
    {
        let former = notices.last().cloned().or_else(|| last_failure(job, old));
        notices.extend(former.map(|failure| failure.recovery()));
    }
    notices
}

/// Says that a job should have started a run by now, although none has failed.
#[must_use]
pub fn overdue(job: &Job, ledger: &Ledger, now: Millis) -> Option<Notice> {
    let oldest = ledger.open_runs().next();
    let skipped = ledger
        .runs
        .values()
        .rev()
        .take_while(|run| run.state() == RunState::Skipped)
        .count();
    let next = job
        .next_instant(ledger)
        .filter(|_| matches!(job.trigger, Trigger::Schedule(_)) && !ledger.is_paused());
    let (at, why) = match (oldest, next) {
        _ if ledger.cursor.max(job.since) > now + MAX_CLOCK_SKEW_MS => (
            ledger.cursor.max(job.since),
            "lies in the future and blocks all earlier runs: a clock is or was wrong".to_owned(),
        ),
        (_, Some(at)) if now > job.deadline(at) => (
            at,
            "is overdue: no majority of the nodes answers, or their clocks differ".to_owned(),
        ),
        (Some((at, run)), _) if run.tasks.is_empty() && now > job.deadline(at) => {
            (at, format!("has not started: {}", run.waits))
        }
        (Some((at, _)), _) if skipped >= STUCK_RUNS => {
            (at, "has not ended, so later ones are skipped".to_owned())
        }
        _ => return None,
    };
    let text = format!("job {}: the run of {} {why}", job.key, format_instant(at));
    Some(Notice {
        event: OVERDUE,
        subject: job.key.clone(),
        text,
    })
}

/// The problem of a job, if it has one.
#[must_use]
pub fn condition(job: &Job, ledger: &Ledger, now: Millis) -> Option<Condition> {
    let (code, notice, since) = match overdue(job, ledger, now) {
        _ if job.is_stopped || ledger.is_paused() => return None,
        Some(notice) => (Code::JobOverdue, notice, 0),
        None => {
            let (at, end) = verdicts(ledger).next_back()?;
            let code = if end.state == RunState::Missed {
                Code::JobMissed
            } else {
                Code::JobFailed
            };
            (code, failure(&job.key, (at, end))?, at)
        }
    };
    let key = &job.key;
    let (stack, name) = key.split_once('/')?;
    let fix = match code {
        Code::JobFailed => format!(
            "`wharfie job logs {key}` shows the output of its last run. Fix the cause, then `wharfie job run {key}`"
        ),
        Code::JobMissed => format!(
            "`wharfie job history {key}` lists its runs. Fix the cause, then `wharfie job run {key}`"
        ),
        _ => format!("remove that cause. `wharfie job cancel {key}` ends a run that hangs"),
    };
    Some(
        Condition::new(
            Subject::Job(stack.into(), name.into()),
            code,
            notice.text,
            fix,
        )
        .since(since),
    )
}

/// Lasting problems, by receiver, event and subject.
pub type Problems = BTreeMap<(Receiver, &'static str, String), Notice>;

/// Adds a problem for each of its receivers.
pub fn add_problem(problems: &mut Problems, receivers: Vec<Receiver>, notice: &Notice) {
    problems.extend(
        receivers
            .into_iter()
            .map(|to| ((to, notice.event, notice.subject.clone()), notice.clone())),
    );
}

/// Nodes that are down, and services that cannot be healed.
#[must_use]
pub fn problems(snapshot: &ClusterSnapshot) -> Problems {
    let mut problems = Problems::new();
    for (node, place) in snapshot.nodes.iter().zip(&snapshot.places) {
        if let Readiness::Gone(why) = &place.readiness {
            let notice = Notice {
                event: "node-down",
                subject: node.name.clone(),
                text: format!("node {} {why}", node.name),
            };
            for entry in snapshot.stored.stacks.values() {
                add_problem(&mut problems, receivers(&entry.stack.project, ""), &notice);
            }
            continue;
        }
        for (stack, service, why) in node.report.iter().flat_map(|r| failing_services(r)) {
            let Some(entry) = snapshot.stored.stacks.get(stack) else {
                continue;
            };
            let subject = format!("{stack}/{service}");
            let notice = Notice {
                event: SERVICE_FAILED,
                text: format!("service {subject} cannot be healed on {}: {why}", node.name),
                subject,
            };
            let receivers = receivers(&entry.stack.project, service);
            add_problem(&mut problems, receivers, &notice);
        }
    }
    problems
}

/// The services that fail on a node: stack, service and reason.
fn failing_services(report: &Report) -> impl Iterator<Item = (&String, &str, String)> {
    let troubles = report.troubles.iter().flat_map(|(stack, troubles)| {
        let lasting = troubles
            .iter()
            .filter(|t| t.attempts >= FAILED_REPAIRS || t.attempts == 0 && !t.waits);
        lasting.map(move |t| (stack, service_of(&t.task), t.reason.clone()))
    });
    let loops = report.crash_loops.iter().flat_map(|(stack, loops)| {
        let loops = loops.iter().filter(|l| l.seconds >= LASTING_LOOP_SECONDS);
        loops.map(move |l| (stack, service_of(&l.task), l.to_string()))
    });
    troubles.chain(loops)
}

/// The notification for a lasting problem that [`problems`] no longer lists. `None` if it is too early to tell: failing
/// tasks also vanish with their node, and receivers with their stack.
#[must_use]
pub fn resolution(snapshot: &ClusterSnapshot, problem: &Notice) -> Option<Notice> {
    let subject = &problem.subject;
    let ended = |event, text: String| Notice {
        event,
        subject: subject.clone(),
        text,
    };
    let mut nodes = snapshot.nodes.iter().zip(&snapshot.places);
    if matches!(problem.event, STANDBY_STALE | BACKUP_FAILED) {
        return Some(problem.recovery());
    }
    if problem.event != SERVICE_FAILED {
        return match nodes.find(|(node, _)| node.name == *subject) {
            Some((_, place)) if matches!(place.readiness, Readiness::Gone(_)) => None,
            Some(_) => Some(problem.recovery()),
            None => Some(ended("node-removed", format!("node {subject} was removed"))),
        };
    }
    let (stack, service) = subject.split_once('/')?;
    let is_desired = |entry: &&crate::snapshot::StackEntry| {
        let mut tasks = (1..=entry.stack.count(service)).map(|n| task(service, n));
        tasks.any(|task| !entry.stack.halted.contains(&task))
    };
    if snapshot
        .stored
        .stacks
        .get(stack)
        .filter(is_desired)
        .is_none()
    {
        let text = format!("service {subject} was stopped or taken down");
        return Some(ended("service-stopped", text));
    }
    let reachable = nodes.filter(|(node, _)| node.reachable);
    let reports = reachable.filter_map(|(node, _)| node.report.as_ref());
    let mut containers = reports.flat_map(|report| &report.containers);
    let works = containers.any(|c| {
        let is_ready = matches!(c.health, Health::None | Health::Healthy);
        let has_finished = c.state == State::Exited && c.exit_code == Some(0);
        let is_task = c.is_task() && c.project == stack && c.service == service;
        is_task && (c.state == State::Running && is_ready || has_finished)
    });
    works.then(|| problem.recovery())
}

/// Whether this node sends a notification about a lasting problem. All nodes track them, and one is chosen by hash.
#[must_use]
pub fn is_sender(snapshot: &ClusterSnapshot, notice: &Notice) -> bool {
    // A node that comes back does not know that it was reported as down.
    let about = snapshot
        .nodes
        .iter()
        .find(|n| n.name == notice.subject)
        .map(|n| &n.id);
    let others = snapshot
        .coordinators
        .iter()
        .filter(|id| Some(*id) != about)
        .map(String::as_str);
    let is_chosen =
        crate::schedule::coordinator(&notice.subject, others).is_none_or(|id| id == snapshot.me());
    // A minority has only lost sight of the failing tasks of the other nodes.
    is_chosen && (snapshot.partition != Partition::Minority || notice.event != "service-recovered")
}
