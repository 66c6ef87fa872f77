//! Makes a mirror show a data set as a power cut would have left it.
//!
//! Most is copied while the services run. Then their containers are frozen, and what has changed meanwhile is copied.
//!
//! A volume on [btrfs](super::btrfs) is not read during the freeze: it gets a snapshot of its file system. The
//! other members of its set are copied to a second mirror. Standbys are served from these two, and all other copies are made
//! of them afterwards.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use tracing::debug;
use wharfie_compose::units::format_duration;
use wharfie_core::State;
use wharfie_core::data::{DataSet, content};
use wharfie_core::model::condition::Code;
use wharfie_core::model::protection::{hook, is_path};
use wharfie_core::stack::heal::Millis;
use wharfie_host::freezer::Freezer;
use wharfie_host::{Engine, ExecOptions, LocalVolume};
use wharfie_mirror::{Mirror, Scan, Source, Stamps, View};
use wharfie_time::millis;

use super::freeze::while_frozen;
use super::link::{Priority, on_thread};
use super::store::copy_name;
use super::{DataManager, Progress, btrfs, tasks};
use crate::context::now;
use crate::error::AgentError;

/// Most passes before the freeze. Each has less to copy than the one before.
const MAX_WARM_PASSES: usize = 3;
/// Most freezes in a row, if containers start or stop during them, or the host stalls.
const MAX_FREEZES: usize = 3;
/// Below this size, a freeze that takes too long is due to a stall of the host, which may be over.
const SMALL_SET_BYTES: u64 = 16 << 20;
/// Time for a command before or after a snapshot.
const HOOK_TIMEOUT: Duration = Duration::from_secs(3_600);

/// Name of that second mirror, in the directory of the first.
pub(super) const STAGING: &str = "staging";

/// Where the members of a set are on this host.
#[derive(Default)]
pub(super) struct Located {
    /// In the order of the members.
    pub(super) paths: Vec<PathBuf>,
    pub(super) volumes: Vec<LocalVolume>,
}

/// The result of a capture.
pub(super) struct Captured {
    /// The instant that it shows.
    pub(super) taken: Millis,
    pub(super) frozen: Duration,
    pub(super) volumes: Vec<LocalVolume>,
}

/// The last capture of a set, if it is still whole.
pub(super) enum Previous {
    None,
    InMirror,
    InView(Arc<View>),
}

/// Where a capture is.
pub(super) enum Place {
    /// Nothing has changed since the previous one.
    Unchanged,
    Mirror,
    Snapshots(Snapshotted),
}

/// A set with volumes on btrfs at one instant.
pub(super) struct Snapshotted {
    /// The snapshots, and the trees of the second mirror.
    pub(super) scan: Scan,
    pub(super) snapshots: Vec<btrfs::Snapshot>,
}

/// The result of a freeze.
struct Frozen {
    taken: Millis,
    frozen: Duration,
    stamps: Option<Stamps>,
    snapshots: Vec<btrfs::Snapshot>,
}

/// The running containers that use a set.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Writers {
    /// Their processes, and whether the user has paused them.
    processes: BTreeSet<(u32, bool)>,
    /// Of those that are not paused.
    freezers: Vec<Freezer>,
    paused: Vec<Freezer>,
}

impl Writers {
    pub(crate) async fn find(engine: &Engine, members: &[String]) -> Result<Self, AgentError> {
        let mut writers = Self {
            processes: BTreeSet::new(),
            freezers: Vec::new(),
            paused: Vec::new(),
        };
        for container in tasks::running_users(engine, members).await? {
            let Some(pid) = tasks::process_of(engine, &container).await? else {
                continue;
            };
            let is_paused = container.state == State::Paused;
            writers.processes.insert((pid, is_paused));
            match wharfie_metrics::freezer_of(&container.id, pid) {
                Some(directory) if is_paused => writers.paused.push(Freezer(directory)),
                Some(directory) => writers.freezers.push(Freezer(directory)),
                None if engine.first_process(&container.id).await.ok().flatten() != Some(pid) => {}
                None => {
                    return Err(AgentError::failed(format!(
                        "cannot find the cgroup of container {}",
                        container.name
                    ))
                    .help("the agent has to see the host's processes, and /sys/fs/cgroup"));
                }
            }
        }
        Ok(writers)
    }

    /// A scan that begins now.
    pub(crate) fn scan(&self, sources: &[Source]) -> io::Result<Scan> {
        let mut stamps = Stamps {
            since: SystemTime::now(),
            mapped: BTreeSet::new(),
        };
        for freezer in self.freezers.iter().chain(&self.paused) {
            freezer.add_mapped_files(&mut stamps.mapped)?;
        }
        Ok(Scan {
            sources: sources.to_vec(),
            stamps: Some(stamps),
        })
    }
}

/// Finds volumes and paths on this host. Fails if one does not exist.
pub(super) async fn locate(engine: &Engine, members: &[String]) -> Result<Located, AgentError> {
    let mut located = Located::default();
    for member in members {
        let path = if is_path(member) {
            tokio::fs::canonicalize(member).await.ok()
        } else {
            engine.volume(member).await?.map(|volume| {
                let path = volume.path();
                located.volumes.push(volume);
                path
            })
        };
        located.paths.push(
            path.ok_or_else(|| {
                AgentError::failed(format!("{member} does not exist on this node"))
            })?,
        );
    }
    match located
        .volumes
        .iter()
        .find_map(|volume| Some((&volume.name, volume.inaccessible_reason()?)))
    {
        Some((name, why)) => Err(AgentError::failed(format!(
            "volume {name} cannot be copied: {why}"
        ))),
        None => Ok(located),
    }
}

/// Copies while the services run. Returns whether anything may have changed.
pub(super) fn warm_up(
    mirror: &Mirror,
    writers: &Writers,
    sources: &[Source],
    is_consistent: bool,
    budget: Duration,
) -> io::Result<bool> {
    if is_consistent && mirror.is_up_to_date(&writers.scan(sources)?)? {
        return Ok(false);
    }
    let mut previous = Duration::MAX;
    for pass in 0..MAX_WARM_PASSES {
        let began = Instant::now();
        if !mirror.update(&writers.scan(sources)?)? {
            return Ok(pass > 0 || !is_consistent);
        }
        let took = began.elapsed();
        if took < budget / 20 || took > previous / 2 {
            break;
        }
        previous = took;
    }
    Ok(true)
}

impl DataManager {
    /// The trees of a set, and those of its members that are volumes.
    pub(super) async fn sources_of(
        &self,
        set: &DataSet,
    ) -> Result<(Vec<Source>, Vec<LocalVolume>), AgentError> {
        let store = self.store().await?;
        self.check_is_whole(set)?;
        let names = self.volume_names(&set.members).await?;
        let Located { paths, volumes } = locate(&self.context.engine()?, &names).await?;
        if let Some(path) = paths.iter().find(|path| store.0.starts_with(path)) {
            return Err(AgentError::failed(format!(
                "{} cannot be copied, since it contains the copies",
                path.display()
            )));
        }
        let source = |(member, path): (&String, PathBuf)| Source {
            name: copy_name(member).into(),
            path,
        };
        Ok((set.members.iter().zip(paths).map(source).collect(), volumes))
    }

    /// Captures a set at one instant: in a mirror, or beside it if the set is on btrfs. If nothing has changed since the
    /// previous capture, no container is frozen.
    pub(super) async fn capture(
        &self,
        set: &DataSet,
        mirror: &Arc<Mirror>,
        previous: Previous,
        priority: Priority,
    ) -> Result<(Captured, Place), AgentError> {
        let engine = self.context.engine()?;
        let store = self.store().await?;
        let (sources, volumes) = self.sources_of(set).await?;
        let failed = |e| cannot_copy(set, &e);
        let began = now();
        let writers = Writers::find(&engine, &set.members).await?;
        let is_instant = |source: &Source| source.path.starts_with(store.btrfs());
        let (instant, plain): (Vec<Source>, Vec<Source>) =
            sources.into_iter().partition(is_instant);
        let is_consistent = matches!(previous, Previous::InMirror);
        // At the end of a move the tasks are stopped, and one pass is enough.
        let is_last_pass =
            is_consistent && priority == Priority::Normal && writers.processes.is_empty();
        let first = Arc::clone(mirror);
        let budget = budget(set);
        let warm_instant = instant.clone();
        let warm_plain = plain.clone();
        let warm = move || {
            if warm_instant.is_empty() {
                let has_changed =
                    is_last_pass || warm_up(&first, &writers, &warm_plain, is_consistent, budget)?;
                return Ok(has_changed.then_some(first));
            }
            let staging = Mirror::open(&first.file(STAGING))?;
            if let Previous::InView(view) = previous
                && staging.is_up_to_date(&writers.scan(&warm_plain)?)?
            {
                let all = [warm_instant, staging.as_scan()?.sources].concat();
                if view.is_up_to_date(&writers.scan(&all)?)? {
                    return Ok(None);
                }
            }
            warm_up(&staging, &writers, &warm_plain, false, budget)?;
            Ok(Some(Arc::new(staging)))
        };
        let Some(target) = on_thread(priority, warm).await.map_err(failed)? else {
            let captured = Captured {
                taken: began,
                frozen: Duration::ZERO,
                volumes,
            };
            return Ok((captured, Place::Unchanged));
        };
        let Frozen {
            taken,
            frozen,
            stamps,
            snapshots,
        } = self.freeze_and_copy(set, &target, &plain, &instant).await?;
        let place = if instant.is_empty() {
            Place::Mirror
        } else {
            let staging = Arc::clone(&target);
            let staged = on_thread(priority, move || staging.as_scan()).await;
            let mut sources = staged.map_err(failed)?.sources;
            sources.extend(snapshots.iter().map(btrfs::Snapshot::source));
            let scan = Scan { sources, stamps };
            Place::Snapshots(Snapshotted { scan, snapshots })
        };
        let long_freeze = content::long_freeze(set, millis(frozen), target.bytes()?);
        self.show(set, Code::FreezeLong, long_freeze);
        debug!(
            data = set.name(),
            frozen_ms = frozen.as_millis(),
            took_ms = now() - began,
            "captured"
        );
        let captured = Captured {
            taken,
            frozen,
            volumes,
        };
        Ok((captured, place))
    }

    /// Freezes the containers of a set, to update a mirror with some of its members and to take snapshots of the others.
    async fn freeze_and_copy(
        &self,
        set: &DataSet,
        mirror: &Arc<Mirror>,
        plain: &[Source],
        instant: &[Source],
    ) -> Result<Frozen, AgentError> {
        let engine = self.context.engine()?;
        let budget = budget(set);
        for attempt in 1..=MAX_FREEZES {
            let _alone = self.freezing.lock().await;
            let writers = Writers::find(&engine, &set.members).await?;
            let target = Arc::clone(mirror);
            let before = writers.clone();
            let plain = plain.to_vec();
            let instant = instant.to_vec();
            let state_dir = self.context.state_dir();
            let frozen = on_thread(Priority::Normal, move || {
                instant.iter().try_for_each(btrfs::prepare_snapshot)?;
                let taken = now();
                let scan = before.scan(&plain)?;
                let mut snapshots = Vec::new();
                let frozen = while_frozen(&before.freezers, budget, &state_dir, || {
                    for source in &instant {
                        snapshots.push(btrfs::Snapshot::take(source)?);
                    }
                    target.update(&scan).map(drop)
                })?;
                Ok(frozen.map(|frozen| Frozen {
                    taken,
                    frozen,
                    stamps: scan.stamps,
                    snapshots,
                }))
            });
            let frozen = frozen.await;
            self.check_is_whole(set)?;
            let has_same_writers = Writers::find(&engine, &set.members).await? == writers;
            match frozen {
                // The error of a copy leaves the mirror to be opened again. That of a cgroup that is gone does no harm.
                Err(e) if has_same_writers || e.kind() != io::ErrorKind::Other => {
                    return Err(cannot_copy(set, &e));
                }
                Ok(Some(frozen)) if has_same_writers => return Ok(frozen),
                Ok(None) if has_same_writers => {
                    let bytes = mirror.bytes()?;
                    if bytes >= SMALL_SET_BYTES
                        || attempt == MAX_FREEZES
                        || set.protection.is_default()
                    {
                        return Err(over_budget(set, bytes));
                    }
                }
                _ => {}
            }
        }
        Err(AgentError::failed(format!(
            "cannot copy {}: its containers keep starting and stopping",
            set.name()
        ))
        .help("`wharfie status` shows why"))
    }

    /// Data that is half replaced must not become a copy.
    pub(super) fn check_is_whole(&self, set: &DataSet) -> Result<(), AgentError> {
        let state = self.state();
        let mut replaced = state
            .installs
            .values()
            .flat_map(|install| &install.replaced.members);
        match replaced.find(|member| DataSet::overlaps(&set.members, member)) {
            Some(member) => Err(AgentError::failed(format!(
                "{member} is not copied while it is being restored"
            ))),
            None => Ok(()),
        }
    }

    /// Captures a set in a mirror that is not kept up to date afterwards.
    pub(super) async fn capture_once(
        &self,
        set: &DataSet,
        mirror: &Arc<Mirror>,
        priority: Priority,
    ) -> Result<Captured, AgentError> {
        let (captured, place) = self.capture(set, mirror, Previous::None, priority).await?;
        if let Place::Snapshots(Snapshotted { scan, snapshots }) = place {
            let mirror = Arc::clone(mirror);
            let copy = move || {
                mirror.update(&scan)?;
                drop(snapshots);
                wharfie_mirror::remove(&mirror.file(STAGING))
            };
            let copied = on_thread(priority, copy).await;
            copied.map_err(|e| cannot_copy(set, &e))?;
        }
        Ok(captured)
    }

    /// Captures a set in a new mirror, between the commands that its services have for that.
    pub(super) async fn capture_with_hooks(
        &self,
        set: &DataSet,
        directory: PathBuf,
        priority: Priority,
        progress: &Progress,
    ) -> Result<(Arc<Mirror>, Captured), AgentError> {
        let captured = async {
            self.run_hooks(set, "before-snapshot", progress).await?;
            progress.at("copying");
            let mirror = Arc::new(on_thread(priority, move || Mirror::open(&directory)).await?);
            let captured = self.capture_once(set, &mirror, priority).await?;
            Ok::<_, AgentError>((mirror, captured))
        };
        let captured = captured.await;
        // The second command may undo what the first has begun, so it runs in any case.
        let after = self.run_hooks(set, "after-snapshot", progress).await;
        captured.and_then(|captured| after.map(|()| captured))
    }

    /// Runs a command in one container of each service that has it.
    async fn run_hooks(
        &self,
        set: &DataSet,
        name: &str,
        progress: &Progress,
    ) -> Result<(), AgentError> {
        let stack = self.context.cache.desired(&set.stack);
        for service in set
            .services
            .iter()
            .filter_map(|service| stack.project.any_service(service))
        {
            let Some(command) = hook(service, name) else {
                continue;
            };
            let engine = self.context.engine()?;
            let mut containers = engine.containers(&set.stack, false).await?.into_iter();
            let Some(container) = containers
                .find(|c| c.service == service.name && c.is_task() && c.state == State::Running)
            else {
                progress.note(format!(
                    "{name} of {} was skipped, since the service does not run",
                    service.name
                ));
                continue;
            };
            progress.at(format!("running {name} of {}", service.name));
            let options = ExecOptions {
                command,
                ..ExecOptions::default()
            };
            let failed =
                |why: String| AgentError::failed(format!("{name} of {} {why}", service.name));
            let ended = tokio::time::timeout(
                HOOK_TIMEOUT,
                engine.exec_until_exit(&container.id, &options),
            )
            .await;
            let (code, output) =
                ended.map_err(|_| failed("has not ended within an hour".to_owned()))??;
            if code != 0 {
                let last = output.trim().lines().last().unwrap_or_default();
                return Err(failed(format!(
                    "exited with code {code}: {}",
                    wharfie_compose::printable(last)
                )));
            }
        }
        Ok(())
    }
}

pub(super) fn cannot_copy(set: &DataSet, e: &io::Error) -> AgentError {
    AgentError::failed(format!("cannot copy {}: {e}", set.name()))
}

pub(super) fn budget(set: &DataSet) -> Duration {
    Duration::from_millis(set.protection.freeze().unsigned_abs())
}

fn over_budget(set: &DataSet, bytes: u64) -> AgentError {
    let budget = format_duration(set.protection.freeze() * 1_000_000);
    AgentError::failed(format!(
        "no copy of {} was made: its containers would be frozen for more than {budget}",
        set.name()
    ))
    .help(if set.protection.is_default() {
        "in `x-wharfie`, `standby: 1` allows a longer `freeze`, and `standby: 0` does without a copy".to_owned()
    } else {
        content::how_to_shorten_freeze(bytes)
    })
}
