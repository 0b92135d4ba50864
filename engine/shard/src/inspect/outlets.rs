//! Asks the shards what holds series back after the job's rules: limits and receivers.

use super::{InspectError, Shards, find, quotable};
use crate::aggregating::RuleView;
use crate::series_limits::Usage;
use crate::{Shard, clock, routing, sending};
use ringscrape_model::labels::Labels;
use ringscrape_model::settings::Endpoint;
use ringscrape_remote_write::queue::routed::is_for;
use ringscrape_remote_write::{LastAnswer, RefusedSeries};
use ringscrape_target::CompactTarget;
use std::sync::Arc;

/// The most series that a receiver refuses which are copied for one target.
const REFUSED_MAX: usize = 2_000;
const ERROR_AGE_MS_MAX: i64 = 5 * 60_000;

/// An endpoint of a target, and how it answers.
#[derive(Debug)]
pub struct Receiver {
    /// Its settings.
    pub endpoint: Arc<Endpoint>,
    /// Its latest response, if any.
    pub answer: Option<LastAnswer>,
    /// Its latest error, if that is recent and it has refused samples.
    pub error: Option<LastAnswer>,
    /// The age of the oldest sample that it has not acknowledged.
    pub lag_ms: u64,
    /// The target's series that it refuses.
    pub refused: Vec<RefusedSeries>,
    /// Its aggregation rules.
    pub rules: Vec<RuleView>,
    /// With `tenant`: the target's tenant, or why it has none. `answer` and `lag_ms` are its own.
    pub tenant: Option<Result<String, String>>,
}

impl Receiver {
    /// Whether a series with these final labels goes only to other URLs of the endpoint's entry.
    pub fn leaves_to_others(&self, labels: &Labels) -> bool {
        !is_for(&self.endpoint, labels.iter())
    }
}

impl Shards {
    /// The endpoints to which the samples of the target `key` go.
    pub async fn receivers(&self, key: u64) -> Result<Vec<Receiver>, InspectError> {
        let receivers = move |shard: &Shard| {
            let entry = find(&shard.scrapes.targets, key)?;
            quotable(&entry.target.scrape_config)?;
            let is_recent = |error: &&LastAnswer| clock::now_ms() - error.at_ms < ERROR_AGE_MS_MAX;
            let senders = shard.sending.senders().filter(|sender| {
                (entry.route.endpoints.iter())
                    .any(|identity| **identity == sender.endpoint.identity)
            });
            Ok(Vec::from_iter(senders.map(|sender| {
                let mut rules = shard.aggregating.views();
                rules.retain(|rule| rule.endpoint.identity == sender.endpoint.identity);
                let tenants = sender.endpoint.routing().tenants.as_ref();
                let value = tenants.map_or("", |one| entry.target.labels.get(&one.label));
                let tenant = sender.queue.tenant(value, sending::now());
                let mut receiver = Receiver {
                    tenant: None,
                    rules,
                    endpoint: sender.endpoint.clone(),
                    answer: sender.queue.answers().0.cloned(),
                    error: sender
                        .queue
                        .answers()
                        .1
                        .filter(is_recent)
                        .filter(|_| sender.queue.stats().samples_failed() > 0)
                        .cloned(),
                    lag_ms: sender.queue.stats().lag_ms(clock::now_ms()),
                    refused: sender.queue.refused_series_of(key, REFUSED_MAX),
                };
                receiver.tenant = tenant.map(|tenant| {
                    let tenant = tenant.map_err(|cause| cause.advice())?;
                    (receiver.answer, receiver.lag_ms) = (tenant.answer, tenant.lag_ms);
                    let own = format!("tenant {}: ", tenant.id);
                    (receiver.error).take_if(|error| !error.text.starts_with(&own));
                    Ok(tenant.id)
                });
                receiver
            })))
        };
        let step = move |shard: &Shard| Some(receivers(shard));
        self.ask(self.shard_of(key), move || step).await?
    }

    /// The endpoints with `tenant`, `urls`, `rate_limit` or `fresh_first`.
    pub async fn routing(&self) -> Result<Vec<routing::Summary>, InspectError> {
        let step = |shard: &Shard| Some(shard.routing_figures());
        Ok(routing::summarize(&self.ask_all(move || step).await?))
    }

    /// The aggregation rules of the process, which each shard knows.
    pub async fn aggregation_rules(&self) -> Result<Vec<RuleView>, InspectError> {
        let step = |shard: &Shard| Some(shard.aggregating.views());
        let mut all = self.ask_all::<Vec<_>, _>(move || step).await?;
        Ok(all.pop().unwrap_or_default())
    }

    /// The targets whose last successful scrape left series out because of a limit.
    pub async fn refusing(&self) -> Result<Vec<(Arc<CompactTarget>, Usage)>, InspectError> {
        let step = |shard: &Shard| Some(shard.scrapes.limits.refusing(&shard.scrapes.targets));
        Ok(self.ask_all::<Vec<_>, _>(move || step).await?.concat())
    }
}
