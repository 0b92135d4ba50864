//! Tells the other nodes how far this one has sent its backlogs, and learns how far they have.

use super::gossip::GossipPeers;
use super::requests::{self, Request};
use futures_util::future::join_all;
use ringscrape_remote_write::Now;
use ringscrape_remote_write::internal::{Fronts, Standing};
use ringscrape_runtime::clock;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The least pause between two rounds, for each node.
const PAUSE_PER_NODE: Duration = Duration::from_millis(20);
/// How soon the peers learn that a front has moved at all. They would soon give up one that seems
/// to stand still.
const MOVED_PAUSE: Duration = Duration::from_secs(1);
const STANDING_PAUSE: Duration = Duration::from_secs(10);
/// The peers' limits move only when a front crosses a multiple of this, so they hear that at once.
const STRIDE_MS: i64 = 5 * 60_000;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a node that is silent or of an older release is left out, since it slows each round.
const LEFT_OUT: Duration = Duration::from_secs(10);
/// How long the backlogs of a starting node wait for it to find a peer.
const ALONE_AFTER: Duration = Duration::from_secs(5);

fn now() -> Now {
    Now {
        monotonic_ms: clock::monotonic_ms(),
        unix_ms: clock::now_ms(),
    }
}

/// The reply to `Request::Fronts`.
pub(super) fn answer(fronts: &Fronts, node: &str, standings: &[Standing]) -> Vec<u8> {
    fronts.hear(node, standings, now());
    requests::encode(&fronts.standings(now()), &[])
}

/// Starts a task that runs for as long as the process does. Without a backlog it sends nothing.
pub(super) fn exchange(fronts: Fronts, peers: Arc<GossipPeers>) {
    let (mut unheard, started) = (Some(fronts.expect_more()), Instant::now());
    let (mut told, mut told_at) = (Vec::new(), started);
    let (mut crossed_at, mut left_out) = (started, BTreeMap::new());
    crate::task::spawn(async move {
        loop {
            let (own, mut nodes) = (fronts.standings(now()), Vec::new());
            if strides(&own) != strides(&told) {
                crossed_at = Instant::now();
            }
            if is_due(&own, &told, told_at.elapsed())
                || unheard.is_some() && told_at.elapsed() >= MOVED_PAUSE
            {
                left_out.retain(|_, since: &mut Instant| since.elapsed() < LEFT_OUT);
                nodes.extend(peers.running().await.into_iter().map(|(node, _)| node));
                nodes.retain(|node| !left_out.contains_key(node));
                (told, told_at) = (own.clone(), Instant::now());
            }
            let request = Request::Fronts(peers.me.to_string(), own);
            let ask =
                |node| requests::ask::<Vec<_>>(&*peers, node, (&request, &[]), ANSWER_TIMEOUT);
            let replies = join_all(nodes.iter().map(|node| ask(node))).await;
            for (node, reply) in nodes.iter().zip(replies) {
                match reply {
                    Ok(standings) => fronts.hear(node, &standings, now()),
                    Err(_) => drop(left_out.insert(node.clone(), Instant::now())),
                }
            }
            unheard.take_if(|_| !nodes.is_empty() || started.elapsed() >= ALONE_AFTER);
            let mut pause = PAUSE_PER_NODE * (nodes.len() as u32).max(1);
            if crossed_at.elapsed() >= MOVED_PAUSE {
                pause = pause.max(MOVED_PAUSE);
            }
            tokio::time::sleep(pause).await;
        }
    });
}

/// The stores for which this node has a front, each with the stride that it is in.
fn strides(standings: &[Standing]) -> Vec<(u64, i64)> {
    let stride = |(store, front_ms, ..): &Standing| Some((*store, (*front_ms)? / STRIDE_MS));
    standings.iter().filter_map(stride).collect()
}

/// Whether the peers are to hear the node's `own` standings, this long after they were `told`.
fn is_due(own: &[Standing], told: &[Standing], elapsed: Duration) -> bool {
    let pause = if own == told {
        STANDING_PAUSE
    } else {
        MOVED_PAUSE
    };
    strides(own) != strides(told) || !strides(own).is_empty() && elapsed >= pause
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_further_a_front_moves_the_sooner_it_is_told() {
        let first_due_s = |front_ms, told_ms| {
            let [own, told] = [front_ms, told_ms].map(|at_ms| [(1, at_ms, 0, 0)]);
            (0..60).find(|seconds| is_due(&own, &told, Duration::from_secs(*seconds)))
        };
        assert_eq!(first_due_s(None, None), None);
        assert_eq!(first_due_s(Some(7), Some(7)), Some(10));
        assert_eq!(first_due_s(Some(8), Some(7)), Some(1));
        assert_eq!(first_due_s(Some(STRIDE_MS), Some(7)), Some(0));
        assert_eq!(first_due_s(None, Some(7)), Some(0));
    }
}
