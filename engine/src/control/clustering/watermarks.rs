//! Exchanges watermarks with the other nodes, so that no node sends its backlog far ahead of the
//! others.
//!
//! A *watermark* is the time of the oldest unsent record for a *store*, which is one tenant of one
//! receiver.

use super::gossip::GossipPeers;
use super::requests::{self, Request};
use futures_util::future::join_all;
use ringscrape_remote_write::Now;
use ringscrape_remote_write::internal::{WatermarkReport, Watermarks};
use ringscrape_runtime::clock;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The pause between two rounds of the exchange is at least this long for each peer asked.
const PAUSE_PER_NODE: Duration = Duration::from_millis(20);
/// How often watermarks are sent while they change. Peers soon stop waiting for a watermark that
/// seems to be stuck.
const CHANGED_INTERVAL: Duration = Duration::from_secs(1);
const UNCHANGED_INTERVAL: Duration = Duration::from_secs(10);
/// How far the peers may send changes only when a watermark crosses a multiple of this, so such a
/// crossing is sent immediately.
const STRIDE_MS: i64 = 5 * 60_000;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a peer is skipped after it has not responded or does not support the request, since it
/// would slow each round.
const SKIP_DURATION: Duration = Duration::from_secs(10);
/// How long a starting node holds its backlogs back while it has found no peer.
const PEER_WAIT_MAX: Duration = Duration::from_secs(5);

fn now() -> Now {
    Now {
        monotonic_ms: clock::monotonic_ms(),
        unix_ms: clock::now_ms(),
    }
}

/// Records the watermarks that `node` has sent, and returns the encoded reply with this node's
/// watermarks.
pub(super) fn answer(
    watermarks: &Watermarks,
    node: &str,
    standings: &[WatermarkReport],
) -> Vec<u8> {
    watermarks.update_from_peer(node, standings, now());
    requests::encode(&watermarks.reports(now()), &[])
}

/// Starts the task that exchanges watermarks until the process ends. After its first exchange it
/// sends nothing unless there is a backlog.
pub(super) fn start_exchange(watermarks: Watermarks, peers: Arc<GossipPeers>) {
    let mut startup_hold = Some(watermarks.hold_all_backlogs());
    let started = Instant::now();
    let mut last_sent = Vec::new();
    let mut last_sent_at = started;
    let mut crossed_at = started;
    let mut skipped = BTreeMap::new();
    crate::task::spawn(async move {
        loop {
            let current = watermarks.reports(now());
            let mut nodes = Vec::new();
            if strides(&current) != strides(&last_sent) {
                crossed_at = Instant::now();
            }
            if is_due(&current, &last_sent, last_sent_at.elapsed())
                || startup_hold.is_some() && last_sent_at.elapsed() >= CHANGED_INTERVAL
            {
                skipped.retain(|_, since: &mut Instant| since.elapsed() < SKIP_DURATION);
                nodes.extend(
                    peers
                        .running_peers()
                        .await
                        .into_iter()
                        .map(|(node, _)| node),
                );
                nodes.retain(|node| !skipped.contains_key(node));
                last_sent = current.clone();
                last_sent_at = Instant::now();
            }
            let request = Request::Fronts(peers.node_name.to_string(), current);
            let ask =
                |node| requests::ask::<Vec<_>>(&*peers, node, &request, &[], RESPONSE_TIMEOUT);
            let replies = join_all(nodes.iter().map(|node| ask(node))).await;
            for (node, reply) in nodes.iter().zip(replies) {
                match reply {
                    Ok(standings) => watermarks.update_from_peer(node, &standings, now()),
                    Err(_) => drop(skipped.insert(node.clone(), Instant::now())),
                }
            }
            startup_hold.take_if(|_| !nodes.is_empty() || started.elapsed() >= PEER_WAIT_MAX);
            let mut pause = PAUSE_PER_NODE * (nodes.len() as u32).max(1);
            if crossed_at.elapsed() >= CHANGED_INTERVAL {
                pause = pause.max(CHANGED_INTERVAL);
            }
            tokio::time::sleep(pause).await;
        }
    });
}

/// For each store with a watermark: its key, and the watermark divided by `STRIDE_MS`.
fn strides(standings: &[WatermarkReport]) -> Vec<(u64, i64)> {
    let stride =
        |(store, watermark_ms, ..): &WatermarkReport| Some((*store, (*watermark_ms)? / STRIDE_MS));
    standings.iter().filter_map(stride).collect()
}

/// Whether to send this node's `current` watermarks to the peers, who got `last_sent` `elapsed`
/// ago.
fn is_due(current: &[WatermarkReport], last_sent: &[WatermarkReport], elapsed: Duration) -> bool {
    let pause = if current == last_sent {
        UNCHANGED_INTERVAL
    } else {
        CHANGED_INTERVAL
    };
    strides(current) != strides(last_sent) || !strides(current).is_empty() && elapsed >= pause
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_further_a_watermark_moves_the_sooner_it_is_told() {
        let first_due_s = |watermark_ms, told_ms| {
            let [current, last_sent] = [watermark_ms, told_ms].map(|at_ms| [(1, at_ms, 0, 0)]);
            (0..60).find(|seconds| is_due(&current, &last_sent, Duration::from_secs(*seconds)))
        };
        assert_eq!(first_due_s(None, None), None);
        assert_eq!(first_due_s(Some(7), Some(7)), Some(10));
        assert_eq!(first_due_s(Some(8), Some(7)), Some(1));
        assert_eq!(first_due_s(Some(STRIDE_MS), Some(7)), Some(0));
        assert_eq!(first_due_s(None, Some(7)), Some(0));
    }
}
