//! Fetches images from other nodes.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::{Duration, SystemTime};

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use parking_lot::Mutex;
use tokio::sync::{OnceCell, watch};
use tokio::task::AbortHandle;
use wharfie_core::stack::builds::runs_on;
use wharfie_spawn::{join_all, spawn, spawn_blocking};

use super::gather::{ImageFile, Kept, Peer, fetch_missing, staged_file};
use super::load::{Blob, ImageArchive};
use super::local_images::{ImageName, LocalImage};
use super::receive::{PeerError, describe};
use super::split::count_present_layers;
use super::staging::{Staging, remove_leftovers};
use super::status::{Phase, Status, Tracker};
use super::store::{Storage, Store};
use super::{Contents, Digest, Layer, Source};
use crate::compiled_here;
use crate::{Engine, Error};

/// Interval between progress reports.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// Result of a transfer.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Fetched {
    /// The image's id on this Engine.
    pub id: String,
    /// Number of bytes received from each node.
    pub from: BTreeMap<String, u64>,
    /// Number of layers that were already here.
    pub kept: usize,
    /// Whether the Engine lacked the image.
    pub is_new: bool,
}

/// Fetches images from other nodes. Clones share running transfers.
#[derive(Debug, Clone)]
pub struct Fetcher(Arc<FetcherState>);

#[derive(Debug)]
struct FetcherState {
    engine: Engine,
    storage: OnceCell<Storage>,
    staging: PathBuf,
    transfers: Mutex<BTreeMap<String, Weak<Transfer>>>,
    /// One lock for each image that is being fetched, because an image may have several names.
    images: Mutex<BTreeMap<Digest, Weak<tokio::sync::Mutex<()>>>>,
}

/// A transfer that several callers may wait for. It is aborted when nobody waits any more.
#[derive(Debug)]
struct Transfer {
    status: watch::Receiver<Status>,
    result: Shared<BoxFuture<'static, Result<Fetched, Error>>>,
    task: AbortHandle,
}

impl Drop for Transfer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Fetcher {
    /// Fetches images for this Engine. `staging` is a directory for incomplete images.
    #[must_use]
    pub fn new(engine: Engine, staging: &Path) -> Self {
        Self(Arc::new(FetcherState {
            engine,
            storage: OnceCell::new(),
            staging: staging.to_owned(),
            transfers: Mutex::default(),
            images: Mutex::default(),
        }))
    }

    /// Fetches an image by reference or id from nodes that may have it, and reports the status to
    /// `progress`. If a transfer of this image is already running, this call joins it, and
    /// `sources` is ignored.
    ///
    /// Dropping the future ends the transfer, unless other callers wait for it. Received data is
    /// kept for a week, and the next transfer continues from there.
    ///
    /// # Errors
    /// No source has the image or could send all of it, there is not enough disk space, or the
    /// Engine refuses the image.
    #[compiled_here]
    pub async fn fetch(
        &self,
        image: &str,
        sources: Vec<Arc<dyn Source>>,
        progress: &mut (dyn FnMut(&Status) + Send),
    ) -> Result<Fetched, Error> {
        let transfer = self.join_or_start_transfer(image, None, sources);
        self.follow(transfer, progress).await
    }

    /// Fetches the image with a certain id, even if its name refers to another image on the
    /// sources.
    ///
    /// # Errors
    /// The same as for [`Fetcher::fetch`].
    #[compiled_here]
    pub async fn fetch_build(
        &self,
        image: &str,
        id: &str,
        sources: Vec<Arc<dyn Source>>,
    ) -> Result<Fetched, Error> {
        let transfer = self.join_or_start_transfer(image, Some(id), sources);
        self.follow(transfer, &mut |_| {}).await
    }

    async fn follow(
        &self,
        transfer: Arc<Transfer>,
        progress: &mut (dyn FnMut(&Status) + Send),
    ) -> Result<Fetched, Error> {
        let mut status = transfer.status.clone();
        let mut result = transfer.result.clone();
        loop {
            tokio::select! {
                biased;
                result = &mut result => {
                    progress(&status.borrow_and_update().clone());
                    return result;
                }
                // If the sender is gone, the result is available.
                Ok(()) = status.changed() => {
                    let now = status.borrow_and_update().clone();
                    progress(&now);
                    tokio::select! {
                        _ = transfer.result.clone() => {}
                        () = tokio::time::sleep(PROGRESS_INTERVAL) => {}
                    }
                }
            }
        }
    }

    fn join_or_start_transfer(
        &self,
        image: &str,
        id: Option<&str>,
        sources: Vec<Arc<dyn Source>>,
    ) -> Arc<Transfer> {
        let key = format!("{image} {}", id.unwrap_or_default());
        let mut transfers = lock(&self.0.transfers);
        transfers.retain(|_, transfer| transfer.strong_count() > 0);
        if let Some(transfer) = transfers.get(&key).and_then(Weak::upgrade)
            && transfer.result.peek().is_none()
        {
            return transfer;
        }
        let (tracker, status) = Tracker::new();
        let inner = Arc::clone(&self.0);
        let name = image.to_owned();
        let id = id.map(str::to_owned);
        let work = async move {
            let fetch = ImageFetch {
                fetcher: inner,
                image: name,
                id,
                tracker,
            };
            fetch.run(sources).await
        };
        let task = spawn(work);
        let abort = task.abort_handle();
        let result = task.map(|done| {
            done.unwrap_or_else(|_| Err(Error::Cancelled("fetching the image".to_owned())))
        });
        let transfer = Arc::new(Transfer {
            status,
            result: result.boxed().shared(),
            task: abort,
        });
        transfers.insert(key, Arc::downgrade(&transfer));
        transfer
    }
}

fn lock<T>(mutex: &Mutex<T>) -> parking_lot::MutexGuard<'_, T> {
    mutex.lock()
}

/// A single transfer.
struct ImageFetch {
    fetcher: Arc<FetcherState>,
    image: String,
    /// Id of the image, if the name may refer to several.
    id: Option<String>,
    tracker: Tracker,
}

impl ImageFetch {
    fn engine(&self) -> &Engine {
        &self.fetcher.engine
    }

    /// An error that ends the whole transfer.
    fn failed(&self, why: impl std::fmt::Display) -> Error {
        Error::Local(format!("cannot fetch {}: {why}", self.image))
    }

    async fn run(&self, sources: Vec<Arc<dyn Source>>) -> Result<Fetched, Error> {
        let mut peers = self.find_peers(sources).await?;
        let contents = peers[0].contents.clone();
        let name = ImageName::of(&self.image, &[&contents.id, &contents.config]);
        // An image that is requested under two names at the same time is fetched only once.
        let image_lock = {
            let mut images = lock(&self.fetcher.images);
            images.retain(|_, image_lock| image_lock.strong_count() > 0);
            let image_lock = images.get(&contents.config).and_then(Weak::upgrade);
            let image_lock = image_lock.unwrap_or_default();
            images.insert(contents.config.clone(), Arc::downgrade(&image_lock));
            image_lock
        };
        let _only = image_lock.lock().await;
        let storage = self
            .fetcher
            .storage
            .get_or_try_init(|| Storage::of(self.engine()))
            .await?;
        let recent = if storage.uses_containerd {
            self.engine().recent_image_ids().await?
        } else {
            Vec::new()
        };
        if let Some(here) = self.find_here(&contents, storage, &recent).await? {
            if let Some(name) = &name {
                self.engine().tag_image(&here.id, name).await?;
            }
            self.tracker.phase(Phase::Done);
            return Ok(Fetched {
                id: here.id.to_string(),
                from: BTreeMap::new(),
                kept: contents.layers.len(),
                is_new: false,
            });
        }
        let staging = self.open_staging(&contents.config).await?;
        let mut kept = self.find_kept_layers(&contents, storage, recent).await?;
        let here = loop {
            let gathered = fetch_missing(&mut peers, &kept, &staging, &self.tracker).await;
            gathered.map_err(|why| self.failed(why))?;
            self.tracker.phase(Phase::Loading);
            let (config, layers) = files_for_engine(&peers, &kept, &staging);
            let archive = ImageArchive {
                config,
                layers,
                name: name.clone(),
                is_oci: storage.uses_containerd,
            };
            match self.engine().load(archive).await {
                Ok(id) => break id,
                // A layer may have been removed meanwhile.
                Err(e @ (Error::Refused { .. } | Error::Local(_)))
                    if !kept.is_empty() && !is_full(&e.to_string()) =>
                {
                    self.tracker.note(format!("fetching all layers: {e}"));
                    kept.clear();
                }
                Err(e) => {
                    if matches!(&e, Error::Refused { message, .. } if message.contains("diffID")) {
                        // The staged files are corrupt. The next attempt must start over.
                        let _ = staging.remove();
                    }
                    return Err(e);
                }
            }
        };
        // If this fails, a later cleanup removes the files after a week.
        let _ = staging.remove();
        self.tracker.phase(Phase::Done);
        let from = peers.iter().filter(|p| p.bytes > 0);
        Ok(Fetched {
            id: here.to_string(),
            from: from
                .map(|p| (p.source.name().to_owned(), p.bytes))
                .collect(),
            kept: kept.len(),
            is_new: true,
        })
    }

    /// Asks all nodes for the image. If they have different images under this name, the most common
    /// one is chosen, and only its nodes are returned.
    async fn find_peers(&self, sources: Vec<Arc<dyn Source>>) -> Result<Vec<Peer>, Error> {
        if sources.is_empty() {
            return Err(self.failed("there is no other node to fetch it from"));
        }
        let wanted = self.id.as_ref().unwrap_or(&self.image);
        let platform = self.engine().platform().await?;
        let asked = sources.into_iter().map(|source| {
            let image = wanted.clone();
            let ask = async move {
                let contents = describe(&*source, &image).await;
                (source, contents)
            };
            ask.boxed()
        });
        let by_id = Digest::parse(wanted);
        let mut peers = Vec::new();
        let mut reasons = Vec::new();
        let mut missing = true;
        for (source, contents) in join_all(asked).await {
            match contents {
                // A request by id must return exactly that image.
                Ok(contents)
                    if by_id
                        .as_ref()
                        .is_some_and(|id| *id != contents.id && *id != contents.config) =>
                {
                    reasons.push(format!("{} returned a different image", source.name()));
                }
                Ok(contents) if !runs_on(&contents.platform, &platform) => {
                    reasons.push(format!(
                        "{} has it for {}, and this node is {platform}",
                        source.name(),
                        contents.platform
                    ));
                }
                Ok(contents) => peers.push(Peer::new(source, contents)),
                Err(error) => {
                    missing &= matches!(error, PeerError::Missing);
                    reasons.push(error.of(source.name()));
                }
            }
        }
        for reason in &reasons {
            self.tracker.note(reason.clone());
        }
        let same = |a: &Peer, b: &Peer| {
            let diffs = |p: &Peer| p.contents.layers.iter().map(|l| l.diff.clone()).collect();
            let (x, y): (Vec<_>, Vec<_>) = (diffs(a), diffs(b));
            a.contents.config == b.contents.config && x == y
        };
        // Prefer the most common image, and the first node among equals.
        let chosen = (0..peers.len()).rev().max_by_key(|&i| {
            let kind = peers.iter().filter(|p| same(p, &peers[i]));
            kind.count()
        });
        let Some(chosen) = chosen else {
            return Err(if missing {
                Error::Refused {
                    context: format!("cannot fetch {}", self.image),
                    message: reasons.join(", "),
                    status: 404,
                }
            } else {
                self.failed(reasons.join(", "))
            });
        };
        let mut kind = Vec::new();
        peers.swap(0, chosen);
        for peer in peers {
            if kind.first().is_none_or(|first| same(first, &peer)) {
                kind.push(peer);
            } else {
                let name = peer.source.name();
                self.tracker
                    .note(format!("{name} has a different image with this name"));
            }
        }
        Ok(kind)
    }

    async fn open_staging(&self, image: &Digest) -> Result<Staging, Error> {
        let root = self.fetcher.staging.clone();
        let in_use: Vec<Digest> = lock(&self.fetcher.images).keys().cloned().collect();
        let image = image.clone();
        let opened = spawn_blocking(move || {
            remove_leftovers(&root, &in_use, SystemTime::now());
            Staging::open(&root, &image)
        });
        let opened = opened
            .await
            .unwrap_or_else(|e| Err(std::io::Error::other(e)));
        let dir = self.fetcher.staging.display();
        opened.map_err(|e| self.failed(format!("cannot create a directory in {dir}: {e}")))
    }

    /// The image, if the Engine has it under the id that it would get or that the sender has.
    async fn find_here(
        &self,
        contents: &Contents,
        storage: &Storage,
        recent: &[Digest],
    ) -> Result<Option<LocalImage>, Error> {
        let engine = self.engine();
        if !storage.uses_containerd {
            return engine.local_image(&contents.config.to_string()).await;
        }
        // Asking containerd for an id that it lacks takes as long as loading a small layer.
        if !recent.contains(&contents.id) {
            return Ok(None);
        }
        engine.local_image(&contents.id.to_string()).await
    }

    /// The layers that the Engine has, and does not need to receive.
    async fn find_kept_layers(
        &self,
        contents: &Contents,
        storage: &Storage,
        recent: Vec<Digest>,
    ) -> Result<Kept, Error> {
        let layers = contents.layers.clone();
        let count = match storage.files.clone() {
            Some(Store::Containerd(store)) => {
                let found = spawn_blocking(move || {
                    let present = store.layers_of(&recent);
                    let each = layers.iter().enumerate().filter_map(|(at, layer)| {
                        let digest = present.get(&layer.diff)?.clone();
                        let path = store.blob(&digest);
                        Some((
                            at,
                            Blob {
                                digest,
                                path,
                                is_present: true,
                            },
                        ))
                    });
                    each.collect()
                });
                return Ok(found.await.unwrap_or_default());
            }
            Some(Store::Overlay(store)) => spawn_blocking(move || store.count_present(&layers))
                .await
                .unwrap_or(0),
            None if storage.uses_containerd => 0,
            None => {
                let wanted: Vec<Digest> = layers.into_iter().map(|layer| layer.diff).collect();
                let images = self.engine().all_local_images().await?;
                let here: Vec<Vec<Digest>> = images.into_iter().map(|image| image.layers).collect();
                count_present_layers(&wanted, &here)
            }
        };
        let unread = contents.layers[..count].iter().map(|layer| Blob {
            digest: layer.diff.clone(),
            path: PathBuf::new(),
            is_present: true,
        });
        Ok(unread.enumerate().collect())
    }
}

/// Whether the Engine's disk is full.
fn is_full(message: &str) -> bool {
    message.contains("no space left")
}

/// The configuration and the layers of the image.
fn files_for_engine(peers: &[Peer], kept: &Kept, staging: &Staging) -> (Blob, Vec<Blob>) {
    let contents = &peers[0].contents;
    // If a file is missing, loading reports the error.
    let staged = |file, expected: &Digest| {
        let digest = staged_file(peers, file, staging).unwrap_or_else(|| expected.clone());
        let path = staging.file(&digest);
        Blob {
            digest,
            path,
            is_present: false,
        }
    };
    let layer = |(at, layer): (usize, &Layer)| {
        kept.get(&at)
            .cloned()
            .unwrap_or_else(|| staged(ImageFile::Layer(at), &layer.blob))
    };
    let layers = contents.layers.iter().enumerate().map(layer).collect();
    (staged(ImageFile::Config, &contents.config), layers)
}
