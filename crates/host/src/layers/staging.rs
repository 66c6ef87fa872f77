//! Stores the layers of incomplete images. Each image has a directory, and each layer a file. The
//! file's name ends with `.part` until the digest is verified.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use super::Digest;
use super::digest::Hasher;

/// Time after which the files of an incomplete transfer are removed.
const MAX_AGE: Duration = Duration::from_secs(7 * 24 * 3600);
/// Largest total size in bytes of incomplete transfers.
const MAX_LEFTOVER_BYTES: u64 = 20 << 30;

/// The staging directory of an image. Clones refer to the same directory.
#[derive(Debug, Clone)]
pub(super) struct Staging {
    dir: PathBuf,
}

impl Staging {
    /// Opens the directory for an image, and creates it if necessary.
    pub(super) fn open(root: &Path, image: &Digest) -> io::Result<Self> {
        let dir = root.join(image.hex());
        fs::create_dir_all(&dir)?;
        Ok(Self { dir })
    }

    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Path of a complete layer.
    pub(super) fn file(&self, digest: &Digest) -> PathBuf {
        self.dir.join(digest.hex())
    }

    fn part(&self, digest: &Digest) -> PathBuf {
        self.dir.join(format!("{}.part", digest.hex()))
    }

    /// Size of a complete layer in bytes; `None` if it is not complete.
    pub(super) fn complete_size(&self, digest: &Digest) -> Option<u64> {
        fs::metadata(self.file(digest)).ok().map(|m| m.len())
    }

    /// Number of bytes that are present of an incomplete layer.
    pub(super) fn partial_size(&self, digest: &Digest) -> u64 {
        fs::metadata(self.part(digest)).map_or(0, |m| m.len())
    }

    /// Free disk space in bytes.
    pub(super) fn free_bytes(&self) -> io::Result<u64> {
        let stat = rustix::fs::statvfs(&self.dir)?;
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
    }

    /// Removes everything.
    pub(super) fn remove(&self) -> io::Result<()> {
        fs::remove_dir_all(&self.dir)
    }

    /// Opens a layer for writing from byte `from` on. This blocks the thread, because it reads the
    /// existing data.
    pub(super) fn writer(&self, digest: &Digest, from: u64) -> io::Result<Writer> {
        let path = self.part(digest);
        let mut file = File::options()
            .create(true)
            .read(true)
            .write(true)
            .truncate(false)
            .open(&path)?;
        if file.metadata()?.len() < from {
            return Err(io::Error::other("the data received earlier is gone"));
        }
        file.set_len(from)?;
        let mut hasher = Hasher::default();
        let mut buffer = vec![0; 256 << 10];
        file.seek(SeekFrom::Start(0))?;
        loop {
            match file.read(&mut buffer)? {
                0 => break,
                count => hasher.update(&buffer[..count]),
            }
        }
        Ok(Writer {
            file,
            hasher,
            path,
            whole: self.file(digest),
            digest: digest.clone(),
        })
    }
}

/// Writes a layer.
pub(super) struct Writer {
    file: File,
    hasher: Hasher,
    path: PathBuf,
    whole: PathBuf,
    digest: Digest,
}

impl Writer {
    /// Adds bytes.
    pub(super) fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all(bytes)?;
        self.hasher.update(bytes);
        Ok(())
    }

    /// Completes a layer. If the data does not match the digest, the file is removed and the result
    /// is false. The file is not synced to disk: the Engine verifies the digest again, and a file
    /// that it refuses is discarded.
    pub(super) fn finish(self) -> io::Result<bool> {
        if self.hasher.finish() != self.digest {
            fs::remove_file(&self.path)?;
            return Ok(false);
        }
        fs::rename(&self.path, &self.whole)?;
        Ok(true)
    }
}

/// Removes the files of old transfers, and then the oldest ones while all of them take too much
/// space. Transfers in use are kept. What cannot be removed is left to the next cleanup.
pub(super) fn remove_leftovers(root: &Path, in_use: &[Digest], now: SystemTime) {
    remove_leftovers_above(root, in_use, now, MAX_LEFTOVER_BYTES);
}

fn remove_leftovers_above(root: &Path, in_use: &[Digest], now: SystemTime, most: u64) {
    let Ok(entries) = fs::read_dir(root) else {
        return;
    };
    let mut kept = Vec::new();
    for entry in entries.flatten() {
        let image = entry.file_name().to_str().and_then(Digest::from_hex);
        // Keep everything that is not a staging directory.
        let Some(image) = image.filter(|i| !in_use.contains(i)) else {
            continue;
        };
        let (size, changed) = directory_usage(&entry.path());
        if now.duration_since(changed).is_ok_and(|age| age > MAX_AGE) {
            let _ = fs::remove_dir_all(entry.path());
        } else {
            kept.push((changed, size, image));
        }
    }
    kept.sort();
    let mut all: u64 = kept.iter().map(|(_, size, _)| size).sum();
    for (_, size, image) in kept {
        if all <= most {
            break;
        }
        let _ = fs::remove_dir_all(root.join(image.hex()));
        all -= size;
    }
}

/// Size of a directory in bytes, and the time of its last change.
fn directory_usage(dir: &Path) -> (u64, SystemTime) {
    let files = fs::read_dir(dir).into_iter().flatten().flatten();
    let facts = files.filter_map(|file| file.metadata().ok());
    let own = fs::metadata(dir).and_then(|m| m.modified());
    let begin = (0, own.unwrap_or(SystemTime::UNIX_EPOCH));
    facts.fold(begin, |(size, changed), file| {
        let time = file.modified().unwrap_or(SystemTime::UNIX_EPOCH);
        (size + file.len(), changed.max(time))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layers::tests::Scratch;

    #[test]
    fn a_layer_is_written_in_two_steps() {
        let scratch = Scratch::new("goes");
        let (image, layer) = (Digest::of("image"), Digest::of("hello world"));
        let staging = Staging::open(&scratch.0, &image).unwrap();
        staging
            .writer(&layer, 0)
            .unwrap()
            .write(b"hello, and more")
            .unwrap();
        assert_eq!(staging.partial_size(&layer), 15);
        // The other side may continue from an earlier byte.
        let mut writer = staging.writer(&layer, 5).unwrap();
        writer.write(b" world").unwrap();
        assert_eq!(staging.complete_size(&layer), None);
        assert!(writer.finish().unwrap());
        assert_eq!(
            (staging.complete_size(&layer), staging.partial_size(&layer)),
            (Some(11), 0)
        );
        assert!(staging.writer(&Digest::of("other"), 5).is_err());
        staging.remove().unwrap();
        assert_eq!(staging.complete_size(&layer), None);
    }

    #[test]
    fn data_with_a_wrong_digest_is_removed() {
        let scratch = Scratch::new("wrong");
        let staging = Staging::open(&scratch.0, &Digest::of("image")).unwrap();
        let layer = Digest::of("right");
        let mut writer = staging.writer(&layer, 0).unwrap();
        writer.write(b"wrong").unwrap();
        assert!(!writer.finish().unwrap());
        assert_eq!(
            (staging.complete_size(&layer), staging.partial_size(&layer)),
            (None, 0)
        );
    }

    #[test]
    fn leftovers_are_removed_by_age_and_by_size() {
        let scratch = Scratch::new("sweep");
        let now = SystemTime::now();
        let image = |name: &str, days: u64| {
            let id = Digest::of(name);
            let staging = Staging::open(&scratch.0, &id).unwrap();
            let mut writer = staging.writer(&Digest::of("x"), 0).unwrap();
            writer.write(&[0; 10]).unwrap();
            let then = now - Duration::from_secs(days * 24 * 3600);
            writer.file.set_modified(then).unwrap();
            File::open(staging.dir())
                .unwrap()
                .set_modified(then)
                .unwrap();
            id
        };
        let there = |id: &Digest| scratch.0.join(id.hex()).exists();
        let (old, used, older, newer) =
            (image("a", 8), image("b", 9), image("c", 2), image("d", 1));
        fs::create_dir(scratch.0.join("not-ours")).unwrap();
        remove_leftovers(&scratch.0, std::slice::from_ref(&used), now);
        assert_eq!(
            [&old, &used, &older, &newer].map(there),
            [false, true, true, true]
        );
        remove_leftovers_above(&scratch.0, std::slice::from_ref(&used), now, 10);
        assert_eq!([&used, &older, &newer].map(there), [true, false, true]);
        assert!(scratch.0.join("not-ours").exists());
    }
}
