//! Measures whether routes work: on request, every node connects to the tasks behind them.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Query, State};
use futures_util::StreamExt;
use rand::seq::{IndexedRandom, SliceRandom};
use serde::{Deserialize, Serialize};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout};
use wharfie_api::ingress::{CheckRoutes, RouteFinding};
use wharfie_api::routes;
use wharfie_api::{Node, NodeState};
use wharfie_core::NodeId;
use wharfie_core::health::RouteProblem;
use wharfie_core::ingress::{Filter, Route, Table, Target, Transport};
use wharfie_core::model::condition::Code;
use wharfie_core::support::shell;
use wharfie_spawn::{join_all, spawn_blocking};

use super::IngressManager;
use super::tasks::Tasks;
use crate::json::Json;

/// Time for a connection. It allows for one lost packet.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(2500);
/// Time for the answer of a node.
const NODE_TIMEOUT: Duration = Duration::from_secs(8);
/// Time in which all nodes learn that a task has started or stopped.
const REPORT_DELAY: Duration = Duration::from_secs(1);
const MAX_PARALLEL_TARGETS: usize = 128;
/// Most tasks of one target that a node tries.
const MAX_LOCAL_TASKS: usize = 4;
/// Connections to tasks on other nodes that all nodes together make for one check, unless it asks for all.
const REMOTE_TRIES: usize = 300;
/// The age up to which a check without failures is reused in a cluster that needs more tries than that, unless something has changed.
/// Each node reuses its own result, and the asking node reuses the sum, so `status` may show one that is twice as old.
const LARGE_CLUSTER_MAX_AGE_MS: u32 = 30_000;
/// The Engine's resolver, which listens in every container.
const ENGINE_RESOLVER: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(127, 0, 0, 11));

/// What one node has found out about one target.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Probe {
    /// The service, as `stack/service`.
    service: String,
    /// The port that the route names, if it names one.
    named_port: Option<u16>,
    /// Number of ready tasks that the node knows a way to.
    tasks: usize,
    /// The port at which a task refuses connections.
    refused_port: Option<u16>,
    /// Where that task listens instead, if it runs on the node.
    listens: BTreeSet<SocketAddr>,
    /// Another error.
    error: Option<String>,
    /// The port of the task with that error.
    failed_port: u16,
    /// Whether routes ask it about their requests.
    is_login: bool,
}

impl Probe {
    fn has_failed(&self) -> bool {
        self.refused_port.is_some() || self.error.is_some()
    }
}

/// The routes, tasks and nodes of a check. A change of any of them makes its results void.
struct Subject {
    /// Compared by identity: a change of any stack, such as of a firewall, gives a new table.
    table: Arc<Table>,
    tasks: Tasks,
    /// The nodes that take part.
    nodes: Vec<NodeId>,
}

impl PartialEq for Subject {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.table, &other.table)
            && self.tasks == other.tasks
            && self.nodes == other.nodes
    }
}

/// The last results of this node.
pub(super) struct Measurement {
    began: Instant,
    subject: Subject,
    /// Whether it tried every target on other nodes, not a sample.
    is_whole: bool,
    probes: Vec<Probe>,
}

/// The last check from all nodes that this one has asked for, if it has found nothing.
pub(super) struct Passed {
    began: Instant,
    subject: Subject,
}

impl IngressManager {
    /// Connects to this node's tasks of each target, and for its share of the targets to one task of another node.
    async fn probe(&self, query: &CheckRoutes) -> Vec<Probe> {
        let max_age = Duration::from_millis(query.max_age_ms.into());
        let requested = Instant::now();
        let mut last = self.last_measurement.lock().await;
        let Some(settings) = self.context.ingress_settings() else {
            return Vec::new();
        };
        let table = self.table(&settings);
        let sleepers = self.networks.sleepers.all();
        // A connection would keep a service awake.
        let may_sleep = |t: &Target| {
            let owner = self.context.pod_owner(&t.service);
            owner.is_some_and(|owner| sleepers.contains_key(&owner))
        };
        let routes = table
            .routes
            .iter()
            .filter(|route| route.transport != Transport::Udp);
        let logins = routes
            .clone()
            .flat_map(|route| &route.filters)
            .filter_map(|filter| match filter {
                Filter::ForwardAuth(auth) => Some(&auth.target),
                _ => None,
            });
        let logins: BTreeSet<&Target> = logins.collect();
        let targets = routes
            .flat_map(|route| &route.targets)
            .chain(logins.iter().copied());
        let targets: BTreeSet<&Target> = targets.filter(|t| !may_sleep(t)).collect();
        let began = Instant::now();
        let subject = self.subject(&table, targets.iter().copied());
        // Callers that have waited for a measurement share the next one, whatever has changed since:
        // with one each, they would wait for the timeouts of all before them.
        let is_current = |m: &&Measurement| {
            let is_good = m.began.elapsed() < max_age && !m.probes.iter().any(Probe::has_failed);
            let is_next = m.began > requested && (m.is_whole || !query.all);
            is_next || (is_good && !query.all && m.subject == subject)
        };
        if let Some(measurement) = last.as_ref().filter(is_current) {
            return measurement.probes.clone();
        }
        let services = &subject.tasks;
        let report = Arc::clone(&self.context.nodes.report().borrow());
        let local = report.containers.iter().flat_map(|c| {
            let addresses = c.attachments.values().flat_map(|at| at.addresses());
            addresses.map(|address| (address, c.id.as_str()))
        });
        let local: BTreeMap<IpAddr, &str> = local.collect();
        let mut targets = Vec::from_iter(targets);
        targets.retain(|target| services.direct.contains_key(&target.key()));
        let count = if query.all {
            targets.len()
        } else {
            let earlier = last.as_ref().map_or(&[][..], |m| &m.probes);
            sample(&mut targets, earlier, self.context.nodes.count())
        };
        let is_whole = count >= targets.len();
        let probes = targets.into_iter().enumerate();
        let probes =
            probes.map(|(i, target)| self.probe_target(target, i < count, services, &local));
        let probes = futures_util::stream::iter(Vec::from_iter(probes));
        let mut probes: Vec<Probe> = probes.buffered(MAX_PARALLEL_TARGETS).collect().await;
        let logins = BTreeSet::from_iter(logins.iter().map(|target| &target.service));
        for probe in &mut probes {
            probe.is_login = logins.contains(&probe.service);
        }
        *last = Some(Measurement {
            began,
            subject,
            is_whole,
            probes: probes.clone(),
        });
        probes
    }

    fn subject<'t>(
        &self,
        table: &Arc<Table>,
        targets: impl Iterator<Item = &'t Target>,
    ) -> Subject {
        let nodes = self.context.nodes.shared();
        let answering = nodes.iter().filter(|node| node.me || node.may_answer());
        Subject {
            table: Arc::clone(table),
            tasks: self.tasks(targets),
            nodes: answering.map(|node| node.id.clone()).collect(),
        }
    }

    async fn probe_target(
        &self,
        target: &Target,
        tries_remote: bool,
        all: &Tasks,
        local: &BTreeMap<IpAddr, &str>,
    ) -> Probe {
        let relayed = all
            .relayed
            .get(&target.key())
            .map_or(&[][..], Vec::as_slice);
        let mut tasks = all.direct.get(&target.key()).cloned().unwrap_or_default();
        // The proxy goes through the agents where the direct way fails.
        tasks.retain(|address| relayed.iter().all(|task| task.direct != Some(*address)));
        let mut probe = Probe {
            service: target.service.clone(),
            named_port: target.port,
            tasks: tasks.len() + relayed.len(),
            ..Probe::default()
        };
        let is_local =
            |task: &SocketAddr| task.ip().is_loopback() || local.contains_key(&task.ip());
        let (mut tried, remote): (Vec<_>, Vec<_>) = tasks.into_iter().partition(is_local);
        tried.truncate(MAX_LOCAL_TASKS);
        if tries_remote {
            tried.extend(remote.choose(&mut rand::rng()));
        }
        let connect = |task: &SocketAddr| timeout(CONNECT_TIMEOUT, TcpStream::connect(*task));
        let results = join_all(Vec::from_iter(tried.iter().map(connect))).await;
        for (task, result) in tried.into_iter().zip(results) {
            if !matches!(result, Ok(Ok(_))) {
                probe.failed_port = task.port();
            }
            match result {
                Ok(Ok(_)) => {}
                Ok(Err(e)) if e.kind() == ErrorKind::ConnectionRefused => {
                    probe.refused_port = Some(task.port());
                    if let Some(id) = local.get(&task.ip()) {
                        probe.listens = self.tcp_listeners(id).await.unwrap_or_default();
                    }
                }
                Ok(Err(e)) => probe.error = Some(format!("{task}: {e}")),
                Err(_) => probe.error = Some(format!("{task} does not answer")),
            }
        }
        let relayed = relayed.choose(&mut rand::rng());
        if tries_remote && let Some(task) = relayed {
            let relay = task.relay(&self.relay_socket(), task.address.port());
            if !matches!(timeout(CONNECT_TIMEOUT, relay.open()).await, Ok(Ok(_))) {
                probe.failed_port = task.address.port();
                probe.error = Some(format!(
                    "{} does not answer through {}",
                    task.address, task.node
                ));
            }
        }
        probe
    }

    async fn tcp_listeners(&self, container: &str) -> Option<BTreeSet<SocketAddr>> {
        let engine = self.context.engine().ok()?;
        let pid = timeout(CONNECT_TIMEOUT, engine.first_process(container));
        let pid = pid.await.ok()?.ok()??;
        let all = spawn_blocking(move || wharfie_hostnet::listeners(Some(pid)));
        let all = all.await.ok()?.into_iter();
        let tcp = all.filter(|l| l.protocol == wharfie_hostnet::Protocol::Tcp);
        let addresses = tcp.map(|listener| listener.at);
        Some(addresses.filter(|at| at.ip() != ENGINE_RESOLVER).collect())
    }

    /// The results of a node, or why there are none.
    async fn probes_of(&self, node: &Node, query: &CheckRoutes) -> Result<Vec<Probe>, String> {
        let ask = async {
            if node.me {
                Ok(self.probe(query).await)
            } else {
                self.context
                    .nodes
                    .ask(node, routes::INGRESS_PROBE, query)
                    .await
            }
        };
        match timeout(NODE_TIMEOUT, ask).await {
            Ok(answer) => answer.map_err(|failure| failure.text()),
            Err(_) => Err(format!("no answer within {} s", NODE_TIMEOUT.as_secs())),
        }
    }

    /// Checks the tasks behind routes from all nodes, and the certificates.
    pub(crate) async fn check(&self, query: &CheckRoutes) -> Vec<RouteProblem> {
        let Some(settings) = self.context.ingress_settings() else {
            return Vec::new();
        };
        let table = self.table(&settings);
        let mut problems = self.check_unless_passed(&table, query).await;
        problems.extend(self.certificates.findings(&settings, &table.routes).await);
        problems
    }

    /// In a large cluster, asks no node if a recent check has found nothing.
    async fn check_unless_passed(
        &self,
        table: &Arc<Table>,
        query: &CheckRoutes,
    ) -> Vec<RouteProblem> {
        let began = Instant::now();
        let subject = self.subject(table, table.routes.iter().flat_map(Route::all_targets));
        let tries = subject.nodes.len() * subject.tasks.direct.len();
        let tolerated_ms = tolerated_age_ms(query, tries);
        let query = CheckRoutes {
            max_age_ms: query.max_age_ms.max(tolerated_ms),
            all: query.all,
        };
        let max_age = Duration::from_millis(tolerated_ms.into());
        let holds = |passed: &Passed| passed.began.elapsed() < max_age && passed.subject == subject;
        if self.last_passed.lock().as_ref().is_some_and(holds) {
            return Vec::new();
        }
        let (mut problems, nodes_disagree) = self.check_targets(&query).await;
        if nodes_disagree {
            tokio::time::sleep(REPORT_DELAY).await;
            (problems, _) = self.check_targets(&query).await;
        }
        *self.last_passed.lock() = problems.is_empty().then_some(Passed { began, subject });
        problems
    }

    /// Has all nodes connect to the tasks behind routes. Also returns whether only some nodes know the tasks of a target.
    async fn check_targets(&self, query: &CheckRoutes) -> (Vec<RouteProblem>, bool) {
        let mut nodes = self.context.nodes.remaining();
        nodes.retain(|node| node.me || node.may_answer());
        nodes.sort_by(|a, b| a.name.cmp(&b.name));

        let unchecked = |node: &Node, why: &str| RouteProblem {
            code: Code::RouteFailing,
            failed_order: None,
            stack: String::new(),
            text: format!("routes could not be checked from {}: {why}", node.name),
            fix: format!(
                "try again; if it persists, run `wharfie doctor` on {}",
                node.name
            ),
        };
        let mut findings = Vec::new();
        let answers = join_all(nodes.iter().map(|node| self.probes_of(node, query))).await;
        let remaining = self.context.nodes.remaining();
        let mut by_target = BTreeMap::<_, Vec<_>>::new();
        for (node, answer) in nodes.iter().zip(&answers) {
            // A node that has failed meanwhile is reported as down.
            let is_up = || {
                remaining
                    .iter()
                    .any(|n| n.id == node.id && n.state == NodeState::Up)
            };
            if let Some(why) = answer.as_ref().err()
                && is_up()
            {
                findings.push(unchecked(node, why));
            }
            for probe in answer.iter().flatten() {
                let results = by_target.entry((&probe.service, probe.named_port));
                results.or_default().push((node.name.as_str(), probe));
            }
        }
        let redeploy = |stack: &str| self.context.how_to_redeploy(stack);
        findings.extend(
            by_target
                .values()
                .filter_map(|results| judge(results, redeploy)),
        );
        findings.extend(
            by_target
                .keys()
                .filter_map(|(name, _)| self.without_network(name)),
        );
        let absent = by_target.iter().filter(|(_, results)| {
            results
                .iter()
                .all(|(_, probe)| probe.is_login && probe.tasks == 0)
        });
        findings.extend(absent.filter_map(|((name, _), _)| {
            let (stack, service) = name.split_once('/')?;
            Some(RouteProblem {
                code: Code::RouteFailing,
failed_order: None,
                stack: stack.to_owned(),
                text: format!("the login server {service} has no ready task, so the routes behind it let nobody in"),
                fix: format!("start it: `wharfie -p {stack} start {operand}`", operand = shell::operand(service)),
            })
        }));
        let nodes_disagree = by_target.values().any(|results| {
            let unaware = results.iter().filter(|(_, probe)| probe.tasks == 0);
            (1..results.len()).contains(&unaware.count())
        });
        (findings, nodes_disagree)
    }

    /// To the nodes, a service without a network looks like one that is stopped.
    fn without_network(&self, name: &str) -> Option<RouteProblem> {
        let (stack, service) = name.split_once('/')?;
        let entry = self.context.cache.stack(stack)?;
        (entry.stack.project.any_service(service)?.network_mode == "none").then(|| RouteProblem {
            code: Code::RouteFailing,
            failed_order: None,
            stack: stack.to_owned(),
            text: format!("the route to {service} fails: it has no network"),
            fix: format!(
                "remove `network_mode: none`, and {}",
                self.context.how_to_redeploy(stack)
            ),
        })
    }
}

/// How old a result may be even for a caller who wants a new one, if it takes this many connections to try every target from every node.
fn tolerated_age_ms(query: &CheckRoutes, tries: usize) -> u32 {
    if !query.all && tries > REMOTE_TRIES {
        LARGE_CLUSTER_MAX_AGE_MS
    } else {
        0
    }
}

/// Moves the targets to the front that one of `nodes` nodes tries on other nodes, and returns their number: those that have failed
/// in the `earlier` check, and its share of the others.
fn sample(targets: &mut [&Target], earlier: &[Probe], nodes: usize) -> usize {
    let failed = earlier.iter().filter(|probe| probe.has_failed());
    let failed = BTreeSet::from_iter(failed.map(|probe| (&probe.service, probe.named_port)));
    let has_worked = |target: &&Target| !failed.contains(&(&target.service, target.port));
    targets.shuffle(&mut rand::rng());
    targets.sort_by_key(has_worked);
    let again = targets.partition_point(|target| !has_worked(target));
    (again + REMOTE_TRIES.div_ceil(nodes.max(1))).min(targets.len())
}

/// The finding about one target, from the results of the nodes with these names.
fn judge(
    results: &[(&str, &Probe)],
    redeploy: impl Fn(&str) -> &'static str,
) -> Option<RouteProblem> {
    let (stack, service) = results.first()?.1.service.split_once('/')?;
    let redeploy = redeploy(stack);
    let finding = |text: String, fix: String| RouteProblem {
        code: Code::RouteFailing,
        failed_order: None,
        stack: stack.to_owned(),
        text,
        fix,
    };
    let probes = || results.iter().map(|(_, probe)| probe);
    if let Some(port) = probes().find_map(|probe| probe.refused_port) {
        let listens: BTreeSet<&SocketAddr> = probes().flat_map(|p| &p.listens).collect();
        let text =
            format!("the route to {service} fails: a task refuses connections on port {port}");
        let is_loopback = |at: &&&SocketAddr| at.ip().is_loopback();
        let on_loopback = listens
            .iter()
            .filter(is_loopback)
            .find(|at| at.port() == port);
        return Some(
            match (on_loopback, listens.iter().find(|at| !is_loopback(at))) {
                (Some(at), _) => finding(
                    format!("{text}; it listens only on {at}"),
                    format!("make {service} listen on 0.0.0.0:{port}, and {redeploy}"),
                ),
                (None, Some(at)) => finding(
                    format!("{text}; it listens on port {}", at.port()),
                    format!("set the route's port to {}, and {redeploy}", at.port()),
                ),
                (None, None) => finding(
                    text,
                    format!(
                        "`wharfie -p {stack} logs {operand}` shows why it does not listen. With a `healthcheck` it gets no requests until it is ready",
                        operand = shell::operand(service)
                    ),
                ),
            },
        );
    }
    let nodes = |is_meant: fn(&Probe) -> bool| {
        let meant = results.iter().filter(|(_, probe)| is_meant(probe));
        Vec::from_iter(meant.map(|(node, _)| *node))
    };
    if let Some((error, port)) = probes().find_map(|p| Some((p.error.as_ref()?, p.failed_port))) {
        let failing = nodes(|probe| probe.error.is_some());
        return Some(finding(
            format!(
                "the route to {service} fails from {}: {error}",
                failing.join(", ")
            ),
            format!(
                "`wharfie network trace {} {stack}/{service} --port {port}` shows where its packets stop",
                failing[0]
            ),
        ));
    }
    let cut_off = nodes(|p| p.tasks == 0);
    let working = nodes(|p| p.tasks > 0);
    (!cut_off.is_empty() && !working.is_empty()).then(|| {
        finding(
            format!(
                "the route to {service} works only from {}: its tasks cannot be reached from {}",
                working.join(", "),
                cut_off.join(", ")
            ),
            format!(
                "attach {service} to a network of its stack, or run `wharfie node upgrade --all`"
            ),
        )
    })
}

/// `GET /v1/ingress/check`.
pub(super) async fn check(
    State(manager): State<Arc<IngressManager>>,
    Query(query): Query<CheckRoutes>,
) -> Json<Vec<RouteFinding>> {
    let problems = manager.check(&query).await.into_iter();
    let findings = problems.map(|problem| RouteFinding {
        stack: problem.stack,
        text: problem.text,
        fix: Some(problem.fix),
        code: Some(problem.code),
    });
    Json(findings.collect())
}

pub(super) async fn probe(
    State(manager): State<Arc<IngressManager>>,
    Json(query): Json<CheckRoutes>,
) -> Json<Vec<Probe>> {
    Json(manager.probe(&query).await)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_tries_its_share_of_the_routes_and_those_that_have_failed() {
        let all = Vec::from_iter((0..100).map(|n| Target::new(&format!("s{n}/web"), None)));
        let mut targets = Vec::from_iter(&all);
        assert_eq!(sample(&mut targets, &[], 3), 100);
        assert_eq!(sample(&mut targets, &[], 30), 10);
        let failed = Probe {
            service: "s42/web".to_owned(),
            error: Some("it does not answer".to_owned()),
            ..Probe::default()
        };
        assert_eq!(sample(&mut targets, &[failed], 30), 11);
        assert_eq!(targets[0].service, "s42/web");
    }

    #[test]
    fn only_a_large_cluster_relies_on_a_check_that_the_caller_finds_too_old() {
        let age = |all, tries| tolerated_age_ms(&CheckRoutes { max_age_ms: 0, all }, tries);
        assert_eq!(age(false, 300), 0);
        assert_eq!(age(false, 301), 30_000);
        assert_eq!(age(true, 301), 0);
    }

    #[test]
    fn a_route_is_judged_by_all_nodes() {
        let probe = |tasks, error: Option<&str>| Probe {
            service: "shop/web".to_owned(),
            tasks,
            error: error.map(str::to_owned),
            ..Probe::default()
        };
        let text =
            |h1: &Probe, h2: &Probe| judge(&[("h1", h1), ("h2", h2)], |_| "").map(|f| f.text);
        let (works, no_way) = (probe(2, None), probe(0, None));
        assert_eq!(text(&works, &works), None);
        assert_eq!(text(&no_way, &no_way), None, "a stopped service");
        assert_eq!(
            text(&works, &no_way).unwrap(),
            "the route to web works only from h1: its tasks cannot be reached from h2"
        );
        assert_eq!(
            text(&works, &probe(2, Some("10.0.0.2:80 does not answer"))).unwrap(),
            "the route to web fails from h2: 10.0.0.2:80 does not answer"
        );
    }
}
