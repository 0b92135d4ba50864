//! Stops the shards of a cluster node, and after a planned leave gives its backlog to its peers.

use super::gossip::GossipHandle;
use super::requests;
use super::serving::RequestHandler;
use super::wal_files::{orphaned_endpoints, run_blocking_io};
use super::wal_move::WalMover;
use crate::control::endpoints::wal_sender::stop_with_stats;
use crate::control::shards::Shards;
use crate::gossip::{FromGossip, ToGossip};
use crate::options::RunError;
use crate::storage::destinations;
use crate::task;
use futures_util::future::{join, join3};
use ringscrape_custody::{Custody, OwnWal};
use ringscrape_runtime::clock;
use std::path::PathBuf;
use std::time::Duration;
use tracing::warn;

/// How long a stop may be delayed to tell the peers that unsent samples stay on this disk.
const NOTICE_TIMEOUT: Duration = Duration::from_millis(500);

/// How to stop the shards.
pub(in crate::control) struct FlushOptions {
    /// How long the shards may go on sending, in milliseconds.
    pub(in crate::control) deadline_ms: u64,
    /// Whether to stop early instead of waiting for receivers that are down.
    pub(in crate::control) stops_early: bool,
}

/// Stops without moving WALs to the peers: unsent samples stay on disk.
pub(super) async fn stop_at_once(
    mut gossip: GossipHandle,
    serving: RequestHandler,
    shards: Shards,
    flush: FlushOptions,
) -> Result<(), RunError> {
    let leaving = async {
        announce_wal_stays(&mut gossip, &serving).await;
        gossip.send(ToGossip::Stop).await;
    };
    let stopping = shards.stop(flush.deadline_ms, flush.stops_early);
    let ((), result, ()) = join3(leaving, stopping, serving.adopted.close_and_warn()).await;
    result
}

/// Keeps sending until the flush deadline, then moves the WALs that are still unsent to peers,
/// unless `signal` completes first. `kept_keys` are the keys of the targets that stay with this
/// node.
pub(super) async fn stop_after_leave(
    mut gossip: GossipHandle,
    serving: RequestHandler,
    shards: Shards,
    kept_keys: Vec<u64>,
    storage_path: PathBuf,
    flush: FlushOptions,
    signal: impl Future<Output = ()>,
) -> Result<(), RunError> {
    let peers = gossip.peers();
    let mut has_departed = false;
    let stopping = async {
        let shard_count = shards.len();
        let stopping = stop_with_stats(shards, flush.deadline_ms, flush.stops_early);
        let (stats, ()) = join(stopping, serving.adopted.close()).await;
        let stats = stats?;
        let unacknowledged = stats.endpoints_with_backlog();
        // A shard that was still recovering its WAL reports nothing, and may have unsent samples
        // for any endpoint.
        let has_backlog = |name: &str| {
            let parts = stats
                .endpoints
                .iter()
                .filter(|endpoint| endpoint.identity == name);
            unacknowledged.contains(name) || parts.count() < shard_count
        };
        let id = ahash::RandomState::new().hash_one(clock::now_us());
        let id = format!("{id:016x}");
        let path = storage_path.clone();
        let known = run_blocking_io(move || Ok(destinations::read(&path)))
            .await
            .unwrap_or_default();
        let mut manifests = serving
            .custodian
            .with(|custody, now| custody.manifests(&id, has_backlog, known, now));
        for manifest in manifests.values_mut() {
            let (path, listed) = match manifest.log == id {
                true => (storage_path.clone(), manifest.clone()),
                false => (serving.adopted.dir.path_of(&manifest.log), manifest.clone()),
            };
            let found = run_blocking_io(move || Ok(orphaned_endpoints(&path, &listed))).await;
            manifest.orphans = found.unwrap_or_default();
        }
        let own = &manifests[&id];
        let id = (own.endpoints.len() + own.orphans.len() > 0).then_some(id);
        serving.custodian.set_mover(WalMover {
            peers,
            storage_path,
            manifests,
            moved_endpoints: Default::default(),
            shares_timestamps: Default::default(),
        });
        let own = id.map(|id| OwnWal {
            id,
            retained_keys: kept_keys,
        });
        let departure = serving
            .custodian
            .call(|custody, now| custody.depart(own, now));
        tokio::select! {
            _ = departure => has_departed = true,
            () = signal => warn!(
                "stopping at once, and the unsent WAL stays on this disk: start the node again or \
                 run `ringscrape wal send` on it"
            ),
        }
        Ok(())
    };
    let result = tokio::select! {
        result = stopping => result,
        never = serve_peers_while_stopping(&mut gossip, &serving) => match never {},
    };
    if !has_departed {
        announce_wal_stays(&mut gossip, &serving).await;
    }
    gossip.send(ToGossip::Stop).await;
    result
}

/// Tells the peers that unsent samples stay on this disk, so that they do not take the stop for a
/// crash.
async fn announce_wal_stays(gossip: &mut GossipHandle, serving: &RequestHandler) {
    tokio::select! {
        _ = tokio::time::timeout(NOTICE_TIMEOUT, serving.custodian
            .call(Custody::announce_wals_stay)) => {}
        never = serve_peers_while_stopping(gossip, serving) => match never {},
    }
}

/// Reads the gossip thread's messages during shutdown, so that its channel does not fill up, and
/// records where other nodes' WALs move.
async fn serve_peers_while_stopping(
    gossip: &mut GossipHandle,
    serving: &RequestHandler,
) -> std::convert::Infallible {
    while let Some(message) = gossip.messages.recv().await {
        if let FromGossip::Question { bytes, answer, .. } = message
            && let Some((request, payload)) = requests::decode_request(bytes)
        {
            let responding = serving.clone().respond(request, payload);
            task::spawn(async move { drop(answer.send(responding.await)) });
        }
    }
    std::future::pending().await
}
