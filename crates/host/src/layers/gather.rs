//! Fetches missing files from several nodes in parallel, and copes with nodes that fail.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};

use super::load::Blob;
use super::receive::{FileRequest, PeerError, Received, fetch_files};
use super::split::split;
use super::staging::Staging;
use super::status::{LayerStatus, Phase, Tracker};
use super::{Contents, Digest, Source};

/// Number of consecutive failures without any data after which a node is no longer asked.
const MAX_FAILURES: u32 = 3;
/// Pause after a failure, multiplied by the number of consecutive failures.
const RETRY_PAUSE: Duration = Duration::from_millis(400);
/// Amount of data in bytes that justifies asking another node.
const MIN_SHARE_BYTES: u64 = 4 << 20;

/// A node that has the image.
pub(super) struct Peer {
    pub(super) source: Arc<dyn Source>,
    pub(super) contents: Contents,
    /// Number of consecutive failures.
    failures: u32,
    /// Whether the node is no longer asked.
    excluded: bool,
    /// Number of bytes received from it.
    pub(super) bytes: u64,
}

/// A node, the files it was asked for, and the result. There is no result if the node only paused.
type Outcome = (usize, Vec<ImageFile>, Option<Received>);

/// The layers that the Engine has, by their index in the image.
pub(super) type Kept = BTreeMap<usize, Blob>;

/// A file of an image.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ImageFile {
    Config,
    /// A layer, by its index in the image.
    Layer(usize),
}

impl Peer {
    pub(super) fn new(source: Arc<dyn Source>, contents: Contents) -> Self {
        Self {
            source,
            contents,
            failures: 0,
            excluded: false,
            bytes: 0,
        }
    }

    /// Describes an error with the name of the node.
    fn describe_error(&self, error: &PeerError) -> String {
        error.of(self.source.name())
    }

    /// Records a failure, and decides whether the node is asked again.
    fn record_failure(&mut self, error: &PeerError, bytes: u64) {
        match error {
            PeerError::Broken(_) => {
                self.failures = if bytes > 0 { 1 } else { self.failures + 1 };
                self.excluded = self.failures >= MAX_FAILURES;
            }
            PeerError::Missing | PeerError::Corrupt(_) | PeerError::Local(_) => {
                self.excluded = true
            }
        }
    }

    fn request_for(&self, file: ImageFile) -> Option<FileRequest> {
        Some(match file {
            ImageFile::Config => FileRequest {
                blob: self.contents.config.clone(),
                diff: self.contents.config.clone(),
            },
            ImageFile::Layer(at) => {
                let layer = self.contents.layers.get(at)?;
                FileRequest {
                    blob: layer.blob.clone(),
                    diff: layer.diff.clone(),
                }
            }
        })
    }

    fn size(&self, file: ImageFile) -> u64 {
        match file {
            ImageFile::Config => 0,
            ImageFile::Layer(at) => self.contents.layers.get(at).map_or(0, |l| l.size),
        }
    }
}

/// Digest of a complete file in the staging directory. Nodes may have different digests for the same
/// layer.
pub(super) fn staged_file(peers: &[Peer], file: ImageFile, staging: &Staging) -> Option<Digest> {
    let blobs = peers.iter().filter_map(|p| p.request_for(file));
    let mut whole = blobs.filter(|want| staging.complete_size(&want.blob).is_some());
    whole.next().map(|want| want.blob)
}

/// Divides the missing files among idle nodes. A node may have to export the whole image for its part, so
/// small amounts are not divided.
fn assign_files(
    peers: &[Peer],
    idle: &[usize],
    waiting: &BTreeSet<ImageFile>,
    staging: &Staging,
) -> Vec<(usize, Vec<ImageFile>)> {
    let Some(&first) = idle.first() else {
        return Vec::new();
    };
    let files: Vec<ImageFile> = waiting.iter().copied().collect();
    let already_received = |file| {
        peers[first]
            .request_for(file)
            .map_or(0, |w| staging.partial_size(&w.blob))
    };
    let size = |file: &ImageFile| {
        peers[first]
            .size(*file)
            .saturating_sub(already_received(*file))
    };
    let sizes: Vec<u64> = files.iter().map(size).collect();
    let worth = sizes.iter().sum::<u64>() / MIN_SHARE_BYTES;
    let parts = usize::try_from(worth)
        .unwrap_or(usize::MAX)
        .clamp(1, idle.len());
    let shares = split(&sizes, parts).into_iter().zip(idle);
    shares
        .map(|(share, &peer)| (peer, share.into_iter().map(|i| files[i]).collect()))
        .filter(|(_, files): &(usize, Vec<ImageFile>)| !files.is_empty())
        .collect()
}

/// Fetches the configuration and all layers but those with an index in `kept`, except what is already in the
/// staging directory. Data of failed transfers stays there.
///
/// # Errors
/// Why the image is incomplete, in words that follow "cannot fetch …: ".
pub(super) async fn fetch_missing(
    peers: &mut [Peer],
    kept: &Kept,
    staging: &Staging,
    tracker: &Tracker,
) -> Result<(), String> {
    let Some(first) = peers.first() else {
        return Err("no node has the image".to_owned());
    };
    report_layers(first, kept, staging, tracker);
    let layers = (0..first.contents.layers.len()).filter(|at| !kept.contains_key(at));
    let all = std::iter::once(ImageFile::Config).chain(layers.map(ImageFile::Layer));
    // Fetch a layer only once if the image contains it twice.
    let mut once = BTreeSet::new();
    let mut waiting: BTreeSet<ImageFile> = all
        .filter(|file| staged_file(peers, *file, staging).is_none())
        .filter(|file| {
            first
                .request_for(*file)
                .is_some_and(|w| once.insert(w.blob))
        })
        .collect();
    tracker.phase(Phase::Fetching);

    let mut reasons = Vec::new();
    let mut working = 0_usize;
    let mut idle: Vec<usize> = (0..peers.len()).filter(|&p| !peers[p].excluded).collect();
    let mut busy: FuturesUnordered<BoxFuture<'static, Outcome>> = FuturesUnordered::new();
    while working > 0 || !waiting.is_empty() {
        for (peer, files) in assign_files(peers, &idle, &waiting, staging) {
            idle.retain(|&i| i != peer);
            waiting.retain(|file| !files.contains(file));
            working += 1;
            busy.push(fetch_from(peer, &peers[peer], files, staging, tracker));
        }
        // Nobody is working or pausing, so no usable node is left.
        let Some((peer, files, received)) = busy.next().await else {
            reasons.dedup();
            let reasons = reasons.join(", ");
            return Err(format!(
                "{reasons}; received data is kept, and the next attempt continues from there"
            ));
        };
        let Some(received) = received else {
            // Its pause is over.
            idle.push(peer);
            continue;
        };
        working -= 1;
        let missing = |file: &ImageFile| staged_file(peers, *file, staging).is_none();
        waiting.extend(files.into_iter().filter(missing));
        let this = &mut peers[peer];
        this.bytes += received.bytes;
        if let Some(error) = &received.error {
            if let PeerError::Local(why) = error {
                return Err(why.clone());
            }
            this.record_failure(error, received.bytes);
            let why = this.describe_error(error);
            tracker.note(why.clone());
            reasons.push(why);
        } else {
            this.failures = 0;
        }
        if !this.excluded {
            let rest = RETRY_PAUSE * this.failures;
            let resting = async move {
                tokio::time::sleep(rest).await;
                (peer, Vec::new(), None)
            };
            busy.push(resting.boxed());
        }
    }
    Ok(())
}

/// Fetches files from one node.
fn fetch_from(
    index: usize,
    peer: &Peer,
    files: Vec<ImageFile>,
    staging: &Staging,
    tracker: &Tracker,
) -> BoxFuture<'static, Outcome> {
    let source = Arc::clone(&peer.source);
    let id = peer.contents.id.clone();
    let wants: Vec<FileRequest> = files.iter().filter_map(|t| peer.request_for(*t)).collect();
    let staging = staging.clone();
    let tracker = tracker.clone();
    let work = async move {
        let received = fetch_files(&*source, &id, &wants, &staging, &tracker).await;
        (index, files, Some(received))
    };
    work.boxed()
}

/// Reports the layers to fetch, and how much of them is already here.
fn report_layers(peer: &Peer, kept: &Kept, staging: &Staging, tracker: &Tracker) {
    let layers = peer.contents.layers.iter().enumerate();
    let told = layers
        .filter(|(at, _)| !kept.contains_key(at))
        .map(|(_, layer)| {
            let whole = staging.complete_size(&layer.blob);
            let done = whole.unwrap_or_else(|| staging.partial_size(&layer.blob));
            LayerStatus {
                digest: layer.diff.clone(),
                done,
                total: whole.unwrap_or(layer.size),
                from: None,
                whole: whole.is_some(),
            }
        });
    tracker.layers(told.collect());
}
