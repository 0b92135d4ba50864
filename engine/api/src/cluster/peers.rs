//! Node-to-node queries for the API: sends questions to other nodes and answers theirs.

use super::turns::ask_in_turn;
use super::view::HealthView;
use crate::json::health_word;
use crate::{Health, Query, TargetStatus, query, work};
use ringscrape_service::status::{ConfigStatus, NodeConfigs, across};
use ringscrape_shard::internal::questions::{LastScrape, Shards};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// How long another node may take to answer.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long this node's shards may take.
const SHARDS_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of targets in one health answer.
const HEALTH_MAX: usize = 2_000;
/// Maximum number of targets in an answer without error texts (about 110 bytes each).
const BRIEF_HEALTH_MAX: usize = 50_000;

/// A future that resolves to a peer's encoded answer or an error message.
pub type Answering = Pin<Box<dyn Future<Output = Result<Vec<u8>, String>> + Send>>;

/// Transport for sending questions to other nodes.
pub trait Peers: std::fmt::Debug + Send + Sync {
    /// Sends `question` to the named node, which replies with the output of [`answer`].
    fn ask(&self, node: &str, question: Vec<u8>) -> Answering;
}

/// A request from one node to another.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Question {
    /// The node's rate of samples per second.
    Figures,
    /// The health of the targets with these keys.
    Health(Vec<u64>),
    /// The node's targets in the given health state: `up`, `down` or `unknown`.
    InHealth(String),
    /// The health of all the node's targets, without error texts.
    BriefHealth,
    /// The state of these stored configurations; `None`: all.
    Configs(Option<Vec<String>>),
    /// The end positions of the node's write-ahead logs when it sent the target handover messages
    /// with these ids.
    Marks(Vec<u64>),
    /// For each set of log positions (`Mark`), the node's remote-write endpoints that have not yet
    /// acknowledged all data before it.
    Lacking(Vec<Mark>),
}

/// The end positions of a node's write-ahead logs at the moment it sent a message that hands
/// targets over to another node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    /// The id of the handover message: a hash of its bytes.
    pub id: u64,
    /// For each shard, the segment and offset at which its log ended.
    pub ends: Vec<(u64, u32)>,
}

/// The reply to an unknown question. The text is part of the protocol between nodes.
const UNKNOWN_QUESTION: &str = "it does not know the question: releases differ";

/// Why a question to another node has no answer.
#[derive(Debug, thiserror::Error)]
pub enum AskError {
    /// The node runs another release, so asking again will not help.
    #[error("{0}")]
    Unsupported(&'static str),
    /// The node cannot answer now.
    #[error("{0}")]
    Unavailable(String),
}

impl AskError {
    /// The answer's type does not match the question.
    pub const WRONG_ANSWER: Self = Self::Unsupported("unexpected type of answer");
}

/// A node's answer to a [`Question`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Answer {
    /// The node's sample rate, in reply to [`Question::Figures`].
    Figures {
        /// The rate at which the node writes samples to its write-ahead log.
        samples_per_second: f64,
    },
    /// The health of targets, in reply to `Health`, `InHealth` or `BriefHealth`.
    Health {
        /// The health of each target, by target key.
        found: BTreeMap<u64, HealthView>,
        /// Whether the list was truncated.
        is_cut: bool,
    },
    /// The state of the requested stored configurations on the node.
    Configs(NodeConfigs),
    /// The end positions of the node's write-ahead logs for the requested target handover messages.
    Marks(Vec<Mark>),
    /// The answer to `Lacking`: for each set of log positions, the identities of the remote-write
    /// endpoints that have not acknowledged all data before it.
    Lacking(Vec<Vec<String>>),
    /// Why the node cannot answer.
    Refused(String),
}

/// Answers another node's question by querying the control loop, as an API handler would.
pub async fn answer(queries: &mpsc::Sender<Query>, question: &[u8]) -> Vec<u8> {
    answer_with((queries, &Shards::default()), question).await
}

/// Like [`answer`], but asks the shards directly about the health of all targets.
#[doc(hidden)]
pub async fn answer_with(node: (&mpsc::Sender<Query>, &Shards), question: &[u8]) -> Vec<u8> {
    // Serialising maps of numbers and strings cannot fail.
    let encode = |answer: Answer| serde_json::to_vec(&answer).unwrap_or_default();
    if let Ok(question) = serde_json::from_slice(question) {
        let answering = work::for_caller(crate::sending::answer(node.1.clone(), question));
        return answering.await.unwrap_or_default();
    }
    let Ok(question) = serde_json::from_slice::<Question>(question) else {
        return encode(Answer::Refused(UNKNOWN_QUESTION.to_owned()));
    };
    // Samples wait for these answers, so they do not queue behind those for pages.
    let is_urgent = matches!(question, Question::Marks(_) | Question::Lacking(_));
    let (queries, shards) = (node.0.clone(), node.1.clone());
    let answering = async move { find((&queries, &shards), question).await.map(encode) };
    let answer = match is_urgent {
        true => answering.await,
        false => work::for_caller(answering).await.ok().flatten(),
    };
    answer.unwrap_or_else(|| encode(Answer::Refused("it is stopping".to_owned())))
}

/// Computes the answer to a question. Returns `None` if the control loop does not respond.
async fn find(
    (queries, shards): (&mpsc::Sender<Query>, &Shards),
    question: Question,
) -> Option<Answer> {
    Some(match question {
        Question::Figures => Answer::Figures {
            samples_per_second: query(queries, Query::Overview).await?.samples_per_second,
        },
        Question::Marks(ids) => {
            Answer::Marks(query(queries, |answer| Query::Marks(ids, answer)).await?)
        }
        Question::Lacking(marks) => {
            Answer::Lacking(query(queries, |answer| Query::Lacking { marks, answer }).await?)
        }
        Question::Configs(names) => Answer::Configs(configs(queries, names).await?),
        Question::Health(keys) => health_answer(&statuses(queries, Some(keys)).await?, HEALTH_MAX),
        Question::BriefHealth => {
            let all = last_scrapes((queries, shards), 0).await?;
            // Put targets that are down first, so that truncation keeps them.
            let down = all.iter().filter(|(_, last)| last.health == Health::Down);
            let others = all.iter().filter(|(_, last)| last.health != Health::Down);
            let found = down.chain(others).take(BRIEF_HEALTH_MAX);
            Answer::Health {
                found: found.map(|(key, last)| (*key, brief_view(last))).collect(),
                is_cut: all.len() > BRIEF_HEALTH_MAX,
            }
        }
        Question::InHealth(word) => {
            let all = last_scrapes((queries, shards), HEALTH_MAX + 1)
                .await?
                .into_iter();
            let fitting = all.filter(|(_, last)| health_word(last.health) == word);
            let keys = fitting.map(|(key, _)| key).take(HEALTH_MAX + 1).collect();
            health_answer(&statuses(queries, Some(keys)).await?, HEALTH_MAX)
        }
    })
}

/// The last scrapes of this node's targets, by key. Of those that have had none, all but
/// `unknown_max` may be left out.
pub(crate) async fn last_scrapes(
    (queries, shards): (&mpsc::Sender<Query>, &Shards),
    unknown_max: usize,
) -> Option<Vec<(u64, LastScrape)>> {
    if !shards.is_empty() {
        let asked = tokio::time::timeout(SHARDS_TIMEOUT, shards.last_scrapes(unknown_max));
        return asked.await.ok()?.ok();
    }
    let brief = |status: &TargetStatus| (status.target.key.0, last_scrape(&health_view(status)));
    Some(statuses(queries, None).await?.iter().map(brief).collect())
}

pub(crate) fn last_scrape(view: &HealthView) -> LastScrape {
    let health = match view.health.as_str() {
        "up" => Health::Up,
        "down" => Health::Down,
        _ => Health::Unknown,
    };
    LastScrape::new(health, view.last_scrape_ms, view.last_duration_s)
}

pub(crate) fn brief_view(last: &LastScrape) -> HealthView {
    HealthView {
        health: health_word(last.health).to_owned(),
        last_error: String::new(),
        last_scrape_ms: last.at_ms(),
        last_duration_s: f64::from(last.duration_us) / 1e6,
    }
}

fn health_answer(statuses: &[TargetStatus], limit: usize) -> Answer {
    let by_key = |status: &TargetStatus| (status.target.key.0, health_view(status));
    Answer::Health {
        found: statuses.iter().take(limit).map(by_key).collect(),
        is_cut: statuses.len() > limit,
    }
}

/// The status of this node's targets with the given keys, or of all its targets.
pub async fn statuses(
    queries: &mpsc::Sender<Query>,
    keys: Option<Vec<u64>>,
) -> Option<Vec<TargetStatus>> {
    query(queries, |answer| Query::Health { keys, answer }).await
}

/// This node's status of the named stored configurations, or of all.
async fn configs(queries: &mpsc::Sender<Query>, names: Option<Vec<String>>) -> Option<NodeConfigs> {
    query(queries, |answer| Query::Configs { names, answer }).await
}

/// The cluster-wide status of the named stored configurations, or of all. Returns `None` if the
/// process is stopping.
pub(crate) async fn config_status(
    queries: &mpsc::Sender<Query>,
    names: Option<Vec<String>>,
) -> Option<Vec<ConfigStatus>> {
    let fleet = query(queries, Query::Fleet).await?;
    let mut nodes = BTreeMap::new();
    let own = configs(queries, names.clone()).await?;
    nodes.insert(fleet.me.to_string(), Ok(own));
    if let Some(peers) = &fleet.peers {
        let others = fleet.other_members();
        let question = |node| (node, Question::Configs(names.clone()));
        for (node, result) in ask_all(peers, others.into_iter().map(question).collect()).await {
            let result = result.and_then(|answer| match answer {
                Answer::Configs(configs) => Ok(configs),
                _ => Err(AskError::WRONG_ANSWER),
            });
            nodes.insert(node, result.map_err(|error| error.to_string()));
        }
    }
    Some(across(&nodes))
}

/// The last scrape of a target, for JSON.
pub(crate) fn health_view(status: &TargetStatus) -> HealthView {
    HealthView {
        health: health_word(status.health).to_owned(),
        last_error: status.last_error.clone(),
        last_scrape_ms: status.last_scrape_ms,
        last_duration_s: status.last_duration_s,
    }
}

/// Asks one node.
///
/// # Errors
/// The node refuses, or sends no readable answer within `timeout`.
pub async fn ask(
    peers: &dyn Peers,
    node: &str,
    question: &Question,
    timeout: Duration,
) -> Result<Answer, AskError> {
    let answer = tokio::time::timeout(timeout, peers.ask(node, encode(question))).await;
    decode(answer.unwrap_or_else(|_| Err(format!("no answer within {timeout:?}"))))
}

fn encode(question: &Question) -> Vec<u8> {
    // Serialising a question cannot fail.
    serde_json::to_vec(question).unwrap_or_default()
}

fn decode(answer: Result<Vec<u8>, String>) -> Result<Answer, AskError> {
    use AskError::{Unavailable, Unsupported};
    match serde_json::from_slice(&answer.map_err(Unavailable)?) {
        Ok(Answer::Refused(text)) if text == UNKNOWN_QUESTION => Err(Unsupported(UNKNOWN_QUESTION)),
        Ok(Answer::Refused(text)) => Err(Unavailable(text)),
        Ok(answer) => Ok(answer),
        Err(_) => Err(Unsupported("cannot parse its answer: releases differ")),
    }
}

/// Asks several nodes concurrently, and returns each node's answer or error.
pub(crate) async fn ask_all(
    peers: &Arc<dyn Peers>,
    questions: Vec<(String, Question)>,
) -> Vec<(String, Result<Answer, AskError>)> {
    let asked = questions.into_iter().map(|(node, question)| async move {
        let answer = ask_in_turn(|| peers.ask(&node, encode(&question)), ANSWER_TIMEOUT).await;
        (node, decode(answer))
    });
    futures_util::future::join_all(asked).await
}
