//! The source of a move: the node that sends the volumes.
//!
//! It copies while the tasks run. For the last changes it locks the stacks that use the volumes, like any other change of a
//! stack, so nothing starts their tasks. If the agent dies, the next one finds the stacks desired as before.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::watch;
use tracing::{info, warn};
use wharfie_api::bytes::decimal;
use wharfie_api::{MovePlan, MoveVolumes, Moving, Node};
use wharfie_core::data::{DATA_LEVEL, Term};
use wharfie_host::{BoxedStream, Engine, LocalVolume, volume};
use wharfie_spawn::spawn_blocking;

use super::plan::{self, Task};
use super::protocol::MoveMessage;
use super::{OUTGOING_PREFIX, Stopped, VOLUME_SERVICE, VolumeManager, passes};
use crate::data::link::{receive_message, send_message};
use crate::data::tasks::{self, LockedStack};
use crate::data_status::protected_sets;
use crate::error::AgentError;
use crate::kinds::VolumePlace;
use crate::stacks::StackManager;
use crate::volume_ties::{tie, tied_to};
use crate::wait::wait_until;

/// Interval of progress messages, and of repeated checks.
pub(super) const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// Time in which the target must answer a short request.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// Time in which the tasks must run on the target before the old volume is removed.
const TASK_START_TIMEOUT: Duration = Duration::from_secs(60);
/// Time in which the old containers must be gone.
pub(super) const CONTAINER_REMOVAL_TIMEOUT: Duration = Duration::from_secs(30);

/// A move in progress.
pub(super) struct VolumeMove<'a> {
    pub(super) stacks: &'a Arc<StackManager>,
    pub(super) engine: Engine,
    pub(super) request: &'a MoveVolumes,
    /// Those of the request, or all members of their data set if that has standby copies.
    pub(super) names: Vec<String>,
    /// The volumes, unless they have standby copies.
    volumes: Vec<LocalVolume>,
    pub(super) to: Node,
    progress: &'a UnboundedSender<Moving>,
}

/// Gives up some work when the client disconnects.
pub(super) async fn unless_cancelled<T>(
    cancel: &mut watch::Receiver<bool>,
    work: impl Future<Output = Result<T, AgentError>>,
) -> Result<T, AgentError> {
    tokio::select! {
        biased;
        _ = cancel.wait_for(|c| *c) => Err(AgentError::failed("interrupted")),
        done = work => done,
    }
}

/// Moves volumes from this node to another one. If `cancel` becomes true before the content has arrived, the
/// move is undone.
pub(super) async fn move_volumes(
    manager: &Arc<VolumeManager>,
    request: &MoveVolumes,
    progress: &UnboundedSender<Moving>,
    cancel: watch::Receiver<bool>,
) -> Result<(), AgentError> {
    let context = &manager.stacks.context;
    let to = plan::find_target(context, request)?;
    let term = plan::find_term(context, request)?;
    let names = term.as_ref().map_or(&request.names, |term| &term.members);
    let locks = names.iter().map(|n| manager.lock_volume(n));
    let _locks = locks.collect::<Result<Vec<_>, _>>()?;
    let volume_move = VolumeMove::new(manager, request, to, term.as_ref(), progress).await?;
    for text in volume_move.warnings() {
        volume_move.add_note(text);
    }
    match term {
        Some(term) => volume_move.switch_over(manager, &term, cancel).await,
        None => volume_move.copy_and_commit(manager, cancel).await,
    }
}

/// Makes the checks of a move, and changes nothing.
pub(super) async fn plan_move(
    manager: &VolumeManager,
    request: &MoveVolumes,
) -> Result<MovePlan, AgentError> {
    let context = &manager.stacks.context;
    let to = plan::find_target(context, request)?;
    let term = plan::find_term(context, request)?;
    let (progress, _ignored) = tokio::sync::mpsc::unbounded_channel();
    let volume_move = VolumeMove::new(manager, request, to, term.as_ref(), &progress).await?;
    volume_move.plan().await
}

/// Starts the containers that a move has stopped, unless the volumes belong to another node by now.
pub(super) async fn restart_containers(
    stacks: &Arc<StackManager>,
    engine: &Engine,
    stopped: &Stopped,
) {
    let context = &stacks.context;
    let me = context.nodes.id();
    let elsewhere = |name: &String| tied_to(context, name).is_some_and(|node| node != me);
    if stopped.volumes.iter().any(elsewhere) {
        return;
    }
    tasks::start(stacks, engine, &stopped.containers).await;
}

impl<'a> VolumeMove<'a> {
    async fn new(
        manager: &'a VolumeManager,
        request: &'a MoveVolumes,
        to: Node,
        term: Option<&Term>,
        progress: &'a UnboundedSender<Moving>,
    ) -> Result<Self, AgentError> {
        let stacks = &manager.stacks;
        let engine = stacks.context.engine().map_err(AgentError::from)?;
        let mut volumes = Vec::new();
        if term.is_none() {
            for name in &request.names {
                volumes.push(plan::movable_volume(&stacks.context, &engine, name).await?);
            }
        }
        let names = term.map_or(&request.names, |term| &term.members).clone();
        Ok(Self {
            stacks,
            engine,
            request,
            names,
            volumes,
            to,
            progress,
        })
    }

    /// Fails if the volumes cannot move now.
    async fn plan(&self) -> Result<MovePlan, AgentError> {
        let workers = tasks::workers_using(self.stacks, &self.names);
        let mut locked = tasks::lock_stacks(&workers).await;
        self.check(&mut locked).await?;
        let running = tasks::running_tasks(&self.engine, &locked, &self.names).await?;
        Ok(MovePlan {
            volumes: self.names.clone(),
            containers: running.into_iter().map(|c| c.name).collect(),
            warnings: self.warnings(),
        })
    }

    /// Names the repositories that may be on this node alone.
    fn warnings(&self) -> Vec<String> {
        let sets = protected_sets(&self.stacks.context).into_iter();
        let moved = sets.filter(|set| set.members.iter().any(|name| self.names.contains(name)));
        let each = moved.filter_map(|set| {
            let repository = set.protection.backup()?.repository;
            let directory = repository.trim_start_matches("local:");
            directory.starts_with('/').then(|| format!(
                "the backups of {} in {directory} do not move. Unless {} shares that directory, copy it there, or backups and restores fail",
                set.name(), self.to.name
            ))
        });
        each.collect()
    }

    /// Moves volumes that have no standby copies.
    async fn copy_and_commit(
        &self,
        manager: &VolumeManager,
        mut cancel: watch::Receiver<bool>,
    ) -> Result<(), AgentError> {
        let workers = tasks::workers_using(self.stacks, &self.names);
        self.plan().await?;
        let report = self.stacks.context.nodes.report_of(&self.to);
        let work = match report.is_some_and(|report| report.level >= DATA_LEVEL) {
            // On a full disk there is no room for an index, and the volume travels as an archive.
            true => manager.data.work_directory().await.ok(),
            false => None,
        };
        // Errors of the target are found before any task stops.
        let mut streams = Vec::new();
        for volume in &self.volumes {
            streams.push(self.open_stream(volume, work.is_some()).await?);
        }
        let sent = Arc::default();
        if let Some(work) = &work {
            let passes = async {
                for _ in passes::numbers() {
                    for (volume, stream) in self.volumes.iter().zip(&mut streams) {
                        self.send_pass(volume, stream, work, &sent).await?;
                    }
                }
                Ok(())
            };
            unless_cancelled(&mut cancel, passes).await?;
        }
        unless_cancelled(&mut cancel, self.wait_for_rollouts()).await?;
        let mut locked = tasks::lock_stacks(&workers).await;
        let (running, stopped) = self.prepare_stop(manager, &mut locked).await?;
        let last_copy = async {
            self.stop_tasks(&locked).await?;
            for (volume, stream) in self.volumes.iter().zip(&mut streams) {
                match &work {
                    Some(work) => {
                        self.send_pass(volume, stream, work, &sent).await?;
                        self.complete(stream).await?;
                    }
                    None => self.send_volume(volume, stream).await?,
                }
            }
            Ok(())
        };
        let done = match unless_cancelled(&mut cancel, last_copy).await {
            Ok(()) => self.commit(&mut locked).await,
            Err(failure) => Err(failure),
        };
        if let Err(failure) = done {
            for stream in &mut streams {
                // The target may be gone.
                let _ = tokio::time::timeout(
                    PROGRESS_INTERVAL,
                    send_message(stream, &MoveMessage::Drop),
                )
                .await;
            }
            restart_containers(self.stacks, &self.engine, &stopped).await;
            manager.save_progress(self.progress_key(), None).await?;
            return Err(failure);
        }
        if let Err(e) = manager.save_progress(self.progress_key(), None).await {
            warn!("{}", e.text());
        }
        drop(locked);
        self.finish(streams, &running).await;
        Ok(())
    }

    /// Tells the target that it has all passes.
    async fn complete(&self, stream: &mut BoxedStream) -> Result<(), AgentError> {
        let sent = send_message(stream, &MoveMessage::Complete).await;
        sent.map_err(|e| self.unexpected_answer(Err(e)))?;
        match receive_message(stream).await {
            Ok(MoveMessage::Whole { .. }) => Ok(()),
            other => Err(self.unexpected_answer(other)),
        }
    }

    pub(super) fn show_progress(&self, text: String) {
        let _ = self.progress.send(Moving::At { text });
    }

    pub(super) fn add_note(&self, text: String) {
        warn!("{text}");
        let _ = self.progress.send(Moving::Note { text });
    }

    /// Fails if a stack has just been changed, or if its tasks could not run on the target.
    pub(super) async fn check(&self, locked: &mut [LockedStack<'_>]) -> Result<(), AgentError> {
        self.stacks.context.reread()?;
        for LockedStack { state, .. } in locked {
            plan::refresh_assignments(self.stacks, state).await?;
            for other in plan::shared_volumes(state, &self.names) {
                let existing = self.engine.volume(&other).await?;
                if existing.is_some_and(|v| v.inaccessible_reason().is_none()) {
                    let names = self.names.join(" ");
                    let to = &self.to.name;
                    return Err(AgentError::failed(format!(
                        "volume {other} is used together with {names}, and must move with them"
                    ))
                    .help(format!("`wharfie volume move {names} {other} {to}`")));
                }
            }
            plan::placement(self.stacks, state, &self.names, &self.to)?;
        }
        Ok(())
    }

    /// The local key of the containers that the move has stopped.
    pub(super) fn progress_key(&self) -> String {
        format!("{OUTGOING_PREFIX}{}", self.names.join(","))
    }

    /// Finds the running tasks that use the volumes, and stores their containers for the next agent. Fails if another
    /// container uses them.
    pub(super) async fn prepare_stop(
        &self,
        manager: &VolumeManager,
        locked: &mut [LockedStack<'_>],
    ) -> Result<(BTreeSet<Task>, Stopped), AgentError> {
        self.check(locked).await?;
        let mut stopped = Stopped {
            volumes: self.names.clone(),
            ..Stopped::default()
        };
        let mut running = BTreeSet::new();
        for container in tasks::running_tasks(&self.engine, locked, &self.names).await? {
            let (stack, service) = (tasks::stack_of(&container).to_owned(), container.service);
            if locked
                .iter()
                .any(|of| of.worker.name == stack && plan::is_never_healed(&of.state, &service))
            {
                self.add_note(format!(
                    "{service} of stack {stack} has `heal: never`: `wharfie up` starts it on {}",
                    self.to.name
                ));
            } else {
                running.insert((stack, service, container.number));
            }
            stopped.containers.push(container.id);
        }
        manager
            .save_progress(self.progress_key(), serde_json::to_vec(&stopped).ok())
            .await?;
        Ok((running, stopped))
    }

    /// Asks the target to receive a volume.
    async fn open_stream(
        &self,
        volume: &LocalVolume,
        in_passes: bool,
    ) -> Result<BoxedStream, AgentError> {
        let mut stream = self
            .stacks
            .context
            .nodes
            .open(&self.to, VOLUME_SERVICE)
            .await?;
        let answer = async {
            let volume = volume.clone();
            send_message(&mut stream, &MoveMessage::Take { volume, in_passes }).await?;
            receive_message(&mut stream).await
        };
        match tokio::time::timeout(ANSWER_TIMEOUT, answer).await {
            Ok(Ok(MoveMessage::Ready)) => Ok(stream),
            Ok(other) => Err(self.unexpected_answer(other)),
            Err(_) => Err(self.unexpected_answer(Err(std::io::ErrorKind::TimedOut.into()))),
        }
    }

    /// Converts an unexpected answer of the target into an error.
    pub(super) fn unexpected_answer(&self, answer: std::io::Result<MoveMessage>) -> AgentError {
        match answer {
            Ok(MoveMessage::Failed { why, help }) => AgentError {
                help,
                ..AgentError::failed(why)
            },
            Ok(other) => AgentError::failed(format!(
                "unexpected answer from node {}: {other:?}",
                self.to.name
            )),
            Err(e) => {
                AgentError::failed(format!("lost the connection to node {}: {e}", self.to.name))
            }
        }
    }

    pub(super) async fn wait_for_rollouts(&self) -> Result<(), AgentError> {
        tasks::wait_for_rollouts(&self.stacks.context, &self.names, |text| {
            self.show_progress(text)
        })
        .await
    }

    pub(super) async fn stop_tasks(&self, locked: &[LockedStack<'_>]) -> Result<(), AgentError> {
        self.show_progress("stopping the tasks".to_owned());
        tasks::stop(self.stacks, &self.engine, locked, &self.names).await
    }

    /// Sends a volume as one archive, and compares the digest of the copy with that of the original.
    async fn send_volume(
        &self,
        volume: &LocalVolume,
        stream: &mut BoxedStream,
    ) -> Result<(), AgentError> {
        let counted = volume.clone();
        let size = spawn_blocking(move || counted.size()).await;
        let size = size.map_err(|e| AgentError::internal(e.to_string()))??;
        let (mut from, mut to) = tokio::io::split(stream);
        let mut last_shown: Option<Instant> = None;
        let sent = volume::send(volume.path(), &mut to, |sent| {
            if last_shown.is_none_or(|at| at.elapsed() >= PROGRESS_INTERVAL) {
                last_shown = Some(Instant::now());
                // The archive is slightly larger than the files.
                let (sent, size) = (decimal(sent.min(size)), decimal(size));
                self.show_progress(format!("{}: {sent} of {size}", volume.name));
            }
        });
        let sent = tokio::select! {
            // The target sends something now only if it cannot continue.
            answer = receive_message(&mut from) => return Err(self.unexpected_answer(answer)),
            sent = sent => sent,
        };
        let digest = match sent {
            Ok(digest) => digest,
            // The target may have sent the reason.
            Err(e) => {
                match tokio::time::timeout(PROGRESS_INTERVAL, receive_message(&mut from)).await {
                    Ok(Ok(answer)) => return Err(self.unexpected_answer(Ok(answer))),
                    _ => {
                        let (name, to) = (&volume.name, &self.to.name);
                        return Err(AgentError::failed(format!(
                            "volume {name} cannot be sent to node {to}: {e}"
                        )));
                    }
                }
            }
        };
        self.show_progress(format!("{}: comparing the copy", volume.name));
        match receive_message(&mut from).await {
            Ok(MoveMessage::Whole { digest: there }) if there == digest => Ok(()),
            Ok(MoveMessage::Whole { .. }) => Err(AgentError::failed(format!(
                "the copy of volume {} on node {} differs from the original",
                volume.name, self.to.name
            ))),
            other => Err(self.unexpected_answer(other)),
        }
    }

    /// Writes the new ties and assignments. The volumes belong to the target from here on.
    pub(super) async fn commit(&self, locked: &mut [LockedStack<'_>]) -> Result<(), AgentError> {
        let names = &self.names;
        let mut placements = Vec::new();
        for LockedStack { state, .. } in locked.iter_mut() {
            plan::refresh_assignments(self.stacks, state).await?;
            placements.push(plan::placement(self.stacks, state, names, &self.to)?);
        }
        let mut records = Vec::new();
        for (LockedStack { worker, state, .. }, placement) in locked.iter_mut().zip(placements) {
            let written = self.stacks.write_placement(state, placement, "volume move");
            match written.await {
                Ok(written) => records.extend(written),
                Err(e) if records.is_empty() => return Err(e),
                // The tie already names the target. The coordinator of the stack places the remaining tasks.
                Err(e) => warn!(stack = worker.name, "{}", e.text()),
            }
        }
        // Volumes that no stack uses.
        let known = self.stacks.context.cache.volumes();
        let rest = known.iter().filter(|(name, place)| {
            names.contains(name) && (place.node != self.to.id) && !place.node.is_empty()
        });
        let rest = rest.map(|(name, place)| {
            let place = VolumePlace {
                node: self.to.id.clone(),
                ..place.clone()
            };
            (name.clone(), Some(place))
        });
        records.extend(tie(&self.stacks.context, rest.collect(), "volume move").await?);
        info!(volumes = ?names, to = self.to.name, "moved");
        let (up, _) = self.stacks.context.nodes.count_up();
        self.stacks
            .context
            .nodes
            .replicate(records, up, Duration::from_secs(2))
            .await;
        Ok(())
    }

    /// Tells the target to keep the volumes, waits for the tasks there, and removes the old volumes.
    async fn finish(&self, streams: Vec<BoxedStream>, tasks: &BTreeSet<Task>) {
        let mut kept = BTreeSet::new();
        for (volume, mut stream) in self.volumes.iter().zip(streams) {
            let answer = async {
                send_message(&mut stream, &MoveMessage::Keep).await?;
                receive_message(&mut stream).await
            };
            match tokio::time::timeout(ANSWER_TIMEOUT, answer).await {
                Ok(Ok(MoveMessage::Kept)) => drop(kept.insert(&volume.name)),
                _ => self.add_note(format!(
                    "lost the connection to node {} after the move: the old volume {} is kept",
                    self.to.name, volume.name
                )),
            }
        }
        if self.request.keep || !self.wait_for_tasks(tasks).await {
            return;
        }
        for volume in &self.volumes {
            if !kept.contains(&volume.name) {
                continue;
            }
            self.show_progress(format!("removing the old volume {}", volume.name));
            let deadline = Instant::now() + CONTAINER_REMOVAL_TIMEOUT;
            let last = loop {
                match self.engine.remove_volume(&volume.name).await {
                    Ok(_) => break None,
                    // Its containers are still being removed.
                    Err(e) if Instant::now() > deadline => break Some(e),
                    Err(_) => tokio::time::sleep(PROGRESS_INTERVAL).await,
                }
            };
            if let Some(e) = last {
                let (me, name) = (self.stacks.context.nodes.me().name, &volume.name);
                self.add_note(format!(
                    "the old volume was not removed: {e}; `wharfie volume rm {name} --node {me}` removes it"
                ));
            }
        }
    }

    /// Waits until some tasks run on the target. Returns whether they do.
    pub(super) async fn wait_for_tasks(&self, tasks: &BTreeSet<Task>) -> bool {
        self.show_progress(format!("waiting for tasks on {}", self.to.name));
        let missing = || plan::find_missing_task(&self.stacks.context, tasks, &self.to.id);
        wait_until(TASK_START_TIMEOUT, || missing().is_none()).await;
        let Some(task) = missing() else { return true };
        let (to, me) = (&self.to.name, self.stacks.context.nodes.me().name);
        self.add_note(format!(
            "{task} does not run on {to} yet: the old volumes on {me} are kept"
        ));
        false
    }
}
