//! Node-to-node requests for the API: sends requests to other nodes and responds to theirs.

use super::stream_limit::ask_with_permit;
use super::view::HealthView;
use crate::json::health_word;
use crate::{ControlRequest, Health, TargetStatus, query, work};
use ringscrape_service::status::{ConfigStatus, NodeConfigs, across};
use ringscrape_shard::internal::requests::{LastScrape, ShardInspector};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

pub use crate::compat::{answer, statuses};

/// How long another node may take to respond.
pub(crate) const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long this node's shards may take to report their last scrapes.
const SHARDS_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of targets in one health response.
const HEALTH_MAX: usize = 2_000;
/// Maximum number of targets in a response without error texts (about 110 bytes each).
const BRIEF_HEALTH_MAX: usize = 50_000;

/// A future that resolves to a peer's encoded response or an error message.
pub type Answering = Pin<Box<dyn Future<Output = Result<Vec<u8>, String>> + Send>>;

/// Transport for sending requests to other nodes.
pub trait Peers: std::fmt::Debug + Send + Sync {
    /// Sends `request` to the named node, which replies with the output of [`answer`].
    fn ask(&self, node: &str, request: Vec<u8>) -> Answering;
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
    /// The end positions of the node's WALs when it sent the target handover messages
    /// with these ids.
    Marks(Vec<u64>),
    /// For each set of WAL positions (`Mark`), the node's remote-write endpoints that have not yet
    /// acknowledged all data before it.
    Lacking(Vec<Mark>),
}

/// The end positions of a node's WALs at the moment it sent a message that hands
/// targets over to another node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    /// The id of the handover message: a hash of its bytes.
    pub id: u64,
    /// For each shard, the segment and offset at which its WAL ended.
    pub ends: Vec<(u64, u32)>,
}

/// The reply to an unknown request. The text is part of the protocol between nodes.
const UNKNOWN_REQUEST: &str = "it does not know the question: releases differ";

/// Why a request to another node has no response.
#[derive(Debug, thiserror::Error)]
pub enum AskError {
    /// The node runs another release, so asking again will not help.
    #[error("{0}")]
    Unsupported(&'static str),
    /// The node cannot respond at the moment.
    #[error("{0}")]
    Unavailable(String),
}

impl AskError {
    /// The response's type does not match the request.
    pub const WRONG_ANSWER: Self = Self::Unsupported("unexpected type of response");
}

/// A node's response to a [`Question`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Answer {
    /// The node's sample rate, in reply to [`Question::Figures`].
    Figures {
        /// The rate at which the node writes samples to its WAL.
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
    /// The end positions of the node's WALs for the requested target handover messages.
    Marks(Vec<Mark>),
    /// The response to `Lacking`: for each set of WAL positions, the identities of the remote-write
    /// endpoints that have not acknowledged all data before it.
    Lacking(Vec<Vec<String>>),
    /// Why the node cannot serve the request.
    Refused(String),
}

/// Responds to another node's request by querying the control loop and the shards, as an API
/// handler would.
#[doc(hidden)]
pub async fn respond_with(
    node: (&mpsc::Sender<ControlRequest>, &ShardInspector),
    request: &[u8],
) -> Vec<u8> {
    // Serialising maps of numbers and strings cannot fail.
    let encode = |response: Answer| serde_json::to_vec(&response).unwrap_or_default();
    if let Ok(request) = serde_json::from_slice(request) {
        let responding = work::run_for_caller(crate::sending::answer(node.1.clone(), request));
        return responding.await.unwrap_or_default();
    }
    let Ok(request) = serde_json::from_slice::<Question>(request) else {
        return encode(Answer::Refused(UNKNOWN_REQUEST.to_owned()));
    };
    // Other nodes hold samples back until they get these responses, so these requests do not queue
    // behind those of the web UI.
    let is_urgent = matches!(request, Question::Marks(_) | Question::Lacking(_));
    let queries = node.0.clone();
    let shards = node.1.clone();
    let responding = async move {
        compute_response(&queries, &shards, request)
            .await
            .map(encode)
    };
    let response = match is_urgent {
        true => responding.await,
        false => work::run_for_caller(responding).await.ok().flatten(),
    };
    response.unwrap_or_else(|| encode(Answer::Refused("it is stopping".to_owned())))
}

/// Computes the response to a request. Returns `None` if the control loop does not respond.
async fn compute_response(
    queries: &mpsc::Sender<ControlRequest>,
    shards: &ShardInspector,
    request: Question,
) -> Option<Answer> {
    Some(match request {
        Question::Figures => Answer::Figures {
            samples_per_second: query(queries, ControlRequest::Overview)
                .await?
                .samples_per_second,
        },
        Question::Marks(ids) => {
            Answer::Marks(query(queries, |reply| ControlRequest::Marks(ids, reply)).await?)
        }
        Question::Lacking(marks) => Answer::Lacking(
            query(queries, |reply| ControlRequest::Unacknowledged {
                marks,
                reply,
            })
            .await?,
        ),
        Question::Configs(names) => Answer::Configs(configs(queries, names).await?),
        Question::Health(keys) => {
            health_response(&target_statuses(queries, Some(keys)).await?, HEALTH_MAX)
        }
        Question::BriefHealth => {
            let all = last_scrapes(queries, shards, 0).await?;
            // Put targets that are down first, so that truncation keeps them.
            let down = all.iter().filter(|(_, last)| last.health == Health::Down);
            let others = all.iter().filter(|(_, last)| last.health != Health::Down);
            let found = down.chain(others).take(BRIEF_HEALTH_MAX);
            Answer::Health {
                found: found
                    .map(|(key, last)| (*key, brief_health_view(last)))
                    .collect(),
                is_cut: all.len() > BRIEF_HEALTH_MAX,
            }
        }
        Question::InHealth(word) => {
            let all = last_scrapes(queries, shards, HEALTH_MAX + 1)
                .await?
                .into_iter();
            let fitting = all.filter(|(_, last)| health_word(last.health) == word);
            let keys = fitting.map(|(key, _)| key).take(HEALTH_MAX + 1).collect();
            health_response(&target_statuses(queries, Some(keys)).await?, HEALTH_MAX)
        }
    })
}

/// The last scrapes of this node's targets, by key. Targets that have never been scraped may be
/// left out once `unknown_max` of them are listed.
pub(crate) async fn last_scrapes(
    queries: &mpsc::Sender<ControlRequest>,
    shards: &ShardInspector,
    unknown_max: usize,
) -> Option<Vec<(u64, LastScrape)>> {
    if !shards.is_empty() {
        let asked = tokio::time::timeout(SHARDS_TIMEOUT, shards.last_scrapes(unknown_max));
        return asked.await.ok()?.ok();
    }
    let brief = |status: &TargetStatus| (status.target.key.0, last_scrape(&health_view(status)));
    Some(
        target_statuses(queries, None)
            .await?
            .iter()
            .map(brief)
            .collect(),
    )
}

pub(crate) fn last_scrape(view: &HealthView) -> LastScrape {
    let health = match view.health.as_str() {
        "up" => Health::Up,
        "down" => Health::Down,
        _ => Health::Unknown,
    };
    LastScrape::new(health, view.last_scrape_ms, view.last_duration_s)
}

pub(crate) fn brief_health_view(last: &LastScrape) -> HealthView {
    HealthView {
        health: health_word(last.health).to_owned(),
        last_error: String::new(),
        last_scrape_ms: last.at_ms(),
        last_duration_s: f64::from(last.duration_us) / 1e6,
    }
}

fn health_response(statuses: &[TargetStatus], limit: usize) -> Answer {
    let by_key = |status: &TargetStatus| (status.target.key.0, health_view(status));
    Answer::Health {
        found: statuses.iter().take(limit).map(by_key).collect(),
        is_cut: statuses.len() > limit,
    }
}

/// The status of this node's targets with the given keys, or of all its targets.
pub(crate) async fn target_statuses(
    queries: &mpsc::Sender<ControlRequest>,
    keys: Option<Vec<u64>>,
) -> Option<Vec<TargetStatus>> {
    query(queries, |reply| ControlRequest::Health { keys, reply }).await
}

/// This node's status of the named stored configurations, or of all.
async fn configs(
    queries: &mpsc::Sender<ControlRequest>,
    names: Option<Vec<String>>,
) -> Option<NodeConfigs> {
    query(queries, |reply| ControlRequest::Configs { names, reply }).await
}

/// The cluster-wide status of the named stored configurations, or of all. Returns `None` if the
/// process is stopping.
pub(crate) async fn config_status(
    queries: &mpsc::Sender<ControlRequest>,
    names: Option<Vec<String>>,
) -> Option<Vec<ConfigStatus>> {
    let fleet = query(queries, ControlRequest::Fleet).await?;
    let mut nodes = BTreeMap::new();
    let own = configs(queries, names.clone()).await?;
    nodes.insert(fleet.me.to_string(), Ok(own));
    if let Some(peers) = &fleet.peers {
        let others = fleet.other_members();
        let request = |node| (node, Question::Configs(names.clone()));
        for (node, result) in ask_all(peers, others.into_iter().map(request).collect()).await {
            let result = result.and_then(|response| match response {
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
/// The node refuses, or sends no readable response within `timeout`.
pub async fn ask(
    peers: &dyn Peers,
    node: &str,
    request: &Question,
    timeout: Duration,
) -> Result<Answer, AskError> {
    let response = tokio::time::timeout(timeout, peers.ask(node, encode(request))).await;
    decode(response.unwrap_or_else(|_| Err(format!("no response within {timeout:?}"))))
}

fn encode(request: &Question) -> Vec<u8> {
    // Serialising a request cannot fail.
    serde_json::to_vec(request).unwrap_or_default()
}

fn decode(response: Result<Vec<u8>, String>) -> Result<Answer, AskError> {
    use AskError::{Unavailable, Unsupported};
    match serde_json::from_slice(&response.map_err(Unavailable)?) {
        Ok(Answer::Refused(text)) if text == UNKNOWN_REQUEST => Err(Unsupported(UNKNOWN_REQUEST)),
        Ok(Answer::Refused(text)) => Err(Unavailable(text)),
        Ok(response) => Ok(response),
        Err(_) => Err(Unsupported("cannot parse its response: releases differ")),
    }
}

/// Asks several nodes concurrently, and returns each node's response or error.
pub(crate) async fn ask_all(
    peers: &Arc<dyn Peers>,
    requests: Vec<(String, Question)>,
) -> Vec<(String, Result<Answer, AskError>)> {
    let asked = requests.into_iter().map(|(node, request)| async move {
        let response =
            ask_with_permit(|| peers.ask(&node, encode(&request)), RESPONSE_TIMEOUT).await;
        (node, decode(response))
    });
    futures_util::future::join_all(asked).await
}
