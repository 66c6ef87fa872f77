//! The one list of what is wrong: collects the facts, has [`health::conditions`] judge them, and filters the result for
//! each user.

mod delivery;
mod notes;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::response::Response;
use axum::{Extension, Router};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};
use wharfie_access::{Caller, Object, Principal};
use wharfie_api::conditions::{Acknowledge, Summary};
use wharfie_api::git::FollowedStack;
use wharfie_api::ingress::{CheckRoutes, RouteFinding};
use wharfie_api::{Node, NodeState, StackInfo, UpdateInfo, routes};
use wharfie_core::health::{self, Facts, Membership, NodeFacts, RouteProblem, StackHealth};
use wharfie_core::model::condition::{Code, Condition, Lifetime, Subject};
use wharfie_core::notifications::named_receivers;
use wharfie_core::stack::heal::Millis;
use wharfie_core::updates::UpdateState;
use wharfie_spawn::{join_all, spawn};

use crate::context::{Context, Puts, now};
use crate::data_status::{self, DataStatus};
use crate::error::AgentError;
use crate::handler::{Routes, reply};
use crate::ingress::IngressManager;
use crate::jobs::JobManager;
use crate::json::Json;
use crate::kinds::{ALERT, CONDITION, RECEIVER, UPDATE, stack_of};
use crate::stacks::StackManager;

/// Most stacks whose failing containers are asked for their last lines.
const MAX_EXPLAINED_STACKS: usize = 10;
/// Time in which a new agent hears from its Engine and from the nodes that are up.
const STARTUP: Duration = Duration::from_secs(3);
const STARTUP_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Unless a user asks, nodes connect to the tasks behind working routes at most this often.
const ROUTE_CHECK_INTERVAL_MS: u32 = 60_000;
/// Age at which the list for metrics is made again. In a large cluster it is a second for each node, since each list
/// asks all of them.
const MAX_AGE_FOR_METRICS: Duration = Duration::from_secs(10);

/// The conditions of the whole cluster, with the objects that notes are made from.
struct Assessment {
    conditions: Vec<Condition>,
    nodes: Vec<NodeFacts>,
    stacks: Vec<StackInfo>,
    health: Vec<StackHealth>,
    /// The findings about routes that refuse no requests.
    route_notes: Vec<RouteFinding>,
    data_sets: Vec<DataStatus>,
    followed: Vec<FollowedStack>,
    updates: Vec<UpdateInfo>,
}

pub(crate) struct ConditionManager {
    context: Arc<Context>,
    stacks: Arc<StackManager>,
    ingress: Arc<IngressManager>,
    jobs: Arc<JobManager>,
    started: Instant,
    /// When this node first listed each current condition, by key.
    first_seen: Mutex<BTreeMap<String, Millis>>,
    /// The last list for metrics, with its time.
    last: Mutex<Option<(Instant, Arc<[Condition]>)>>,
    /// Held while the list for metrics is made.
    refreshing: tokio::sync::Mutex<()>,
}

impl ConditionManager {
    pub(crate) fn new(
        stacks: &Arc<StackManager>,
        ingress: &Arc<IngressManager>,
        jobs: &Arc<JobManager>,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: Arc::clone(&stacks.context),
            stacks: Arc::clone(stacks),
            ingress: Arc::clone(ingress),
            jobs: Arc::clone(jobs),
            started: Instant::now(),
            first_seen: Mutex::default(),
            last: Mutex::default(),
            refreshing: tokio::sync::Mutex::default(),
        })
    }

    async fn assess(&self, check: &CheckRoutes) -> Assessment {
        self.wait_until_started().await;
        let context = &self.context;
        // This takes seconds if a node fails meanwhile, so all else is read afterwards.
        let (routes, route_notes) = self.check_routes(check).await;
        let nodes = context.nodes.shared();
        let nodes = Vec::from_iter(nodes.iter().map(|node| self.node_facts(node)));
        let (stacks, health): (Vec<_>, Vec<_>) = self.stacks.describe_stacks().into_iter().unzip();
        let data_sets = data_status::all(context, false);
        let followed = crate::git::followed_stacks(context);
        let updates = crate::updates::all_updates(context);
        let mut others = Vec::new();
        for DataStatus { set, problems, .. } in &data_sets {
            others.extend(problems.iter().map(|problem| problem.clone().of(set)));
        }
        others.extend(context.cache.objects.of(&CONDITION).values().cloned());
        others.extend(self.jobs.conditions());
        others.extend(self.missing_receivers());
        let failing = health::stacks_to_explain(&nodes, &health).into_iter();
        let failing = failing.take(MAX_EXPLAINED_STACKS);
        let outcomes = join_all(failing.map(|name| self.stacks.failing_containers(name))).await;
        let facts = Facts {
            nodes: &nodes,
            stacks: &health,
            outcomes: &outcomes.concat(),
            routes: &routes,
            delivery: &delivery::problems(&followed, &updates),
            others: &others,
        };
        let mut conditions = health::conditions(&facts, now());
        self.add_beginnings(&mut conditions);
        Assessment {
            conditions,
            nodes,
            stacks,
            health,
            route_notes,
            data_sets,
            followed,
            updates,
        }
    }

    /// The problems of routes, and the findings that are none.
    async fn check_routes(&self, check: &CheckRoutes) -> (Vec<RouteProblem>, Vec<RouteFinding>) {
        let status = self.ingress.status().await;
        let mut problems = Vec::new();
        let mut notes = Vec::new();
        for finding in status.findings {
            match finding.fix {
                Some(fix) => problems.push(RouteProblem {
                    stack: finding.stack,
                    code: finding.code.unwrap_or(Code::Unknown),
                    text: finding.text,
                    fix,
                    failed_order: None,
                }),
                None => notes.push(finding),
            }
        }
        if !status.routes.is_empty() {
            problems.extend(self.ingress.check(check).await);
        }
        (problems, notes)
    }

    fn node_facts(&self, node: &Node) -> NodeFacts {
        let report = self.context.nodes.report_of(node);
        // A refused node has sent no report since its version changed.
        let version = match &report {
            Some(report) if node.version.is_empty() => &report.version,
            _ => &node.version,
        };
        NodeFacts {
            id: node.id.clone(),
            name: node.name.clone(),
            membership: match node.state {
                NodeState::Up => Membership::Up,
                NodeState::Suspect => Membership::Suspect,
                NodeState::Down => Membership::Down,
                NodeState::Removed => Membership::Removed,
            },
            since: node.since,
            absence: node.unreachable_reason(),
            version: version.clone(),
            skew: node.skew.unwrap_or(0),
            report,
        }
    }

    /// The state of the cluster, as a user sees it.
    pub(crate) async fn summary(&self, who: &Principal, check: &CheckRoutes) -> Summary {
        let mut all = self.assess(check).await;
        all.conditions.retain(|condition| self.sees(who, condition));
        let owners = self.context.access.owners();
        let sees = |stack: &str| {
            who.is_admin() || !stack.is_empty() && owners.sees(who, Object::Stack(stack))
        };
        all.stacks.retain(|stack| sees(&stack.name));
        all.health.retain(|stack| sees(&stack.name));
        all.route_notes.retain(|finding| sees(&finding.stack));
        all.data_sets.retain(|status| sees(&status.set.stack));
        all.followed.retain(|followed| sees(&followed.name));
        all.updates.retain(|update| sees(&update.stack));
        let reports = all.nodes.iter().filter_map(NodeFacts::current_report);
        let containers = reports.flat_map(|report| &report.containers);
        let up = all.nodes.iter().filter(|n| n.membership == Membership::Up);
        Summary {
            nodes: all.nodes.len(),
            nodes_up: up.count(),
            stacks: all.stacks.len(),
            running: containers
                .filter(|c| c.is_running() && sees(&c.project))
                .count(),
            notes: notes::all(&self.context, &all, who),
            conditions: all.conditions,
        }
    }

    /// The conditions of the whole cluster.
    pub(crate) async fn whole(&self) -> Vec<Condition> {
        self.assess(&unless_checked_within(ROUTE_CHECK_INTERVAL_MS))
            .await
            .conditions
    }

    /// The conditions for metrics. If a new list takes longer than `patience`, this is the last one.
    pub(crate) async fn recent(self: &Arc<Self>, patience: Duration) -> Option<Arc<[Condition]>> {
        let manager = Arc::clone(self);
        let refresh = spawn(async move {
            let Ok(_one) = manager.refreshing.try_lock() else {
                return;
            };
            let max_age =
                Duration::from_secs(manager.context.nodes.count() as u64).max(MAX_AGE_FOR_METRICS);
            if manager.last().is_none_or(|(at, _)| at.elapsed() >= max_age) {
                let list = manager.whole().await;
                *manager.last.lock() = Some((Instant::now(), list.into()));
            }
        });
        let _ = timeout(patience, refresh).await;
        self.last().map(|(_, conditions)| conditions)
    }

    fn last(&self) -> Option<(Instant, Arc<[Condition]>)> {
        self.last.lock().clone()
    }

    /// A new agent takes the other nodes for absent, and knows no containers.
    async fn wait_until_started(&self) {
        let nodes = &self.context.nodes;
        let is_informed = || {
            nodes.remaining().iter().all(|node| {
                let report = nodes.report_of(node);
                node.state == NodeState::Up
                    && report.is_some_and(|r| !r.engine.is_empty() || r.engine_away.is_some())
            })
        };
        while self.started.elapsed() < STARTUP && !is_informed() {
            tokio::time::sleep(STARTUP_CHECK_INTERVAL).await;
        }
    }

    fn sees(&self, who: &Principal, condition: &Condition) -> bool {
        let subject = &condition.subject;
        match (subject, subject.stack()) {
            _ if who.is_admin() || health::is_public(condition) => true,
            (_, Some(stack)) => self.context.access.owners().sees(who, Object::Stack(stack)),
            (Subject::Receiver(name), _) => {
                let receivers = self.context.cache.objects.of(&RECEIVER);
                receivers
                    .get(name)
                    .is_some_and(|r| r.owner.as_ref() == Some(&who.name))
            }
            _ => false,
        }
    }

    fn missing_receivers(&self) -> Vec<Condition> {
        let receivers = self.context.cache.objects.of(&RECEIVER);
        let mut missing = BTreeMap::new();
        for (stack, entry) in self.context.cache.extended_stacks().iter() {
            let named = named_receivers(&entry.stack.project).into_iter();
            for (name, _) in named.filter(|(name, _)| !receivers.contains_key(name)) {
                let text = format!(
                    "stack {stack}: `notify` names the receiver {name}, which does not exist"
                );
                let fix =
                    format!("add it with `wharfie notify add {name} URL`, or correct the file");
                let condition = Condition::new(
                    Subject::Stack(stack.clone()),
                    Code::ReceiverMissing,
                    text,
                    fix,
                );
                missing.insert((stack.clone(), name), condition);
            }
        }
        missing.into_values().collect()
    }

    /// Dates the conditions whose beginning nobody has recorded: by their alerts, which all nodes have, or else by when
    /// this node first saw them.
    fn add_beginnings(&self, conditions: &mut [Condition]) {
        let alerts = self.context.cache.objects.of(&ALERT);
        let mut first_seen = self.first_seen.lock();
        let mut current = BTreeMap::new();
        let undated = |c: &&mut Condition| c.since == 0 && c.code.lifetime() == Lifetime::WhileTrue;
        for condition in conditions.iter_mut().filter(undated) {
            let key = condition.key();
            let of_alert = alerts.get(&key).filter(|alert| alert.is_open());
            let known = of_alert.map(|alert| alert.condition.since);
            condition.since = known.or(first_seen.get(&key).copied()).unwrap_or_else(now);
            current.insert(key, condition.since);
        }
        *first_seen = current;
    }

    /// Ends the conditions that stay until a user has seen them, and returns them.
    async fn acknowledge(
        &self,
        who: &Arc<Principal>,
        stack: Option<&str>,
    ) -> Result<Vec<Condition>, AgentError> {
        let context = &self.context;
        let may_change = |stack: Option<&str>| match stack {
            Some(stack) => context.may_change_stack(who, stack).is_ok(),
            None => who.is_admin(),
        };
        if let Some(stack) = stack.filter(|stack| !may_change(Some(stack))) {
            let why = format!(
                "stack {stack} does not exist, or does not belong to {}",
                who.name
            );
            return Err(AgentError::not_permitted(why));
        }
        let is_chosen = |of: Option<&str>| (stack.is_none() || stack == of) && may_change(of);
        let is_meant = |c: &Condition| {
            c.code.lifetime() == Lifetime::UntilAcknowledged && is_chosen(c.subject.stack())
        };
        let stored = context.cache.objects.of(&CONDITION);
        let updates = context.cache.objects.of(&UPDATE);
        let mut ended = self
            .assess(&unless_checked_within(u32::MAX))
            .await
            .conditions;
        ended.retain(is_meant);
        let mut puts = Puts::new();
        puts.extend(
            stored
                .iter()
                .filter(|(_, c)| is_meant(c))
                .map(|(name, _)| CONDITION.delete(name)),
        );
        for (key, state) in updates.iter() {
            if state.failure.is_some() && !state.is_acknowledged && is_chosen(Some(stack_of(key))) {
                puts.push(UPDATE.put(
                    key,
                    &UpdateState {
                        is_acknowledged: true,
                        ..state.clone()
                    },
                ));
            }
        }
        if let Some(stack) = stack
            && puts.is_empty()
            && context.cache.stack(stack).is_none()
        {
            return Err(AgentError::failed(format!("there is no stack {stack}"))
                .help("`wharfie ls -a` lists them"));
        }
        let records = context.put_cached(puts, "ack").await?;
        if !records.is_empty() {
            context.nodes.replicate_to_all(records).await;
        }
        Ok(ended)
    }
}

fn unless_checked_within(max_age_ms: u32) -> CheckRoutes {
    CheckRoutes {
        max_age_ms,
        all: false,
    }
}

pub(crate) fn routes(manager: &Arc<ConditionManager>) -> Router {
    Routes::new(manager)
        .serve(routes::JOB_ALARMS, job_alarms)
        .serve(routes::LOST_LS, overwritten)
        .serve(routes::ACKNOWLEDGE, acknowledge)
        .into_router()
}

async fn job_alarms(
    State(manager): State<Arc<ConditionManager>>,
    Extension(caller): Extension<Caller>,
) -> Json<Vec<String>> {
    let alarms = manager.jobs.conditions().into_iter();
    let visible = alarms.filter(|condition| manager.sees(&caller.principal, condition));
    Json(visible.map(|condition| condition.text).collect())
}

/// Edits that other nodes overwrote without knowing them.
async fn overwritten(State(manager): State<Arc<ConditionManager>>) -> Json<Vec<String>> {
    let stored = manager.context.cache.objects.of(&CONDITION);
    let lost = stored.values().filter(|c| c.code == Code::EditOverwritten);
    Json(lost.map(|condition| condition.text.clone()).collect())
}

async fn acknowledge(
    State(manager): State<Arc<ConditionManager>>,
    Extension(caller): Extension<Caller>,
    Json(request): Json<Acknowledge>,
) -> Response {
    reply(
        manager
            .acknowledge(&caller.principal, request.stack.as_deref())
            .await,
    )
}
