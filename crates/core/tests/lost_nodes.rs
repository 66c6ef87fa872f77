//! Tasks of a node that falls silent, and of one that returns.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Value, json};
use wharfie_compose::model::{Deploy, Mount, MountKind, Project, Service, Volume};
use wharfie_core::cluster::drain::Departure;
use wharfie_core::cluster::presence::{CONFIRMED_DOWN, Liveness, Member, Presence, Times};
use wharfie_core::cluster::site::SITE_LABEL;
use wharfie_core::cluster::snapshot::{StackEntry, StoredState};
use wharfie_core::model::assignment::{Assignment, Assignments};
use wharfie_core::model::report::{AnonymousVolumes, Report, ReportedContainer};
use wharfie_core::model::services;
use wharfie_core::stack::controller::{Action, Event};
use wharfie_core::stack::heal::Millis;
use wharfie_core::stack::rollout;
use wharfie_core::stack::volumes::TaskName;
use wharfie_core::{ClusterSnapshot, Health, NodeId, NodeName, Stack, StackController, State};

/// When node `c` falls silent.
const SILENT: Millis = 1_000_000_000;
const FAILURE_TIMEOUT: Millis = 3_000;

/// Three nodes, and a service whose first task is on `c`.
struct Scenario {
    stack: Stack,
    assignments: Assignments,
    reports: BTreeMap<&'static str, Report>,
    /// The liveness of `c`, and since when.
    c: (Liveness, Millis),
    /// Whether `b` is down as long as `c`.
    is_b_lost: bool,
    /// Whether an operator has confirmed that the nodes are down.
    is_confirmed: bool,
    drained: bool,
    presence: Presence,
}

impl Scenario {
    fn new(nodes: &[&'static str], settings: Value) -> Self {
        let web = Service {
            name: "web".to_owned(),
            deploy: Some(Box::new(Deploy {
                replicas: Some(nodes.len() as i64),
                ..Deploy::default()
            })),
            extensions: [("x-wharfie".to_owned(), settings)].into(),
            ..Service::default()
        };
        let project = Project {
            name: "shop".to_owned(),
            services: [("web".to_owned(), web)].into(),
            ..Project::default()
        };
        let assignment = Assignment {
            tasks: (1..).zip(nodes.iter().map(|n| (*n).into())).collect(),
            ..Assignment::default()
        };
        let report = Report {
            engine: "28".to_owned(),
            level: wharfie_core::model::requirements::LEVEL,
            ..Report::default()
        };
        let mut scenario = Self {
            stack: Stack {
                project,
                active: ["web".to_owned()].into(),
                ..Stack::default()
            },
            assignments: [("web".to_owned(), assignment)].into(),
            reports: ["a", "b", "c"].map(|id| (id, report.clone())).into(),
            c: (Liveness::Up, 0),
            is_b_lost: false,
            is_confirmed: false,
            drained: false,
            presence: Presence::default(),
        };
        scenario.run_first_task("c", Health::Healthy);
        assert_eq!(scenario.place(0), "c");
        scenario.c = (Liveness::Down, SILENT + FAILURE_TIMEOUT);
        scenario
    }

    /// The same with a volume on a file server, and with `start-first`.
    fn with_shared_volume(nodes: &[&'static str], read_only: bool) -> Self {
        let mut scenario = Self::new(nodes, json!({}));
        let project = &mut scenario.stack.project;
        let volume = Volume {
            name: "nas".to_owned(),
            driver_opts: [("type".to_owned(), "nfs".to_owned())].into(),
            ..Volume::default()
        };
        project.volumes.insert("nas".to_owned(), volume);
        let web = project.services.get_mut("web").unwrap();
        web.volumes.push(Mount {
            kind: MountKind::Volume,
            source: "nas".to_owned(),
            read_only,
            ..Mount::default()
        });
        let update = &mut web.deploy.as_mut().unwrap().update_config;
        "start-first".clone_into(&mut update.get_or_insert_default().order);
        scenario
    }

    fn run_first_task(&mut self, node: &str, health: Health) {
        let project = &self.stack.project;
        self.reports.get_mut(node).unwrap().containers = vec![ReportedContainer {
            project: "shop".to_owned(),
            service: "web".to_owned(),
            number: 1,
            state: State::Running,
            health,
            revision: services::revision(project, &project.services["web"]),
            ..ReportedContainer::default()
        }]
        .into();
    }

    /// The snapshot of node `a`, some time after `c` fell silent.
    fn snapshot(&mut self, after: Millis) -> ClusterSnapshot {
        let labels = BTreeMap::from([(CONFIRMED_DOWN.to_owned(), self.is_confirmed.to_string())]);
        let reports = self
            .reports
            .iter()
            .map(|(id, r)| (NodeId::from(*id), NodeName::from(*id), Arc::new(r.clone())));
        let reports: Vec<_> = reports.collect();
        let members = reports.iter().map(|(id, name, report)| {
            let (liveness, since) = if *id == "c" || self.is_b_lost && *id == "b" {
                self.c
            } else {
                (Liveness::Up, 0)
            };
            Member {
                id,
                name,
                me: *id == "a",
                liveness,
                since,
                labels: &labels,
                skew: None,
                drained: self.drained && *id == "c",
                report: Some(report),
            }
        });
        let times = Times {
            now: SILENT + after,
            booted: 0,
            failure_timeout: FAILURE_TIMEOUT,
        };
        let entry = StackEntry {
            stack: Arc::new(self.stack.clone()),
            assignments: Arc::new(self.assignments.clone()),
        };
        let stored = StoredState {
            stacks: Arc::new([("shop".to_owned(), entry)].into()),
            ..StoredState::default()
        };
        let members: Vec<_> = members.collect();
        ClusterSnapshot::take(&mut self.presence, &members, &times, stored, &|_| {
            String::new()
        })
    }

    /// Places the tasks, and returns the node of the first one.
    fn place(&mut self, after: Millis) -> NodeId {
        let snapshot = self.snapshot(after);
        self.assignments = snapshot.place(&self.stack, &self.assignments).assignments;
        self.assignments["web"].tasks[&1].clone()
    }

    /// Whether a node that has a container of the first task keeps it, or one that has none starts it.
    fn runs_on(&mut self, node: &str, after: Millis) -> bool {
        let has_container = !self.reports[node].containers.is_empty();
        let snapshot = self.snapshot(after).seen_from(&node.into());
        let local = snapshot.local_tasks(&self.stack, &self.assignments);
        local.is_here("web", 1) || (has_container && local.is_aside("web", 1))
    }

    /// The task has moved, and `c` is back 5 s after it fell silent. Also returns the successor's node.
    fn after_a_move(settings: Value) -> (Self, NodeId) {
        let mut scenario = Self::new(&["c", "a"], settings);
        let successor = scenario.place(3_100);
        assert_ne!(successor, "c");
        scenario.c = (Liveness::Up, SILENT + 5_000);
        (scenario, successor)
    }
}

#[test]
fn the_only_task_of_a_service_waits_for_move_after() {
    let mut single = Scenario::new(&["c"], json!({}));
    assert_eq!(single.snapshot(3_100).wake, Some(SILENT + 12_000));
    assert_eq!(single.place(11_999), "c");
    assert_ne!(single.place(12_000), "c");
    assert_eq!(Scenario::new(&["c", "c"], json!({})).place(11_999), "c");
    assert_eq!(
        Scenario::new(&["c"], json!({"move-after": "1m"})).place(59_999),
        "c"
    );

    let mut quick = Scenario::new(&["c"], json!({"move-after": "0s"}));
    assert_eq!(quick.place(3_099), "c");
    assert_ne!(quick.place(3_100), "c");
}

#[test]
fn a_task_that_was_stopped_meanwhile_waits_for_no_successor() {
    for order in ["stop-first", "start-first"] {
        let (mut scenario, successor) = Scenario::after_a_move(json!({}));
        let web = scenario.stack.project.services.get_mut("web").unwrap();
        let deploy = web.deploy.as_mut().unwrap();
        deploy.update_config.get_or_insert_default().order = order.to_owned();
        assert!(scenario.runs_on("c", 5_000), "{order}");
        scenario.stack.halted.insert("web/1".to_owned());
        assert_eq!(scenario.place(5_000), successor, "{order}");
        assert!(!scenario.runs_on("c", 5_000), "{order}");
    }
}

#[test]
fn a_host_that_shut_down_is_not_awaited() {
    let mut single = Scenario::new(&["c"], json!({}));
    single.reports.get_mut("c").unwrap().going = true;
    assert_ne!(single.place(3_000), "c");
}

#[test]
fn tasks_wait_ten_seconds_for_an_engine() {
    let mut scenario = Scenario::new(&["c", "a"], json!({}));
    scenario.c = (Liveness::Up, 0);
    scenario.reports.get_mut("c").unwrap().engine_away = Some("it restarts".to_owned());
    assert_eq!(scenario.place(0), "c");
    assert_eq!(scenario.place(9_999), "c");
    assert_ne!(scenario.place(10_000), "c");
}

#[test]
fn a_task_returns_to_its_healthy_container_unless_the_successor_is_ready() {
    let (mut scenario, successor) = Scenario::after_a_move(json!({}));
    scenario.run_first_task(&successor, Health::Starting);
    // The report of a node that has just returned may be outdated.
    assert_eq!(scenario.place(5_000), successor);
    assert!(scenario.runs_on("c", 5_000));
    assert_eq!(scenario.place(7_000), "c");
    assert!(scenario.runs_on("c", 7_000) && !scenario.runs_on(&successor, 7_000));
    assert_eq!(scenario.assignments["web"].displaced, [].into());

    let (mut scenario, successor) = Scenario::after_a_move(json!({}));
    scenario.run_first_task(&successor, Health::Healthy);
    assert!(scenario.runs_on("c", 5_000), "only the coordinator decides");
    assert_eq!(scenario.place(5_000), successor);
    assert!(!scenario.runs_on("c", 5_000));
}

#[test]
fn a_previous_container_serves_until_the_successor_is_ready() {
    let (mut scenario, successor) = Scenario::after_a_move(json!({}));
    scenario.run_first_task("c", Health::Unhealthy);
    let containers = &mut scenario.reports.get_mut("c").unwrap().containers;
    let failed = containers.iter().next().unwrap().clone();
    let previous = ReportedContainer {
        id: "old".to_owned(),
        name: "shop-web-1-previous-old".to_owned(),
        health: Health::Healthy,
        ..failed.clone()
    };
    *containers = vec![failed, previous].into();
    assert_eq!(scenario.place(60_000), successor);
    assert!(scenario.runs_on("c", 60_000));
    scenario.run_first_task(&successor, Health::Healthy);
    assert_eq!(scenario.place(61_000), successor);
    assert!(!scenario.runs_on("c", 61_000));
}

#[test]
fn the_last_node_takes_over_a_task_without_a_verdict_at_its_old_version() {
    let mut scenario = Scenario::with_shared_volume(&["c"], true);
    let old = scenario.stack.clone();
    scenario.stack.project.services.get_mut("web").unwrap().user = "new".to_owned();
    rollout::begin(
        Some(&old),
        &scenario.stack,
        &mut scenario.assignments,
        SILENT,
    );
    let web = scenario.assignments.get_mut("web").unwrap();
    let going = web.rollout.as_mut().unwrap();
    (going.updated, going.keeps_previous) = ([1].into(), [1].into());
    scenario.reports.retain(|node, _| *node == "a");
    let mut controller = StackController {
        name: "shop".to_owned(),
        stack: Some(Arc::new(scenario.stack.clone())),
        assignments: Arc::new(scenario.assignments.clone()),
        ..StackController::default()
    };
    let action = controller.step(Event::Changed, &scenario.snapshot(0), SILENT);
    let Action::WritePlacement(placement) = action else {
        panic!("{action:?}");
    };
    let web = &placement.assignments["web"];
    assert_eq!(web.tasks[&1], "a");
    assert!(web.rollout.as_ref().unwrap().updated.is_empty());
}

#[test]
fn no_task_returns_on_an_outdated_report() {
    let (mut scenario, successor) = Scenario::after_a_move(json!({}));
    scenario.c = (Liveness::Suspect, SILENT + 5_000);
    assert_eq!(scenario.place(9_000), successor, "c may be gone again");

    // Now c coordinates, and the successor's node has just come into its view.
    scenario.c = (Liveness::Up, 0);
    let mut snapshot = scenario.snapshot(9_000).seen_from(&"c".into());
    let mut node_after = |is_back| {
        let others = snapshot.nodes.iter_mut().filter(|n| !n.me);
        others.for_each(|n| n.is_back = is_back);
        let placement = snapshot.place(&scenario.stack, &scenario.assignments);
        placement.assignments["web"].tasks[&1].clone()
    };
    assert_eq!(node_after(true), successor);
    assert_eq!(node_after(false), "c");
}

#[test]
fn an_outdated_container_serves_until_its_successor_is_ready() {
    let (mut scenario, successor) = Scenario::after_a_move(json!({}));
    scenario
        .stack
        .project
        .services
        .get_mut("web")
        .unwrap()
        .image = "new".to_owned();
    assert_eq!(scenario.place(60_000), successor);
    assert!(scenario.runs_on("c", 60_000) && scenario.runs_on(&successor, 60_000));
    scenario.run_first_task(&successor, Health::Healthy);
    assert_eq!(scenario.place(61_000), successor);
    assert!(!scenario.runs_on("c", 61_000));
}

#[test]
fn no_task_returns_to_a_drained_node_or_an_unhealthy_container() {
    for drained in [true, false] {
        let (mut scenario, successor) = Scenario::after_a_move(json!({}));
        scenario.drained = drained;
        if !drained {
            scenario.run_first_task("c", Health::Unhealthy);
        }
        assert_eq!(scenario.place(7_000), successor);
        assert!(!scenario.runs_on("c", 7_000));
    }
}

#[test]
fn a_singleton_stops_before_its_successor_starts() {
    let (mut scenario, successor) = Scenario::after_a_move(json!({"singleton": true}));
    assert!(!scenario.runs_on("c", 5_000) && !scenario.runs_on(&successor, 5_000));
}

#[test]
fn a_node_that_has_not_reported_yet_keeps_the_tasks_that_depend_on_its_report() {
    let constraint = |text: &str| json!({"placement": {"constraints": [text]}});
    let gpu = json!({"discrete_resource_spec": {"kind": "gpu", "value": 1}});
    for deploy in [
        constraint("node.platform.os == linux"),
        constraint("node.platform.arch == arm64"),
        constraint("engine.labels.disk == ssd"),
        constraint(&format!("node.labels.{SITE_LABEL} == home")),
        json!({"resources": {"reservations": {"generic_resources": [gpu]}}}),
    ] {
        let mut scenario = Scenario::new(&["c"], json!({}));
        scenario.c = (Liveness::Up, 0);
        let web = scenario.stack.project.services.get_mut("web").unwrap();
        web.deploy = serde_json::from_value(deploy.clone()).unwrap();
        let fitting = scenario.reports.get_mut("a").unwrap();
        fitting.os = "linux".to_owned();
        fitting.arch = "arm64".to_owned();
        fitting.site.name = "home".to_owned();
        fitting
            .engine_labels
            .insert("disk".to_owned(), "ssd".to_owned());
        fitting.generic.insert("gpu".to_owned(), 1);

        let unfitting = scenario.reports.insert("c", Report::default()).unwrap();
        assert_eq!(scenario.place(0), "c", "{deploy}");
        scenario.reports.insert("c", unfitting);
        assert_eq!(scenario.place(0), "a", "{deploy}");
    }
}

const HOUR: Millis = 3_600_000;

#[test]
fn a_handover_that_loses_its_node_starts_no_task_without_its_anonymous_volume() {
    let scenario = |drained| {
        let mut scenario = Scenario::new(&["c"], json!({}));
        let report = scenario.reports.get_mut("c").unwrap();
        let mut containers = Vec::from_iter(report.containers.iter().cloned());
        containers[0].anonymous = Some(AnonymousVolumes::Unwritten);
        report.containers = containers.into();
        scenario.drained = drained;
        scenario
    };
    assert_ne!(scenario(false).place(HOUR), "c", "it has no files");
    assert_eq!(scenario(true).place(HOUR), "c", "the agent is dead");

    let mut hung = scenario(true);
    hung.c = (Liveness::Up, 0);
    hung.reports.get_mut("c").unwrap().engine_away = Some("it hangs".to_owned());
    assert_eq!(hung.place(0), "c", "the Engine hangs");

    let mut starting = scenario(true);
    starting.c = (Liveness::Up, 0);
    starting.reports.insert("c", Report::default());
    assert_eq!(starting.place(0), "c", "the agent starts");
}

#[test]
fn the_only_writer_of_a_shared_volume_waits_until_its_node_is_confirmed_down() {
    let mut writer = Scenario::with_shared_volume(&["c"], false);
    assert_eq!(writer.place(HOUR), "c");
    writer.drained = true;
    assert_eq!(writer.place(HOUR), "c");
    let departure = Departure::of(&writer.snapshot(HOUR), &"c".into());
    assert!(departure.sole_writer(&writer.snapshot(HOUR)).is_some());
    writer.is_confirmed = true;
    assert_eq!(departure.sole_writer(&writer.snapshot(HOUR)), None);
    let successor = writer.place(HOUR);
    assert!(successor != "c" && writer.runs_on(&successor, HOUR));
    assert_eq!(writer.assignments["web"].displaced, [].into());

    assert_ne!(Scenario::with_shared_volume(&["c"], true).place(HOUR), "c");
    assert_ne!(
        Scenario::with_shared_volume(&["c", "a"], false).place(HOUR),
        "c"
    );
}

#[test]
fn the_only_writer_of_a_shared_volume_waits_for_its_engine() {
    let mut writer = Scenario::with_shared_volume(&["c"], false);
    (writer.c, writer.is_confirmed) = ((Liveness::Up, 0), true);
    writer.reports.get_mut("c").unwrap().engine_away = Some("it hangs".to_owned());
    assert_eq!(writer.place(0), "c");
    assert_eq!(writer.place(HOUR), "c");
}

#[test]
fn a_drained_writer_starts_only_after_its_container_is_gone() {
    let mut writer = Scenario::with_shared_volume(&["c"], false);
    (writer.c, writer.drained) = ((Liveness::Up, 0), true);
    let departure = Departure::of(&writer.snapshot(0), &"c".into());
    let successor = writer.place(0);
    assert!(!writer.runs_on("c", 0) && !writer.runs_on(&successor, 0));

    // The node is lost before it has stopped the container. Then the other agents restart, and forget its report.
    writer.c = (Liveness::Down, SILENT);
    assert!(!writer.runs_on(&successor, HOUR));
    let report = writer.reports.insert("c", Report::default()).unwrap();
    assert!(!writer.runs_on(&successor, HOUR));

    writer.c = (Liveness::Up, 0);
    writer.reports.insert("c", report);
    writer.reports.get_mut("c").unwrap().containers = Vec::new().into();
    assert!(writer.runs_on(&successor, HOUR));
    assert!(departure.unfinished_move(&writer.snapshot(HOUR)).is_some());
    writer.run_first_task(&successor, Health::Starting);
    assert_eq!(departure.unfinished_move(&writer.snapshot(HOUR)), None);
}

#[test]
fn a_minority_starts_replicas_but_no_single_task() {
    let mut replicas = Scenario::new(&["c", "b"], json!({}));
    replicas.is_b_lost = true;
    assert!(replicas.runs_on("a", HOUR));

    let mut single = Scenario::new(&["c"], json!({}));
    single.is_b_lost = true;
    assert!(!single.runs_on("a", HOUR));
    assert_eq!(single.snapshot(HOUR).unconfirmed_nodes(), ["b", "c"]);
    single.is_confirmed = true;
    assert_eq!(single.place(HOUR), "a");
}

#[test]
fn one_of_two_nodes_starts_the_single_task_of_the_other() {
    let mut two = Scenario::new(&["c"], json!({}));
    two.reports.remove("b");
    assert_eq!(two.place(HOUR), "a");
}

#[test]
fn a_task_returns_to_a_first_file_that_its_lost_node_could_not_report() {
    let node_after = |settings, state, of_successor| {
        let (mut scenario, successor) = Scenario::after_a_move(settings);
        scenario.run_first_task(&successor, Health::Healthy);
        let mut change = |node: &str, state, anonymous| {
            let containers = &mut scenario.reports.get_mut(node).unwrap().containers;
            containers.update(
                |_| true,
                |c| (c.state, c.anonymous) = (state, Some(anonymous)),
            );
        };
        change("c", state, AnonymousVolumes::Written);
        change(&successor, State::Running, of_successor);
        assert!(scenario.runs_on("c", 5_000), "only the coordinator decides");
        assert_eq!(scenario.place(5_000), successor);
        scenario.place(7_000)
    };
    for state in [State::Running, State::Exited] {
        let fresh = json!({"volumes": "fresh"});
        assert_eq!(
            node_after(json!({}), state, AnonymousVolumes::Unwritten),
            "c"
        );
        assert_ne!(node_after(json!({}), state, AnonymousVolumes::Written), "c");
        assert_ne!(node_after(fresh, state, AnonymousVolumes::Unwritten), "c");
    }
}

#[test]
fn a_removal_waits_for_an_expected_move_that_no_plan_has() {
    let mut scenario = Scenario::new(&["c"], json!({}));
    scenario.c = (Liveness::Up, 0);
    let mut departure = Departure::of(&scenario.snapshot(0), &"c".into());
    assert_eq!(departure.unfinished_move(&scenario.snapshot(0)), None);
    departure.expect_moves(
        ["shop/web/1", "shop/web/2", "gone/web/1"].map(|name| TaskName::parse(name).unwrap()),
    );
    let unfinished = departure.unfinished_move(&scenario.snapshot(0));
    assert_eq!(unfinished.as_deref(), Some("web/1 of stack shop"));

    scenario.drained = true;
    let successor = scenario.place(0);
    scenario.reports.get_mut("c").unwrap().containers = Vec::new().into();
    scenario.run_first_task(&successor, Health::Healthy);
    assert_eq!(departure.unfinished_move(&scenario.snapshot(0)), None);
}
