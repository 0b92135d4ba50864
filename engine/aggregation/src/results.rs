//! Keeps a rule's results from one interval to the next, in stripes for each tenant.

use crate::cell::{Cell, OutputKind};
use crate::plan::GroupKey;
use crate::record::result_key;
use crate::stripe::{ResultNaming, Stripe};
use ahash::AHashMap;
use ringscrape_model::relabel::shaping::AggregationRule;
use ringscrape_wal::scrape::Scrape;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

/// The number of stripes of a rule. It must never change, since a series must stay in its stripe.
pub(crate) const STRIPES: u8 = 32;
/// The number of stripes for each tenant other than the default one. It is small because tenants
/// cannot share requests.
const TENANT_STRIPES: u64 = 4;

/// The running totals and the last results of all groups.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Results {
    /// The stripes, by tenant and stripe number.
    pub(crate) stripes: BTreeMap<(Arc<str>, u8), Stripe>,
    /// The timestamps of the last update: that of the totals' initial values, and that of the
    /// results.
    pub(crate) last_ms: (i64, i64),
    /// How many intervals the rule has had.
    pub(crate) intervals: u64,
    /// The end of the interval during which this node last stopped.
    pub(crate) stopped_ms: i64,
    /// Totals' initial zeros are dated after this time if possible, because an earlier run on
    /// another disk may have written totals until then. A checkpoint does not rule that out, since
    /// a short run may lie in between.
    #[serde(skip)]
    pub(crate) zeros_from_ms: i64,
}

impl Results {
    /// The target keys of a rule's results.
    pub(crate) fn keys(naming: &ResultNaming) -> impl Iterator<Item = u64> {
        (0..STRIPES).map(|stripe| result_key(naming.stripe_seed, stripe))
    }

    /// The target key of the staleness markers for the results of other nodes.
    pub(crate) fn peer_markers_key(rule: &AggregationRule) -> u64 {
        result_key(rule.fingerprint, STRIPES)
    }

    /// The number of series in the last `records` that have not ended.
    pub(crate) fn series(&self) -> u64 {
        self.stripes
            .values()
            .map(|stripe| stripe.len() as u64)
            .sum()
    }

    /// The earliest usable timestamp from `at_ms` on, given that it must be later than the last
    /// results.
    pub(crate) fn next_timestamp_ms(&self, at_ms: i64) -> i64 {
        at_ms.max(self.last_ms.1 + 1)
    }

    /// Computes the outputs of these kinds from the cells, and returns the records with the
    /// results.
    pub(crate) fn update(
        &mut self,
        naming: &ResultNaming,
        cells: impl IntoIterator<Item = (GroupKey, Cell)>,
        kinds: &[OutputKind],
        at_ms: i64,
    ) -> Vec<Scrape> {
        let rule = &naming.rule;
        let start_ms = (at_ms - rule.interval_ms as i64).max(self.zeros_from_ms.min(at_ms - 2));
        self.last_ms = (self.next_timestamp_ms(start_ms + 1), at_ms);
        let mut by_stripe = BTreeMap::<_, AHashMap<_, _>>::new();
        for (key, cell) in cells {
            let stripe = stripe_of(&key);
            by_stripe
                .entry((key.tenant, stripe))
                .or_default()
                .insert(key.labels, cell);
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

    /// Builds the records of the last update. Each must be appended to the shard that its target
    /// key selects.
    pub(crate) fn records(&mut self, naming: &ResultNaming) -> Vec<Scrape> {
        let records = self
            .stripes
            .iter_mut()
            .flat_map(|((tenant, number), stripe)| {
                let key = result_key(naming.stripe_seed, *number);
                stripe.records(naming, key, tenant, self.last_ms.0, self.last_ms.1)
            });
        records.collect()
    }

    /// Builds staleness markers for these groups and output kinds, labelled with the node that
    /// `naming` names.
    pub(crate) fn markers(
        naming: &ResultNaming,
        mut groups: Vec<GroupKey>,
        kinds: &[OutputKind],
        at_ms: i64,
    ) -> Vec<Scrape> {
        groups.sort_unstable();
        let records = groups
            .chunk_by(|a, b| a.tenant == b.tenant)
            .flat_map(|of_tenant| {
                let labels = of_tenant.iter().map(|key| key.labels.clone()).collect();
                let key = Self::peer_markers_key(&naming.rule);
                let tenant = &*of_tenant[0].tenant;
                Stripe::with_markers(labels, &naming.rule, kinds)
                    .records(naming, key, tenant, at_ms, at_ms)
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
