//! Lets only the last sample of each input in each period of `dedup_interval` count.

use super::Collector;
use crate::record;
use ahash::AHashSet;
use ringscrape_wal::scrape::Scrape;
use std::sync::Arc;

impl Collector {
    /// Holds a scrape back until its period is over. Of its target's earlier ones in the period,
    /// only the samples stay that it does not replace.
    pub(super) fn hold(&mut self, scrape: Arc<Scrape>) {
        let scrape = record::without_unsent(&scrape).map_or(scrape, Arc::new);
        let period_ms = self.rule.dedup_interval_ms as i64;
        let period = |one: &Scrape| one.timestamp_ms.saturating_sub(1).div_euclid(period_ms);
        let mut held = self.held.remove(&scrape.target.key).unwrap_or_default();
        if held
            .last()
            .is_some_and(|own| period(own) != period(&scrape))
        {
            held.drain(..).for_each(|own| self.add(&own));
        }
        held.retain_mut(|before| self.replace(before, &scrape));
        let key = scrape.target.key;
        held.push(scrape);
        self.held.insert(key, held);
    }

    /// Marks the samples of `before` that `scrape` replaces. Returns whether any is left.
    fn replace(&mut self, before: &mut Arc<Scrape>, scrape: &Scrape) -> bool {
        let plan = self.plans.of(&self.rule, scrape);
        let is_lost = |at: &u32| !has_sample(scrape, *at) && has_sample(before, *at);
        if before.layout.id == scrape.layout.id && !plan.positions.iter().any(is_lost) {
            return false;
        }
        let ids = plan.ids(&scrape.target);
        let inputs = ids.iter().zip(&plan.positions);
        let replaced = inputs.filter_map(|(id, at)| has_sample(scrape, *at).then_some(id));
        let replaced = AHashSet::from_iter(replaced);
        let plan = self.plans.of(&self.rule, before);
        let ids = plan.ids(&before.target);
        let inputs = ids.iter().zip(&plan.positions);
        let (gone, left): (Vec<_>, Vec<_>) = (inputs.filter(|(_, at)| has_sample(before, **at)))
            .partition(|(id, _)| replaced.contains(id));
        if !gone.is_empty() && !left.is_empty() {
            let skipped = &mut Arc::make_mut(before).sides.get_or_insert_default().skipped;
            skipped.extend(gone.into_iter().map(|(_, at)| *at));
            skipped.sort_unstable();
        }
        !left.is_empty()
    }

    /// Adds what is held back of a target.
    pub(super) fn release(&mut self, key: u64) {
        for scrape in self.held.remove(&key).unwrap_or_default() {
            self.add(&scrape);
        }
    }
}

#[inline]
fn has_sample(scrape: &Scrape, position: u32) -> bool {
    let mut sides = scrape.sides.iter();
    !scrape.values[position as usize].is_nan()
        && sides.all(|sides| sides.skipped.binary_search(&position).is_err())
}
