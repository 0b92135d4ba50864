//! Finds out whether the cluster has members of older releases.
//!
//! The target keys of release 0.1.0 include the URL, and all nodes use those keys while it is a
//! member. When the last such member has gone, each node announces its jobs with other settings
//! hashes, so the keys change at an agreed time, as after a reload.
//!
//! Early 0.1.1 (`f3ba5ddf`) cannot adopt a WAL whose records share timestamps. Its membership entry
//! looks like that of later releases, so each incarnation of a peer is asked once. A peer is
//! *upgraded* if it runs a later release.

use super::gossip::{GossipPeers, RECENT_CONTACT_MS, RELEASE_WITH_URL_KEYS};
use super::requests::{self, Request};
use crate::task;
use ringscrape_api::cluster::peers::AskError;
use ringscrape_cluster::state::MemberState;
use ringscrape_cluster::state::snapshot::{MemberStatus, Snapshot};
use ringscrape_target::Identity;
use serde::de::IgnoredAny;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tracing::info;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(8);

/// A peer's name and incarnation.
type PeerIncarnation = (Arc<str>, u64);

/// A result of `PeerReleases::check`.
pub(in crate::control) enum ReleaseCheckResult {
    /// The kind of target key that all members can compute, and all peers.
    Members(Identity, BTreeSet<PeerIncarnation>),
    /// Whether a peer runs a later release than early 0.1.1; `None` if it did not respond.
    Response(PeerIncarnation, Option<bool>),
}

/// Tracks which features the releases of all cluster members support.
pub(super) struct PeerReleases {
    peers: Arc<GossipPeers>,
    /// The kind of target key that all members can compute; `None` until this node has found its
    /// cluster.
    key_kind: Option<Identity>,
    /// Whether each peer is known to run a later release than early 0.1.1. `None` if it has yet to
    /// be asked.
    upgraded: BTreeMap<PeerIncarnation, Option<bool>>,
    sender: mpsc::UnboundedSender<ReleaseCheckResult>,
    /// The results of `check`, which are to be passed to `apply`.
    pub(super) results: mpsc::UnboundedReceiver<ReleaseCheckResult>,
}

impl PeerReleases {
    pub(super) fn new(peers: Arc<GossipPeers>) -> Self {
        let (sender, results) = mpsc::unbounded_channel();
        Self {
            peers,
            key_kind: None,
            upgraded: BTreeMap::new(),
            sender,
            results,
        }
    }

    pub(super) fn key_kind(&self) -> Option<Identity> {
        self.key_kind
    }

    /// Asks the gossip thread for the members' releases.
    pub(super) fn check(&self) {
        let peers = self.peers.clone();
        let sender = self.sender.clone();
        task::spawn(async move {
            if let Some(status) = peers.status().await
                && let Some(identity) = common_key_kind(&status.snapshot, status.now_ms)
            {
                let others = status
                    .snapshot
                    .members
                    .iter()
                    .filter(|member| {
                        member.member.name != peers.node_name && !has_gone(member, status.now_ms)
                    })
                    .map(|member| (member.member.name.clone(), member.member.incarnation));
                // Ignore the error: the control loop may have ended.
                let _ = sender.send(ReleaseCheckResult::Members(identity, others.collect()));
            }
        });
    }

    /// Whether all members can read WAL records that share timestamps. False for a node without
    /// peers, because it may yet find peers of older releases.
    pub(super) fn may_share_timestamps(&self) -> bool {
        !self.upgraded.is_empty()
            && self
                .upgraded
                .values()
                .all(|is_upgraded| *is_upgraded == Some(true))
    }

    /// Records a result of `check`, and returns whether the kind of target key has changed.
    pub(super) fn apply(&mut self, finding: ReleaseCheckResult) -> bool {
        match finding {
            ReleaseCheckResult::Members(identity, peers) => {
                self.set_peers(peers);
                self.set_key_kind(identity)
            }
            ReleaseCheckResult::Response(run, response) => {
                self.upgraded
                    .entry(run)
                    .and_modify(|known| *known = response);
                false
            }
        }
    }

    fn set_peers(&mut self, runs: BTreeSet<PeerIncarnation>) {
        self.upgraded.retain(|run, _| runs.contains(run));
        for run in runs {
            let known = self.upgraded.entry(run.clone()).or_default();
            if known.is_none() {
                *known = Some(false);
                let peers = self.peers.clone();
                let sender = self.sender.clone();
                task::spawn(async move {
                    let response = is_upgraded(&peers, &run.0).await.ok();
                    let _ = sender.send(ReleaseCheckResult::Response(run, response));
                });
            }
        }
    }

    fn set_key_kind(&mut self, identity: Identity) -> bool {
        let before = self.key_kind.replace(identity);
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

/// Whether `node` runs a later release than early 0.1.1, which does not support the request sent
/// here.
///
/// # Errors
/// The node does not respond.
pub(super) async fn is_upgraded(peers: &GossipPeers, node: &str) -> Result<bool, String> {
    match requests::ask(peers, node, &Request::Destinations, &[], RESPONSE_TIMEOUT).await {
        Ok(IgnoredAny) => Ok(true),
        Err(AskError::Unsupported(_)) => Ok(false),
        Err(error) => Err(error.to_string()),
    }
}

/// Whether a member is dead, or has left and is silent. A drained node also has the state `Left`,
/// but still gossips.
fn has_gone(status: &MemberStatus, now_ms: i64) -> bool {
    let is_silent = status
        .last_contact_ms
        .is_none_or(|at_ms| now_ms - at_ms >= RECENT_CONTACT_MS);
    status.state == MemberState::Dead || (status.state == MemberState::Left && is_silent)
}

fn common_key_kind(snapshot: &Snapshot, now_ms: i64) -> Option<Identity> {
    let is_old = |status: &MemberStatus| {
        // Go by the member's entry, which is the same on all nodes, not by whether it responds.
        let is_active = |at_ms| status.member.stage_at(at_ms).is_active;
        *status.member.software == *RELEASE_WITH_URL_KEYS
            && status.state != MemberState::Dead
            && (is_active(now_ms) || is_active(i64::MAX))
    };
    snapshot
        .founder
        .map(|_| match snapshot.members.iter().any(is_old) {
            true => Identity::UrlAndLabels,
            false => Identity::Labels,
        })
}
