//! The inputs and outputs of the controller.

use serde::{Deserialize, Serialize};
use wharfie_time::Millis;

use crate::NodeId;
use crate::data::lease::{Holder, Request, Tally};
use crate::data::{Succession, Term};

/// A node's stored record of its part in a lineage.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    /// Whether the volumes on this node are the data of the lineage.
    pub has_data: bool,
    /// The primary's side of the vote.
    pub holder: Holder,
    /// The boot of this host in which no other node can take over without a command.
    pub held_in_boot: Option<String>,
    /// The epoch in which this node has handed all of the data to another one.
    pub handed_over: Option<u64>,
}

/// A node's role for a data set.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// Another node is the primary. This one votes, and may have a copy.
    Standby,
    /// The node is the primary, and has to put its copy in place.
    Installing,
    /// Its containers reach the network until this time.
    Leased {
        /// The end of their timers.
        until: Millis,
    },
    /// Only a command lets another node take over, so its containers need no timers.
    Held,
    /// The node is the primary, but no majority confirms that. Its containers are cut off.
    Fenced,
    /// Another node has taken over. This one has to end its containers, and put its data aside.
    SteppingDown,
}

/// The state of a node and its cluster.
#[derive(Debug, Clone)]
pub struct FailoverFacts {
    /// The latest term that the node knows.
    pub term: Term,
    /// Number of members.
    pub members: usize,
    /// Number of the other members that answer, and whose agents are not stopping. Only the primary needs it.
    pub others_up: usize,
    /// Whether the set has `failover: auto`.
    pub wants_failover: bool,
    /// Whether the agent is stopping.
    pub is_closing: bool,
    /// Number of the set's containers that are starting.
    pub starting: usize,
    /// Whether the node's Engine does not answer, and no container mounts the data any more.
    pub is_engine_lost: bool,
    /// Whether the primary answers, and this node's own voter has a lease or a hold for it.
    pub is_primary_confirmed: bool,
    /// Which standby would take over.
    pub succession: Succession,
}

/// The containers of a set, as far as the Engine knows them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Listing {
    /// All that run are known.
    Complete,
    /// The Engine does not answer.
    Silent,
    /// The Engine does not answer, and the kernel shows that no container mounts the data.
    Gone,
    /// One cannot be cut off.
    Unfenceable,
}

/// Something that has happened.
#[derive(Debug, Clone)]
pub enum Event {
    /// [`Step::wake_at`] has come, or the facts have changed.
    Tick,
    /// This node begins a lineage with its data, of which there is no copy yet.
    LineageBegins,
    /// The set has to be held: a container is about to start, the agent stops, or the copies end.
    HoldNeeded,
    /// The node with this id has all writes, and the containers are stopped.
    HandOver(NodeId),
    /// A command makes this node the primary: with its copy of this instant, or with its own data.
    Promote(Option<Millis>),
    /// After [`Action::VerifyCopy`]: the copy is whole, and shows this instant.
    CopyVerified(Millis),
    /// A copy has been put in place, or the node has found the data on its disk.
    Installed,
    /// The containers of a former primary have ended, and its data is put aside.
    SteppedDown,
    /// The answer to [`Action::Ask`].
    Tally(Tally),
    /// The answer to [`Action::FindContainers`].
    Containers(Listing),
    /// The answer to [`Action::StartTimers`]: whether all run.
    TimersStarted(bool),
    /// The answer to [`Action::Wait`].
    Waited,
}

/// Something to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Write this to the disk.
    Save(Record),
    /// Find the network namespaces of the set's containers.
    FindContainers,
    /// Start a timer in each of them.
    StartTimers {
        /// Whether packets pass from now until it runs out. Otherwise they pass as before, or not at all if there was no fence.
        follows: bool,
    },
    /// Let packets pass until the last timers run out.
    FollowTimers,
    /// Let all packets pass.
    RemoveFences,
    /// Ask all members.
    Ask(Request),
    /// Wait for so long.
    Wait(Millis),
    /// Write the term after the current one.
    WriteTerm {
        /// Its epoch.
        epoch: u64,
        /// Id of its primary.
        node: NodeId,
        /// Why it begins.
        cause: TermCause,
    },
    /// Compare the copy with its hashes, and keep it from changing until [`Event::CopyVerified`] has its result.
    VerifyCopy,
}

/// Why a term begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TermCause {
    /// The primary stays, and wins back the voters of a takeover that has failed.
    Lease,
    /// [`Event::HandOver`].
    Move,
    /// A standby takes over by itself, with a copy of this instant.
    Failover(Millis),
    /// [`Event::Promote`].
    Promotion {
        /// The instant of the copy, unless the node was the primary already.
        taken: Option<Millis>,
        /// Whether no other node can still write.
        is_fenced: bool,
    },
}

/// Why something was not done.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    /// Too few members agree.
    NoMajority {
        /// Those that do.
        agreeing: usize,
        /// All members.
        voters: usize,
    },
    /// A container cannot be cut off, so the set is held.
    Unfenceable,
    /// The primary has lost its Engine, and lets a standby take over.
    EngineLost,
    /// Another node is the primary by now.
    Superseded,
}

/// The reaction to an event.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Step {
    /// The actions to perform. Without a result, the last one has an answer.
    pub actions: Vec<Action>,
    /// How the work on the first event has ended, once the actions are done.
    pub result: Option<Result<(), Refusal>>,
    /// When the next [`Event::Tick`] is due. Only the end of a tick says so.
    pub wake_at: Option<Millis>,
}
