//! The source of a move: the node that sends the volumes.
//!
//! It locks the stacks that use the volumes, like any other change of a stack. So nothing starts their tasks
//! during the move. If the agent dies, the next one finds the stacks desired as before.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::sync::mpsc::UnboundedSender;
use tokio::sync::watch;
use tracing::{info, warn};
use wharfie_api::bytes::decimal;
use wharfie_api::{MoveVolumes, Moving, Node};
use wharfie_host::{BoxedStream, Engine, LocalVolume, volume};

use super::plan::{self, Task};
use super::protocol::{MoveMessage, receive_message, send_message};
use super::{OUTGOING_PREFIX, Stopped, VOLUME_SERVICE, VolumeManager};
use crate::error::AgentError;
use crate::kinds::VolumePlace;
use crate::stacks::{Locked, StackManager, StackWorker};
use crate::volume_ties::{tie, tied_to};

/// Interval of progress messages, and of repeated checks.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// Time in which the target must answer a short request.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(10);
/// Time in which the tasks must run on the target before the old volume is removed.
const TASK_START_TIMEOUT: Duration = Duration::from_secs(60);
/// Time in which the old containers must be gone.
const CONTAINER_REMOVAL_TIMEOUT: Duration = Duration::from_secs(30);

/// A move in progress.
struct VolumeMove<'a> {
    stacks: &'a Arc<StackManager>,
    engine: Engine,
    request: &'a MoveVolumes,
    /// The volumes.
    volumes: Vec<LocalVolume>,
    to: Node,
    progress: &'a UnboundedSender<Moving>,
}

/// A stack that uses the volumes, locked.
struct LockedStack<'s> {
    worker: &'s Arc<StackWorker>,
    state: Locked<'s>,
}

/// Moves volumes from this node to another one. If `cancel` becomes true before the content has arrived, the
/// move is undone.
pub(super) async fn move_volumes(
    manager: &Arc<VolumeManager>,
    request: &MoveVolumes,
    progress: &UnboundedSender<Moving>,
    mut cancel: watch::Receiver<bool>,
) -> Result<(), AgentError> {
    let stacks = &manager.stacks;
    let context = &stacks.context;
    let to = plan::find_target(context, request)?;
    let locks = request.names.iter().map(|n| manager.lock_volume(n));
    let _locks = locks.collect::<Result<Vec<_>, _>>()?;
    let engine = context.engine().map_err(AgentError::from)?;
    let mut volumes = Vec::new();
    for name in &request.names {
        volumes.push(plan::movable_volume(context, &engine, name).await?);
    }
    let volume_move = VolumeMove {
        stacks,
        engine,
        request,
        volumes,
        to,
        progress,
    };
    let users = plan::stacks_using(context, &request.names);
    let workers: Vec<Arc<StackWorker>> = users.iter().map(|name| stacks.worker(name)).collect();
    let requests: Vec<_> = workers.iter().map(StackWorker::request).collect();
    let mut locked = Vec::new();
    let mut without_runs = Vec::new();
    for worker in &workers {
        let state = worker.lock().await;
        locked.push(LockedStack { worker, state });
        without_runs.push(worker.run_starts.write().await);
    }
    volume_move.check(&mut locked).await?;
    let (tasks, stopped) = volume_move.running_tasks(&locked).await?;
    // Errors of the target are found before any task stops.
    let mut streams = Vec::new();
    for volume in &volume_move.volumes {
        streams.push(volume_move.open_stream(volume).await?);
    }
    let key = format!("{OUTGOING_PREFIX}{}", request.names.join(","));
    let progress_note = serde_json::to_vec(&stopped).unwrap_or_default();
    manager
        .save_progress(key.clone(), Some(progress_note))
        .await?;
    let copied = tokio::select! {
        copied = volume_move.copy_volumes(&locked, &mut streams) => copied,
        _ = cancel.wait_for(|c| *c) => Err(AgentError::failed("interrupted")),
    };
    let done = match copied {
        Ok(()) => volume_move.commit(&mut locked).await,
        Err(failure) => Err(failure),
    };
    if let Err(failure) = done {
        for stream in &mut streams {
            // The target may be gone.
            let _ =
                tokio::time::timeout(PROGRESS_INTERVAL, send_message(stream, &MoveMessage::Drop))
                    .await;
        }
        restart_containers(stacks, &volume_move.engine, &stopped).await;
        manager.save_progress(key, None).await?;
        return Err(failure);
    }
    if let Err(e) = manager.save_progress(key, None).await {
        warn!("{}", e.text());
    }
    drop(locked);
    drop(without_runs);
    drop(requests);
    volume_move.finish(streams, &tasks).await;
    Ok(())
}

/// Starts the containers that a move has stopped, unless the volumes belong to another node by now.
pub(super) async fn restart_containers(stacks: &StackManager, engine: &Engine, stopped: &Stopped) {
    let context = &stacks.context;
    let me = context.nodes.id();
    let elsewhere = |name: &String| tied_to(context, name).is_some_and(|node| node != me);
    if stopped.volumes.iter().any(elsewhere) {
        return;
    }
    for id in &stopped.containers {
        if let Err(e) = engine.start(id).await {
            // The reconcile loop repairs what it can.
            warn!("cannot start a container after a failed move: {e}");
        }
    }
}

impl VolumeMove<'_> {
    fn show_progress(&self, text: String) {
        let _ = self.progress.send(Moving::At { text });
    }

    fn add_note(&self, text: String) {
        warn!("{text}");
        let _ = self.progress.send(Moving::Note { text });
    }

    /// Fails if a stack has just been changed, or if its tasks could not run on the target.
    async fn check(&self, locked: &mut [LockedStack<'_>]) -> Result<(), AgentError> {
        self.stacks.context.reread()?;
        for LockedStack { state, .. } in locked {
            plan::refresh_assignments(self.stacks, state).await?;
            for other in plan::shared_volumes(state, &self.request.names) {
                let existing = self.engine.volume(&other).await?;
                if existing.is_some_and(|v| v.inaccessible_reason().is_none()) {
                    let names = self.request.names.join(" ");
                    let to = &self.to.name;
                    return Err(AgentError::failed(format!(
                        "volume {other} is used together with {names}, and must move with them"
                    ))
                    .help(format!("`wharfie volume move {names} {other} {to}`")));
                }
            }
            plan::placement(self.stacks, state, &self.request.names, &self.to)?;
        }
        Ok(())
    }

    /// The running tasks that use the volumes, and their containers. Fails if another container uses them.
    async fn running_tasks(
        &self,
        locked: &[LockedStack<'_>],
    ) -> Result<(BTreeSet<Task>, Stopped), AgentError> {
        let mut stopped = Stopped {
            volumes: self.request.names.clone(),
            ..Stopped::default()
        };
        let mut tasks = BTreeSet::new();
        for name in &self.request.names {
            let users = self.engine.volume_users(name).await?.into_iter();
            for user in users.filter(|u| u.running) {
                let of = locked.iter().find(|h| h.worker.name == user.project);
                let task =
                    of.filter(|h| !user.oneoff && plan::has_service(&h.state, &user.service));
                if task.is_none() {
                    return Err(AgentError::failed(format!(
                        "container {} uses volume {name} and belongs to no stack",
                        user.name
                    ))
                    .help("stop it first"));
                }
                if task.is_some_and(|h| plan::is_never_healed(&h.state, &user.service)) {
                    self.add_note(format!(
                        "{} of stack {} has `heal: never`: `wharfie up` starts it on {}",
                        user.service, user.project, self.to.name
                    ));
                } else {
                    tasks.insert((user.project, user.service, user.number));
                }
                if !stopped.containers.contains(&user.id) {
                    stopped.containers.push(user.id);
                }
            }
        }
        Ok((tasks, stopped))
    }

    /// Asks the target to receive a volume.
    async fn open_stream(&self, volume: &LocalVolume) -> Result<BoxedStream, AgentError> {
        let mut stream = self
            .stacks
            .context
            .nodes
            .open(&self.to, VOLUME_SERVICE)
            .await?;
        let answer = async {
            let volume = volume.clone();
            send_message(&mut stream, &MoveMessage::Take { volume }).await?;
            receive_message(&mut stream).await
        };
        match tokio::time::timeout(ANSWER_TIMEOUT, answer).await {
            Ok(Ok(MoveMessage::Ready)) => Ok(stream),
            Ok(other) => Err(self.unexpected_answer(other)),
            Err(_) => Err(self.unexpected_answer(Err(std::io::ErrorKind::TimedOut.into()))),
        }
    }

    /// Converts an unexpected answer of the target into an error.
    fn unexpected_answer(&self, answer: std::io::Result<MoveMessage>) -> AgentError {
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

    /// Stops the tasks and copies the content.
    async fn copy_volumes(
        &self,
        locked: &[LockedStack<'_>],
        streams: &mut [BoxedStream],
    ) -> Result<(), AgentError> {
        for LockedStack { worker, state } in locked {
            let Some(stack) = &state.controller.stack else {
                continue;
            };
            self.show_progress(format!("stopping tasks of {}", worker.name));
            plan::stop_tasks(self.stacks, &self.engine, stack, &self.request.names).await?;
        }
        for (volume, stream) in self.volumes.iter().zip(streams) {
            let users = self.engine.volume_users(&volume.name).await?;
            if let Some(user) = users.iter().find(|u| u.running) {
                return Err(AgentError::failed(format!(
                    "container {} has started to use volume {} again",
                    user.name, volume.name
                )));
            }
            self.send_volume(volume, stream).await?;
        }
        Ok(())
    }

    /// Sends the content of a volume, and compares the digest of the copy with that of the original.
    async fn send_volume(
        &self,
        volume: &LocalVolume,
        stream: &mut BoxedStream,
    ) -> Result<(), AgentError> {
        let counted = volume.clone();
        let size = tokio::task::spawn_blocking(move || counted.size()).await;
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
                        let name = &volume.name;
                        return Err(AgentError::failed(format!(
                            "volume {name} cannot be sent: {e}"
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
    async fn commit(&self, locked: &mut [LockedStack<'_>]) -> Result<(), AgentError> {
        let names = &self.request.names;
        let mut placements = Vec::new();
        for LockedStack { state, .. } in locked.iter_mut() {
            plan::refresh_assignments(self.stacks, state).await?;
            placements.push(plan::placement(self.stacks, state, names, &self.to)?);
        }
        let mut records = Vec::new();
        for (LockedStack { worker, state }, placement) in locked.iter_mut().zip(placements) {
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
        if self.request.keep {
            return;
        }
        self.show_progress(format!("waiting for tasks on {}", self.to.name));
        let runs = self.wait_for(TASK_START_TIMEOUT, || {
            plan::find_missing_task(&self.stacks.context, tasks, &self.to.id).is_none()
        });
        if !runs.await {
            let task = plan::find_missing_task(&self.stacks.context, tasks, &self.to.id)
                .unwrap_or_default();
            return self.add_note(format!(
                "{task} does not run on {} yet: the old volumes on {} are kept",
                self.to.name,
                self.stacks.context.nodes.me().name
            ));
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

    /// Waits until a condition holds. Returns whether it does.
    async fn wait_for(&self, timeout: Duration, condition: impl Fn() -> bool) -> bool {
        let deadline = Instant::now() + timeout;
        while Instant::now() < deadline {
            if condition() {
                return true;
            }
            tokio::time::sleep(PROGRESS_INTERVAL).await;
        }
        condition()
    }
}
