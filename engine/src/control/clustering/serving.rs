//! Answers the requests of other nodes that need no state of the control loop.

use super::adopted::Adopted;
use super::custodian::{self, Custodian};
use super::relay::Links;
use super::requests::{Request, encode};
use bytes::Bytes;
use ringscrape_custody::{LogStatus, Notice, Question, Reply, Status, Watch};
use ringscrape_remote_write::internal::Fronts;
use std::time::Duration;

const UNREADABLE_PAUSE: Duration = Duration::from_secs(1);

/// The components of this node that answer other nodes' requests.
#[derive(Clone)]
pub(super) struct Serving {
    pub(super) links: Links,
    pub(super) adopted: Adopted,
    pub(super) custodian: Custodian,
    pub(super) fronts: Fronts,
}

impl Serving {
    /// The encoded reply to a request.
    ///
    /// # Errors
    /// Only the control loop can answer the request, and it has ended.
    pub(super) async fn answer(self, request: Request, payload: Bytes) -> Result<Vec<u8>, String> {
        let adopted = &self.adopted;
        let ask = |question| (self.custodian).call(|custody, now| custody.answer(question, now));
        let question = match request {
            Request::Post(head) => {
                return Ok(encode(&self.links.post_for_peer(head, payload).await, &[]));
            }
            Request::Fronts(node, all) => {
                return Ok(super::fronts::answer(&self.fronts, &node, &all));
            }
            Request::OfferLog(manifest) => {
                let keeps_orphans = (!manifest.orphans.is_empty()).then_some(true);
                let taken = adopted.offer(manifest, false).await;
                return Ok(encode(&taken.map(|_| keeps_orphans), &[]));
            }
            Request::OfferLogToKeep(log) => {
                return Ok(encode(&adopted.offer(log, true).await, &[]));
            }
            Request::LogPart { log, file, offset } => {
                let stored = adopted.store(&log, (file, offset), payload).await;
                return Ok(encode(&stored, &[]));
            }
            Request::CommitLog { log } => return Ok(encode(&adopted.commit(&log).await, &[])),
            Request::AboutLog { log, question } => {
                let reply = match custodian::about_log(log.clone(), question) {
                    Some(question) => Some(ask(question).await),
                    None => None,
                };
                let reply = reply
                    .filter(|reply| !matches!(reply, Reply::Sent) || !self.is_unreadable(&log));
                return Ok(custodian::encoded(reply.unwrap_or(Reply::Failed)));
            }
            Request::Watch(watch) => return Ok(encode(&self.watch(watch).await, &[])),
            Request::LogMoved { from, to } => Question::Hear(Notice::Moved { from, to }),
            Request::Left { node } => Question::Hear(Notice::Left { node }),
            Request::LogStays { node } => Question::Hear(Notice::Stays { node }),
            Request::Progress { log } => Question::Progress(log),
            Request::PutOff => Question::PutOff,
            Request::Notices => Question::Notices,
            Request::Destinations => Question::Destinations,
            Request::MovedLogs => Question::MovedLogs,
            Request::Forget { node } => Question::Forget(node),
            Request::Report { .. }
            | Request::Backlog(_)
            | Request::Forward { .. }
            | Request::Owners { .. }
            | Request::Inputs
            | Request::Lend { .. }
            | Request::PassOn { .. } => return Err("it is stopping".to_owned()),
        };
        Ok(custodian::encoded(ask(question).await))
    }

    async fn watch(&self, watch: Watch) -> Option<Status> {
        let logs = Vec::from_iter(watch.logs.iter().map(|watched| watched.log.clone()));
        let reply = self
            .custodian
            .call(|custody, now| custody.answer(Question::Watch(watch), now));
        let Reply::Status(mut status) = reply.await else {
            return None;
        };
        let mut has_unreadable = false;
        for (log, state) in logs.iter().zip(&mut status.logs) {
            if *state == LogStatus::Sent && log.as_ref().is_some_and(|id| self.is_unreadable(id)) {
                *state = LogStatus::Failed;
                has_unreadable = true;
            }
        }
        // Custody answers at once for such a log, so the asker would come back again and again.
        if has_unreadable {
            tokio::time::sleep(UNREADABLE_PAUSE).await;
        }
        Some(status)
    }

    /// A log whose manifest cannot be read is on the disk, but custody calls it sent.
    fn is_unreadable(&self, log: &str) -> bool {
        self.adopted.dir.path_of(log).exists()
            && !self.custodian.with(|custody, _| custody.is_sent(log))
    }
}
