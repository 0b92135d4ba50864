//! Joins the status of stored configurations with how their receivers answer, on all nodes.

use crate::cluster::peers;
use crate::cluster::turns::ask_in_turn;
use crate::sending::{ByJob, Question, Sending};
use crate::{Context, Query, query};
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
    sending: Sending,
    /// The owners whose part of `sending` is missing.
    #[serde(rename = "silentNodes", skip_serializing_if = "Vec::is_empty")]
    silent: Vec<String>,
}

/// The status of the named configurations, or of all. Returns `None` if the process is stopping.
pub(super) async fn of(context: &Context, names: Option<Vec<String>>) -> Option<Vec<Status>> {
    let all = peers::config_status(&context.queries, names).await?;
    let (by_job, silent) = ask_owners(context, &all).await?;
    let join = |scraping: ConfigStatus| {
        let mut sending = Sending::default();
        let of_jobs = scraping.jobs.iter().filter_map(|job| by_job.get(job));
        of_jobs.for_each(|one| sending.add(one));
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

/// The worst that any node reports for each job, and the nodes that do not answer. A node that has
/// just been silent is no owner, and so is not waited for again.
async fn ask_owners(context: &Context, configs: &[ConfigStatus]) -> Option<(ByJob, Vec<String>)> {
    let fleet = &query(&context.queries, Query::Fleet).await?;
    let jobs = configs.iter().flat_map(|one| one.jobs.clone()).collect();
    let question = &serde_json::to_vec(&Question::Sending(jobs)).ok()?;
    let ask = async |node: &String| match fleet.peers.as_deref().filter(|_| **node != *fleet.me) {
        Some(others) => ask_in_turn(|| others.ask(node, question.clone()), peers::ANSWER_TIMEOUT)
            .await
            .ok(),
        None => {
            let answer =
                peers::answer_with((&context.queries, context.inspector.shards()), question);
            tokio::time::timeout(peers::ANSWER_TIMEOUT, answer)
                .await
                .ok()
        }
    };
    let owners = BTreeSet::from_iter(configs.iter().flat_map(|one| one.owners.keys()));
    let mut asked = Vec::new();
    for node in &owners {
        asked.push(ask(node));
    }
    let answers = futures_util::future::join_all(asked).await;
    let (mut all, mut silent) = (ByJob::new(), Vec::new());
    for (node, answer) in owners.into_iter().zip(answers) {
        let Some(answer) = answer else {
            silent.push(node.clone());
            continue;
        };
        for (job, one) in serde_json::from_slice::<ByJob>(&answer).unwrap_or_default() {
            all.entry(job).or_default().add(&one);
        }
    }
    Some((all, silent))
}
