//! `/api/v1/cluster/fitness`: each node's problems, lag, backlog and failing targets.

use super::peers::Peers;
use super::stream_limit::ask_with_permit;
use super::view::{ClusterView, MemberState};
use crate::{Context, ControlRequest, ask};
use axum::response::Response;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The request to which a node replies with a [`NodeFitness`] in JSON.
pub const REQUEST: &[u8] = b"\"Fitness\"";
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// A member without targets that has been silent for this long has stopped, and is not asked.
const SILENT_MS_MAX: i64 = 300_000;

/// The health of each node of a cluster. Nodes of an older release are absent.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct FitnessView {
    /// The nodes, sorted by name. A process without a cluster is listed only once it has problems,
    /// has lost samples, or has samples whose delivery is uncertain.
    pub nodes: Vec<NodeFitness>,
    /// The names of the nodes that have not answered.
    #[doc(hidden)]
    #[serde(default)]
    pub silent: Vec<String>,
}

/// The health of one node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
#[non_exhaustive]
pub struct NodeFitness {
    /// The node's name.
    pub name: String,
    /// Whether the node has given up targets because it is less healthy than its peers.
    pub is_unfit: bool,
    /// The node's problems, each worded to complete a sentence that begins with the node's name.
    pub problems: Vec<String>,
    /// What may be wrong, worded like `problems`. It does not fail `cluster status --check`.
    pub warnings: Vec<String>,
    /// The samples that the node has counted as lost since its start.
    pub samples_lost: u64,
    /// The number of samples since the node's start for which it cannot tell whether they reached
    /// the receiver.
    pub samples_doubtful: u64,
    /// The age of the node's oldest unsent sample, including samples that it deliberately holds
    /// back.
    pub lag_ms: u64,
    /// The number of the node's unsent samples, summed over its remote-write endpoints.
    pub backlog_samples: u64,
    /// The number of the node's targets whose last scrape failed, counting only jobs with
    /// clustering.
    pub targets_down: u64,
    /// The stopped nodes whose WALs this node is sending on their behalf.
    pub adopted_logs: Vec<String>,
    /// The `problems` and `warnings` with their causes. Older releases leave this out.
    pub causes: Vec<Problem>,
}

impl NodeFitness {
    /// Lists a problem, also in the form that older releases read.
    pub fn add(&mut self, problem: Problem) {
        match problem.is_warning {
            true => self.warnings.push(problem.text.clone()),
            false => self.problems.push(problem.text.clone()),
        }
        self.causes.push(problem);
    }
}

/// The cause by which problems are grouped, the most urgent first. The module `incidents` has a
/// title and advice for each.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[allow(missing_docs)]
pub enum Cause {
    Endpoint,
    NodeDown,
    Disk,
    HungDisk,
    Unscraped,
    Cpu,
    Held,
    Lost,
    Unaccounted,
    Damage,
    Orphan,
    Unfit,
    Drift,
    EmptyJob,
    Series,
    Doubtful,
    #[default]
    #[serde(other)]
    Other,
}

/// One problem of one node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Problem {
    /// Problems with the same cause and subject are one incident.
    pub cause: Cause,
    /// The name of the remote-write endpoint that the problem concerns; empty if there is none.
    pub subject: String,
    /// A description, worded to complete a sentence that begins with the node's name.
    pub text: String,
    /// A warning does not fail `cluster status --check`.
    pub is_warning: bool,
    /// The node's backlog, if the problem is that it lags in sending.
    pub backlog: Option<Backlog>,
}

impl Problem {
    /// A problem of the whole node. It is a warning if it may be intended or harmless.
    pub fn new(cause: Cause, text: impl Into<String>) -> Self {
        Self {
            cause,
            text: text.into(),
            is_warning: matches!(cause, Cause::EmptyJob | Cause::Series | Cause::Doubtful),
            ..Self::default()
        }
    }

    /// A problem with sending to the endpoint `name`.
    pub fn of_endpoint(name: &str, text: impl Into<String>, backlog: Option<Backlog>) -> Self {
        Self {
            subject: name.to_owned(),
            backlog,
            ..Self::new(Cause::Endpoint, text)
        }
    }
}

/// One node's unsent samples for one endpoint.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Backlog {
    /// The number of unsent samples.
    pub samples: u64,
    /// The age of the oldest unsent sample.
    pub lag_ms: u64,
    /// The HTTP status of `error`, or 0.
    pub status: u16,
    /// Why the latest request has failed; empty if it has not.
    pub error: String,
    /// While the backlog shrinks: the seconds until it is sent.
    pub gone_in_s: Option<u64>,
    /// While the backlog grows: the seconds until it reaches a limit, and the name of that limit.
    pub full: Option<(u64, String)>,
}

/// Asks all nodes for their health.
pub(super) async fn list(
    context: &Context,
    view: &ClusterView,
    peers: Option<&dyn Peers>,
) -> Result<FitnessView, Response> {
    let Some(peers) = peers else {
        let mut nodes = Vec::from_iter(ask(context, ControlRequest::Fitness).await?);
        nodes.retain(|node| {
            !node.causes.is_empty() || node.samples_lost + node.samples_doubtful > 0
        });
        return Ok(FitnessView {
            nodes,
            ..FitnessView::default()
        });
    };
    // Also ask the nodes that seem to have left: an unhealthy node that has given up its targets
    // looks the same.
    let members = view.members.iter();
    let is_heard = |at_ms: i64| view.now_ms - at_ms < SILENT_MS_MAX;
    let members = members.filter(|member| match member.state {
        MemberState::Dead => false,
        MemberState::Terminating => member.is_self || member.last_contact_ms.is_some_and(is_heard),
        _ => true,
    });
    let names = Vec::from_iter(members.map(|member| &member.name));
    let ask = |name| ask_with_permit(move || peers.ask(name, REQUEST.to_vec()), RESPONSE_TIMEOUT);
    let responses = futures_util::future::join_all(names.iter().map(|name| ask(name))).await;
    let mut all = FitnessView::default();
    for (name, response) in names.into_iter().zip(responses) {
        match response.map(|bytes| serde_json::from_slice::<NodeFitness>(&bytes)) {
            Ok(node) => all
                .nodes
                .extend(node.ok().filter(|node| node.name == *name)),
            Err(_) => all.silent.push(name.clone()),
        }
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::view::MemberView;

    #[test]
    fn only_an_active_node_that_does_not_answer_is_an_incident() {
        let member = |name: &str, state| MemberView {
            name: name.to_owned(),
            state,
            ..MemberView::default()
        };
        let view = ClusterView {
            members: vec![
                member("a", MemberState::Participant),
                member("b", MemberState::Terminating),
            ],
            ..ClusterView::default()
        };
        let fitness = FitnessView {
            nodes: Vec::new(),
            silent: vec!["a".into(), "b".into()],
        };
        let [incident] = &fitness.incidents(&view)[..] else {
            panic!("there is not one incident");
        };
        assert!(!incident.is_warning);
        assert_eq!(incident.details, ["a does not report its health"]);
    }
}
