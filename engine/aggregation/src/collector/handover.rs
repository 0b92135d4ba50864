//! Gathers the last values of targets that move to another node.

use super::Collector;
use crate::record::{self, LastValues, Note};
use crate::target::add_scraped_values;
use ahash::{AHashMap, AHashSet};

impl Collector {
    /// Adds to each entry of `last` the latest values of the target with that key. The log must
    /// have been read to its end.
    pub fn add_last_values(&mut self, last: &mut AHashMap<u64, LastValues>) {
        if !self.needs.counters {
            return;
        }
        let (mut scrapes, mut complete) = (Vec::new(), AHashSet::new());
        for (key, values) in last.iter_mut() {
            let own = self.targets.get(key);
            if let Some(own) = own.filter(|own| !own.is_replica && !own.is_baseline) {
                own.add_values_to(values);
                complete.insert(*key);
            }
            scrapes.extend(self.held.get(key).into_iter().flatten());
        }
        let waiting = self.later.iter().chain(&self.unsorted);
        for scrape in scrapes.into_iter().chain(waiting.map(|one| &one.scrape)) {
            if let Some(values) = last.get_mut(&scrape.target.key) {
                add_scraped_values(scrape, &self.plans.of(&self.rule, scrape), values);
                complete.extend(record::is_up(scrape).then_some(scrape.target.key));
            } else if record::is_note(scrape)
                && let Some((key, Note::HandedOver(handed))) = Note::of(scrape)
                && let Some(values) = last.get_mut(&key)
            {
                values.floats.extend(handed.floats);
                values.histograms.extend(handed.histograms);
                complete.extend(handed.rules.contains(&self.rule.fingerprint).then_some(key));
            }
        }
        for (_, values) in last.iter_mut().filter(|(key, _)| complete.contains(key)) {
            values.rules.push(self.rule.fingerprint);
        }
    }
}
