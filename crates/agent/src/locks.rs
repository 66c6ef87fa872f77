//! Locks that outlast a panic, and a lock for each name.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(crate) type Lock = Arc<tokio::sync::Mutex<()>>;

/// Only the locks that are in use take memory.
#[derive(Default)]
pub(crate) struct Locks(Mutex<BTreeMap<String, Lock>>);

impl Locks {
    pub(crate) fn of(&self, name: &str) -> Lock {
        let mut all = lock(&self.0);
        all.retain(|_, lock| Arc::strong_count(lock) > 1);
        Arc::clone(all.entry(name.to_owned()).or_default())
    }
}
