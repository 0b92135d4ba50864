//! Emulates a `Watch`, the long poll that asks how far a peer has sent its WALs, for peers of
//! release 0.2.0 or earlier. They do not support it, so they are polled with the older requests.

use super::super::gossip::GossipPeers;
use super::wire::send_peer_request;
use ringscrape_custody::{PeerRequest, Reply, WalStatus, Watch, WatchResponse, WatchedWal};
use ringscrape_runtime::clock;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The initial and the maximum pause between two polls. The pause doubles after each poll.
const POLL_PAUSE_RANGE: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(1));
/// Older releases do not say whether they have a backlog. A peer is assumed to have a backlog if a
/// fence has waited for its samples for longer than this.
const BACKLOG_AFTER_MS: i64 = 1_500;

/// Sends a request to another node, and falls back to polling if its release does not support
/// watches.
pub(super) async fn ask_with_fallback(
    peers: &GossipPeers,
    node: &str,
    request: PeerRequest,
) -> Reply {
    match (
        send_peer_request(peers, node, request.clone()).await,
        request,
    ) {
        (Reply::Unsupported, PeerRequest::Watch(asked)) => watch(peers, node, &asked).await,
        (reply, _) => reply,
    }
}

/// Polls the node until its status changes, or until a real watch would time out.
async fn watch(peers: &GossipPeers, node: &str, watch: &Watch) -> Reply {
    let until = Instant::now() + Duration::from_millis(Watch::LONG_POLL_MS);
    let mut pause = POLL_PAUSE_RANGE.0;
    let mut wals = Vec::new();
    loop {
        for watched in &watch.logs {
            let status = wal_status(peers, node, watched, watch.needs_progress).await;
            wals.push(status.unwrap_or(WalStatus::Failed));
        }
        if wals.iter().all(|status| *status == WalStatus::Failed) {
            return Reply::Failed;
        } else if watch.has_news(&wals) || watch.needs_progress || Instant::now() >= until {
            break;
        }
        wals.clear();
        tokio::time::sleep(pause).await;
        pause = POLL_PAUSE_RANGE.1.min(2 * pause);
    }
    let status = complete_status(peers, node, watch.digest_of(&wals), wals).await;
    status.map_or(Reply::Failed, Reply::Status)
}

/// Polls the status of one WAL; `None` if the node does not respond. If its release does not
/// support the requests, the WAL is reported as sent, so that no fence waits for it.
async fn wal_status(
    peers: &GossipPeers,
    node: &str,
    watched: &WatchedWal,
    needs_progress: bool,
) -> Option<WalStatus> {
    let wal = &watched.log;
    let mut new_marks = Vec::new();
    if !watched.unmarked.is_empty() {
        let request = PeerRequest::Marks(wal.clone(), watched.unmarked.clone());
        match ask(peers, node, request).await? {
            Reply::Marks(marks) => new_marks = marks,
            _ => return Some(WalStatus::Sent),
        }
    }
    let marks = [&watched.marks[..], &new_marks].concat();
    let request = PeerRequest::Unacknowledged(wal.clone(), marks.clone());
    let Reply::Unacknowledged(unacknowledged) = ask(peers, node, request).await? else {
        return Some(WalStatus::Sent);
    };
    let unacknowledged = Vec::from_iter(marks.into_iter().zip(unacknowledged));
    let late_ms = clock::now_ms() - BACKLOG_AFTER_MS;
    let has_backlog = unacknowledged
        .iter()
        .any(|(mark, entries)| !entries.is_empty() && mark.is_before(late_ms));
    let mut progress = BTreeMap::new();
    if needs_progress
        && let Reply::Progress(all) = ask(peers, node, PeerRequest::Progress(wal.clone())).await?
    {
        progress = all;
    }
    Some(WalStatus::Open {
        new_marks,
        lacking: unacknowledged,
        has_backlog,
        progress,
    })
}

/// Builds a `Status` from the status of each WAL, and fetches the parts that concern the whole
/// node: the WALs that it has given away, and its endpoints.
async fn complete_status(
    peers: &GossipPeers,
    node: &str,
    digest: u64,
    wals: Vec<WalStatus>,
) -> Option<WatchResponse> {
    let mut status = WatchResponse {
        logs: wals,
        digest,
        ..WatchResponse::default()
    };
    if let Reply::MovedWals(moves) = ask(peers, node, PeerRequest::MovedWals).await? {
        status.moves = moves;
    }
    if let Reply::Destinations(all) = ask(peers, node, PeerRequest::Destinations).await? {
        status.destinations = all;
    }
    Some(status)
}

async fn ask(peers: &GossipPeers, node: &str, request: PeerRequest) -> Option<Reply> {
    Some(send_peer_request(peers, node, request).await)
        .filter(|reply| !matches!(reply, Reply::Failed))
}
