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

/// The least pause between two rounds while backlogs move, for each node.
const MOVING_PAUSE: Duration = Duration::from_millis(5);
const STANDING_PAUSE: Duration = Duration::from_secs(1);
/// Each question takes a connection, so a front that has moved less waits for `STANDING_PAUSE`.
const NEWS_MS: i64 = 60_000;
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a node that is silent or of an older release is left out, since it slows each round.
const LEFT_OUT: Duration = Duration::from_secs(10);
/// How long the backlogs of a starting node wait for it to find a peer.
const ALONE_AFTER: Duration = Duration::from_secs(5);
const ASKED_AT_ONCE: usize = 16;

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
    let (mut told, mut moved_at, mut left_out) = (Vec::new(), started, BTreeMap::new());
    let mut told_at = started;
    crate::task::spawn(async move {
        loop {
            let (own, mut nodes) = (fronts.standings(now()), Vec::new());
            let news = Vec::from_iter(own.iter().filter_map(|one| Some((one.0, one.1? / NEWS_MS))));
            if news != told {
                moved_at = Instant::now();
            }
            if news != told || (!news.is_empty() && told_at.elapsed() >= STANDING_PAUSE) {
                left_out.retain(|_, since: &mut Instant| since.elapsed() < LEFT_OUT);
                nodes.extend(peers.running().await.into_iter().map(|(node, _)| node));
                nodes.retain(|node| !left_out.contains_key(node));
                (told, told_at) = (news, Instant::now());
            }
            let request = Request::Fronts(peers.me.to_string(), own);
            for some in nodes.chunks(ASKED_AT_ONCE) {
                let ask =
                    |node| requests::ask::<Vec<_>>(&*peers, node, (&request, &[]), ANSWER_TIMEOUT);
                let replies = join_all(some.iter().map(|node| ask(node))).await;
                for (node, reply) in some.iter().zip(replies) {
                    match reply {
                        Ok(standings) => fronts.hear(node, &standings, now()),
                        Err(_) => drop(left_out.insert(node.clone(), Instant::now())),
                    }
                }
            }
            unheard.take_if(|_| !nodes.is_empty() || started.elapsed() >= ALONE_AFTER);
            let pause = match moved_at.elapsed() < STANDING_PAUSE {
                true => MOVING_PAUSE * (nodes.len() as u32 + 1),
                false => STANDING_PAUSE,
            };
            tokio::time::sleep(pause).await;
        }
    });
}
