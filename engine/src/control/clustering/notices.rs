//! Remembers what stopping nodes have said about their logs, for nodes that did not hear it.
//!
//! A node that was paused or down at that moment would go on holding samples back for a node that
//! is gone. So while a previous owner is silent, it asks other nodes for their notices. A
//! node that is gone without a notice has crashed. The cluster does not say so if it was inactive.

use super::gossip::GossipPeers;
use super::predecessors::Predecessors;
use super::requests::{self, Request, Source};
use super::upgrade::RELEASE_WITH_URL_KEYS;
use crate::task;
use ringscrape_runtime::clock;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

const KEPT_MAX: usize = 256;
/// How long a previous owner must be silent before other nodes are asked.
const SILENCE: Duration = Duration::from_secs(2);
/// How long a previous owner that has left no notice must be silent to count as crashed.
const CRASHED_AFTER: Duration = Duration::from_secs(30);
const PEERS_MAX: usize = 3;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// What became of a stopping node's logs.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) enum Notice {
    /// Questions about the log must go to `to` from now on.
    Moved { from: Source, to: Source },
    /// The node had nothing left to send.
    Left { node: String },
    /// Unsent samples stay on the node's disk, so it is expected to return.
    Stays { node: String },
}

/// Notices with the times at which they were heard, oldest first.
pub(super) type Heard = VecDeque<(i64, Notice)>;

/// The latest notices that this node has heard.
#[derive(Debug, Clone, Default)]
pub(super) struct Notices(Arc<Mutex<Heard>>);

impl Notice {
    /// Applies the notice to the waits that began before `at_ms`.
    pub(super) async fn apply(&self, at_ms: i64, to_all: &[Predecessors]) {
        for predecessors in to_all {
            match self {
                Self::Moved { from, to } => predecessors.moved(from, to, at_ms).await,
                Self::Left { node } => predecessors.left(node, at_ms).await,
                Self::Stays { node } => predecessors.expect_back(node, at_ms),
            }
        }
    }
}

impl Notices {
    fn lock(&self) -> MutexGuard<'_, Heard> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn add(&self, notice: Notice) {
        let mut heard = self.lock();
        if heard.len() == KEPT_MAX {
            heard.pop_front();
        }
        heard.push_back((clock::now_ms(), notice));
    }

    pub(super) fn all(&self) -> Heard {
        self.lock().clone()
    }
}

/// If a previous owner is silent, asks some peers what became of its logs.
pub(super) fn catch_up(peers: &Arc<GossipPeers>, all: Vec<Predecessors>) {
    if !all.iter().any(|one| one.has_silent(SILENCE)) {
        return;
    }
    let peers = peers.clone();
    task::spawn(async move {
        for (name, _) in peers.running().await.into_iter().take(PEERS_MAX) {
            let request = (&Request::Notices, &[][..]);
            let heard = requests::ask::<Heard>(&*peers, &name, request, ANSWER_TIMEOUT).await;
            for (at_ms, notice) in heard.unwrap_or_default() {
                notice.apply(at_ms, &all).await;
            }
        }
        note_crashes(&peers, &all).await;
    });
}

/// Treats the previous owners that are gone without a notice as crashed.
async fn note_crashes(peers: &GossipPeers, all: &[Predecessors]) {
    if all.iter().all(|one| one.vanished(CRASHED_AFTER).is_empty()) {
        return;
    }
    let Some(status) = peers.status().await else {
        return;
    };
    // Nodes of this release send no notices.
    let members = status.snapshot.members.iter().map(|one| &one.member);
    let old = members.filter(|one| *one.software == *RELEASE_WITH_URL_KEYS);
    let mut spared = Vec::from_iter(old.map(|one| one.name.clone()));
    spared.push(peers.me.clone());
    spared.extend(peers.running_in(status).into_iter().map(|(name, _)| name));
    for predecessors in all {
        for node in predecessors.vanished(CRASHED_AFTER) {
            if spared.iter().all(|name| **name != *node) {
                predecessors.died(&node);
            }
        }
    }
}
