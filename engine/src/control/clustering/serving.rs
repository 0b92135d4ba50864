//! Responds to the requests of other nodes that need no state of the control loop.

use super::adopted::AdoptedWals;
use super::custodian::{self, Custodian};
use super::relay::ReceiverLinks;
use super::requests::{Request, encode};
use bytes::Bytes;
use ringscrape_custody::{PeerRequest, Reply, StopNotice, WalStatus, Watch, WatchResponse};
use ringscrape_remote_write::internal::Watermarks;
use std::time::Duration;

const UNREADABLE_WAL_DELAY: Duration = Duration::from_secs(1);

/// The components of this node that respond to other nodes' requests.
#[derive(Clone)]
pub(super) struct RequestHandler {
    pub(super) links: ReceiverLinks,
    pub(super) adopted: AdoptedWals,
    pub(super) custodian: Custodian,
    pub(super) watermarks: Watermarks,
}

impl RequestHandler {
    /// Handles a request, and returns the encoded reply.
    ///
    /// # Errors
    /// Only the control loop can handle the request, and it has ended.
    pub(super) async fn respond(self, request: Request, payload: Bytes) -> Result<Vec<u8>, String> {
        let adopted = &self.adopted;
        let ask = |request| {
            self.custodian
                .call(|custody, now| custody.respond(request, now))
        };
        let request = match request {
            Request::Post(head) => {
                return Ok(encode(&self.links.post_for_peer(head, payload).await, &[]));
            }
            Request::Fronts(node, all) => {
                return Ok(super::watermarks::answer(&self.watermarks, &node, &all));
            }
            Request::OfferLog(manifest) => {
                let keeps_orphans = (!manifest.orphans.is_empty()).then_some(true);
                let taken = adopted.accept_offer(manifest, false).await;
                return Ok(encode(&taken.map(|_| keeps_orphans), &[]));
            }
            Request::OfferLogToKeep(wal) => {
                return Ok(encode(&adopted.accept_offer(wal, true).await, &[]));
            }
            Request::LogPart { log, file, offset } => {
                let stored = adopted.store_part(&log, file, offset, payload).await;
                return Ok(encode(&stored, &[]));
            }
            Request::CommitLog { log } => return Ok(encode(&adopted.commit(&log).await, &[])),
            Request::AboutLog { log, question } => {
                let reply = match custodian::adopted_wal_request(log.clone(), question) {
                    Some(request) => Some(ask(request).await),
                    None => None,
                };
                let reply = reply
                    .filter(|reply| !matches!(reply, Reply::Sent) || !self.is_unreadable(&log));
                return Ok(custodian::encode_reply(reply.unwrap_or(Reply::Failed)));
            }
            Request::Watch(watch) => return Ok(encode(&self.watch(watch).await, &[])),
            Request::LogMoved { from, to } => PeerRequest::Notify(StopNotice::Moved { from, to }),
            Request::Left { node } => PeerRequest::Notify(StopNotice::Left { node }),
            Request::LogStays { node } => PeerRequest::Notify(StopNotice::Stays { node }),
            Request::Progress { log } => PeerRequest::Progress(log),
            Request::PutOff => PeerRequest::Throttled,
            Request::Notices => PeerRequest::Notices,
            Request::Destinations => PeerRequest::Destinations,
            Request::MovedLogs => PeerRequest::MovedWals,
            Request::Forget { node } => PeerRequest::ForgetNode(node),
            Request::Report { .. }
            | Request::Backlog(_)
            | Request::Forward { .. }
            | Request::Owners { .. }
            | Request::Inputs
            | Request::Lend { .. }
            | Request::PassOn { .. } => return Err("it is stopping".to_owned()),
        };
        Ok(custodian::encode_reply(ask(request).await))
    }

    async fn watch(&self, watch: Watch) -> Option<WatchResponse> {
        let wals = Vec::from_iter(watch.logs.iter().map(|watched| watched.log.clone()));
        let reply = self
            .custodian
            .call(|custody, now| custody.respond(PeerRequest::Watch(watch), now));
        let Reply::Status(mut status) = reply.await else {
            return None;
        };
        let mut has_unreadable = false;
        for (wal, state) in wals.iter().zip(&mut status.logs) {
            if *state == WalStatus::Sent && wal.as_ref().is_some_and(|id| self.is_unreadable(id)) {
                *state = WalStatus::Failed;
                has_unreadable = true;
            }
        }
        // `Custody` replies immediately for an unreadable WAL. Without a delay, the peer would
        // repeat its watch in a tight loop.
        if has_unreadable {
            tokio::time::sleep(UNREADABLE_WAL_DELAY).await;
        }
        Some(status)
    }

    /// Whether an adopted WAL is on disk but unknown to `Custody`, because its manifest cannot be
    /// read. `Custody` would wrongly report it as sent.
    fn is_unreadable(&self, wal: &str) -> bool {
        self.adopted.dir.path_of(wal).exists()
            && !self.custodian.with(|custody, _| custody.is_sent(wal))
    }
}
