//! Sends the aggregator's requests about targets that arrived without a handover to all other
//! nodes, and collects their responses.

use super::gossip::GossipPeers;
use super::requests::{self, Request};
use crate::control::jobs::Jobs;
use futures_util::{StreamExt, stream};
use ringscrape_api::cluster::peers::Peers;
use ringscrape_shard::internal::aggregating::{Inquirer, inquired_keys, inquiry_pause_ms};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
const CONCURRENT_REQUESTS_MAX: usize = 16;
/// Limits the keys of a request times the number of jobs. Each key is looked up in each job, which
/// blocks the control loop.
const LOOKUPS_MAX: usize = 1_000_000;

/// Returns the keys of the targets in `inquiry` that this node has discovered.
pub(super) fn discovered_keys(inquiry: &[u8], jobs: &Jobs) -> BTreeSet<u64> {
    let keys = inquired_keys(inquiry).into_iter();
    let keys = keys.take(LOOKUPS_MAX / jobs.count().max(1));
    keys.filter(|key| jobs.is_target_in_use(*key)).collect()
}

/// Sends each inquiry of the aggregator to all running peers, and passes it their responses. Runs
/// until the process ends.
pub(super) async fn forward_inquiries(inquirer: Inquirer, peers: Arc<GossipPeers>) {
    loop {
        let inquiry = inquirer.inquiry().await;
        let request = requests::encode(&Request::Inputs, &inquiry);
        let running = peers.running_peers().await.into_iter();
        let asking = Vec::from_iter(running.map(|(node, _)| ask(&peers, node, &request)));
        let pause = Duration::from_millis(inquiry_pause_ms(asking.len()));
        let mut replies = stream::iter(asking).buffer_unordered(CONCURRENT_REQUESTS_MAX);
        let mut responses = Vec::new();
        let mut silent = Vec::new();
        while let Some((node, reply)) = replies.next().await {
            match reply {
                Some(response) => responses.push(response),
                None => silent.push(node.to_string()),
            }
        }
        inquirer.receive_responses(inquiry, responses, silent).await;
        tokio::time::sleep(pause).await;
    }
}

/// Sends an inquiry to one node. The response is `None` if the node does not respond, and empty if
/// its release does not support the request.
async fn ask(peers: &GossipPeers, node: Arc<str>, request: &[u8]) -> (Arc<str>, Option<Vec<u8>>) {
    let reply = tokio::time::timeout(RESPONSE_TIMEOUT, peers.ask(&node, request.to_vec()));
    let Ok(Ok(reply)) = reply.await else {
        return (node, None);
    };
    let response =
        requests::decode(&reply).map_or_else(Vec::new, |((), response)| response.to_vec());
    (node, Some(response))
}
