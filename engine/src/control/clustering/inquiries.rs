//! Carries aggregation's questions about targets without a handover to all other nodes.

use super::gossip::GossipPeers;
use super::requests::{self, Request};
use crate::control::jobs::Jobs;
use futures_util::{StreamExt, stream};
use ringscrape_api::cluster::peers::Peers;
use ringscrape_shard::internal::aggregating::{Inquirer, keys_in_question, question_pause_ms};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
const ASKED_AT_ONCE: usize = 16;
/// Each key is looked up in each job, which holds up the control loop.
const LOOKUPS_MAX: usize = 1_000_000;

/// The keys of those targets in a question that this node has discovered.
pub(super) fn found(question: &[u8], jobs: &Jobs) -> BTreeSet<u64> {
    let keys = keys_in_question(question).into_iter();
    let keys = keys.take(LOOKUPS_MAX / jobs.count().max(1));
    keys.filter(|key| jobs.is_in_use(*key)).collect()
}

/// Runs for as long as the process does.
pub(super) async fn carry(inquirer: Inquirer, peers: Arc<GossipPeers>) {
    loop {
        let question = inquirer.question().await;
        let request = requests::encode(&Request::Inputs, &question);
        let running = peers.running().await.into_iter();
        let asking = Vec::from_iter(running.map(|(node, _)| ask(&peers, node, &request)));
        let pause = Duration::from_millis(question_pause_ms(asking.len()));
        let mut replies = stream::iter(asking).buffer_unordered(ASKED_AT_ONCE);
        let (mut answers, mut silent) = (Vec::new(), Vec::new());
        while let Some((node, reply)) = replies.next().await {
            match reply {
                Some(answer) => answers.push(answer),
                None => silent.push(node.to_string()),
            }
        }
        inquirer.hear(question, answers, silent).await;
        tokio::time::sleep(pause).await;
    }
}

/// The answer of a release that does not know the request is empty.
async fn ask(peers: &GossipPeers, node: Arc<str>, request: &[u8]) -> (Arc<str>, Option<Vec<u8>>) {
    let reply = tokio::time::timeout(ANSWER_TIMEOUT, peers.ask(&node, request.to_vec()));
    let Ok(Ok(reply)) = reply.await else {
        return (node, None);
    };
    let answer = requests::decode(&reply).map_or_else(Vec::new, |((), answer)| answer.to_vec());
    (node, Some(answer))
}
