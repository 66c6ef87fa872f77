//! What the declaration of a kind says, and typed access to its objects.

use std::any::Any;
use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::sync::Arc;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use wharfie_cluster::{Error, Key, Lost, Record, Replica};

/// An object to write. One without a value is deleted.
pub(crate) type Put = (Key, Option<Value>);

/// The parsed objects of one kind, by name, as they were at one moment.
pub(crate) type Objects<T> = Arc<BTreeMap<String, T>>;

/// The [`Objects`] of any kind.
pub(crate) type AnyObjects = Arc<dyn Any + Send + Sync>;

/// Parses the objects of the kind with a name. `None` if they equal the known ones.
pub(crate) type Reread =
    fn(&Replica, &'static str, &AnyObjects) -> Result<Option<AnyObjects>, Error>;

/// How the agent treats the objects of a kind. Nothing has a default, so a new kind has to answer every question.
#[derive(Debug)]
pub(crate) struct KindRules {
    /// The name in the store, on the wire and in backups. It never changes.
    pub(crate) name: &'static str,
    pub(crate) history: History,
    pub(crate) backup: Backup,
    pub(crate) owner: Owner,
    pub(crate) conflict: OnConflict,
    pub(crate) cache: Cache,
    /// Set for kinds with a [`Cache::Snapshot`].
    pub(crate) reread: Option<Reread>,
    /// The loops that a change on another node concerns, by the name of the object.
    pub(crate) wakes: fn(&str) -> Wakes,
}

/// How many overwritten versions of an object are kept.
#[derive(Debug, Clone, Copy)]
pub(crate) enum History {
    Versions(usize),
    /// As many as the setting `history` says.
    Configured,
}

/// Which objects `wharfie backup` contains.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Backup {
    All,
    /// Those whose value passes a test.
    Only(fn(&Value) -> bool),
    /// All, as a part of other objects: a restore replaces them without asking, and does not list them.
    Unlisted,
    /// None: agents decide them again, or they name nodes that may be gone.
    Nothing,
}

/// The side that keeps an object when a node is removed from its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Owner {
    /// The node, which brings it into the next cluster.
    Node,
    /// The node whose id is in this field of the value. Every node, if the field is empty.
    NodeIn(&'static str),
    /// The cluster: the node deletes it at once.
    Cluster,
    /// The cluster, but it stays in force on the node until that joins another one.
    ClusterUntilJoin,
}

/// What happens when a concurrent edit overwrites another one.
#[derive(Debug, Clone, Copy)]
pub(crate) enum OnConflict {
    /// The agent reports the overwritten edit, unless it has the same value as the winner.
    Warn,
    /// The same, but values also count as the same if they pass a test.
    WarnUnless(fn(&Value, &Value) -> bool),
    /// Agents merge the versions, or decide again.
    Ignore,
}

impl OnConflict {
    /// Whether the agent reports an overwritten edit. It does if the history lacks one of the two versions.
    pub(crate) fn warns(self, replica: &Replica, lost: &Lost) -> Result<bool, Error> {
        let is_equivalent = match self {
            Self::Ignore => return Ok(false),
            Self::Warn => |_: &Value, _: &Value| false,
            Self::WarnUnless(test) => test,
        };
        let history = replica.history(&lost.key.kind, &lost.key.name)?;
        let value_at = |stamp| {
            let version = history.iter().find(|v| v.record.stamp == stamp)?;
            Some(version.record.value.as_ref())
        };
        let is_same = |(a, b): (Option<&Value>, Option<&Value>)| {
            a == b || a.zip(b).is_some_and(|(a, b)| is_equivalent(a, b))
        };
        let values = value_at(lost.stamp).zip(value_at(lost.winner));
        Ok(!values.is_some_and(is_same))
    }
}

/// Which part of the parsed state is read again after a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cache {
    /// None: readers use the store, or keep their own copy.
    Uncached,
    /// The changed objects of networks. Most changes are of these kinds.
    Networks,
    /// All of it.
    Whole,
    /// All of it, and the cache has the kind's [`Objects`].
    Snapshot,
}

/// The loops that have to look at a changed object.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Wakes {
    Nobody,
    /// This stack, which reads its desired state again.
    Stack(String),
    /// This stack, which checks its placement and its tasks.
    Placement(String),
    /// The stacks on this network, whose containers may have to be recreated.
    Network(String),
    /// The stacks that use this network or volume, which check their placement and their tasks.
    UsersOf(String),
    AllPlacements,
    /// The secrets, and the services that restart when one changes.
    Secrets,
    Job(String),
}

/// A kind of replicated objects, whose values are `T`. The cache has a snapshot of it if `IS_CACHED`.
pub(crate) struct ObjectKind<T, const IS_CACHED: bool = false> {
    pub(crate) name: &'static str,
    value: PhantomData<fn() -> T>,
}

impl<T, const IS_CACHED: bool> ObjectKind<T, IS_CACHED> {
    pub(super) const fn new(name: &'static str) -> Self {
        Self {
            name,
            value: PhantomData,
        }
    }

    pub(crate) fn key(&self, name: impl Into<String>) -> Key {
        Key::new(self.name, name)
    }

    pub(crate) fn delete(&self, name: impl Into<String>) -> Put {
        (self.key(name), None)
    }
}

impl<T: Serialize, const IS_CACHED: bool> ObjectKind<T, IS_CACHED> {
    pub(crate) fn put(&self, name: impl Into<String>, value: &T) -> Put {
        self.put_or_delete(name, Some(value))
    }

    pub(crate) fn put_or_delete(&self, name: impl Into<String>, value: Option<&T>) -> Put {
        (self.key(name), value.map(|value| json!(value)))
    }
}

impl<T: DeserializeOwned, const IS_CACHED: bool> ObjectKind<T, IS_CACHED> {
    /// An object. `None` if there is none, or if it cannot be parsed: a newer version wrote it, or it is damaged.
    pub(crate) fn get(&self, replica: &Replica, name: &str) -> Result<Option<T>, Error> {
        Ok(replica.get(self.name, name)?.and_then(parse))
    }

    /// All objects with their names, without those that cannot be parsed.
    pub(crate) fn all(&self, replica: &Replica) -> Result<Vec<(String, T)>, Error> {
        let records = replica.list(self.name)?.into_iter();
        let parsed = records.filter_map(|mut record| {
            let name = std::mem::take(&mut record.name);
            Some((name, parse(record)?))
        });
        Ok(parsed.collect())
    }
}

pub(super) fn reread<T: DeserializeOwned + PartialEq + Send + Sync + 'static>(
    replica: &Replica,
    kind: &'static str,
    known: &AnyObjects,
) -> Result<Option<AnyObjects>, Error> {
    let mut objects = BTreeMap::new();
    objects.extend(ObjectKind::<T>::new(kind).all(replica)?);
    let has_changed = known.downcast_ref() != Some(&objects);
    Ok(has_changed.then(|| Arc::new(objects) as AnyObjects))
}

/// The value of a record. `None` if it was deleted, or cannot be parsed.
fn parse<T: DeserializeOwned>(record: Record) -> Option<T> {
    serde_json::from_value(record.value?).ok()
}
