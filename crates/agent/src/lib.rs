//! The agent: keeps the containers of its node as they are desired, together with the other nodes.
//!
//! Each part owns its state and uses only parts below it: ARCHITECTURE.md lists them, and the test `layers` checks that.

mod accept;
mod access;
mod agent;
mod ambassadors;
mod birth_time;
mod boot;
mod boot_id;
mod bundles;
mod clock;
mod conditions;
mod context;
mod dashboard;
mod data;
mod data_status;
mod detached;
mod docker;
mod dockermod;
mod error;
mod executors;
mod forward;
mod git;
mod guards;
mod handler;
mod http;
mod http_client;
mod identity;
mod images;
mod ingress;
mod jobs;
mod json;
mod kinds;
mod lan;
mod locks;
mod log;
mod members;
mod metrics;
mod migrations;
mod network;
mod nodes;
mod notifications;
mod observe;
mod rest;
mod runtime_dir;
mod secrets;
mod sleep;
mod socket;
mod stacks;
mod supervisor;
mod templates;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod theft;
mod traces;
mod transmit;
mod updates;
mod volume_ties;
mod volumes;
mod wait;
mod zone;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{Mutex, Notify};
use tracing::{error, info, warn};
use wharfie_api::Fault;
use wharfie_api::routes;
use wharfie_cluster::swim::Timing;
use wharfie_cluster::{Cluster, Config, PeerId, Replica, Store, now_millis};
use wharfie_settings::{Settings, Start};
use wharfie_spawn::spawn;

use crate::access::AccessManager;
use crate::agent::Agent;
use crate::conditions::ConditionManager;
use crate::context::Context;
use crate::data::DataManager;
use crate::dockermod::templates::Templates;
use crate::dockermod::{DockermodListener, Service};
use crate::error::AgentError;
use crate::executors::{Executors, blocking};
use crate::git::GitManager;
use crate::images::ImageManager;
use crate::ingress::{CertificateManager, IngressManager};
use crate::jobs::JobManager;
use crate::lan::LanManager;
use crate::metrics::MetricsManager;
use crate::network::NetworkManager;
use crate::nodes::peers::{ClusterPeers, IncomingConnections};
use crate::nodes::{Nodes, Peers, proxy};
use crate::notifications::NotificationManager;
use crate::observe::Observer;
use crate::rest::Rest;
use crate::secrets::SecretManager;
use crate::stacks::StackManager;
use crate::updates::UpdateManager;
use crate::volumes::VolumeManager;
use crate::zone::ZoneManager;

/// Time that requests have to end when the agent stops.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// Time that another agent has to release the store.
const TAKE_OVER_TIMEOUT: Duration = Duration::from_secs(10);

impl Agent {
    /// Starts all parts of the agent, and returns it with its REST API. Must be called in a Tokio runtime.
    fn start(
        start: Start,
        settings: Settings,
        replica: Arc<Replica>,
        (cluster, peers): (Option<Arc<Cluster>>, Arc<dyn Peers>),
        log: log::Log,
        executors: Arc<Executors>,
    ) -> Result<(Arc<Self>, axum::Router), AgentError> {
        let report = tokio::sync::watch::Sender::default();
        let nodes = Arc::new(Nodes::new(peers, report.subscribe()));
        let templates = Templates::new(Arc::clone(&replica), Arc::clone(&nodes));
        let context = Context::open(replica, settings, Arc::clone(&nodes), executors)?;
        let docker = docker::router(&context);
        let users = dockermod::Users::new(Arc::clone(&context), docker.clone());
        let dockermod = DockermodListener::new(Service::new(nodes, templates).with_users(users));
        let networks = NetworkManager::open(Arc::clone(&context))?;
        let zone = ZoneManager::new(Arc::clone(&networks));
        let lan = LanManager::new(Arc::clone(&networks), Arc::clone(&zone));
        let secrets = SecretManager::open_store(Arc::clone(&context))?;
        let images = Arc::new(ImageManager::new(
            Arc::clone(&context),
            Arc::clone(&secrets),
        ));
        let certificates = CertificateManager::new(
            Arc::clone(&networks),
            Arc::clone(&secrets),
            Arc::clone(&zone),
        );
        let ingress = IngressManager::new(
            Arc::clone(&networks),
            Arc::clone(&certificates),
            lan.index_page.subscribe(),
        );
        let parts = (Arc::clone(&networks), Arc::clone(&images));
        let stacks = StackManager::start(Arc::clone(&lan), parts, Arc::clone(&secrets))?;
        let data = DataManager::open(&stacks)?;
        let jobs = JobManager::open(Arc::clone(&stacks))?;
        let conditions = ConditionManager::new(&stacks, &ingress, &jobs);
        let agent = Arc::new(Self {
            start,
            metrics: MetricsManager::new(&stacks, &jobs, &zone, &ingress, &conditions),
            notifications: NotificationManager::new(
                Arc::clone(&context),
                Arc::clone(&secrets),
                Arc::clone(&conditions),
            ),
            conditions,
            jobs,
            volumes: VolumeManager::new(Arc::clone(&stacks), Arc::clone(&data)),
            data: Arc::clone(&data),
            context: Arc::clone(&context),
            networks: Arc::clone(&networks),
            zone: Arc::clone(&zone),
            lan: Arc::clone(&lan),
            images: Arc::clone(&images),
            ingress: Arc::clone(&ingress),
            stacks: Arc::clone(&stacks),
            access: AccessManager::new(Arc::clone(&context), Arc::clone(&certificates)),
            rest: Rest::new(Arc::clone(&stacks)),
            git: GitManager::new(Arc::clone(&context), Arc::clone(&secrets)),
            updates: UpdateManager::new(Arc::clone(&context), Arc::clone(&images)),
            log,
            cluster,
            dockermod,
            docker,
            docker_socket: docker::DockerSocket::default(),
            end: Notify::new(),
            reloading: Mutex::default(),
        });
        let of = Arc::clone(&context);
        proxy::offer_engine(&context.nodes, move || of.engine_address());
        networks.ambassadors.offer();
        ingress::offer_tasks(&context.nodes);
        images::offer(&context.nodes, Arc::clone(&images));
        volumes::offer(&context.nodes, &agent.volumes);
        let api = http::router(Arc::clone(&agent));
        proxy::offer_agent(&context.nodes, api.clone());
        let loops = &context.loops;
        loops.spawn(
            "the Engine's events",
            observe::follow_engine(Arc::clone(&stacks)),
        );
        loops.spawn("jobs", Arc::clone(&agent.jobs).run());
        wharfie_spawn::spawn(migrations::convert_pending_events(Arc::clone(&context)));
        loops.spawn("notifications", Arc::clone(&agent.notifications).run());
        loops.spawn("copies of volumes", Arc::clone(&data).run());
        let (failures, failed_handovers) = tokio::sync::watch::channel(Vec::new());
        loops.spawn(
            "drained volumes",
            volumes::follow_drains(Arc::clone(&agent.volumes), failures),
        );
        loops.spawn("kept logs", Arc::clone(&stacks).prune_kept_logs());
        loops.spawn("kept images", images::keep_images(Arc::clone(&images)));
        loops.spawn("unused images", images::release_images(Arc::clone(&images)));
        loops.spawn("images of rollouts", images::prefetch(Arc::clone(&images)));
        loops.spawn("spare images", images::keep_spares(images));
        loops.spawn("bundles", bundles::keep_bundles(Arc::clone(&context)));
        loops.spawn("repositories", Arc::clone(&agent.git).run(api.clone()));
        loops.spawn("image updates", Arc::clone(&agent.updates).run(api.clone()));
        loops.spawn("identity tokens", Arc::clone(&secrets.identity).run());
        loops.spawn("secrets", secrets::run(secrets));
        loops.spawn("traces", metrics::export_traces(Arc::clone(&context)));
        loops.spawn("usage", metrics::record_history(Arc::clone(&agent.metrics)));
        loops.spawn("sending reports", observe::publish(Arc::clone(&context)));
        loops.spawn(
            "failed writes",
            Arc::clone(&context).follow_write_failures(),
        );
        loops.spawn("networks", network::reconcile(Arc::clone(&networks)));
        loops.spawn(
            "network probes",
            network::probe_peers(Arc::clone(&networks)),
        );
        loops.spawn(
            "the underlay",
            network::track_underlay(Arc::clone(&networks)),
        );
        loops.spawn(
            "the Engine's packet rules",
            network::watch_engine_rules(Arc::clone(&networks)),
        );
        loops.spawn("sites", network::track_sites(Arc::clone(&networks)));
        loops.spawn("the DNS zone", zone::reconcile(Arc::clone(&zone)));
        loops.spawn("LAN addresses", lan::reconcile(Arc::clone(&lan)));
        let (found_errors, route_errors) = tokio::sync::watch::channel(Vec::new());
        loops.spawn(
            "errors of routes",
            ingress::watch_errors(Arc::clone(&ingress), found_errors),
        );
        let (found_traffic, traffic) = tokio::sync::watch::channel(Default::default());
        loops.spawn(
            "requests of rollouts",
            ingress::watch_traffic(Arc::clone(&ingress), found_traffic),
        );
        loops.spawn(
            "public addresses",
            ingress::find_public_addresses(Arc::clone(&ingress)),
        );
        loops.spawn("public names", ingress::publish_names(Arc::clone(&ingress)));
        loops.spawn("the proxy", ingress::reconcile(ingress));
        loops.spawn("certificates", ingress::maintain_certificates(certificates));
        let observer = Observer {
            boot: boot::BootManager::start(Arc::clone(&context)),
            context: Arc::clone(&context),
            networks,
            zone,
            lan,
            stacks,
            data: data.reports.subscribe(),
            data_conditions: data.conditions.subscribe(),
            route_errors,
            failed_handovers,
            traffic,
            ended_runs: agent.jobs.ended_runs.subscribe(),
        };
        loops.spawn("the node's report", observer.run(report));
        Ok((agent, api))
    }
}

/// Runs an agent until a signal or a client stops it.
pub fn run(start: Start) -> BoxFuture<'static, Result<(), Fault>> {
    Box::pin(async {
        wharfie_time::ignore_jumps();
        let (executors, _threads) = Executors::start().map_err(AgentError::from)?;
        let main = executors.main.handle.clone();
        let ended = main.spawn(run_until_stopped(start, executors)).await;
        match ended.unwrap_or_else(|_| Err(crashed("the agent's main task has crashed")))? {
            End::Stop => Ok(()),
            End::StartAgain => Err(clock::start_again().into()),
        }
    })
}

/// The next step after an agent has stopped in order.
enum End {
    Stop,
    StartAgain,
}

/// The failure of an agent that has lost one of its tasks.
fn crashed(what: impl std::fmt::Display) -> AgentError {
    AgentError::internal(format!("{what}; containers keep running")).help(
        "start the agent again, unless systemd does. This is a bug: please report it with the log above",
    )
}

async fn run_until_stopped(start: Start, executors: Arc<Executors>) -> Result<End, AgentError> {
    let settings = start.settings()?;
    let log = log::init(settings.log_level, settings.log_format);
    let problems = boot::prepare_host(&settings, start.prepare_only).await;
    if start.prepare_only {
        if problems.is_empty() {
            return Ok(End::Stop);
        }
        return Err(AgentError::failed(problems.join("\n")));
    }
    // The node's name defaults to the host's, which may have changed.
    let settings = start.settings()?;
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut hangup = signal(SignalKind::hangup())?;
    if !start.background {
        take_over(&settings.socket).await;
    }
    let store = open(&settings.state_dir).await?;
    let socket = settings.socket.clone();
    let time = now_millis();
    let replica = Arc::new(Replica::open(store, PeerId::NONE, time)?);
    replica.keep_unstored(kinds::ACCESS.name);
    kinds::limit_history(&replica, settings.history);
    jobs::note_lost_journals(&replica)?;
    let listener = socket::bind(&socket, settings.socket_group.as_deref()).await?;
    boot::start_dom0(&settings).await;
    let streams = Arc::new(IncomingConnections::default());
    let config = cluster_config(&settings);
    let services = Arc::clone(&streams) as _;
    let mesh_runtime = executors.mesh.handle.clone();
    let cluster = Cluster::open(config, Arc::clone(&replica), services, mesh_runtime).await;
    let cluster = match cluster {
        Ok(cluster) => cluster,
        Err(e) => return Err(members::failure(e).await),
    };
    tokio::select! {
        // With a whole store the refill ends at once, before a waiting request could be refused.
        biased;
        refilled = cluster.refill() => refilled?,
        never = accept::refuse_while_refilling(&listener) => match never {},
        _ = terminate.recv() => return Ok(End::Stop),
        _ = interrupt.recv() => return Ok(End::Stop),
    }
    // Subscribe before the desired state is read, so that no change is missed.
    let events = cluster.events();
    let peers: Arc<dyn Peers> = Arc::new(ClusterPeers::new(Arc::clone(&cluster)));
    let ways = (Some(Arc::clone(&cluster)), peers);
    let (agent, api) = Agent::start(start, settings.clone(), replica, ways, log, executors)?;
    let context = Arc::clone(&agent.context);
    let stacks = Arc::clone(&agent.stacks);
    open_first(&agent.dockermod, &settings).await?;
    guards::warn(&agent.start, &settings);
    let followed = Arc::clone(&stacks);
    let loops = &context.loops;
    loops.spawn(
        "changes in the cluster",
        stacks::follow(Arc::clone(&cluster), events, followed),
    );
    loops.spawn(
        "the absences of this node",
        stacks::end_absences(Arc::clone(&cluster), Arc::clone(&context)),
    );
    let required = Arc::clone(&context);
    streams.attach(&context.nodes, move || required.requirement());
    agent
        .docker_socket
        .open(context.settings.subscribe(), agent.docker.clone())
        .await;
    info!(
        version = env!("CARGO_PKG_VERSION"),
        stacks = stacks.workers().len(),
        socket = %socket.display(),
        "agent started"
    );
    let apis = access::Apis {
        rest: api.clone(),
        dashboard: dashboard::router(Arc::clone(&agent), api.clone()),
        docker: agent.docker.clone(),
    };
    let listeners = loops.spawn("logins", access::listen(Arc::clone(&agent.access), apis));
    let over = Arc::new(Notify::new());
    let mut served = {
        let over = Arc::clone(&over);
        spawn(accept::serve_local(
            socket::Listener::restoring(listener, socket.clone(), context.settings.subscribe()),
            api,
            accept::LOCAL_IDLE_TIMEOUT,
            over,
        ))
    };
    let mut end = End::Stop;
    let mut clock_was_set = std::pin::pin!(clock::follow(Arc::clone(&context)));
    let reason = loop {
        tokio::select! {
            () = &mut clock_was_set => {
                end = End::StartAgain;
                break Ok("the host's clock was set, so the agent starts again");
            }
            _ = terminate.recv() => break Ok("SIGTERM"),
            _ = interrupt.recv() => break Ok("SIGINT"),
            () = agent.end.notified() => break Ok("request of a client"),
            () = agent.idle() => break Ok("idle for longer than idle-exit"),
            stopped = loops.stopped_loop() => break Err(stopped.to_string()),
            task = cluster.failed() => break Err(format!("the cluster's task \"{task}\" has stopped")),
            _ = &mut served => break Err("the agent's socket is no longer served".to_owned()),
            _ = hangup.recv() => {
                if let Err(failure) = agent.reload().await {
                    warn!("keeping the previous settings: {}", failure.text());
                }
            }
        }
    };
    match &reason {
        Ok(reason) => info!(reason, "agent stops; containers keep running"),
        Err(reason) => error!(reason, "agent stops; containers keep running"),
    }
    // Remove the socket first, so that new clients start another agent.
    agent.docker_socket.close();
    let _ = std::fs::remove_file(&socket);
    over.notify_one();
    listeners.abort();
    let drained = async {
        context.close();
        tokio::join!(lan::extend_for_shutdown(&agent.lan), agent.data.hold_all());
        stacks::announce_absence(&cluster, &context).await;
        tokio::join!(observe::leave(&context), metrics::flush_traces(&context));
        let served = async {
            if !served.is_finished() {
                let _ = served.await;
            }
        };
        tokio::join!(served, agent.dockermod.close(), cluster.stop())
    };
    let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, drained).await;
    reason.map(|_| end).map_err(crashed)
}

/// Stops an agent that a command started in the background, since this one replaces it.
async fn take_over(socket: &std::path::Path) {
    let other = wharfie_client::Client::new(socket.to_owned());
    if let Ok(Some(info)) = other.info().await
        && info.background
    {
        info!(
            pid = info.pid,
            "taking over from the agent in the background"
        );
        // There is no answer. The agent has stopped once its store is unlocked.
        let _ = other.call(routes::AGENT_STOP).await;
    }
}

/// The cluster settings of the node.
fn cluster_config(settings: &Settings) -> Config {
    let cluster = &settings.cluster;
    Config {
        dir: settings.state_dir.clone(),
        name: cluster.name.clone(),
        listen: cluster.listen,
        advertise: cluster.advertise.clone(),
        advertise_names: cluster.advertise_names.clone(),
        discover: cluster.discover,
        timing: Timing {
            failure_timeout: cluster.failure_timeout,
        },
        software: env!("CARGO_PKG_VERSION").to_owned(),
        level: wharfie_core::model::requirements::LEVEL,
    }
}

/// Listens for DockerMod's protocol, or fails. Connects to the Engine only if the port is in use, to name its owner.
async fn open_first(dockermod: &DockermodListener, settings: &Settings) -> Result<(), AgentError> {
    let listen = settings.dockermod_listen;
    let token = guards::token(settings)?;
    if dockermod
        .configure(listen, token.clone(), None)
        .await
        .is_ok()
    {
        return Ok(());
    }
    let engine = boot::connect_engine(settings).await.ok();
    dockermod.configure(listen, token, engine.as_ref()).await
}

/// Opens the store. Waits for another agent that is stopping.
async fn open(dir: &std::path::Path) -> Result<Arc<Store>, AgentError> {
    let deadline = tokio::time::Instant::now() + TAKE_OVER_TIMEOUT;
    loop {
        match blocking(|| wharfie_cluster::open_store(dir)) {
            Err(wharfie_cluster::Error::InUse { .. }) if tokio::time::Instant::now() < deadline => {
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
            other => return Ok(other?),
        }
    }
}
