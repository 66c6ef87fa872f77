//! Carries out a request on the stack's coordinator, in the steps that ARCHITECTURE.md lists.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use wharfie_api::{Durable, Fault, LocalTasksRequest, Message, Node, Request, What};
use wharfie_cluster::Record;
use wharfie_compose::model::Project;
use wharfie_core::ingress::maintenance::MAINTENANCE;
use wharfie_core::model::assignment::ROLLOUT;
use wharfie_core::model::condition::Code;
use wharfie_core::stack::controller::Requested;
use wharfie_core::stack::intent::Change;
use wharfie_core::stack::{release, removal, rollout};
use wharfie_core::{Intent, Plan, Stack};
use wharfie_spawn::spawn;

use super::apply::Prepared;
use super::decide::Decided;
use super::first_failure::FirstFailure;
use super::local::Work;
use super::request::one;
use super::store::unfinished;
use super::worker::{Locked, StackState, StackWorker};
use super::{StackManager, fan_out};
use crate::error::AgentError;
use crate::kinds::{CONDITION, INGRESS};
use crate::volume_ties::untie_removed;

/// Time after which a client is told that it waits for another request.
const WAIT_NOTICE_DELAY: Duration = Duration::from_millis(300);

/// Result of a request.
pub(super) struct Done {
    pub(super) revision: Option<u64>,
    pub(super) durable: Option<Durable>,
    pub(super) warnings: Vec<String>,
    /// The desired state after the request.
    pub(super) stack: Option<Arc<Stack>>,
    /// Revisions that the services are rolled out to.
    pub(super) goals: BTreeMap<String, String>,
}

/// A request whose desired state is stored, and that no node has executed yet.
struct Accepted {
    intent: Intent,
    /// The name of the command in the history.
    word: &'static str,
    project: Option<Project>,
    /// The desired state before the request.
    before: Option<Arc<Stack>>,
    /// This node's plan. `None` if its Engine does not answer.
    planned: Option<(Prepared, Plan)>,
    /// The other nodes that have a part in it.
    involved: Vec<Node>,
    /// Services whose task history is reset.
    reset: Vec<String>,
    /// Tasks that the request stops.
    stopped: BTreeSet<String>,
    written: Written,
}

/// The records that a request has written.
struct Written {
    networks: Vec<Record>,
    placement: Vec<Record>,
    /// `None` if the stack is unchanged.
    stack: Option<Record>,
    secret_keys: Vec<Record>,
}

impl Accepted {
    /// What the other nodes are asked to do.
    fn for_others(&self, parallel: usize) -> LocalTasksRequest {
        let written = &self.written;
        let records = written.networks.iter().chain(&written.stack);
        let records = records
            .chain(&written.placement)
            .chain(&written.secret_keys);
        LocalTasksRequest {
            intent: self.intent.clone(),
            before: self.before.as_deref().cloned().map(Box::new),
            records: fan_out::packed(&records.cloned().collect::<Vec<_>>()),
            anew: self.reset.clone(),
            halted: self.stopped.clone(),
            parallel,
        }
    }

    /// What this node has to do.
    fn for_this_node(&self, parallel: usize) -> Option<Work<'_>> {
        let (prepared, plan) = self.planned.as_ref()?;
        Some(Work {
            intent: &self.intent,
            prepared,
            plan,
            reset: &self.reset,
            stopped: &self.stopped,
            parallel,
        })
    }
}

fn halted_tasks(stack: Option<&Stack>) -> BTreeSet<String> {
    stack.map(|s| s.halted.clone()).unwrap_or_default()
}

impl StackManager {
    /// Decides, writes the result, asks the other nodes to do their parts, and executes this node's part. A `note`
    /// replaces the name of the command in the history.
    pub(super) async fn carry_out_request(
        self: &Arc<Self>,
        name: &str,
        request: Request,
        note: Option<&'static str>,
        tell: &UnboundedSender<Message>,
        mut cancel: watch::Receiver<bool>,
    ) -> Result<Done, Vec<Fault>> {
        let parallel = request.parallel;
        let replicated = request.replicated;
        let worker = self.worker(name);
        let _request = worker.request();
        let mut state = self.lock_for(&worker, tell, &mut cancel).await?;
        self.check_request(&worker, &mut state, &request)
            .await
            .map_err(one)?;

        let decided = self.decide(&state, request).await?;
        let accepted = self.write_decision(&mut state, decided, note).await?;
        state
            .controller
            .excuse_stops(&accepted.intent, accepted.before.as_deref());

        let nodes = accepted.involved.clone();
        let parts = accepted.for_others(parallel);
        let intent = &accepted.intent;
        let assignments = Arc::clone(&state.controller.assignments);
        let of_node = |node: &Node| self.at_stake(name, node, intent, &assignments);
        let at_stake = nodes
            .iter()
            .map(|node| (node.id.clone(), of_node(node)))
            .collect();
        let answers = self.ask_others(name, nodes, &parts).await;
        let failure = FirstFailure::default();
        let hearing = fan_out::Hearing {
            intent,
            at_stake: &at_stake,
            failure: &failure,
            is_closing: &|| self.context.is_closing(),
            tell,
        };
        let elsewhere = hearing.hear_all(answers, cancel.clone());
        let replication = self.start_replication(&state, &accepted.written, replicated);
        let replication = replication.await.map_err(one)?;

        let here = async {
            let faults = match accepted.for_this_node(parallel) {
                Some(work) => {
                    let waits_elsewhere = work.plan.waits_elsewhere();
                    let part =
                        |cancel| self.execute_request(&worker, &mut state, work, tell, cancel);
                    failure.execute(waits_elsewhere, cancel, part).await
                }
                None => {
                    let me = self.context.nodes.me();
                    let why = format!("the Engine of node {} does not answer", me.name);
                    fan_out::Lost { why }.report(intent, &of_node(&me), tell)
                }
            };
            failure.note(&faults);
            faults
        };
        let (here, elsewhere) = tokio::join!(here, elsewhere);
        let faults = [here, elsewhere].concat();
        if !faults.is_empty() {
            return Err(faults);
        }

        let warnings = self.release_removed(&state, &accepted).await.map_err(one)?;
        let durable = match replication {
            Some(replication) => replication.await.ok().flatten(),
            None => None,
        };
        Ok(Done {
            revision: state.controller.stack.as_ref().map(|_| state.revision),
            durable,
            warnings,
            stack: state.controller.stack.clone(),
            goals: rollout::target_revisions(&state.controller.assignments),
        })
    }

    /// Stores a stack as `undo` would, for the reconcile loops to apply. Returns the new records.
    pub(super) async fn store_rollback(
        &self,
        state: &mut StackState,
        stack: Stack,
        note: &'static str,
    ) -> Result<Vec<Record>, Vec<Fault>> {
        let stack = Box::new(stack);
        let request = Request::new(What::Intent(Box::new(Intent::Restore { stack })));
        let mut decided = self.decide(state, request).await?;
        decided.seen = None;
        let assignments = &mut decided.requested.placement.assignments;
        release::mark_rollbacks(&state.controller.assignments, assignments);
        let written = self
            .write_decision(state, decided, Some(note))
            .await?
            .written;
        let records = written.networks.into_iter().chain(written.placement);
        Ok(records
            .chain(written.stack)
            .chain(written.secret_keys)
            .collect())
    }

    /// Fails if a request would be refused now, and changes nothing.
    pub(super) async fn rehearse(
        self: &Arc<Self>,
        name: &str,
        request: Request,
        tell: &UnboundedSender<Message>,
        mut cancel: watch::Receiver<bool>,
    ) -> Result<(), Vec<Fault>> {
        let worker = self.worker(name);
        let _request = worker.request();
        let state = self.lock_for(&worker, tell, &mut cancel).await?;
        self.decide(&state, request).await.map(drop)
    }

    /// Locks the state of a stack. Tells the client if it has to wait for another request.
    async fn lock_for<'w>(
        &self,
        worker: &'w StackWorker,
        tell: &UnboundedSender<Message>,
        cancel: &mut watch::Receiver<bool>,
    ) -> Result<Locked<'w>, Vec<Fault>> {
        let state = match tokio::time::timeout(WAIT_NOTICE_DELAY, worker.lock()).await {
            Ok(state) => state,
            Err(_) => {
                let _ = tell.send(Message::Waiting);
                tokio::select! {
                    state = worker.lock() => state,
                    _ = cancel.wait_for(|c| *c) => return Err(Vec::new()),
                }
            }
        };
        if self.context.is_closing() {
            return Err(one(AgentError::failed("the agent is stopping: try again")));
        }
        Ok(state)
    }

    /// Checks the conditions of a request. For an `up`, it also finds out which builds the tasks run now.
    async fn check_request(
        self: &Arc<Self>,
        worker: &StackWorker,
        state: &mut StackState,
        request: &Request,
    ) -> Result<(), AgentError> {
        let revision = state
            .controller
            .stack
            .as_ref()
            .map_or(0, |_| state.revision);
        if let Some(expected) = request.if_revision.filter(|expected| *expected != revision) {
            let what = format!(
                "stack {} has revision {revision}, not {expected}",
                worker.name
            );
            return Err(AgentError::failed(what).help("nothing was changed"));
        }
        self.check_replicated(request.replicated)?;
        if matches!(&request.what, What::Intent(intent) if matches!(**intent, Intent::Up { .. })) {
            self.identify_builds(worker, state).await?;
        }
        Ok(())
    }

    /// Plans this node's part of a decision, and stores the desired state.
    async fn write_decision(
        &self,
        state: &mut StackState,
        mut decided: Decided,
        note: Option<&'static str>,
    ) -> Result<Accepted, Vec<Fault>> {
        let word = note.unwrap_or(decided.intent.word());
        // Containers refer to networks, so the networks are written before the plan is made.
        let puts = std::mem::take(&mut decided.networks);
        let networks = self.context.put_cached(puts, word).await.map_err(one)?;
        let before = state.controller.stack.clone();
        let planned = self.plan_decision(&mut decided, before.as_deref()).await?;
        let local_project = planned.as_ref().and_then(|(p, _)| p.project.clone());
        let intent = decided.intent;
        let project = local_project.or(decided.project);
        let Requested {
            change,
            placement,
            reset,
        } = decided.requested;
        let old = &state.controller.assignments;
        let new = &placement.assignments;
        let involved = self.involved(&decided.name, &intent, old, new);
        let included = match (&before, &change) {
            (Some(before), Change::Put(after)) => removal::included_in(&intent, before, after),
            _ => None,
        };
        self.keep_removals(state, included).await.map_err(one)?;
        // Nodes wait while the assignments and the stack do not match. The assignments are written first, so that no
        // node starts a task of the new version that is assigned to another one.
        let placement = self
            .write_placement(state, placement, word)
            .await
            .map_err(one)?;
        let unfinished = unfinished(&intent, project.as_ref());
        let stack = self
            .write_stack(state, change, word, unfinished)
            .await
            .map_err(one)?;
        let secret_keys = self.share_secrets(state, &stack, &placement).await;
        let halted = halted_tasks(state.controller.stack.as_deref());
        Ok(Accepted {
            stopped: &halted - &halted_tasks(before.as_deref()),
            written: Written {
                networks,
                placement,
                stack,
                secret_keys,
            },
            intent,
            word,
            project,
            before,
            planned,
            involved,
            reset,
        })
    }

    /// This node's plan. `None` if its Engine does not answer.
    async fn plan_decision(
        &self,
        decided: &mut Decided,
        before: Option<&Stack>,
    ) -> Result<Option<(Prepared, Plan)>, Vec<Fault>> {
        let Some(seen) = decided.seen.take() else {
            return Ok(None);
        };
        let local = decided.local_tasks();
        let of = (before, decided.project.clone(), local.as_ref());
        let unstored = decided.after.as_ref();
        let planned = self.plan_here(&decided.name, &decided.intent, of, unstored, Some(seen));
        planned.await.map(Some).map_err(|e| vec![e.into()])
    }

    /// Makes the secrets and configs of a stack readable for its nodes, before they need them. Returns the new records.
    async fn share_secrets(
        &self,
        state: &StackState,
        written: &Option<Record>,
        placement: &[Record],
    ) -> Vec<Record> {
        let (Some(stack), Some(record)) = (&state.controller.stack, written) else {
            return Vec::new();
        };
        let project = &stack.project;
        if project.secrets.is_empty()
            && project.configs.is_empty()
            && !wharfie_core::model::protection::is_used_in(project)
        {
            return Vec::new();
        }
        // Nodes share a content only if a stack entitles the other node to it. A node that got the stack without its
        // rollouts would update all of its tasks at once.
        let rollouts = placement.iter().filter(|record| record.kind == ROLLOUT);
        self.context
            .nodes
            .send_records(rollouts.chain([record]).cloned().collect());
        let assignments = &state.controller.assignments;
        let shared = self.secrets.share_with_nodes(stack, assignments).await;
        let of_backups = self.secrets.share_backup_credentials(stack).await;
        [shared.records, of_backups.records].concat()
    }

    /// Sends the records to all nodes. The returned task says on how many disks the stack is; `wanted` is the number
    /// that it waits for.
    async fn start_replication(
        &self,
        state: &StackState,
        written: &Written,
        wanted: Option<usize>,
    ) -> Result<Option<JoinHandle<Option<Durable>>>, AgentError> {
        self.context.nodes.send_records(written.placement.clone());
        self.context.nodes.send_records(written.networks.clone());
        let record = match &written.stack {
            // The request changed nothing: its durability is that of the current state.
            None if wanted.is_some() && state.controller.stack.is_some() => {
                self.current(&state.controller.name).await?
            }
            record => record.clone(),
        };
        Ok(record.map(|record| spawn(self.replicate(record, wanted))))
    }

    /// Releases what a `down` has removed: ties of volumes, networks, addresses and files. Returns warnings.
    async fn release_removed(
        &self,
        state: &StackState,
        accepted: &Accepted,
    ) -> Result<Vec<String>, AgentError> {
        let name = &state.controller.name;
        let intent = &accepted.intent;
        let warnings = untie_removed(&self.context, name, intent, accepted.project.as_ref()).await;
        if matches!(intent, Intent::Down { .. }) && state.controller.stack.is_none() {
            let mut gone = self.networks.release_networks(name);
            gone.extend(self.lan.release_stack_addresses(name));
            // A failover stays listed: its volume outlives the stack.
            let conditions = self.context.cache.objects.of(&CONDITION);
            let ended = conditions
                .iter()
                .filter(|(_, c)| c.subject.stack() == Some(name) && c.code != Code::Failover);
            gone.extend(ended.map(|(key, _)| CONDITION.delete(key)));
            if self.context.cache.ingress().maintenance.contains_key(name) {
                gone.push(INGRESS.delete(format!("{MAINTENANCE}{name}")));
            }
            let gone = self.context.put_cached(gone, accepted.word).await?;
            self.context.nodes.send_records(gone);
            self.secrets.release_files(name).await?;
        }
        warnings
    }
}
