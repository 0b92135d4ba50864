//! Stands in for a watch at a holder of 0.2.0 or earlier, by asking the older questions in turn.

use super::super::gossip::GossipPeers;
use super::wire::ask_once;
use ringscrape_custody::{LogStatus, Question, Reply, Status, Watch, Watched};
use ringscrape_runtime::clock;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The pause between two rounds doubles from the first value to the second.
const PAUSE: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(1));
/// Such a holder does not say whether it has a backlog. It has one if it takes longer than this.
const USUAL_WAIT_MS: i64 = 1_500;

/// Asks another node, in the way that its release understands.
pub(super) async fn ask_any_release(peers: &GossipPeers, node: &str, question: Question) -> Reply {
    match (ask_once(peers, node, question.clone()).await, question) {
        (Reply::Unsupported, Question::Watch(asked)) => watch(peers, node, &asked).await,
        (reply, _) => reply,
    }
}

/// Asks until there is news, or for as long as a watch is kept.
async fn watch(peers: &GossipPeers, node: &str, watch: &Watch) -> Reply {
    let until = Instant::now() + Duration::from_millis(Watch::KEPT_MS);
    let mut pause = PAUSE.0;
    let mut logs = Vec::new();
    loop {
        for watched in &watch.logs {
            let status = log_status(peers, node, watched, watch.needs_progress).await;
            logs.push(status.unwrap_or(LogStatus::Failed));
        }
        if logs.iter().all(|status| *status == LogStatus::Failed) {
            return Reply::Failed;
        } else if watch.has_news(&logs) || watch.needs_progress || Instant::now() >= until {
            break;
        }
        logs.clear();
        tokio::time::sleep(pause).await;
        pause = PAUSE.1.min(2 * pause);
    }
    let status = complete(peers, node, watch.digest_of(&logs), logs).await;
    status.map_or(Reply::Failed, Reply::Status)
}

/// `None` if the node does not answer. A release that cannot tell is not waited for.
async fn log_status(
    peers: &GossipPeers,
    node: &str,
    watched: &Watched,
    needs_progress: bool,
) -> Option<LogStatus> {
    let (log, mut new_marks) = (&watched.log, Vec::new());
    if !watched.unmarked.is_empty() {
        let question = Question::Marks(log.clone(), watched.unmarked.clone());
        match ask(peers, node, question).await? {
            Reply::Marks(marks) => new_marks = marks,
            _ => return Some(LogStatus::Sent),
        }
    }
    let marks = [&watched.marks[..], &new_marks].concat();
    let question = Question::Lacking(log.clone(), marks.clone());
    let Reply::Lacking(lacking) = ask(peers, node, question).await? else {
        return Some(LogStatus::Sent);
    };
    let lacking = Vec::from_iter(marks.into_iter().zip(lacking));
    let late_ms = clock::now_ms() - USUAL_WAIT_MS;
    let has_backlog = lacking
        .iter()
        .any(|(mark, entries)| !entries.is_empty() && mark.is_before(late_ms));
    let mut progress = BTreeMap::new();
    if needs_progress
        && let Reply::Progress(all) = ask(peers, node, Question::Progress(log.clone())).await?
    {
        progress = all;
    }
    Some(LogStatus::Open {
        new_marks,
        lacking,
        has_backlog,
        progress,
    })
}

/// Adds what a status tells once for all logs.
async fn complete(
    peers: &GossipPeers,
    node: &str,
    digest: u64,
    logs: Vec<LogStatus>,
) -> Option<Status> {
    let mut status = Status {
        logs,
        digest,
        ..Status::default()
    };
    if let Reply::MovedLogs(moves) = ask(peers, node, Question::MovedLogs).await? {
        status.moves = moves;
    }
    if let Reply::Destinations(all) = ask(peers, node, Question::Destinations).await? {
        status.destinations = all;
    }
    Some(status)
}

async fn ask(peers: &GossipPeers, node: &str, question: Question) -> Option<Reply> {
    Some(ask_once(peers, node, question).await).filter(|reply| !matches!(reply, Reply::Failed))
}
