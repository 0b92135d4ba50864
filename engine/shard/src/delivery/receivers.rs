//! Describes the state of a target's endpoints, for the target's page.

use super::Delivery;
use super::aggregating::{AggregatorLink, Rule};
use crate::targets::TargetEntry;
use ringscrape_model::labels::Labels;
use ringscrape_model::settings::EndpointConfig;
use ringscrape_remote_write::internal::is_series_for;
use ringscrape_remote_write::{LastAnswer, Now, RefusedSeries};
use std::sync::Arc;

/// The most refused series that are listed for one target.
const REFUSED_MAX: usize = 2_000;
const ERROR_AGE_MS_MAX: i64 = 5 * 60_000;

/// The state of one endpoint, as it concerns one target.
#[derive(Debug)]
pub struct Receiver {
    /// The endpoint's settings.
    pub endpoint: Arc<EndpointConfig>,
    /// The receiver's latest response, if any.
    pub answer: Option<LastAnswer>,
    /// The receiver's latest error, if that is recent and the receiver has refused samples.
    pub error: Option<LastAnswer>,
    /// The age of the oldest sample that the receiver has not acknowledged.
    pub lag_ms: u64,
    /// The target's series that the receiver refuses.
    pub refused: Vec<RefusedSeries>,
    /// The endpoint's aggregation rules.
    pub rules: Vec<Rule>,
    /// If the endpoint has the setting `tenant`: the target's tenant, or why it has none.
    /// `response` and `lag_ms` then refer to that tenant.
    pub tenant: Option<Result<String, String>>,
}

impl Receiver {
    /// Whether a series with these final labels is sent only to the other `urls` of the same
    /// `remote_write` entry.
    pub fn is_for_other_urls(&self, labels: &Labels) -> bool {
        !is_series_for(&self.endpoint, labels.iter())
    }
}

impl Delivery {
    /// A target's values of the labels by which endpoints choose a tenant.
    pub(crate) fn tenants(&self, entry: &TargetEntry) -> Vec<String> {
        let all = self
            .senders
            .iter()
            .filter_map(|outlet| outlet.endpoint.routing.tenants.as_ref());
        Vec::from_iter(all.map(|tenants| entry.target.labels.get(&tenants.label).to_owned()))
    }

    pub(crate) fn receivers(
        &self,
        entry: &TargetEntry,
        aggregating: &AggregatorLink,
        now: Now,
    ) -> Vec<Receiver> {
        let is_recent = |error: &&LastAnswer| now.unix_ms - error.at_ms < ERROR_AGE_MS_MAX;
        let outlets = self.senders.iter().filter(|outlet| {
            entry
                .route
                .endpoints
                .iter()
                .any(|identity| **identity == outlet.endpoint.identity)
        });
        Vec::from_iter(outlets.map(|outlet| {
            let is_own = |rule: &&Rule| {
                rule.endpoints
                    .iter()
                    .any(|endpoint| endpoint.identity == outlet.endpoint.identity)
            };
            let rules = Vec::from_iter(aggregating.rules().iter().filter(is_own).cloned());
            let tenants = outlet.endpoint.routing.tenants.as_ref();
            let value = tenants.map_or("", |tenants| entry.target.labels.get(&tenants.label));
            let tenant = outlet
                .feeders()
                .filter_map(|feeder| feeder.queue.tenant_stats(value, now));
            let tenant = tenant.max_by_key(|tenant| tenant.as_ref().ok().map(|stats| stats.lag_ms));
            let (response, error) = outlet.responses();
            let has_refused = |_: &&LastAnswer| outlet.stats().samples_failed() > 0;
            let mut receiver = Receiver {
                tenant: None,
                rules,
                endpoint: outlet.endpoint.clone(),
                answer: response.cloned(),
                error: error.filter(is_recent).filter(has_refused).cloned(),
                lag_ms: outlet.stats().lag_ms(now.unix_ms),
                refused: outlet
                    .feeders()
                    .flat_map(|feeder| {
                        feeder
                            .queue
                            .refused_series_of(entry.target.key.0, REFUSED_MAX)
                    })
                    .collect(),
            };
            receiver.tenant = tenant.map(|tenant| {
                let tenant = tenant.map_err(|cause| cause.advice())?;
                receiver.answer = tenant.response;
                receiver.lag_ms = tenant.lag_ms;
                let own = format!("tenant {}: ", tenant.id);
                receiver
                    .error
                    .take_if(|error| !error.text.starts_with(&own));
                Ok(tenant.id)
            });
            receiver
        }))
    }
}
