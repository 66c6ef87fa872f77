//! Serves images to other nodes.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::OnceCell;
use tokio::time::timeout;
use wharfie_spawn::spawn_blocking;

use super::export::Exporter;
use super::outbox::{Outbox, Piece};
use super::store::{Storage, Store};
use super::wire::{self, Answer, Part, Request};
use super::{Contents, Digest};
use crate::{Engine, Error};

/// Interval of messages that keep the connection alive while there is nothing else to send.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// Timeout for receiving the request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for sending data. An archive is not kept open for a receiver that no longer reads.
const SEND_TIMEOUT: Duration = Duration::from_secs(60);
/// Number of images whose contents are cached.
const MAX_CACHED_IMAGES: usize = 64;

/// Serves the images of an Engine to other nodes. Clones share a cache.
#[derive(Debug, Clone)]
pub struct Server {
    engine: Engine,
    exporter: Exporter,
    storage: Arc<OnceCell<Storage>>,
    /// Images by id. The contents of some can only be determined by reading a whole archive.
    cache: Arc<Mutex<BTreeMap<Digest, KnownImage>>>,
}

#[derive(Debug, Clone)]
struct KnownImage {
    contents: Contents,
    /// Where its files can be read. Without that, it is exported.
    store: Option<Store>,
}

impl Server {
    /// Serves this Engine's images.
    #[must_use]
    pub fn new(engine: Engine) -> Self {
        Self {
            exporter: Exporter::new(engine.clone()),
            engine,
            storage: Arc::default(),
            cache: Arc::default(),
        }
    }

    /// Answers the single request of a stream. Errors of the image or the Engine are sent to the
    /// other side.
    ///
    /// # Errors
    /// The connection failed, or the other side did not send a valid request.
    pub async fn serve<S>(&self, mut stream: S) -> io::Result<()>
    where
        S: AsyncRead + AsyncWrite + Send + Unpin,
    {
        wire::send_greeting(&mut stream).await?;
        let request = timeout(REQUEST_TIMEOUT, async {
            wire::expect_greeting(&mut stream).await?;
            wire::receive_message::<Request>(&mut stream).await
        });
        let answer = match request.await.map_err(|_| io::ErrorKind::TimedOut)?? {
            Request::Describe { image } => {
                let work = self.describe(&image);
                with_keepalive(&mut stream, work)
                    .await?
                    .map(|known| Answer::Contents(known.contents))
            }
            Request::Send { image, parts } => self.send(&mut stream, &image, parts).await?,
        };
        let answer = answer.unwrap_or_else(|e| match e {
            e if e.is_not_found() => Answer::Missing,
            e => Answer::Failed {
                reason: e.to_string(),
            },
        });
        wire::send_message(&mut stream, &answer).await?;
        tokio::io::AsyncWriteExt::shutdown(&mut stream).await
    }

    /// Describes an image by its name or id.
    async fn describe(&self, image: &str) -> Result<KnownImage, Error> {
        let Some(here) = self.engine.local_image(image).await? else {
            return Err(Error::Refused {
                context: format!("cannot send {image}"),
                message: "there is no such image".to_owned(),
                status: 404,
            });
        };
        if let Some(known) = self.cache.lock().get(&here.id) {
            return Ok(known.clone());
        }
        let storage = self
            .storage
            .get_or_try_init(|| Storage::of(&self.engine))
            .await?;
        let store = storage.files.clone();
        let copy = here.clone();
        let stored = spawn_blocking(move || {
            let contents = store.as_ref()?.describe(&copy).ok()?;
            Some(KnownImage { contents, store })
        });
        let known = match stored.await {
            Ok(Some(known)) => known,
            _ => KnownImage {
                contents: self
                    .exporter
                    .describe(here, storage.uses_containerd)
                    .await?,
                store: None,
            },
        };
        let mut cache = self.cache.lock();
        if cache.len() >= MAX_CACHED_IMAGES {
            cache.pop_first();
        }
        cache.insert(known.contents.id.clone(), known.clone());
        Ok(known)
    }

    /// Reads the requested files of an image.
    async fn read_files(&self, image: &str, parts: Vec<Part>, to: Outbox) -> Result<(), Error> {
        let cached = Digest::parse(image).and_then(|id| self.cache.lock().get(&id).cloned());
        let KnownImage { contents, store } = match cached {
            Some(known) if known.store.is_some() => known,
            _ => self.describe(image).await?,
        };
        let requested = parts
            .into_iter()
            .map(|part| (part.digest, part.from))
            .collect();
        let Some(store) = store else {
            return self.exporter.send(&contents, requested, &to).await;
        };
        let id = contents.id.clone();
        let copied = spawn_blocking(move || {
            requested
                .into_iter()
                .try_for_each(|(digest, from): (Digest, u64)| {
                    let mut data = to.data();
                    store.copy(
                        &contents,
                        (&digest, from),
                        &|size| to.announce(&digest, size, from),
                        &mut data,
                    )?;
                    data.flush()
                })
        });
        let copied = copied.await.unwrap_or_else(|e| Err(io::Error::other(e)));
        copied.map_err(|e| {
            // The receiver asks again, and then gets the rest from an export.
            if let Some(known) = self.cache.lock().get_mut(&id) {
                known.store = None;
            }
            Error::Local(format!("cannot read image {id}: {e}"))
        })
    }

    /// Sends parts of an image, and returns the final message.
    async fn send<S>(
        &self,
        stream: &mut S,
        image: &str,
        parts: Vec<Part>,
    ) -> io::Result<Result<Answer, Error>>
    where
        S: AsyncWrite + Send + Unpin,
    {
        let (outbox, mut pieces) = Outbox::new();
        let reading = async { Ok(self.read_files(image, parts, outbox).await) };
        let writing = async {
            while let Some(piece) = with_keepalive(stream, pieces.recv()).await? {
                match piece {
                    Piece::Message(message) => wire::send_message(stream, &message).await?,
                    Piece::Data(data) => {
                        timeout(SEND_TIMEOUT, wire::send_data(stream, &data)).await??
                    }
                }
            }
            Ok::<_, io::Error>(())
        };
        let (read, ()) = tokio::try_join!(reading, writing)?;
        Ok(read.map(|()| Answer::Done))
    }
}

/// Sends messages that keep the connection alive until the work is done.
async fn with_keepalive<T>(
    stream: &mut (impl AsyncWrite + Unpin),
    work: impl Future<Output = T>,
) -> io::Result<T> {
    let mut work = std::pin::pin!(work);
    loop {
        match timeout(KEEPALIVE_INTERVAL, &mut work).await {
            Ok(done) => return Ok(done),
            Err(_) => wire::send_message(stream, &Answer::Working).await?,
        }
    }
}
