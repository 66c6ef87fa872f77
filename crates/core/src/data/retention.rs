//! Which snapshots a node removes.

use serde::{Deserialize, Serialize};
use wharfie_time::Millis;

/// A younger snapshot is not removed to make room: somebody is probably about to use it.
const MIN_AGE_MS: Millis = 3_600_000;

/// Why a snapshot exists.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Cause {
    /// `wharfie volume snapshot`.
    #[default]
    Manual,
    /// A restore or a promotion has replaced this content.
    Replaced,
    /// The node was the primary until another one took over. No other node has the last writes.
    Unreplicated,
    /// The data was moved to another node.
    Moved,
    /// A standby copy whose volume is no longer copied.
    Standby,
    /// An automatic update was about to replace the image of a service.
    Update,
    /// `snapshots.schedule`.
    Scheduled,
}

impl Cause {
    /// The word for it.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Manual => "manual",
            Self::Replaced => "replaced",
            Self::Unreplicated => "unreplicated",
            Self::Moved => "moved",
            Self::Standby => "standby",
            Self::Update => "update",
            Self::Scheduled => "scheduled",
        }
    }
}

/// The description of a snapshot. The limits are those of its set when it was taken.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Snapshot {
    /// Unique on its node.
    pub id: String,
    /// Name of the stack.
    pub stack: String,
    /// Its volumes and paths.
    pub members: Vec<String>,
    /// The instant that it shows.
    pub taken: Millis,
    /// Why it exists.
    pub cause: Cause,
    /// Size of its files, if that is known.
    pub bytes: Option<u64>,
    /// When it is removed.
    pub expires: Millis,
    /// How many snapshots of its set are kept.
    pub keep: usize,
}

/// The snapshots that are too old, or of which their set has too many. Each cause is counted apart, so that restores do not
/// push out the user's snapshots. Unreplicated data goes by age alone.
#[must_use]
pub fn expired(all: &[Snapshot], now: Millis) -> Vec<&Snapshot> {
    let is_surplus = |snapshot: &Snapshot| {
        let of_set = all
            .iter()
            .filter(|other| (&other.stack, &other.members) == (&snapshot.stack, &snapshot.members));
        let newer: Vec<_> = of_set
            .filter(|other| other.cause == snapshot.cause)
            .filter(|other| (other.taken, &other.id) > (snapshot.taken, &snapshot.id))
            .collect();
        let latest = newer.iter().max_by_key(|other| other.taken);
        snapshot.cause != Cause::Unreplicated
            && latest.is_some_and(|latest| newer.len() >= latest.keep)
    };
    all.iter()
        .filter(|snapshot| now > snapshot.expires || is_surplus(snapshot))
        .collect()
}

/// The snapshot that goes next while the disk is too full.
#[must_use]
pub fn next_for_space(all: &[Snapshot], now: Millis) -> Option<&Snapshot> {
    let dispensable = all
        .iter()
        .filter(|s| s.cause != Cause::Unreplicated && now - s.taken > MIN_AGE_MS);
    dispensable.min_by_key(|snapshot| snapshot.taken)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn snapshot(id: &str, volume: &str, hour: Millis, cause: Cause) -> Snapshot {
        Snapshot {
            id: id.to_owned(),
            members: vec![volume.to_owned()],
            taken: hour * MIN_AGE_MS,
            expires: (hour + 10) * MIN_AGE_MS,
            keep: 2,
            cause,
            ..Snapshot::default()
        }
    }

    #[test]
    fn unreplicated_data_goes_by_age_alone() {
        let all = [
            snapshot("lost", "a", 0, Cause::Unreplicated),
            snapshot("other", "b", 1, Cause::Manual),
            snapshot("first", "a", 2, Cause::Manual),
            snapshot("second", "a", 3, Cause::Replaced),
            snapshot("third", "a", 4, Cause::Manual),
            snapshot("fourth", "a", 5, Cause::Manual),
            snapshot("fifth", "a", 5, Cause::Replaced),
        ];
        let gone = |hour: Millis| {
            expired(&all, hour * MIN_AGE_MS)
                .iter()
                .map(|s| s.id.as_str())
                .collect::<Vec<_>>()
        };
        assert_eq!(gone(5), ["first"]);
        assert_eq!(gone(11), ["lost", "first"]);
        let for_space =
            |hour: Millis| next_for_space(&all, hour * MIN_AGE_MS).map(|s| s.id.as_str());
        assert_eq!([for_space(2), for_space(3)], [None, Some("other")]);
    }
}
