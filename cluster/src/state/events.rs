//! Defines the events that the state machine reports to its caller.

use crate::member::Founder;
use core::net::SocketAddr;
use serde::Serialize;
use std::sync::Arc;

/// Something that happened to this node. Each event is reported once, in order.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub enum Event {
    /// The current or future owners of targets, as returned by `timeline()`, have changed.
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
    /// This node bootstrapped a cluster, because no join address responded.
    Founded(Founder),
    /// This node joined an existing cluster.
    Joined(Founder),
    /// After a restart, this node took over the membership entry of its previous incarnation, which
    /// was still valid.
    Resumed {
        /// The former incarnation.
        former: u64,
    },
    /// The node has lost (`true`) or regained its quorum. While isolated, it keeps its own targets
    /// and takes over no others.
    Isolated(bool),
    /// The process was paused for so long that other nodes may have taken over its targets. It must
    /// not scrape until the event `GoOn` follows.
    StoodStill {
        /// How late the clock tick was.
        late_ms: u64,
    },
    /// The node may scrape again after a pause: a peer has responded, or no peer is left or
    /// reachable.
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
    /// This node proposed a change to its part in target placement. It proposes again if the change
    /// is not confirmed in time.
    Proposed {
        /// When the change is to take effect.
        from_ms: i64,
        /// How many members have to confirm the change.
        others: u32,
    },
    /// All members have confirmed the change that this node proposed.
    Agreed {
        /// When the change takes effect.
        from_ms: i64,
        /// The time from the first proposal to the agreement.
        after_ms: u64,
    },
    /// A node has been declared dead, by this node or another, and the other side of a partition
    /// has not overruled the declaration.
    Crashed {
        /// The name of the dead node.
        name: Arc<str>,
        /// The incarnation that is dead.
        incarnation: u64,
        /// The dead node owns no scrape scheduled at or after this time.
        until_ms: i64,
        /// The node that declared it dead.
        by: Arc<str>,
    },
    /// This node declared another one dead without a quorum.
    Forgot {
        /// The name of the silent node.
        name: Arc<str>,
        /// Whether an operator asked for the node to be declared dead. Otherwise a timeout expired.
        by_command: bool,
    },
    /// This node declared another node dead.
    Accused {
        /// The name of the dead node.
        name: Arc<str>,
        /// The incarnation that is dead.
        incarnation: u64,
        /// The dead node owns no scrape scheduled at or after this time.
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
        /// Other nodes took over the scrapes scheduled at or after this time.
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
