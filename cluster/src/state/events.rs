//! Defines the events that the state machine reports to its driver.

use crate::member::Founder;
use core::net::SocketAddr;
use serde::Serialize;
use std::sync::Arc;

/// Something that happened to this node. Each event is reported once, in order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub enum Event {
    /// The result of `timeline()` has changed.
    TimelineChanged,
    /// Other nodes have taken over this node's targets, so it must stop scraping at once. It then
    /// rejoins under a new incarnation, as if it had just started.
    Died {
        /// What ended the old incarnation.
        reason: Death,
        /// The new incarnation, which must be stored and passed to the failure detector.
        incarnation: u64,
    },
    /// The incarnation was raised although the node did not die. The new value must be stored and
    /// passed to the failure detector.
    IncarnationRaised(u64),
    /// This node founded a cluster, because nobody answered.
    Founded(Founder),
    /// This node joined an existing cluster.
    Joined(Founder),
    /// After a restart, this node took over the still valid entry of its previous incarnation.
    Resumed {
        /// The former incarnation.
        former: u64,
    },
    /// The node has lost (`true`) or regained its quorum. While isolated, it keeps its own targets
    /// and takes over no others.
    Isolated(bool),
    /// The process was paused for so long that others may own its targets. It scrapes nothing
    /// until `GoOn`.
    StoodStill {
        /// How late the clock tick was.
        late_ms: u64,
    },
    /// The node may scrape again after a pause: a peer has answered, or none can.
    GoOn,
    /// The cluster refuses this node, which must exit with this error.
    Refused(Refusal),
    /// The clock of a peer is far from this node's.
    SkewWarning {
        /// The name of the peer.
        name: Arc<str>,
        /// The peer's clock minus this node's.
        skew_ms: i64,
    },
    /// This node proposed a change. It proposes again if the change is not confirmed in time.
    Proposed {
        /// When the change is to take effect.
        from_ms: i64,
        /// How many members have to confirm it.
        others: u32,
    },
    /// All members have confirmed the change.
    Agreed {
        /// When it takes effect.
        from_ms: i64,
        /// The time from the first proposal to the agreement.
        after_ms: u64,
    },
    /// A valid crash entry has appeared, written by this node or another.
    Crashed {
        /// The name of the dead node.
        name: Arc<str>,
        /// The incarnation that is dead.
        incarnation: u64,
        /// The first slot time that the dead node no longer owns.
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
    /// This node declared another node dead.
    Accused {
        /// The name of the dead node.
        name: Arc<str>,
        /// The incarnation that is dead.
        incarnation: u64,
        /// The first slot time that the dead node no longer owns.
        until_ms: i64,
    },
}

/// Why an incarnation of this node ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub enum Death {
    /// Another node declared this node dead.
    Accused {
        /// The node that declared it dead.
        by: Arc<str>,
        /// The first slot time that others took over.
        until_ms: i64,
    },
    /// This node's cluster met a larger or older one, and has to join it.
    Merged {
        /// The cluster to join.
        into: Founder,
    },
}

/// Why a cluster refuses a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, thiserror::Error)]
pub enum Refusal {
    /// Another node already has this node's name.
    #[error("another node, at {address}, has the name {name:?}: node names have to be unique")]
    DuplicateName {
        /// The name that both nodes use.
        name: Arc<str>,
        /// The gossip address of the other node.
        address: SocketAddr,
    },
}
