//! The desired state as one node holds it: a map of versioned objects that converges on all nodes
//! without a leader.
//!
//! The version with the latest stamp is the current one on every node. A deletion is a version too,
//! and is remembered for [`TOMBSTONE_TTL_MS`]. Overwritten versions go into the object's history. A
//! version whose successor was written without knowledge of it is marked there as lost.
//!
//! Two nodes converge in three steps. They compare their [`Replica::summary`]. For the buckets that
//! differ they exchange their [`Replica::versions`]. Then they exchange the [`Replica::records`]
//! that one of them lacks according to [`Replica::compare`], and [`Replica::merge`] them.
//!
//! Methods that write wait for the disk and for other writers. Do not call them from an async task.
//! Readers wait for neither.

mod merge;
mod restamp;
mod summary;
mod unstored;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};

use parking_lot::{Mutex, MutexGuard};
use serde_json::Value;

pub use crate::record::{
    Batch, Key, MAX_BATCH_BYTES, MAX_BATCH_RECORDS, MAX_KIND_BYTES, MAX_NAME_BYTES, MAX_NOTE_BYTES,
    MAX_VALUE_BYTES, Malformed, Record, Refusal, Version, decode, encode,
};
pub use merge::{Lost, Merged};
pub use summary::Summary;

use crate::clock::{Clock, MAX_AHEAD_MS, Stamp};
use crate::id::PeerId;
use crate::record::refusal;
use crate::record::wire::{self, WireRecord};
use crate::store::{Error, Store, Stored, Write};
use summary::{Entry, Index, is_expired};

/// How long a deletion is remembered, in milliseconds: 7 days.
pub const TOMBSTONE_TTL_MS: u64 = 7 * 24 * 60 * 60 * 1000;
/// How long the history of a deleted object is kept, in milliseconds: 90 days.
pub const DELETED_HISTORY_TTL_MS: u64 = 90 * 24 * 60 * 60 * 1000;
/// After this time without contact, in milliseconds, a node may have missed deletions that the
/// others have purged.
const STALE_AFTER_MS: u64 = TOMBSTONE_TTL_MS - 60 * 60 * 1000;
/// How often the time of the last contact is written to the store, in milliseconds.
const SYNCED_SAVE_INTERVAL_MS: u64 = 10 * 60 * 1000;
/// Store key of the time of the last contact. It is local to this node.
const SYNCED_KEY: &str = "cluster/synced";
/// Store key that is set while the replica [`Replica::is_incomplete`]. It is local to this node.
const INCOMPLETE_KEY: &str = "cluster/incomplete";
/// How many overwritten versions of each object are kept, until a limit is set.
const DEFAULT_HISTORY: usize = 50;
/// How many refused versions are remembered, so that each is reported only once.
const MAX_REMEMBERED_REFUSALS: usize = 1000;

/// This node's replica of the cluster's objects.
#[derive(Debug)]
pub struct Replica {
    store: Arc<Store>,
    /// Never held during a disk access.
    inner: Mutex<Inner>,
    /// Held from the first read of a write to the update of the index, so that the index changes in
    /// the order of the transactions.
    writer: Mutex<()>,
    limits: HistoryLimits,
    /// When this node last compared its state with another one, in milliseconds since 1970. 0 if
    /// never.
    last_synced: AtomicU64,
    /// The value of `last_synced` that is in the store.
    saved_synced: AtomicU64,
    incomplete: AtomicBool,
    /// How far the time of most nodes' stores is ahead of this node's clock, in milliseconds.
    majority_ahead: AtomicU64,
    /// Whether the other nodes refuse the stamps of this one.
    is_refused: AtomicBool,
}

/// How many overwritten versions of each object are kept.
#[derive(Debug)]
struct HistoryLimits {
    default_limit: AtomicUsize,
    /// Limits that differ from the default, by kind of object.
    by_kind: Mutex<BTreeMap<String, usize>>,
}

impl HistoryLimits {
    fn of(&self, kind: &str) -> usize {
        let kinds = self.by_kind.lock();
        let own = kinds.get(kind).copied();
        own.unwrap_or_else(|| self.default_limit.load(Ordering::Relaxed))
    }

    fn set(&self, kind: &str, limit: usize) {
        self.by_kind.lock().insert(kind.to_owned(), limit);
    }
}

#[derive(Debug)]
struct Inner {
    clock: Clock,
    index: Index,
    /// Refused versions. The value is whether the refusal is permanent.
    refused: BTreeMap<(Key, Stamp), bool>,
    unstored: unstored::Unstored,
}

/// What two nodes lack of each other's objects.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Difference {
    /// Objects with a later version on the other node.
    pub want: Vec<Key>,
    /// Objects with a later version on this node.
    pub have: Vec<Key>,
}

impl Replica {
    /// Opens the replica in a store. `me` is the node that writes to it, or [`PeerId::NONE`] if it
    /// has no key yet. `now` is in milliseconds since 1970, as in all methods.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn open(store: Arc<Store>, me: PeerId, now: u64) -> Result<Self, Error> {
        let saved_synced = store.local(SYNCED_KEY)?;
        let saved_synced = saved_synced.and_then(|b| Some(u64::from_be_bytes(b.try_into().ok()?)));
        let replica = Self {
            inner: Mutex::new(Inner {
                clock: Clock::new(PeerId::NONE),
                index: Index::default(),
                refused: BTreeMap::new(),
                unstored: unstored::Unstored::default(),
            }),
            writer: Mutex::default(),
            limits: HistoryLimits {
                default_limit: AtomicUsize::new(DEFAULT_HISTORY),
                by_kind: Mutex::default(),
            },
            last_synced: AtomicU64::new(saved_synced.unwrap_or(0)),
            saved_synced: AtomicU64::new(saved_synced.unwrap_or(0)),
            incomplete: AtomicBool::new(store.local(INCOMPLETE_KEY)?.is_some()),
            majority_ahead: AtomicU64::new(0),
            is_refused: AtomicBool::new(false),
            store,
        };
        replica.load(PeerId::NONE)?;
        replica.set_node_id(me)?;
        replica.lock().index.expire(now);
        Ok(replica)
    }

    /// Sets the node's id once it has a key. Versions that were written without an author get this
    /// one, because other nodes refuse versions without an author.
    ///
    /// # Errors
    /// The store cannot be written. Nothing has changed then.
    pub fn set_node_id(&self, me: PeerId) -> Result<(), Error> {
        let _writer = self.lock_writer();
        if me == self.me() || me == PeerId::NONE {
            return Ok(());
        }
        self.store.write(|write| merge::set_author(write, me))?;
        self.load(me)
    }

    fn load(&self, me: PeerId) -> Result<(), Error> {
        let mut clock = Clock::new(me);
        let mut index = Index::default();
        clock.advance_to(self.lock().clock.last());
        clock.advance_to(self.store.clock()?);
        self.store.for_each_current(|stored| {
            let wire = &stored.wire;
            clock.advance_to(wire.stamp);
            index.insert(Key::new(wire.kind, wire.name), entry(wire));
            Ok(())
        })?;
        let mut inner = self.lock();
        (inner.clock, inner.index) = (clock, index);
        Ok(())
    }

    /// The node that writes to this replica.
    #[must_use]
    pub fn me(&self) -> PeerId {
        self.lock().clock.me()
    }

    /// The underlying store. It also holds values that are local to this node.
    #[must_use]
    pub fn store(&self) -> &Arc<Store> {
        &self.store
    }

    /// Sets how many overwritten versions of each object are kept, for kinds without a limit of
    /// their own ([`Self::set_history`]).
    pub fn set_default_history(&self, limit: usize) {
        self.limits.default_limit.store(limit, Ordering::Relaxed);
    }

    /// Sets how many overwritten versions of each object of a kind are kept.
    pub fn set_history(&self, kind: &str, limit: usize) {
        self.limits.set(kind, limit);
    }

    /// How far the newest stamp lies in the future, in milliseconds. More than 0 means that this
    /// machine's clock was set back. If it is more than [`MAX_AHEAD_MS`], other nodes refuse what
    /// is written here until [`Self::set_back`].
    #[must_use]
    pub fn ahead(&self, now: u64) -> u64 {
        self.lock().clock.last().millis.saturating_sub(now)
    }

    /// Notes how far the time of most stores is ahead of this node's clock, and whether they refuse what is written here.
    /// Nothing can be written while they do.
    pub fn set_peers(&self, majority_ahead: u64, is_refused: bool) {
        self.majority_ahead.store(majority_ahead, Ordering::Relaxed);
        self.is_refused.store(is_refused, Ordering::Relaxed);
    }

    /// The time against which the stamps of other nodes are checked. A clock that is behind must not cut the node off.
    fn latest_time(&self, clock: &Clock, now: u64) -> u64 {
        let of_majority = now + self.majority_ahead.load(Ordering::Relaxed);
        of_majority.max(clock.last().millis)
    }

    /// Number of objects, including remembered deletions.
    #[must_use]
    pub fn len(&self) -> usize {
        self.lock().index.len()
    }

    /// Whether there are no objects.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Writes a version of an object. Without a value it deletes the object. `local` is written in
    /// the same transaction, as by [`Store::set_local`]. The previous version goes into the
    /// history, up to the limit of its kind.
    ///
    /// # Errors
    /// The record is invalid, or the store cannot be written. Nothing has changed then.
    pub fn put(
        &self,
        (kind, name): (&str, &str),
        value: Option<Value>,
        (note, now): (&str, u64),

        local: Option<(&str, Option<&[u8]>)>,
    ) -> Result<Record, Error> {
        let put = vec![(Key::new(kind, name), value)];
        let mut records = self.put_each(&self.lock_writer(), put, (note, now), local)?;
        // `put_each` returns one record for each put.
        Ok(records.swap_remove(0))
    }

    /// Writes several objects in one transaction, as [`Self::put`] does: all of them or none.
    ///
    /// # Errors
    /// One of the records is invalid, or the store cannot be written. Nothing has changed then.
    pub fn put_all(
        &self,
        puts: Vec<(Key, Option<Value>)>,
        (note, now): (&str, u64),
    ) -> Result<Vec<Record>, Error> {
        self.put_each(&self.lock_writer(), puts, (note, now), None)
    }

    /// The same, if a condition holds. No other change comes between its check and the write.
    ///
    /// # Errors
    /// As [`Self::put_all`], and those of the condition.
    pub fn put_all_if(
        &self,
        puts: Vec<(Key, Option<Value>)>,
        (note, now): (&str, u64),
        holds: impl FnOnce() -> Result<bool, Error>,
    ) -> Result<Option<Vec<Record>>, Error> {
        let writer = self.lock_writer();
        let written = holds()?.then(|| self.put_each(&writer, puts, (note, now), None));
        written.transpose()
    }

    fn put_each(
        &self,
        _writer: &MutexGuard<'_, ()>,
        puts: Vec<(Key, Option<Value>)>,
        (note, now): (&str, u64),
        local: Option<(&str, Option<&[u8]>)>,
    ) -> Result<Vec<Record>, Error> {
        if self.is_refused.load(Ordering::Relaxed) {
            return Err(Error::ClockAhead);
        }
        let mut clock = self.lock().clock.clone();
        let mut all = Vec::with_capacity(puts.len());
        for (key, value) in puts {
            let record = Record {
                kind: key.kind,
                name: key.name,
                revision: 1,
                stamp: clock.tick(now),
                parent: None,
                older: Vec::new(),
                note: note.to_owned(),
                value,
            };
            let text = record.value.as_ref().map(wire::to_json);
            refusal::check(&WireRecord::new(&record, text.as_deref())).map_err(|refusal| {
                Error::Refused {
                    key: WireRecord::new(&record, None).key(),
                    refusal,
                }
            })?;
            all.push((record, text));
        }
        self.store.write(|write| {
            for (record, text) in &mut all {
                merge::replace_current(write, record)?;
                let wire = WireRecord::new(record, text.as_deref());
                write.set_current(&Stored { lost: false, wire })?;
                write.trim((&record.kind, &record.name), self.limits.of(&record.kind))?;
            }
            write.set_clock(clock.last())?;
            match local {
                Some((key, value)) => write.set_local(key, value),
                None => Ok(()),
            }
        })?;
        let mut inner = self.lock();
        inner.clock = clock;
        let each = all.into_iter().map(|(record, text)| {
            let entry = entry(&WireRecord::new(&record, text.as_deref()));
            inner.index.insert(record.key(), entry);
            record
        });
        Ok(each.collect())
    }

    /// The current version of an object, even if that is a deletion.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn get(&self, kind: &str, name: &str) -> Result<Option<Record>, Error> {
        self.store.get(kind, name)
    }

    /// The current versions of all objects of a kind, without deleted ones.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn list(&self, kind: &str) -> Result<Vec<Record>, Error> {
        self.store.list(kind)
    }

    /// The same for the objects whose names start with a prefix.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn list_prefixed(&self, kind: &str, prefix: &str) -> Result<Vec<Record>, Error> {
        self.store.list_prefixed(kind, prefix)
    }

    /// All versions of an object that this node keeps, the current one first.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn history(&self, kind: &str, name: &str) -> Result<Vec<Version>, Error> {
        self.store.history(kind, name)
    }

    /// The keys of all objects that are not deleted.
    #[must_use]
    pub fn keys(&self) -> Vec<Key> {
        self.lock().index.live().cloned().collect()
    }

    /// The keys of the objects that were deleted within [`TOMBSTONE_TTL_MS`].
    #[must_use]
    pub fn deleted_keys(&self) -> Vec<Key> {
        self.lock().index.deleted().cloned().collect()
    }

    /// Removes all objects of some kinds, and all deletions, without a trace in the map. Only for a
    /// node that is about to join a cluster: no other node has seen them.
    ///
    /// # Errors
    /// The store cannot be written. Nothing has changed then.
    pub fn forget(&self, kinds: &[&str]) -> Result<(), Error> {
        let _writer = self.lock_writer();
        let gone = self.store.write(|write| {
            let mut gone = Vec::new();
            for bytes in write.all_current()? {
                let stored = Stored::read(&bytes)?;
                let kind = stored.wire.kind;
                let name = stored.wire.name;
                if kinds.contains(&kind) || stored.wire.value.is_none() {
                    write.remove_current((kind, name))?;
                    gone.push(Key::new(kind, name));
                }
            }
            Ok(gone)
        })?;
        let mut inner = self.lock();
        gone.iter().for_each(|key| inner.index.remove(key));
        Ok(())
    }

    /// Reads one version of an object, if this node keeps it.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn version(&self, key: &Key, stamp: Stamp) -> Result<Option<Record>, Error> {
        let versions = self.store.history(&key.kind, &key.name)?;
        let mut records = versions.into_iter().map(|v| v.record);
        Ok(records.find(|r| r.stamp == stamp))
    }

    /// The stamp of an object's current version, including remembered deletions.
    #[must_use]
    pub fn newest(&self, key: &Key) -> Option<Stamp> {
        self.lock().index.get(key).map(|entry| entry.stamp)
    }

    /// A summary of the current versions, for comparison with another node.
    #[must_use]
    pub fn summary(&self, now: u64) -> Summary {
        let mut inner = self.lock();
        inner.index.expire(now);
        inner.index.summary()
    }

    /// The same, if it is available without waiting for another thread.
    pub(crate) fn try_summary(&self, now: u64) -> Option<Summary> {
        let mut inner = self.inner.try_lock()?;
        inner.index.expire(now);
        Some(inner.index.summary())
    }

    /// The current versions in some buckets of the map.
    #[must_use]
    pub fn versions(&self, buckets: &[u8], now: u64) -> Vec<(Key, Stamp)> {
        let mut inner = self.lock();
        inner.index.expire(now);
        let versions = inner.index.versions(buckets);
        versions.map(|(key, stamp)| (key.clone(), stamp)).collect()
    }

    /// Compares another node's versions in some buckets with those of this node. Versions that this
    /// node has refused, or would refuse, are not requested.
    #[must_use]
    pub fn compare(&self, theirs: &[(Key, Stamp)], buckets: &[u8], now: u64) -> Difference {
        let mut inner = self.lock();
        inner.index.expire(now);
        let mut difference = Difference::default();
        let latest = self.latest_time(&inner.clock, now);
        let theirs: BTreeMap<&Key, Stamp> = theirs.iter().map(|(k, s)| (k, *s)).collect();
        for (key, stamp) in inner.index.versions(buckets) {
            if theirs.get(key).is_none_or(|theirs| *theirs < stamp) {
                difference.have.push(key.clone());
            }
        }
        for (key, stamp) in theirs {
            let news = inner.index.get(key).is_none_or(|ours| ours.stamp < stamp);
            let refused_here = || {
                stamp.millis.saturating_sub(latest) > MAX_AHEAD_MS
                    || key.kind.len() > MAX_KIND_BYTES
                    || key.name.len() > MAX_NAME_BYTES
                    || inner.refused.get(&(key.clone(), stamp)) == Some(&true)
            };
            if news && buckets.contains(&summary::bucket(key)) && !refused_here() {
                difference.want.push(key.clone());
            }
        }
        difference
    }

    /// Reads the current versions of objects, in order, until `max_bytes` or the size of a batch is
    /// reached. Returns at least one record if there is one. Call again for the rest.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn records(&self, keys: &[Key], max_bytes: usize) -> Result<Vec<Record>, Error> {
        self.store
            .read_some(keys, max_bytes.min(MAX_BATCH_BYTES / 2))
    }

    /// Merges versions from other nodes in one transaction. Their order and repetitions do not
    /// matter.
    ///
    /// # Errors
    /// The store cannot be written. Nothing has changed then.
    pub fn merge(&self, batch: impl Into<Batch>, now: u64) -> Result<Merged, Error> {
        let _writer = self.lock_writer();
        merge::merge(self, batch.into(), now)
    }

    /// Purges deletions that are older than [`TOMBSTONE_TTL_MS`], and the history of objects that
    /// were deleted more than [`DELETED_HISTORY_TTL_MS`] ago. Returns the number of purged
    /// deletions. Call it about once an hour, because it scans the keys of the whole history.
    ///
    /// A stale node purges nothing, because the other nodes may not have heard of its deletions.
    ///
    /// # Errors
    /// The store cannot be written. Nothing has changed then.
    pub fn collect(&self, now: u64) -> Result<usize, Error> {
        if self.is_stale(now) {
            return Ok(0);
        }
        let _writer = self.lock_writer();
        let expired = {
            let mut inner = self.lock();
            inner.index.expire(now);
            inner.index.expired()
        };
        self.store.write(|write| {
            for key in &expired {
                self.archive_current(write, (&key.kind, &key.name), false)?;
            }
            write.purge_deleted_history(now.saturating_sub(DELETED_HISTORY_TTL_MS))
        })?;
        let mut inner = self.lock();
        expired.iter().for_each(|key| inner.index.remove(key));
        Ok(expired.len())
    }

    /// Moves the current version of an object into the history, without a successor.
    fn archive_current(
        &self,
        write: &mut Write<'_>,
        id: (&str, &str),
        lost: bool,
    ) -> Result<(), Error> {
        if let Some(bytes) = write.current(id)? {
            let mut stored = Stored::read(&bytes)?;
            stored.lost = lost && stored.wire.value.is_some();
            write.add_to_history(&stored)?;
            write.remove_current(id)?;
            write.trim(id, self.limits.of(id.0))?;
        }
        Ok(())
    }

    /// Notes that this node has just compared its state with another one.
    ///
    /// # Errors
    /// The store cannot be written.
    pub fn mark_synced(&self, now: u64) -> Result<(), Error> {
        if !self.try_mark_synced(now) {
            self.store.set_local(SYNCED_KEY, Some(&now.to_be_bytes()))?;
            self.saved_synced.store(now, Ordering::Relaxed);
        }
        Ok(())
    }

    /// The same without blocking. Returns false if the time is due to be stored, which only [`Self::mark_synced`] does.
    pub(crate) fn try_mark_synced(&self, now: u64) -> bool {
        self.last_synced.store(now, Ordering::Relaxed);
        let saved = self.saved_synced.load(Ordering::Relaxed);
        saved > 0 && saved.abs_diff(now) < SYNCED_SAVE_INTERVAL_MS
    }

    /// Whether this node has ever compared its state with another one.
    pub(crate) fn has_synced(&self) -> bool {
        self.last_synced.load(Ordering::Relaxed) > 0
    }

    /// Whether the store has replaced a damaged one, and still lacks the cluster's objects.
    pub fn is_incomplete(&self) -> bool {
        self.incomplete.load(Ordering::SeqCst)
    }

    pub(crate) fn set_incomplete(&self, incomplete: bool) -> Result<(), Error> {
        let value = incomplete.then_some(&b"yes"[..]);
        self.store.set_local(INCOMPLETE_KEY, value)?;
        self.incomplete.store(incomplete, Ordering::SeqCst);
        Ok(())
    }

    /// Whether this node had no contact for so long that the others may have purged deletions it
    /// has not heard of. A node that never had contact is not stale. This method never blocks.
    #[must_use]
    pub fn is_stale(&self, now: u64) -> bool {
        let synced = self.last_synced.load(Ordering::Relaxed);
        synced > 0 && now.saturating_sub(synced) > STALE_AFTER_MS
    }

    /// Archives this node's state: moves all current versions into the history, so that the node
    /// takes over the state of the others. Deletions that it missed thus stay in effect. Objects of
    /// the kinds in `except` stay current. Returns the objects that were not deleted before.
    ///
    /// Call it before the first comparison if this node [`Replica::is_stale`] and its peer is
    /// *not*. If both are stale, because all nodes were off or there are only these two, nobody has
    /// purged a deletion, and they simply merge. Until the next merge the map is empty although
    /// nothing was deleted. Only a version without a value means that an object was deleted.
    ///
    /// Limitation: if a cluster is partitioned for longer than [`TOMBSTONE_TTL_MS`], neither side
    /// is stale, because its nodes had contact with each other. An object that one side deleted
    /// early in that time may come back from the other side.
    ///
    /// # Errors
    /// The store cannot be written. Nothing has changed then.
    pub fn archive_state(&self, except: &[&str], now: u64) -> Result<Vec<Key>, Error> {
        let _writer = self.lock_writer();
        self.archive(except, now)
    }

    /// Calls [`Replica::archive_state`] if this node [`Replica::is_stale`]. If several tasks call
    /// it at once, only one archives the state.
    ///
    /// # Errors
    /// The store cannot be written. Nothing has changed then.
    pub fn archive_state_if_stale(
        &self,
        except: &[&str],
        now: u64,
    ) -> Result<Option<Vec<Key>>, Error> {
        let _writer = self.lock_writer();
        let stale = self.is_stale(now);
        stale.then(|| self.archive(except, now)).transpose()
    }

    fn archive(&self, except: &[&str], now: u64) -> Result<Vec<Key>, Error> {
        let mut kept = Vec::new();
        let archived = self.store.write(|write| {
            kept.clear();
            let mut archived = Vec::new();
            for bytes in write.all_current()? {
                let stored = Stored::read(&bytes)?;
                let kind = stored.wire.kind;
                let name = stored.wire.name;
                if except.contains(&kind) {
                    kept.push((Key::new(kind, name), entry(&stored.wire)));
                    continue;
                }
                self.archive_current(write, (kind, name), true)?;
                if stored.wire.value.is_some() {
                    archived.push(Key::new(kind, name));
                }
            }
            write.set_local(SYNCED_KEY, Some(&now.to_be_bytes()))?;
            Ok(archived)
        })?;
        let mut inner = self.lock();
        inner.index = Index::default();
        kept.into_iter()
            .for_each(|(key, entry)| inner.index.insert(key, entry));
        self.saved_synced.store(now, Ordering::Relaxed);
        self.last_synced.store(now, Ordering::Relaxed);
        Ok(archived)
    }

    fn lock_writer(&self) -> MutexGuard<'_, ()> {
        self.writer.lock()
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }
}

fn entry(wire: &WireRecord<'_>) -> Entry {
    Entry {
        stamp: wire.stamp,
        deleted: wire.value.is_none(),
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    #[test]
    fn readers_do_not_wait_for_a_write() {
        let store = Arc::new(Store::in_memory().unwrap());
        let replica = Replica::open(Arc::clone(&store), PeerId([1; 32]), 1).unwrap();
        let put = |name| {
            let value = Some(Value::Null);
            replica.put(("stack", name), value, ("up", 1), None)
        };
        put("old").unwrap();
        let (read, received) = mpsc::channel();
        let keys = std::thread::scope(|scope| {
            // This transaction stands for a slow flush: the other write cannot end before it does.
            store.write(|_| {
                scope.spawn(|| put("new").unwrap());
                while replica.writer.try_lock().is_some() {
                    std::thread::yield_now();
                }
                scope.spawn(|| read.send(replica.keys()).unwrap());
                Ok(received.recv_timeout(Duration::from_secs(60)))
            })
        });
        assert_eq!(keys.unwrap().unwrap(), [Key::new("stack", "old")]);
        assert_eq!(replica.len(), 2);
    }
}
