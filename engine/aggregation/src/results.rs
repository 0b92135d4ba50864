//! Keeps a rule's results from one interval to the next, in stripes for each tenant.

use crate::cell::{Cell, Kind};
use crate::plan::GroupKey;
use crate::record::result_key;
use crate::stripe::{Naming, Stripe};
use ahash::AHashMap;
use ringscrape_model::relabel::shaping::AggregationRule;
use ringscrape_wal::scrape::Scrape;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

/// It must never change, since a series must stay in its stripe.
pub(crate) const STRIPES: u8 = 32;
/// A named tenant uses this many of them, because tenants do not share requests.
const TENANT_STRIPES: u64 = 4;

/// The running totals and the last results of all groups.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Results {
    /// By tenant and number.
    pub(crate) stripes: BTreeMap<(Arc<str>, u8), Stripe>,
    /// The timestamps of the last initial zeros and of the last results.
    pub(crate) last_ms: (i64, i64),
    /// How many intervals the rule has had.
    pub(crate) intervals: u64,
    /// The end of the last interval in which the node has stopped.
    pub(crate) stopped_ms: i64,
    /// An earlier run that has left no checkpoint may have written totals until this time.
    #[serde(skip)]
    pub(crate) zeros_from_ms: i64,
}

impl Results {
    /// The target keys of a rule's results.
    pub(crate) fn keys(naming: &Naming) -> impl Iterator<Item = u64> {
        (0..STRIPES).map(|stripe| result_key(naming.stripes, stripe))
    }

    /// The target key of the staleness markers for the results of other nodes.
    pub(crate) fn ending_key(rule: &AggregationRule) -> u64 {
        result_key(rule.fingerprint, STRIPES)
    }

    /// The number of series in the last `records` that have not ended.
    pub(crate) fn series(&self) -> u64 {
        self.stripes
            .values()
            .map(|stripe| stripe.len() as u64)
            .sum()
    }

    /// `at_ms`, or the time after the last results if that is later.
    pub(crate) fn next_ms(&self, at_ms: i64) -> i64 {
        at_ms.max(self.last_ms.1 + 1)
    }

    /// Works out the results of these kinds from the cells, and returns their records.
    pub(crate) fn update(
        &mut self,
        naming: &Naming,
        cells: impl IntoIterator<Item = (GroupKey, Cell)>,
        kinds: &[Kind],
        at_ms: i64,
    ) -> Vec<Scrape> {
        let rule = &naming.rule;
        let start_ms = (at_ms - rule.interval_ms as i64).max(self.zeros_from_ms.min(at_ms - 2));
        self.last_ms = (self.next_ms(start_ms + 1), at_ms);
        let mut by_stripe = BTreeMap::<_, AHashMap<_, _>>::new();
        for (key, cell) in cells {
            let stripe = stripe_of(&key);
            (by_stripe.entry((key.tenant, stripe)).or_default()).insert(key.labels, cell);
        }
        self.stripes.retain(|_, stripe| !stripe.is_empty());
        for key in by_stripe.keys() {
            self.stripes.entry(key.clone()).or_default();
        }
        let is_sent =
            self.intervals > rule.ignore_first_intervals || rule.ignore_first_intervals == 0;
        for (key, stripe) in &mut self.stripes {
            stripe.update(
                rule,
                by_stripe.remove(key).unwrap_or_default(),
                kinds,
                is_sent,
            );
        }
        self.records(naming)
    }

    /// The last results. Each record belongs in the shard of its target's key.
    pub(crate) fn records(&mut self, naming: &Naming) -> Vec<Scrape> {
        let records = self
            .stripes
            .iter_mut()
            .flat_map(|((tenant, number), stripe)| {
                let key = result_key(naming.stripes, *number);
                stripe.records(naming, (key, tenant), self.last_ms)
            });
        records.collect()
    }

    /// The staleness markers for the results of these kinds and groups on the node of `naming`.
    pub(crate) fn markers(
        naming: &Naming,
        mut groups: Vec<GroupKey>,
        kinds: &[Kind],
        at_ms: i64,
    ) -> Vec<Scrape> {
        groups.sort_unstable();
        let records = groups
            .chunk_by(|a, b| a.tenant == b.tenant)
            .flat_map(|of_tenant| {
                let labels = of_tenant.iter().map(|key| key.labels.clone()).collect();
                let target = (Self::ending_key(&naming.rule), &*of_tenant[0].tenant);
                Stripe::ended(labels, &naming.rule, kinds).records(naming, target, (at_ms, at_ms))
            });
        records.collect()
    }
}

fn stripe_of(key: &GroupKey) -> u8 {
    let hash = match key.tenant.is_empty() {
        true => xxh3_64(&key.labels),
        false => xxh3_64(key.tenant.as_bytes()).wrapping_add(xxh3_64(&key.labels) % TENANT_STRIPES),
    };
    (hash % u64::from(STRIPES)) as u8
}
