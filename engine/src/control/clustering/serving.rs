//! Answers the requests of other nodes that need no state of the control loop.

use super::adopted::Adopted;
use super::moved_logs::MovedLog;
use super::notices::{Notice, Notices};
use super::predecessors::Predecessors;
use super::relay::Links;
use super::requests::{Request, encode};
use bytes::Bytes;
use std::sync::Arc;

/// The components of this node that answer other nodes' requests.
#[derive(Clone)]
pub(super) struct Serving {
    pub(super) links: Links,
    pub(super) adopted: Adopted,
    pub(super) notices: Notices,
    /// The logs that earlier runs of this node gave away.
    pub(super) moved_logs: Arc<[MovedLog]>,
    /// Tracks the samples in this node's own log that are held back until their targets' previous
    /// owners have sent older ones.
    pub(super) predecessors: Predecessors,
}

impl Serving {
    /// The trackers of samples that are held back for previous owners: one for this node's own log,
    /// and one for each adopted log.
    pub(super) fn all_predecessors(&self) -> Vec<Predecessors> {
        let mut all = self.adopted.predecessors();
        all.push(self.predecessors.clone());
        all
    }

    async fn hear(&self, notice: Notice) -> Vec<u8> {
        self.notices.add(notice.clone());
        notice.apply(i64::MAX, &self.all_predecessors()).await;
        encode(&(), &[])
    }

    /// The encoded reply to a request.
    ///
    /// # Errors
    /// Only the control loop can answer the request, and it has ended.
    pub(super) async fn answer(self, request: Request, payload: Bytes) -> Result<Vec<u8>, String> {
        let adopted = &self.adopted;
        Ok(match request {
            Request::Post(head) => encode(&self.links.post_for_peer(head, payload).await, &[]),
            Request::OfferLog(manifest) => encode(&adopted.offer(manifest).await, &[]),
            Request::LogPart { log, file, offset } => {
                encode(&adopted.store(&log, (file, offset), payload).await, &[])
            }
            Request::CommitLog { log } => encode(&adopted.commit(&log).await, &[]),
            Request::AboutLog { log, question } => {
                encode(&adopted.answer(&log, question).await, &[])
            }
            Request::LogMoved { from, to } => {
                adopted.note_move(&from, &to);
                self.hear(Notice::Moved { from, to }).await
            }
            Request::Left { node } => self.hear(Notice::Left { node }).await,
            Request::LogStays { node } => self.hear(Notice::Stays { node }).await,
            Request::Notices => encode(&self.notices.all(), &[]),
            Request::Destinations => encode(&adopted.destinations(), &[]),
            Request::MovedLogs => encode(&&*self.moved_logs, &[]),
            Request::Forget { node } => {
                for predecessors in self.all_predecessors() {
                    predecessors.forget(&node).await;
                }
                encode(&(), &[])
            }
            Request::Report { .. }
            | Request::Forward { .. }
            | Request::Owners { .. }
            | Request::PassOn { .. } => {
                return Err("it is stopping".to_owned());
            }
        })
    }
}
