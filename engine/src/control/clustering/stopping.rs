//! Stops the shards of a cluster node, and after a planned leave gives its backlog to its peers.

use super::gossip::Gossip;
use super::log_files::{on_disk, orphans};
use super::log_move::LogMover;
use super::requests;
use super::serving::Serving;
use crate::control::endpoints::log_sender::stop_with_figures;
use crate::control::shards::Shards;
use crate::gossip::{FromGossip, ToGossip};
use crate::options::RunError;
use crate::storage::destinations;
use crate::task;
use futures_util::future::{join, join3};
use ringscrape_custody::{Custody, OwnLog};
use ringscrape_runtime::clock;
use std::path::PathBuf;
use std::time::Duration;
use tracing::warn;

/// How long a stop may be delayed to tell the peers that unsent samples stay on this disk.
const NOTICE_TIMEOUT: Duration = Duration::from_millis(500);

/// How to stop the shards.
pub(in crate::control) struct Flush {
    /// How long the shards may go on sending, in milliseconds.
    pub(in crate::control) deadline_ms: u64,
    /// Whether to stop early instead of waiting for receivers that are down.
    pub(in crate::control) stops_early: bool,
}

/// Stops without moving logs to the peers: unsent samples stay on disk.
pub(super) async fn stop_at_once(
    (mut gossip, serving): (Gossip, Serving),
    shards: Shards,
    flush: Flush,
) -> Result<(), RunError> {
    let leaving = async {
        announce_stay(&mut gossip, &serving).await;
        gossip.send(ToGossip::Stop).await;
    };
    let stopping = shards.stop(flush.deadline_ms, flush.stops_early);
    let ((), result, ()) = join3(leaving, stopping, serving.adopted.leave_behind()).await;
    result
}

/// Keeps sending for `left_ms`, then moves the logs that are still unsent to peers, unless `signal`
/// completes first.
pub(super) async fn stop_after_leave(
    (mut gossip, serving): (Gossip, Serving),
    (shards, kept): (Shards, Vec<u64>),
    storage_path: PathBuf,
    (flush, left_ms): (Flush, u64),
    signal: impl Future<Output = ()>,
) -> Result<(), RunError> {
    let (peers, mut has_departed) = (gossip.peers(), false);
    let stopping = async {
        let shard_count = shards.len();
        let stopping = stop_with_figures(shards, left_ms, flush.stops_early);
        let (figures, ()) = join(stopping, serving.adopted.close()).await;
        let figures = figures?;
        let lacking = figures.lacking();
        // A shard that was still recovering its log reports nothing, and may have unsent samples
        // for any endpoint.
        let lacks = |name: &str| {
            let parts = figures.endpoints.iter().filter(|one| one.identity == name);
            lacking.contains(name) || parts.count() < shard_count
        };
        let id = ahash::RandomState::new().hash_one(clock::now_us());
        let id = format!("{id:016x}");
        let path = storage_path.clone();
        let known = on_disk(move || Ok(destinations::read(&path)))
            .await
            .unwrap_or_default();
        let mut manifests =
            (serving.custodian).with(|it, now| it.manifests(&id, lacks, known, now));
        for manifest in manifests.values_mut() {
            let (path, listed) = match manifest.log == id {
                true => (storage_path.clone(), manifest.clone()),
                false => (serving.adopted.dir.path_of(&manifest.log), manifest.clone()),
            };
            let found = on_disk(move || Ok(orphans(&path, &listed))).await;
            manifest.orphans = found.unwrap_or_default();
        }
        let own = &manifests[&id];
        let id = (own.endpoints.len() + own.orphans.len() > 0).then_some(id);
        serving.custodian.set_mover(LogMover {
            peers,
            storage_path,
            manifests,
            moved: Default::default(),
            shares_timestamps: Default::default(),
        });
        let own = id.map(|id| OwnLog { id, kept });
        let departure = (serving.custodian).call(|custody, now| custody.depart(own, now));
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
        never = serve(&mut gossip, &serving) => match never {},
    };
    if !has_departed {
        announce_stay(&mut gossip, &serving).await;
    }
    gossip.send(ToGossip::Stop).await;
    result
}

/// Tells the peers that unsent samples stay on this disk, so that they do not take the stop for a
/// crash.
async fn announce_stay(gossip: &mut Gossip, serving: &Serving) {
    tokio::select! {
        _ = tokio::time::timeout(NOTICE_TIMEOUT, serving.custodian.call(Custody::stay)) => {}
        never = serve(gossip, serving) => match never {},
    }
}

/// Reads the gossip thread's messages during shutdown, so that its channel does not fill up, and
/// records where other nodes' logs move.
async fn serve(gossip: &mut Gossip, serving: &Serving) -> std::convert::Infallible {
    while let Some(message) = gossip.messages.recv().await {
        if let FromGossip::Question { bytes, answer, .. } = message
            && let Some((request, payload)) = requests::split(bytes)
        {
            let answering = serving.clone().answer(request, payload);
            task::spawn(async move { drop(answer.send(answering.await)) });
        }
    }
    std::future::pending().await
}
