//! Finds out whether the cluster has members of release 0.1.0, whose target keys include the URL.
//!
//! While it has, all nodes use those keys. When the last such member has gone, each node announces
//! its jobs with other settings hashes, so the keys change at an agreed time, as after a reload.

use super::gossip::{GossipPeers, RELEASE_WITH_URL_KEYS};
use crate::task;
use ringscrape_cluster::state::MemberState;
use ringscrape_cluster::state::snapshot::{MemberStatus, Snapshot};
use ringscrape_target::Identity;
use std::sync::Arc;
use tokio::sync::mpsc;
use tracing::info;

/// Which target keys the members of the cluster have in common.
pub(super) struct Upgrade {
    peers: Arc<GossipPeers>,
    /// `None` until this node has found its cluster.
    identity: Option<Identity>,
    sender: mpsc::UnboundedSender<Identity>,
    /// The results of `check`, which are to be passed to `set`.
    pub(super) results: mpsc::UnboundedReceiver<Identity>,
}

impl Upgrade {
    pub(super) fn new(peers: Arc<GossipPeers>) -> Self {
        let (sender, results) = mpsc::unbounded_channel();
        Self {
            peers,
            identity: None,
            sender,
            results,
        }
    }

    pub(super) fn identity(&self) -> Option<Identity> {
        self.identity
    }

    /// Asks the gossip thread for the members' releases.
    pub(super) fn check(&self) {
        let (peers, sender) = (self.peers.clone(), self.sender.clone());
        task::spawn(async move {
            let status = peers.status().await;
            if let Some(identity) =
                status.and_then(|status| identity_of(&status.snapshot, status.now_ms))
            {
                // Ignore the error: the control loop may have ended.
                let _ = sender.send(identity);
            }
        });
    }

    /// Records a result of `check`, and returns whether it is new.
    pub(super) fn set(&mut self, identity: Identity) -> bool {
        let before = self.identity.replace(identity);
        if before.unwrap_or(Identity::Labels) != identity {
            match identity {
                Identity::Labels => {
                    info!("all nodes are upgraded; a new URL no longer moves a target")
                }
                _ => info!("the cluster has nodes of release 0.1.0; a new URL may move a target"),
            }
        }
        before != Some(identity)
    }
}

fn identity_of(snapshot: &Snapshot, now_ms: i64) -> Option<Identity> {
    let is_old = |one: &MemberStatus| {
        // Go by the member's entry, which is the same on all nodes, not by whether it answers.
        let is_active = |at_ms| one.member.stage_at(at_ms).is_active;
        *one.member.software == *RELEASE_WITH_URL_KEYS
            && one.state != MemberState::Dead
            && (is_active(now_ms) || is_active(i64::MAX))
    };
    snapshot
        .founder
        .map(|_| match snapshot.members.iter().any(is_old) {
            true => Identity::UrlAndLabels,
            false => Identity::Labels,
        })
}
