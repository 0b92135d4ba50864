//! Tells the endpoints' filters which inputs are aggregated.

use ringscrape_aggregation::Coverage;
use ringscrape_config::Endpoint;
use ringscrape_model::relabel::shaping::AggregationRule;
use std::sync::Arc;

/// A rule of an endpoint, and which scrapes it takes.
pub(crate) struct Covering {
    pub(crate) endpoint: Arc<Endpoint>,
    pub(crate) rule: Arc<AggregationRule>,
    pub(crate) coverage: Coverage,
}

/// The rules of all endpoints. Only clones are equal.
#[derive(Clone)]
pub(crate) struct RunningRules(Arc<[Covering]>);

impl PartialEq for RunningRules {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl RunningRules {
    pub(crate) fn new(rules: Arc<[Covering]>) -> Self {
        Self(rules)
    }

    /// The timestamp after which the inputs of `rule` are aggregated, in the live log or in an old
    /// one. During a reload, `endpoint` may be older than the running rules.
    pub(crate) fn cover_after_ms(
        &self,
        endpoint: &Endpoint,
        rule: &AggregationRule,
        is_live: bool,
    ) -> i64 {
        let earliest_ms = |is_of: &dyn Fn(&Endpoint) -> bool| {
            let rules = self.0.iter().filter(|own| is_of(&own.endpoint));
            let rules = rules.filter(|own| own.rule.selectors == rule.selectors);
            let after_ms = |own: &Covering| match is_live && own.coverage.has_backlog {
                true => i64::MIN,
                false => own.coverage.after_ms,
            };
            rules.map(after_ms).min()
        };
        earliest_ms(&|own| own.identity == endpoint.identity)
            .or_else(|| earliest_ms(&|own| own.former_identities.contains(&endpoint.identity)))
            .unwrap_or(i64::MAX)
    }
}
