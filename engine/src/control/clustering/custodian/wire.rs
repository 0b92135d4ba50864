//! Converts the requests and replies of `Custody` to and from the wire format that all releases
//! share.

use super::super::gossip::GossipPeers;
use super::super::requests::{self, Request, encode};
use super::Custodian;
use crate::task;
use futures_util::future::join_all;
use ringscrape_api::ControlRequest;
use ringscrape_api::cluster::peers::{self, Answer, AskError};
use ringscrape_custody::{
    FenceMark, HandoverKind, LentTarget, PeerRequest, Reply, StopNotice, WalId,
};
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::time::Duration;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout of requests about targets. It is short because their next scrapes are due soon.
const TARGET_REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The most targets in one `Lend` request, so that their labels fit into the response.
const LEND_TARGETS_MAX: usize = 500;

/// Targets, each given by its key and its `job` label.
type TargetKeys = Vec<(u64, String)>;

impl From<StopNotice> for Request {
    fn from(notice: StopNotice) -> Self {
        match notice {
            StopNotice::Moved { from, to } => Self::LogMoved { from, to },
            StopNotice::Left { node } => Self::Left { node },
            StopNotice::Stays { node } => Self::LogStays { node },
        }
    }
}

fn to_wire(marks: Vec<FenceMark>) -> Vec<peers::Mark> {
    Vec::from_iter(
        marks
            .into_iter()
            .map(|FenceMark { id, ends }| peers::Mark { id, ends }),
    )
}

fn from_wire(marks: Vec<peers::Mark>) -> Vec<FenceMark> {
    Vec::from_iter(
        marks
            .into_iter()
            .map(|peers::Mark { id, ends }| FenceMark { id, ends }),
    )
}

pub(super) async fn send_peer_request(
    peers: &GossipPeers,
    node: &str,
    query: PeerRequest,
) -> Reply {
    let done = |()| Reply::Done;
    let reply = match query {
        // A watch gets no timeout here. The stream's own timeouts apply, which only begin once the
        // request has left this node.
        PeerRequest::Watch(watch) => {
            let request = Request::Watch(watch);
            let status = requests::ask(peers, node, &request, &[], Duration::MAX).await;
            status.map(|status: Option<_>| status.map_or(Reply::Failed, Reply::Status))
        }
        PeerRequest::Marks(wal, ids) => {
            ask_about_wal(peers, node, wal, peers::Question::Marks(ids)).await
        }
        PeerRequest::Unacknowledged(wal, marks) => {
            ask_about_wal(peers, node, wal, peers::Question::Lacking(to_wire(marks))).await
        }
        PeerRequest::MovedWals => request(peers, node, Request::MovedLogs)
            .await
            .map(Reply::MovedWals),
        PeerRequest::Destinations => request(peers, node, Request::Destinations)
            .await
            .map(Reply::Destinations),
        PeerRequest::Progress(wal) => request(peers, node, Request::Progress { log: wal })
            .await
            .map(Reply::Progress),
        PeerRequest::Throttled => request(peers, node, Request::PutOff)
            .await
            .map(Reply::Throttled),
        PeerRequest::Notices => request(peers, node, Request::Notices)
            .await
            .map(Reply::Notices),
        PeerRequest::Notify(notice) => request(peers, node, notice.into()).await.map(done),
        PeerRequest::ForgetNode(dead) => request(peers, node, Request::Forget { node: dead })
            .await
            .map(done),
    };
    reply.unwrap_or_else(|error| match error {
        AskError::Unsupported(_) => Reply::Unsupported,
        AskError::Unavailable(_) => Reply::Failed,
    })
}

/// Sends a handover to another node. `bytes` encode the last scrape of each target.
pub(super) async fn send_handover(
    peers: Arc<GossipPeers>,
    node: String,
    passage: HandoverKind,
    bytes: Vec<u8>,
) -> Reply {
    let (request, timeout) = match passage {
        HandoverKind::Direct => {
            let sent = peers.hand_over(node.into(), bytes).await;
            return sent.map_or_else(Reply::Undelivered, |()| Reply::Done);
        }
        HandoverKind::Forward {
            from,
            id,
            has_same_keys,
        } => (
            Request::Forward {
                from,
                id,
                has_same_keys,
            },
            RESPONSE_TIMEOUT,
        ),
        HandoverKind::PassOn {
            id,
            awaited_wal: unsent_in,
        } => (Request::PassOn { id, unsent_in }, TARGET_REQUEST_TIMEOUT),
    };
    match requests::ask(&*peers, &node, &request, &bytes, timeout).await {
        Ok(()) => Reply::Done,
        Err(AskError::Unsupported(_)) => Reply::Unsupported,
        Err(AskError::Unavailable(error)) => {
            tracing::debug!(node, error, "cannot pass handed-over series on");
            Reply::Undelivered(error)
        }
    }
}

/// Asks the previous owner of `targets` how to scrape them, since this node has not discovered
/// them.
pub(super) async fn borrow_targets(
    peers: Arc<GossipPeers>,
    node: String,
    targets: TargetKeys,
) -> Reply {
    let parts = targets.chunks(LEND_TARGETS_MAX).map(Vec::from);
    let all = Vec::from_iter(parts.map(|targets| Request::Lend { targets }));
    let ask = |request| {
        requests::ask::<Vec<LentTarget>>(&*peers, &node, request, &[], TARGET_REQUEST_TIMEOUT)
    };
    let responses = join_all(all.iter().map(ask)).await;
    Reply::LentTargets(responses.into_iter().flatten().flatten().collect())
}

pub(super) async fn ask_owners(
    peers: Arc<GossipPeers>,
    nodes: Vec<String>,
    targets: TargetKeys,
) -> Reply {
    let request = &Request::Owners { targets };
    let ask = |name| requests::ask(&*peers, name, request, &[], TARGET_REQUEST_TIMEOUT);
    let mut responses = join_all(nodes.iter().map(|name| ask(name))).await;
    responses.retain(|response| !matches!(response, Err(AskError::Unsupported(_))));
    Reply::Owners(
        responses
            .into_iter()
            .map(Result::unwrap_or_default)
            .collect(),
    )
}

async fn request<T: DeserializeOwned>(
    peers: &GossipPeers,
    node: &str,
    request: Request,
) -> Result<T, AskError> {
    requests::ask(peers, node, &request, &[], RESPONSE_TIMEOUT).await
}

async fn ask_about_wal(
    peers: &GossipPeers,
    node: &str,
    wal: WalId,
    query: peers::Question,
) -> Result<Reply, AskError> {
    let response = match wal {
        Some(wal) => {
            request(
                peers,
                node,
                Request::AboutLog {
                    log: wal,
                    question: query,
                },
            )
            .await?
        }
        None => Some(peers::ask(peers, node, &query, RESPONSE_TIMEOUT).await?),
    };
    Ok(match response {
        None => Reply::Sent,
        Some(Answer::Marks(marks)) => Reply::Marks(from_wire(marks)),
        Some(Answer::Lacking(unacknowledged)) => Reply::Unacknowledged(unacknowledged),
        Some(Answer::Refused(_)) => Reply::Failed,
        Some(_) => Reply::Unsupported,
    })
}

/// Converts a peer's request about the adopted WAL `wal` into a request for `Custody`. Returns
/// `None` for kinds of request that do not concern a WAL.
pub(in super::super) fn adopted_wal_request(
    wal: String,
    request: peers::Question,
) -> Option<PeerRequest> {
    match request {
        peers::Question::Marks(ids) => Some(PeerRequest::Marks(Some(wal), ids)),
        peers::Question::Lacking(marks) => {
            Some(PeerRequest::Unacknowledged(Some(wal), from_wire(marks)))
        }
        _ => None,
    }
}

/// Encodes a reply of `Custody` as the response to a peer's `Request`.
pub(in super::super) fn encode_reply(reply: Reply) -> Vec<u8> {
    match reply {
        Reply::Done | Reply::Sent => encode(&(), &[]),
        Reply::Marks(marks) => encode(&Answer::Marks(to_wire(marks)), &[]),
        Reply::Unacknowledged(unacknowledged) => encode(&Answer::Lacking(unacknowledged), &[]),
        Reply::MovedWals(moves) => encode(&moves, &[]),
        Reply::Destinations(all) => encode(&all, &[]),
        Reply::Progress(all) => encode(&all, &[]),
        Reply::Throttled(all) => encode(&all, &[]),
        Reply::Notices(heard) => encode(&heard, &[]),
        _ => encode(&Answer::Refused("the node cannot answer now".into()), &[]),
    }
}

impl Custodian {
    /// Responds to a query about the node's own WAL. If that fails, the query's reply channel is
    /// dropped.
    pub(in crate::control) fn respond_to_query(&self, query: ControlRequest) {
        let request = match &query {
            ControlRequest::Marks(ids, _) => PeerRequest::Marks(None, ids.clone()),
            ControlRequest::Unacknowledged { marks, .. } => {
                PeerRequest::Unacknowledged(None, from_wire(marks.clone()))
            }
            _ => return,
        };
        let finished = self.call(|custody, now| custody.respond(request, now));
        task::spawn(async move {
            match (query, finished.await) {
                (ControlRequest::Marks(_, reply), Reply::Marks(marks)) => {
                    drop(reply.send(to_wire(marks)))
                }
                (ControlRequest::Unacknowledged { reply, .. }, Reply::Unacknowledged(all)) => {
                    drop(reply.send(all))
                }
                _ => {}
            }
        });
    }
}
