//! The one list of what is wrong. Most conditions follow from the answers of the API, so a user sees only those of visible
//! objects. This module adds the stored ones, and those of jobs and receivers.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use axum::extract::{Query, State};
use axum::response::Response;
use axum::{Extension, Router};
use tokio::time::{Instant, timeout};
use wharfie_access::{Caller, Object, Principal, Role};
use wharfie_api::conditions::Acknowledge;
use wharfie_api::ingress::CheckRoutes;
use wharfie_api::{Fault, NodeState, routes};
use wharfie_client::status::Status;
use wharfie_core::condition::{Code, Condition, Lifetime, Subject};
use wharfie_core::heal::Millis;
use wharfie_core::notifications::{Mode, named_receivers};
use wharfie_core::updates::UpdateState;
use wharfie_spawn::spawn;

use crate::context::{Context, Puts, now};
use crate::error::AgentError;
use crate::handler::{Routes, reply};
use crate::jobs::JobManager;
use crate::json::Json;
use crate::kinds::{ALERT, CONDITION, RECEIVER, UPDATE, stack_of};
use crate::nodes::proxy::client_as;

/// Time in which a new agent hears from its Engine and from the nodes that are up.
const STARTUP: Duration = Duration::from_secs(3);
const STARTUP_CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// Unless a user asks, nodes connect to the tasks behind working routes at most this often.
const ROUTE_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Age at which the list for metrics is made again. In a large cluster it is a second for each node, since each list
/// asks all of them.
const MAX_AGE_FOR_METRICS: Duration = Duration::from_secs(10);
const NO_RECEIVER: &str =
    "no receiver is told when a backup or a standby copy fails: `wharfie notify add` adds one";

pub(crate) struct ConditionManager {
    context: Arc<Context>,
    jobs: Arc<JobManager>,
    /// The REST API. Set before the agent serves anything.
    api: OnceLock<Router>,
    started: Instant,
    /// When this node first listed each current condition, by key.
    first_seen: Mutex<BTreeMap<String, Millis>>,
    /// The last list for metrics, with its time.
    last: Mutex<Option<(Instant, Arc<[Condition]>)>>,
    /// Held while the list for metrics is made.
    refreshing: tokio::sync::Mutex<()>,
}

impl ConditionManager {
    pub(crate) fn new(context: Arc<Context>, jobs: Arc<JobManager>) -> Arc<Self> {
        Arc::new(Self {
            context,
            jobs,
            api: OnceLock::new(),
            started: Instant::now(),
            first_seen: Mutex::default(),
            last: Mutex::default(),
            refreshing: tokio::sync::Mutex::default(),
        })
    }

    pub(crate) fn set_api(&self, api: Router) {
        self.api.get_or_init(|| api);
    }

    /// The state of the cluster, as a user sees it. Routes that have worked within `max_age` are not checked again.
    pub(crate) async fn status(
        &self,
        who: &Arc<Principal>,
        max_age: Duration,
    ) -> Result<Status, AgentError> {
        self.wait_until_started().await;
        let caller = Caller {
            principal: Arc::clone(who),
            source: "status".into(),
        };
        let client = client_as(&self.api.get().cloned().unwrap_or_default(), &caller);
        let mut status = Status::fetch(&client, max_age).await.map_err(Fault::from)?;
        let stored = self.context.cache.objects.of(&CONDITION);
        let own = stored.values().cloned().chain(self.jobs.conditions());
        let own = own.chain(self.missing_receivers());
        status
            .conditions
            .extend(own.filter(|c| self.sees(who, &c.subject)));
        self.add_beginnings(&mut status.conditions, who.is_admin());
        let receivers = self.context.cache.objects.of(&RECEIVER);
        let is_anyone_told = receivers
            .values()
            .any(|r| !matches!(r.mode, Mode::Heartbeat(_)));
        if !status.data_sets.is_empty() && !is_anyone_told && who.role > Role::Viewer {
            status.notes.push(NO_RECEIVER.to_owned());
        }
        Ok(status)
    }

    /// The state of the whole cluster.
    pub(crate) async fn whole(&self) -> Result<Status, AgentError> {
        let admin = Arc::new(Principal::new("conditions:", Role::Admin));
        self.status(&admin, ROUTE_CHECK_INTERVAL).await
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
                let list = manager
                    .whole()
                    .await
                    .ok()
                    .map(|status| (Instant::now(), status.conditions.into()));
                *manager.last.lock().unwrap_or_else(PoisonError::into_inner) = list;
            }
        });
        let _ = timeout(patience, refresh).await;
        self.last().map(|(_, conditions)| conditions)
    }

    fn last(&self) -> Option<(Instant, Arc<[Condition]>)> {
        self.last
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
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

    fn sees(&self, who: &Principal, subject: &Subject) -> bool {
        match (subject, subject.stack()) {
            _ if who.is_admin() => true,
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
    fn add_beginnings(&self, conditions: &mut [Condition], is_complete: bool) {
        let alerts = self.context.cache.objects.of(&ALERT);
        let mut first_seen = self
            .first_seen
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let mut current = BTreeMap::new();
        let undated = |c: &&mut Condition| c.since == 0 && c.code.lifetime() == Lifetime::WhileTrue;
        for condition in conditions.iter_mut().filter(undated) {
            let key = condition.key();
            let of_alert = alerts.get(&key).filter(|alert| alert.is_open());
            let known = of_alert.map(|alert| alert.condition.since);
            condition.since = known.or(first_seen.get(&key).copied()).unwrap_or_else(now);
            current.insert(key, condition.since);
        }
        if is_complete {
            first_seen.clear();
        }
        first_seen.extend(current);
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
        let (stored, updates) = (
            context.cache.objects.of(&CONDITION),
            context.cache.objects.of(&UPDATE),
        );
        let mut ended = self.status(who, Duration::MAX).await?.conditions;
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

pub(crate) fn routes(manager: &Arc<ConditionManager>) -> Router {
    Routes::new(manager)
        .serve(routes::STATUS, summary)
        .serve(routes::ACKNOWLEDGE, acknowledge)
        .into_router()
}

async fn summary(
    State(manager): State<Arc<ConditionManager>>,
    Extension(caller): Extension<Caller>,
    Query(query): Query<CheckRoutes>,
) -> Response {
    let max_age = Duration::from_millis(query.max_age_ms.into());
    let status = manager.status(&caller.principal, max_age).await;
    reply(status.map(Status::into_summary))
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
