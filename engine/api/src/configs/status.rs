//! Combines the status of stored configurations with the state of their receivers, on all nodes.

use crate::cluster::peers;
use crate::cluster::stream_limit::ask_with_permit;
use crate::sending::{Question, SendingByJob, SendingState};
use crate::{Context, ControlRequest, query};
use ringscrape_service::status::ConfigStatus;
use serde::Serialize;
use std::collections::BTreeSet;

const NO_ENDPOINT: &str = "nothing is sent: neither it nor the node's file gives it `remote_write`";

/// A configuration's status as the API shows it.
#[derive(Serialize)]
pub(super) struct Status {
    #[serde(flatten)]
    pub(super) scraping: ConfigStatus,
    #[serde(flatten)]
    sending: SendingState,
    /// The nodes that own targets of the configuration but did not respond, so that `sending` does
    /// not cover them.
    #[serde(rename = "silentNodes", skip_serializing_if = "Vec::is_empty")]
    silent: Vec<String>,
}

/// The status of the named configurations, or of all. Returns `None` if the process is stopping.
pub(super) async fn collect(context: &Context, names: Option<Vec<String>>) -> Option<Vec<Status>> {
    let all = peers::config_status(&context.queries, names).await?;
    let (by_job, silent) = ask_owners(context, &all).await?;
    let join = |scraping: ConfigStatus| {
        let mut sending = SendingState::default();
        let of_jobs = scraping.jobs.iter().filter_map(|job| by_job.get(job));
        of_jobs.for_each(|of_job| sending.merge(of_job));
        if scraping.endpoints.is_empty() && !scraping.jobs.is_empty() {
            sending.receiver_error = NO_ENDPOINT.to_owned();
        }
        let silent = silent
            .iter()
            .filter(|node| scraping.owners.contains_key(*node));
        let silent = silent.cloned().collect();
        Status {
            scraping,
            sending,
            silent,
        }
    };
    Some(all.into_iter().map(join).collect())
}

/// Returns the worst sending state that any node reports for each job, and the nodes that do not
/// respond. A node that has just failed to report its status is not listed as an owner, so it is
/// not waited for twice.
async fn ask_owners(
    context: &Context,
    configs: &[ConfigStatus],
) -> Option<(SendingByJob, Vec<String>)> {
    let fleet = &query(&context.queries, ControlRequest::Fleet).await?;
    let jobs = configs
        .iter()
        .flat_map(|config| config.jobs.clone())
        .collect();
    let request = &serde_json::to_vec(&Question::Sending(jobs)).ok()?;
    let ask = async |node: &String| match fleet.peers.as_deref().filter(|_| **node != *fleet.me) {
        Some(others) => ask_with_permit(
            || others.ask(node, request.clone()),
            peers::RESPONSE_TIMEOUT,
        )
        .await
        .ok(),
        None => {
            let response =
                peers::respond_with((&context.queries, context.inspector.shards()), request);
            tokio::time::timeout(peers::RESPONSE_TIMEOUT, response)
                .await
                .ok()
        }
    };
    let owners = BTreeSet::from_iter(configs.iter().flat_map(|config| config.owners.keys()));
    let mut asked = Vec::new();
    for node in &owners {
        asked.push(ask(node));
    }
    let responses = futures_util::future::join_all(asked).await;
    let mut all = SendingByJob::new();
    let mut silent = Vec::new();
    for (node, response) in owners.into_iter().zip(responses) {
        let Some(response) = response else {
            silent.push(node.clone());
            continue;
        };
        for (job, sending) in serde_json::from_slice::<SendingByJob>(&response).unwrap_or_default()
        {
            all.entry(job).or_default().merge(&sending);
        }
    }
    Some((all, silent))
}
