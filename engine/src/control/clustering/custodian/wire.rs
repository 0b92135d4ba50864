//! Puts custody's questions and replies into the messages that all releases exchange.

use super::super::gossip::GossipPeers;
use super::super::requests::{self, Request, encode};
use super::Custodian;
use crate::task;
use futures_util::future::join_all;
use ringscrape_api::Query;
use ringscrape_api::cluster::peers::{self, Answer, AskError};
use ringscrape_custody::{Lent, LogId, Mark, Notice, Passage, Question, Reply};
use serde::de::DeserializeOwned;
use std::sync::Arc;
use std::time::Duration;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// For questions about targets, whose next slots are near.
const BRIEF_TIMEOUT: Duration = Duration::from_secs(2);
/// The labels of this many targets fit into one answer.
const LENT_AT_ONCE: usize = 500;

type Targets = Vec<(u64, String)>;

impl From<Notice> for Request {
    fn from(notice: Notice) -> Self {
        match notice {
            Notice::Moved { from, to } => Self::LogMoved { from, to },
            Notice::Left { node } => Self::Left { node },
            Notice::Stays { node } => Self::LogStays { node },
        }
    }
}

fn to_wire(marks: Vec<Mark>) -> Vec<peers::Mark> {
    Vec::from_iter((marks.into_iter()).map(|Mark { id, ends }| peers::Mark { id, ends }))
}

fn from_wire(marks: Vec<peers::Mark>) -> Vec<Mark> {
    Vec::from_iter((marks.into_iter()).map(|peers::Mark { id, ends }| Mark { id, ends }))
}

pub(super) async fn ask_once(peers: &GossipPeers, node: &str, question: Question) -> Reply {
    let to = (peers, node);
    let done = |()| Reply::Done;
    let reply = match question {
        // It has only the stream's own time limits, which begin once it has left this node.
        Question::Watch(watch) => {
            let request = Request::Watch(watch);
            let status = requests::ask(peers, node, (&request, &[]), Duration::MAX).await;
            status.map(|status: Option<_>| status.map_or(Reply::Failed, Reply::Status))
        }
        Question::Marks(log, ids) => ask_about(to, log, peers::Question::Marks(ids)).await,
        Question::Lacking(log, marks) => {
            ask_about(to, log, peers::Question::Lacking(to_wire(marks))).await
        }
        Question::MovedLogs => request(to, Request::MovedLogs).await.map(Reply::MovedLogs),
        Question::Destinations => {
            (request(to, Request::Destinations).await).map(Reply::Destinations)
        }
        Question::Progress(log) => {
            (request(to, Request::Progress { log }).await).map(Reply::Progress)
        }
        Question::PutOff => request(to, Request::PutOff).await.map(Reply::PutOff),
        Question::Notices => request(to, Request::Notices).await.map(Reply::Notices),
        Question::Hear(notice) => request(to, notice.into()).await.map(done),
        Question::Forget(node) => request(to, Request::Forget { node }).await.map(done),
    };
    reply.unwrap_or_else(|error| match error {
        AskError::Unsupported(_) => Reply::Unsupported,
        AskError::Unavailable(_) => Reply::Failed,
    })
}

/// Sends encoded last scrapes to another node.
pub(super) async fn deliver(
    peers: Arc<GossipPeers>,
    node: String,
    passage: Passage,
    bytes: Vec<u8>,
) -> Reply {
    let (request, timeout) = match passage {
        Passage::Direct => {
            let sent = peers.hand_over(node.into(), bytes).await;
            return sent.map_or_else(Reply::Undelivered, |()| Reply::Done);
        }
        Passage::Forward {
            from,
            id,
            has_same_keys,
        } => (
            Request::Forward {
                from,
                id,
                has_same_keys,
            },
            ANSWER_TIMEOUT,
        ),
        Passage::PassOn { id, unsent_in } => (Request::PassOn { id, unsent_in }, BRIEF_TIMEOUT),
    };
    match requests::ask(&*peers, &node, (&request, &bytes), timeout).await {
        Ok(()) => Reply::Done,
        Err(AskError::Unsupported(_)) => Reply::Unsupported,
        Err(AskError::Unavailable(error)) => {
            tracing::debug!(node, error, "cannot pass handed-over series on");
            Reply::Undelivered(error)
        }
    }
}

pub(super) async fn borrow(peers: Arc<GossipPeers>, node: String, targets: Targets) -> Reply {
    let parts = targets.chunks(LENT_AT_ONCE).map(Vec::from);
    let all = Vec::from_iter(parts.map(|targets| Request::Lend { targets }));
    let ask = |it| requests::ask::<Vec<Lent>>(&*peers, &node, (it, &[]), BRIEF_TIMEOUT);
    let answers = join_all(all.iter().map(ask)).await;
    Reply::Lent(answers.into_iter().flatten().flatten().collect())
}

pub(super) async fn owners(peers: Arc<GossipPeers>, nodes: Vec<String>, targets: Targets) -> Reply {
    let request = &Request::Owners { targets };
    let ask = |name| requests::ask(&*peers, name, (request, &[]), BRIEF_TIMEOUT);
    let mut answers = join_all(nodes.iter().map(|name| ask(name))).await;
    answers.retain(|answer| !matches!(answer, Err(AskError::Unsupported(_))));
    Reply::Owners(answers.into_iter().map(Result::unwrap_or_default).collect())
}

async fn request<T: DeserializeOwned>(
    (peers, node): (&GossipPeers, &str),
    request: Request,
) -> Result<T, AskError> {
    requests::ask(peers, node, (&request, &[]), ANSWER_TIMEOUT).await
}

async fn ask_about(
    to: (&GossipPeers, &str),
    log: LogId,
    question: peers::Question,
) -> Result<Reply, AskError> {
    let answer = match log {
        Some(log) => request(to, Request::AboutLog { log, question }).await?,
        None => Some(peers::ask(to.0, to.1, &question, ANSWER_TIMEOUT).await?),
    };
    Ok(match answer {
        None => Reply::Sent,
        Some(Answer::Marks(marks)) => Reply::Marks(from_wire(marks)),
        Some(Answer::Lacking(lacking)) => Reply::Lacking(lacking),
        Some(Answer::Refused(_)) => Reply::Failed,
        Some(_) => Reply::Unsupported,
    })
}

/// Custody's question for one about an adopted log, if it is one.
pub(in super::super) fn about_log(log: String, question: peers::Question) -> Option<Question> {
    match question {
        peers::Question::Marks(ids) => Some(Question::Marks(Some(log), ids)),
        peers::Question::Lacking(marks) => Some(Question::Lacking(Some(log), from_wire(marks))),
        _ => None,
    }
}

/// The reply to a `Request`.
pub(in super::super) fn encoded(reply: Reply) -> Vec<u8> {
    match reply {
        Reply::Done | Reply::Sent => encode(&(), &[]),
        Reply::Marks(marks) => encode(&Answer::Marks(to_wire(marks)), &[]),
        Reply::Lacking(lacking) => encode(&Answer::Lacking(lacking), &[]),
        Reply::MovedLogs(moves) => encode(&moves, &[]),
        Reply::Destinations(all) => encode(&all, &[]),
        Reply::Progress(all) => encode(&all, &[]),
        Reply::PutOff(all) => encode(&all, &[]),
        Reply::Notices(heard) => encode(&heard, &[]),
        _ => encode(&Answer::Refused("the node cannot answer now".into()), &[]),
    }
}

impl Custodian {
    /// Answers a query about the node's own log. If that is not possible, it is dropped.
    pub(in crate::control) fn answer_query(&self, query: Query) {
        let question = match &query {
            Query::Marks(ids, _) => Question::Marks(None, ids.clone()),
            Query::Lacking { marks, .. } => Question::Lacking(None, from_wire(marks.clone())),
            _ => return,
        };
        let finished = self.call(|custody, now| custody.answer(question, now));
        task::spawn(async move {
            match (query, finished.await) {
                (Query::Marks(_, answer), Reply::Marks(marks)) => drop(answer.send(to_wire(marks))),
                (Query::Lacking { answer, .. }, Reply::Lacking(all)) => drop(answer.send(all)),
                _ => {}
            }
        });
    }
}
