//! Jobs from compose files in virtual time, and the needs of services.

use std::collections::BTreeMap;

use wharfie_compose::{LoadOptions, Project};
use wharfie_core::jobs::RunState::{
    Cancelled, Failed, Missed, Running, Skipped, Succeeded, Waiting,
};
use wharfie_core::jobs::vote::Verdict;
use wharfie_core::jobs::{
    self, AbsentNode, Job, Ledger, Ledgers, Obstacle, Outcome, Reported, RunState, Scheduler,
    Surroundings, alarm,
};
use wharfie_core::stack::needs::{self, Need};
use wharfie_core::stack::reconcile::UpOptions;
use wharfie_core::{Intent, LocalTasks, NodeId, Observed, Stack};

const START: i64 = 1_800_000_000_000;
const MINUTE: i64 = 60_000;

pub(crate) fn project(text: &str) -> Project {
    let name = format!(
        "wharfie-jobs-{}-{:?}.yaml",
        std::process::id(),
        std::thread::current().id()
    );
    let file = std::env::temp_dir().join(name);
    std::fs::write(&file, text).unwrap();
    let loaded = wharfie_compose::load(&LoadOptions {
        files: vec![file.display().to_string()],
        project_name: Some("s".to_owned()),
        ..LoadOptions::default()
    });
    std::fs::remove_file(file).unwrap();
    loaded.unwrap().project
}

#[derive(Default)]
struct Host {
    ends: BTreeMap<String, Vec<Reported>>,
    is_full: bool,
}

impl Surroundings for Host {
    fn may_decide(&self, _: &Job) -> bool {
        true
    }

    fn is_held(&self, _: &Job) -> bool {
        false
    }

    fn reported(&self, job: &Job) -> Vec<Reported> {
        self.ends.get(&job.key).cloned().unwrap_or_default()
    }

    fn lost(&self, _: &NodeId) -> Option<String> {
        None
    }

    fn absent(&self, _: &Job) -> Vec<AbsentNode> {
        Vec::new()
    }

    fn place(&self, _: &Job) -> Result<BTreeMap<u32, NodeId>, Obstacle> {
        if self.is_full {
            Err(Obstacle::Unavailable("no room".to_owned()))
        } else {
            Ok([(1, "h1".into())].into())
        }
    }
}

#[derive(Default)]
struct Cron {
    scheduler: Scheduler,
    ledgers: Ledgers,
    host: Host,
    events: Vec<&'static str>,
    now: i64,
}

impl Cron {
    fn of(file: &str) -> Self {
        let options = UpOptions::default();
        let mut stack =
            Stack::after_up(None, &project(file), &options, &Observed::default()).unwrap();
        let up = Intent::Up {
            project: Box::default(),
            options,
        };
        jobs::update_versions(&mut stack, None, &up, |_| Ledger::default(), START);
        Self {
            scheduler: Scheduler::new(jobs::of(&stack)),
            ..Self::default()
        }
    }

    fn new(schedule: &str) -> Self {
        Self::of(&format!(
            "services: {{a: {{image: x, x-wharfie: {{schedule: {schedule}}}}}}}"
        ))
    }

    /// Sets the clock, and takes steps until nothing changes.
    fn at(&mut self, minutes: i64) -> &mut Self {
        self.now = START + minutes * MINUTE;
        for _ in 0..20 {
            let step = self.scheduler.step(&self.ledgers, &self.host, self.now);
            if step.ledgers.is_empty() {
                return self;
            }
            for (key, new) in self.scheduler.settle(step, |_| Verdict::Granted, self.now) {
                self.events.extend(
                    alarm::changes(&key, Ledger::of(&self.ledgers, &key), &new)
                        .iter()
                        .map(|n| n.event),
                );
                Ledger::take_over(&mut self.ledgers, &key, &new);
            }
        }
        panic!("the steps do not end: {:?}", self.ledgers);
    }

    fn end(&mut self, job: &str, state: RunState) -> &mut Self {
        let tasks = self.ledgers[job]
            .runs
            .values()
            .flat_map(|run| run.open_tasks());
        let ends = tasks.map(|task| Reported {
            task: task.clone(),
            outcome: Outcome::new(state, ""),
        });
        self.host.ends.insert(job.to_owned(), ends.collect());
        self.at((self.now - START) / MINUTE)
    }

    fn runs(&self, job: &str) -> Vec<(i64, RunState)> {
        Ledger::of(&self.ledgers, job)
            .runs
            .iter()
            .map(|(at, run)| ((at - START) / MINUTE, run.state()))
            .collect()
    }

    fn overdue(&self) -> String {
        alarm::overdue(&self.scheduler.jobs["s/a"], &self.ledgers["s/a"], self.now)
            .map(|n| n.text)
            .unwrap_or_default()
    }
}

#[test]
fn overlapping_runs_follow_the_setting() {
    for (overlap, second) in [
        ("forbid", Skipped),
        ("queue", Waiting),
        ("replace", Waiting),
        ("allow", Running),
    ] {
        let mut cron = Cron::new(&format!("{{cron: '* * * * *', overlap: {overlap}}}"));
        assert_eq!(
            cron.at(1).at(2).runs("s/a"),
            [(1, Running), (2, second)],
            "{overlap}"
        );
        assert_eq!(
            cron.ledgers["s/a"].runs[&(START + MINUTE)]
                .cancellation()
                .is_some(),
            overlap == "replace"
        );
        if second == Waiting {
            assert_eq!(cron.end("s/a", Cancelled).runs("s/a")[1], (2, Running));
        }
    }
}

#[test]
fn any_number_of_missed_runs_is_one_entry_and_stops_nothing() {
    let mut skips = Cron::new("'@hourly'");
    assert_eq!(
        skips.at(600_030).at(600_060).runs("s/a"),
        [(600_000, Missed), (600_060, Running)]
    );
    assert_eq!(
        skips.end("s/a", Succeeded).events,
        ["job-missed", "job-recovered"]
    );
    let mut catches_up = Cron::new("{cron: '@hourly', missed: once}");
    assert_eq!(
        catches_up.at(600_030).runs("s/a"),
        [(599_940, Missed), (600_000, Running)]
    );
}

#[test]
fn a_clock_that_is_set_back_repeats_nothing() {
    let mut cron = Cron::new("'@hourly'");
    cron.at(60).end("s/a", Succeeded).at(0);
    assert!(cron.overdue().contains("lies in the future"));
    assert_eq!(
        cron.at(60).at(120).runs("s/a"),
        [(60, Succeeded), (120, Running)]
    );
}

#[test]
fn a_run_without_a_node_is_missed_at_its_deadline() {
    let mut cron = Cron::new("{cron: '@hourly', deadline: 5m}");
    cron.host.is_full = true;
    assert_eq!(cron.at(60).at(65).runs("s/a"), [(60, Waiting)]);
    cron.at(66);
    assert!(
        alarm::last_failure("s/a", &cron.ledgers["s/a"])
            .unwrap()
            .text
            .ends_with("was missed: no room")
    );
}

#[test]
fn a_run_that_hangs_is_an_alarm_and_the_ledger_stays_short() {
    let mut cron = Cron::new("'* * * * *'");
    for minute in 1..100 {
        cron.at(minute);
    }
    assert!(cron.overdue().contains("has not ended"));
    assert_eq!(cron.end("s/a", Failed).runs("s/a").len(), 21);
    assert_eq!(cron.events, ["job-failed"]);
}

#[test]
fn jobs_wait_for_those_before_them() {
    let mut cron = Cron::new(
        "[{cron: '@hourly', after: b}, {name: b, cron: '@hourly'}, {name: c, after: [a, b]}]",
    );
    assert_eq!(cron.at(60).at(70).runs("s/a"), [(60, Waiting)]);
    assert_eq!(cron.end("s/b", Succeeded).runs("s/c"), []);
    assert_eq!(cron.end("s/a", Succeeded).runs("s/c"), [(60, Running)]);
    assert_eq!(
        cron.at(120).end("s/b", Failed).runs("s/a"),
        [(60, Succeeded), (120, Missed)]
    );
}

#[test]
fn a_paused_job_starts_nothing_and_misses_nothing() {
    let mut cron = Cron::new("{cron: '* * * * *', overlap: queue}");
    cron.at(1)
        .at(2)
        .ledgers
        .get_mut("s/a")
        .unwrap()
        .set_paused(true);
    cron.end("s/a", Succeeded)
        .at(9)
        .ledgers
        .get_mut("s/a")
        .unwrap()
        .set_paused(false);
    assert_eq!(
        cron.at(10).runs("s/a"),
        [(1, Succeeded), (2, Cancelled), (10, Running)]
    );
}

#[test]
fn jitter_delays_a_run_but_keeps_its_instant() {
    let mut cron = Cron::new("{cron: '@hourly', jitter: 30m}");
    let started = (60..=90).find(|minute| !cron.at(*minute).runs("s/a").is_empty());
    assert!(started > Some(60));
    assert_eq!(cron.runs("s/a"), [(60, Running)]);
}

#[test]
fn labels_of_other_schedulers_count_only_if_the_file_says_so() {
    let file = r#"
services:
  a:
    image: x
    labels:
      ofelia.job-exec.flush.schedule: "@every 5s"
      ofelia.job-exec.flush.command: sh -c 'a b'
      ofelia.job-exec.flush.user: www
      ofelia.job-run.dump.schedule: 0 0 1 * * *
      ofelia.job-run.dump.image: tool
      ofelia.job-run.dump.volume: '["/srv:/srv:ro"]'
  b:
    image: x
    deploy:
      replicas: 0
      labels: [swarm.cronjob.enable=true, swarm.cronjob.schedule=* * * * *, swarm.cronjob.replicas=2]
"#;
    assert!(Cron::of(file).scheduler.jobs.is_empty());
    let file = format!("{file}x-wharfie: {{job-labels: [ofelia, swarm-cronjob]}}");
    let jobs = Cron::of(&file).scheduler.jobs;
    let project = project(&file);
    assert_eq!(
        jobs.keys().collect::<Vec<_>>(),
        ["s/b", "s/dump", "s/flush"]
    );
    assert_eq!(
        jobs["s/flush"].settings.exec.as_deref().unwrap(),
        ["sh", "-c", "a b"]
    );
    assert_eq!(jobs["s/flush"].settings.user, "www");
    assert_eq!(project.services["b"].replicas(), 2);
    assert!(project.services["dump"].volumes[0].read_only);
}

#[test]
fn a_service_that_a_job_needs_stays_awake() {
    let project = project(
        "services: {db: {image: x}, dump: {image: x, depends_on: [db], x-wharfie: {schedule: '@daily'}}}",
    );
    let stack =
        Stack::after_up(None, &project, &UpOptions::default(), &Observed::default()).unwrap();
    assert_eq!(
        wharfie_core::ingress::sleep::obstacle(&stack, "db", &BTreeMap::new()).unwrap(),
        "job dump needs it to run"
    );
}

#[test]
fn services_wait_for_the_late_mounts_of_the_host() {
    let mut project = project(
        "services: {db: {image: x, volumes: ['/mnt/my nas/db:/d']}, web: {image: x, depends_on: [db]}, other: {image: x, volumes: ['/usb:/d']}}",
    );
    let revision = |p: &Project| wharfie_core::model::services::revision(p, &p.services["db"]);
    let before = revision(&project);
    needs::add_mounts(
        &mut project,
        "/dev/a / ext4 rw\r\n# n:/ /usb nfs rw\n\nn:/\t/mnt/my\\040nas nfs4 rw 0 0\n/dev/b /usb vfat noauto,nofail",
    );
    assert_eq!(
        revision(&project),
        before,
        "no container is replaced for it"
    );
    assert_eq!(
        needs::all(&project, &project.services["db"]),
        [Need::Mount("/mnt/my nas".to_owned())]
    );
    let mut local = LocalTasks {
        here: project
            .services
            .keys()
            .map(|name| (name.clone(), [1].into()))
            .collect(),
        ..LocalTasks::default()
    };
    let held = needs::hold_back(&project, &mut local, |service| {
        needs::all(&project, service).pop()
    });
    assert_eq!(
        held.into_values().collect::<Vec<_>>(),
        ["waits for a mount at /mnt/my nas", "waits for db"]
    );
    assert_eq!(local.here.keys().collect::<Vec<_>>(), ["other"]);
}

/// The conditions before and after the end of the job `web-before-rollout`, and after the whole release. A node has a command for the
/// stack `releasing`.
fn unfinished_releases(file: &str, releasing: &str) -> [Option<String>; 3] {
    let mut project = project(file);
    jobs::before_rollout::expand(&mut project, &UpOptions::default()).unwrap();
    let up = |before: Option<&Stack>, services: &[&str]| {
        let options = UpOptions {
            services: services.iter().map(|&name| name.to_owned()).collect(),
            ..UpOptions::default()
        };
        let mut stack = Stack::after_up(before, &project, &options, &Observed::default()).unwrap();
        let project = Box::new((&project).into());
        let intent = Intent::Up { project, options };
        jobs::update_versions(&mut stack, before, &intent, |_| Ledger::default(), START);
        stack
    };
    let step = up(None, &["web-before-rollout"]);
    let mut cron = Cron {
        scheduler: Scheduler::new(jobs::of(&step)),
        ..Cron::default()
    };
    let reports = [std::sync::Arc::new(wharfie_core::model::report::Report {
        releasing: [releasing.to_owned()].into(),
        ..Default::default()
    })];
    let text = |stack, cron: &Cron| {
        jobs::before_rollout::unfinished(stack, &cron.ledgers, &reports, cron.now)
            .map(|found| found.text)
    };
    let during = text(&step, cron.at(0).at(5).at(6));
    cron.end("s/web-before-rollout", Succeeded);
    let whole = up(Some(&step), &[]);
    [during, text(&step, &cron), text(&whole, &cron)]
}

#[test]
fn a_release_without_its_command_is_a_condition() {
    let file = "services: {web: {image: x, x-wharfie: {before-rollout: migrate}}}";
    let [during, after, whole] = unfinished_releases(file, "other");
    assert!(after.as_ref().unwrap().contains("web was not rolled out"));
    assert_eq!((during, whole), (after, None));
    assert_eq!(unfinished_releases(file, "s"), [None, None, None]);
}

#[test]
fn a_job_of_the_file_is_no_release_whatever_its_name() {
    let file = "services: {web: {image: x}, web-before-rollout: {image: x, deploy: {mode: replicated-job}}}";
    assert_eq!(unfinished_releases(file, "other"), [None, None, None]);
}

#[test]
fn a_node_that_has_lost_its_journal_starts_no_run_again() {
    let mut cron = Cron::new("'@every 1m'");
    let ledger = &cron.at(1).ledgers["s/a"];
    let task = ledger.runs.values().flat_map(|run| run.open_tasks()).next();
    let me = &task.unwrap().node;
    assert_eq!(jobs::Journal::default().to_start(ledger, me).count(), 1);
    let journal = jobs::Journal::in_place_of_lost(ledger, me);
    assert_eq!(journal.to_start(ledger, me).count(), 0);
    assert_eq!(
        journal.to_report(ledger, me)[0].outcome.state,
        RunState::Missed
    );
}
