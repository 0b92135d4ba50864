//! Defines the events that the state machine reports to its driver.

use crate::member::Founder;
use core::net::SocketAddr;
use serde::Serialize;
use std::sync::Arc;

/// Something that happened to this node. Each event is reported once, in order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub enum Event {
    /// There is another `timeline()`.
    TimelineChanged,
    /// Others hold the targets of this node now: it stops scraping at once. It goes on under the
    /// new incarnation, and joins as if it had just started.
    Died {
        /// What ended the old incarnation.
        reason: Death,
        /// The new one, to be stored and to be told to the failure detector.
        incarnation: u64,
    },
    /// The incarnation rose without a death; to be stored and told to the failure detector.
    IncarnationRaised(u64),
    /// This node founded a cluster, because nobody answered.
    Founded(Founder),
    /// This node joined an existing cluster.
    Joined(Founder),
    /// The entry of the former incarnation of this node still held: this one goes on with it.
    Resumed {
        /// The former incarnation.
        former: u64,
    },
    /// Whether the node has lost its quorum. It then keeps its targets and takes over no others.
    Isolated(bool),
    /// The process was paused for so long that others may own its targets. It scrapes nothing
    /// until `GoOn`.
    StoodStill {
        /// How late the clock tick was.
        late_ms: u64,
    },
    /// A peer has answered, or there is none: scrape again.
    GoOn,
    /// The cluster does not take this node: it ends with this as the reason.
    Refused(Refusal),
    /// The clock of a peer is far from this node's.
    SkewWarning {
        /// The name of the peer.
        name: Arc<str>,
        /// Its clock minus this one's.
        skew_ms: i64,
    },
    /// This node proposed a change. It proposes again if the change is not confirmed in time.
    Proposed {
        /// When it shall take effect.
        from_ms: i64,
        /// How many members have to confirm it.
        others: u32,
    },
    /// All members have confirmed the change.
    Agreed {
        /// When it takes effect.
        from_ms: i64,
        /// How long it took since it was first proposed.
        after_ms: u64,
    },
    /// A valid crash entry has appeared, written by this node or another.
    Crashed {
        /// The name of the dead node.
        name: Arc<str>,
        /// The incarnation that is dead.
        incarnation: u64,
        /// The first slot time that it no longer owns.
        until_ms: i64,
        /// The node that declared it dead.
        by: Arc<str>,
    },
    /// This node declared another one dead without a quorum.
    Forgot {
        /// The name of the silent node.
        name: Arc<str>,
        /// Whether an operator asked for it, rather than the timeout.
        by_command: bool,
    },
    /// This node found another one dead.
    Accused {
        /// The name of the dead node.
        name: Arc<str>,
        /// The incarnation that is dead.
        incarnation: u64,
        /// The first slot time that it no longer owns.
        until_ms: i64,
    },
}

/// Why an incarnation of this node ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub enum Death {
    /// Another node declared it dead.
    Accused {
        /// Who said so.
        by: Arc<str>,
        /// The first slot time that others took over.
        until_ms: i64,
    },
    /// Its cluster met an older one.
    Merged {
        /// The older one.
        into: Founder,
    },
}

/// Why a cluster does not take a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, thiserror::Error)]
pub enum Refusal {
    /// Names have to be unique.
    #[error("another node, at {address}, has the name {name:?}: node names have to be unique")]
    DuplicateName {
        /// The name that both nodes use.
        name: Arc<str>,
        /// Where the other node is.
        address: SocketAddr,
    },
}
