//! Stops the shards of a cluster node, and after a planned leave gives its backlog to its peers.

use super::gossip::Gossip;
use super::log_move::LogMover;
use super::requests::{self, Request};
use super::serving::Serving;
use crate::control::endpoints::log_sender::stop_with_figures;
use crate::control::shards::Shards;
use crate::gossip::{FromGossip, ToGossip};
use crate::options::RunError;
use crate::task;
use futures_util::future::{join, join3};
use std::time::Duration;
use tracing::warn;

/// After moving its backlog for this long, a node expects to be killed before it is done.
const SLOW_MOVE: Duration = Duration::from_secs(15);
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
    let ((), result, unsent) = join3(leaving, stopping, serving.adopted.close()).await;
    if !unsent.is_empty() {
        warn!(
            logs = unsent.len(),
            "logs adopted from other nodes are unsent; keep this disk"
        );
    }
    result
}

/// Keeps sending for `left_ms`, then moves the logs that are still unsent to peers, unless `signal`
/// completes first.
pub(super) async fn stop_after_leave(
    (mut gossip, serving): (Gossip, Serving),
    (shards, mover): (Shards, LogMover),
    (flush, left_ms): (Flush, u64),
    signal: impl Future<Output = ()>,
) -> Result<(), RunError> {
    let mut does_log_stay = true;
    let stopping = async {
        let stopping = stop_with_figures(shards, left_ms, flush.stops_early);
        let (figures, adopted) = join(stopping, serving.adopted.close()).await;
        let endpoints = mover.unsent_for(&figures?);
        let moving = async {
            if adopted.is_empty() && endpoints.is_empty() {
                mover.announce_end().await;
                return true;
            }
            // Move the adopted logs first and this node's own log last. Its samples may be held
            // back until the adopted logs are sent, so it must record their new locations before it
            // is copied.
            let mut have_moved = true;
            for unsent in adopted {
                have_moved &= mover.move_adopted(unsent).await;
            }
            if !endpoints.is_empty() {
                have_moved &= mover.move_own(endpoints).await;
            }
            have_moved
        };
        // Only the supervisor knows the grace period, so copying goes on until it ends the process.
        let slow = async {
            tokio::time::sleep(SLOW_MOVE).await;
            warn!("still copying the unsent log to a peer; if this node is killed, keep its disk");
            let node = mover.peers.me.to_string();
            mover.peers.tell_all(&Request::LogStays { node }).await;
            std::future::pending().await
        };
        tokio::select! {
            have_moved = moving => does_log_stay = !have_moved,
            () = slow => {}
            () = signal => warn!(
                "stopping at once, and the unsent log stays on this disk: start the node again or \
                 run `ringscrape wal send` on it"
            ),
        }
        Ok(())
    };
    let result = tokio::select! {
        result = stopping => result,
        never = serve(&mut gossip, &serving) => match never {},
    };
    if does_log_stay {
        announce_stay(&mut gossip, &serving).await;
    }
    gossip.send(ToGossip::Stop).await;
    result
}

/// Tells the peers that unsent samples stay on this disk, so that they do not take the stop for a
/// crash.
async fn announce_stay(gossip: &mut Gossip, serving: &Serving) {
    let peers = gossip.peers();
    let node = peers.me.to_string();
    let notice = Request::LogStays { node };
    tokio::select! {
        _ = tokio::time::timeout(NOTICE_TIMEOUT, peers.tell_all(&notice)) => {}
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
