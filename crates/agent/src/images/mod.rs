//! Images: identified, sent to other nodes, fetched from them, kept for `undo`, and removed.

mod identify;
mod keep;
mod logins;
mod own;
mod prefetch;
mod provide;
mod spare;
mod supply;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Query, Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::mpsc::UnboundedSender;
use wharfie_api::routes::{self, OnNode};
use wharfie_api::{FetchImage, Fetching, ImagesRemoved, Node, PruneImages, RemoveImage};
use wharfie_core::model::report::Report;
use wharfie_host::layers::{Fetcher, Server, Source, Status};
use wharfie_host::{BoxedStream, Engine, RemovedImages};

use crate::json::Json;

use crate::context::Context;
use crate::error::AgentError;
use crate::forward::read_or_forward;
use crate::handler::Routes;
use crate::handler::{ActiveRequest, error_response, stream_lines};
use crate::nodes::{ConnectionHandler, Nodes};
use crate::secrets::SecretManager;

pub(crate) use keep::{keep_images, release_images};
pub(crate) use prefetch::prefetch;
pub(crate) use spare::keep_spares;

/// Name of the service that provides image layers.
pub(crate) const LAYER_SERVICE: &str = "layers";
/// Subdirectory of the state directory for incomplete images.
const STAGING_DIR: &str = "images";

/// The images of this node.
pub(crate) struct ImageManager {
    context: Arc<Context>,
    secrets: Arc<SecretManager>,
    /// For the current Engine.
    transfer: Mutex<Option<ImageTransfer>>,
    /// Ids of the fetched builds that have no fingerprint, by image name. This Engine may have other ids for them.
    pub(crate) fetched_ids: Mutex<BTreeMap<String, String>>,
    /// Fingerprints of the builds that were copied for no task. They get their name with their first task.
    spares: Mutex<BTreeSet<String>>,
}

#[derive(Clone)]
struct ImageTransfer {
    engine: Engine,
    server: Server,
    fetcher: Fetcher,
}

impl ImageManager {
    pub(crate) fn new(context: Arc<Context>, secrets: Arc<SecretManager>) -> Self {
        Self {
            context,
            secrets,
            transfer: Mutex::default(),
            fetched_ids: Mutex::default(),
            spares: Mutex::default(),
        }
    }

    /// The last report of this node.
    fn report(&self) -> Arc<Report> {
        Arc::clone(&self.context.nodes.report().borrow())
    }

    /// The image transfer for the current Engine.
    fn transfer(&self) -> Result<ImageTransfer, AgentError> {
        let engine = self.context.engine().map_err(AgentError::from)?;
        let mut transfer = self.transfer.lock();
        let same = |known: &&ImageTransfer| known.engine.is_same_connection(&engine);
        if let Some(transfer) = transfer.as_ref().filter(same) {
            return Ok(transfer.clone());
        }
        let staging = self.context.state_dir().join(STAGING_DIR);
        let new = ImageTransfer {
            server: Server::new(engine.clone()),
            fetcher: Fetcher::new(engine.clone(), &staging),
            engine,
        };
        Ok(transfer.insert(new).clone())
    }
}

/// Offers the images of this node to the others.
pub(crate) fn offer(nodes: &Nodes, images: Arc<ImageManager>) {
    nodes.offer(LAYER_SERVICE, move || {
        let transfer = images.transfer();
        Box::pin(async move {
            let server = transfer?.server;
            let serving: ConnectionHandler = Box::new(|peer| {
                Box::pin(async move {
                    if let Err(e) = server.serve(peer).await {
                        tracing::debug!("a transfer of image layers to another node ended: {e}");
                    }
                })
            });
            Ok(serving)
        })
    });
}

/// Another node as a source of image layers.
struct NodeSource {
    nodes: Arc<Nodes>,
    node: Node,
}

impl Source for NodeSource {
    fn name(&self) -> &str {
        &self.node.name
    }

    fn open(&self) -> BoxFuture<'_, io::Result<BoxedStream>> {
        Box::pin(async {
            let opened = self.nodes.open(&self.node, LAYER_SERVICE).await;
            // The caller adds the name of the node.
            let name = format!("node {}: ", self.node.name);
            opened.map_err(|failure| {
                let text = failure.text();
                io::Error::other(text.strip_prefix(&name).unwrap_or(&text).to_owned())
            })
        })
    }
}

/// The nodes to fetch an image from: the requested ones, or those that report it, at this site if possible. Reports
/// may be slightly out of date. If no node reports the image, all nodes are asked.
fn sources(nodes: &Arc<Nodes>, request: &FetchImage) -> Result<Vec<Arc<dyn Source>>, AgentError> {
    let chosen = if request.from.is_empty() {
        let others = nodes.members().into_iter();
        let others = others.filter(|n| !n.me && n.may_answer());
        let has = |node: &Node| {
            let report = nodes.report_of(node);
            report.is_some_and(|r| r.image(&request.image).is_some())
        };
        let (mut having, not): (Vec<Node>, Vec<Node>) = others.partition(has);
        let site = nodes.site_of(&nodes.me());
        wharfie_core::cluster::site::prefer(&site, &mut having, |node| nodes.site_of(node));
        if having.is_empty() { not } else { having }
    } else {
        let named = request.from.iter().map(|name| nodes.find(name));
        let named = named.collect::<Result<Vec<Node>, AgentError>>()?;
        named.into_iter().filter(|n| !n.me).collect()
    };
    let source = |node| {
        let nodes = Arc::clone(nodes);
        Arc::new(NodeSource { nodes, node }) as Arc<dyn Source>
    };
    Ok(chosen.into_iter().map(source).collect())
}

/// The routes.
pub(crate) fn routes(manager: &Arc<ImageManager>) -> Router {
    Routes::new(manager)
        .serve(routes::IMAGE_FETCH, fetch)
        .serve(routes::IMAGE_REFRESH, refresh)
        .serve(routes::IMAGE_CLAIM, claim)
        .serve(routes::IMAGE_SUPPLY, supply::supply)
        .serve(routes::STACK_LOGINS, logins::put)
        .serve(routes::IMAGE_RM, remove)
        .serve(routes::IMAGE_PRUNE, prune)
        .into_router()
}

/// Fetches an image from other nodes. The answer has one [`Fetching`] per line. If the client disconnects,
/// the transfer ends. The next one continues with the received data.
async fn fetch(
    State(manager): State<Arc<ImageManager>>,
    Query(target): Query<OnNode>,
    request: Request,
) -> Response {
    let body: FetchImage = match read_or_forward(&manager.context, target, request).await {
        Ok(body) => body,
        Err(answer) => return answer,
    };
    let active_request = ActiveRequest::new(&manager.context.active_requests);
    stream_lines(|progress, mut cancelled| async move {
        let fetched = tokio::select! {
            fetched = fetch_with_progress(&manager, &body, &progress) => fetched,
            _ = cancelled.wait_for(|c| *c) => return,
        };
        let last = fetched.unwrap_or_else(|failure| Fetching::Failed {
            fault: failure.into(),
        });
        // The client may have disconnected.
        let _ = progress.send(last);
        drop(active_request);
    })
}

async fn fetch_with_progress(
    manager: &ImageManager,
    request: &FetchImage,
    progress: &UnboundedSender<Fetching>,
) -> Result<Fetching, AgentError> {
    let transfer = manager.transfer()?;
    let sources = sources(&manager.context.nodes, request)?;
    let mut noted = 0;
    let mut on_status = |status: &Status| {
        for note in status.notes.iter().skip(noted) {
            let _ = progress.send(Fetching::Note { text: note.clone() });
        }
        noted = status.notes.len();
        let _ = progress.send(Fetching::At {
            text: status.to_string(),
            done: status.done(),
            total: status.total(),
            layers: status.layers.iter().map(ToString::to_string).collect(),
        });
    };
    let fetched = transfer
        .fetcher
        .fetch(&request.image, sources, &mut on_status);
    let fetched = fetched.await?;
    if fetched.is_new {
        manager.claim(&fetched.id, &request.image).await;
    }
    Ok(Fetching::Done {
        id: fetched.id,
        from: fetched.from,
    })
}

/// Time to wait for a report with the new images.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);

/// Lists the images again, since the Engine does not send an event for every build. Answers when the new
/// report is published.
async fn refresh(
    State(manager): State<Arc<ImageManager>>,
    Query(target): Query<OnNode>,
    request: Request,
) -> Response {
    let () = match read_or_forward(&manager.context, target, request).await {
        Ok(asked) => asked,
        Err(answer) => return answer,
    };
    let work = async {
        let images = manager.transfer()?.engine.all_images().await?;
        let context = &manager.context;
        let mut report = context.nodes.report();
        context.notify.images();
        let published = report.wait_for(|r| r.images == images);
        // The images may change again in the meantime.
        let _ = tokio::time::timeout(REPORT_TIMEOUT, published).await;
        Ok::<_, AgentError>(())
    };
    match work.await {
        Ok(()) => Json(()).into_response(),
        Err(failure) => error_response(StatusCode::CONFLICT, failure),
    }
}

/// Notes images that a command has just built or pulled.
async fn claim(
    State(manager): State<Arc<ImageManager>>,
    Query(target): Query<OnNode>,
    request: Request,
) -> Response {
    let names: Vec<String> = match read_or_forward(&manager.context, target, request).await {
        Ok(names) => names,
        Err(answer) => return answer,
    };
    for name in &names {
        manager.claim(name, name).await;
    }
    Json(()).into_response()
}

/// Removes an image.
async fn remove(
    State(manager): State<Arc<ImageManager>>,
    Query(target): Query<OnNode>,
    request: Request,
) -> Response {
    let body: RemoveImage = match read_or_forward(&manager.context, target, request).await {
        Ok(body) => body,
        Err(answer) => return answer,
    };
    let work = async {
        let engine = manager.transfer()?.engine;
        Ok(engine.remove_image(&body.image, body.force).await?)
    };
    answer(work.await)
}

/// Removes images that no container uses and no version of a stack needs.
async fn prune(
    State(manager): State<Arc<ImageManager>>,
    Query(target): Query<OnNode>,
    request: Request,
) -> Response {
    let body: PruneImages = match read_or_forward(&manager.context, target, request).await {
        Ok(body) => body,
        Err(answer) => return answer,
    };
    let work = async {
        let engine = manager.transfer()?.engine;
        let images = engine.all_images().await?;
        manager.protect(&manager.needed_now(), &images).await?;
        let mut removed = manager.release(manager.surplus(&images).await?).await;
        removed.add(engine.remove_unused_images(body.named).await?);
        Ok(removed)
    };
    answer(work.await)
}

fn answer(removed: Result<RemovedImages, AgentError>) -> Response {
    match removed {
        Ok(removed) => Json(ImagesRemoved {
            untagged: removed.untagged,
            deleted: removed.deleted,
            freed: removed.freed,
        })
        .into_response(),
        Err(failure) => error_response(StatusCode::CONFLICT, failure),
    }
}
