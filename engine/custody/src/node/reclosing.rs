//! Closes a fence again that was opened for a silent holder during an outage that no node saw.
//!
//! If all other samples wait for the holder's backlog, no request shows that the receiver still
//! answers 429. So such a fence opens on trial. If requests fail then, it is kept, and closes again
//! for their endpoints and tenants when the holder answers.

use super::{Custody, Pair, hold};
use crate::effects::Effect;
use crate::fences::{Fence, Opened, PATIENCE_MS};
use crate::protocol::{LogId, split_lacking};
use crate::receivers::USUAL_LAG_MS;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The failure of a request is known to all nodes within this time.
const TRIAL_MS: u64 = 20_000;
/// An entry that names no endpoint. The shards open a fence for all, but do not forget it.
const ON_TRIAL: &str = "\0on trial";

fn covers(all: &BTreeSet<String>, entry: &str) -> bool {
    all.contains(entry) || all.contains(split_lacking(entry).0)
}

impl Custody {
    /// Records that the `due` fences open for all but `kept`. Opens those that are on trial, and
    /// returns the others.
    pub(super) fn open_on_trial(
        &mut self,
        log: &LogId,
        mut due: BTreeSet<u64>,
        kept: &[String],
    ) -> BTreeSet<u64> {
        let (now, is_unreached) = (self.now, !self.unreached.is_empty());
        let before_ms = now.unix_ms - PATIENCE_MS as i64 - USUAL_LAG_MS;
        let has_backlog =
            (self.all_fences()).any(|it| it.mark.is_some() && it.since_ms() < before_ms);
        // Each shard names each failing tenant, and many fences share the list.
        let kept = Arc::new(BTreeSet::from_iter(kept.iter().cloned()));
        let mut tried = BTreeSet::new();
        for fence in self.fences(log).filter(|one| due.contains(&one.number)) {
            let opened = fence.opened.get_or_insert_with(|| Opened {
                closed: kept.clone(),
                failing: kept.clone(),
                trial_until_ms: if has_backlog {
                    now.monotonic_ms + TRIAL_MS
                } else {
                    0
                },
            });
            if opened.failing != kept {
                let both = opened.closed.union(&kept);
                let both = both.filter(|it| covers(&opened.closed, it) && covers(&kept, it));
                opened.closed = Arc::new(both.cloned().collect());
                opened.failing = kept.clone();
            }
            if !kept.is_empty() {
                let is_outage = has_backlog || fence.patient_until_ms <= now.monotonic_ms;
                // Probes show the end of an outage in which the receiver cannot be reached.
                opened.trial_until_ms = if is_unreached || !is_outage {
                    0
                } else {
                    now.monotonic_ms + TRIAL_MS
                };
            } else if now.monotonic_ms < opened.trial_until_ms {
                tried.insert(fence.number);
            }
        }
        self.release(log, |it| tried.contains(&it.number), &[ON_TRIAL.to_owned()]);
        due.retain(|number| !tried.contains(number));
        due
    }

    /// Ends the trials of the fences whose holder has answered.
    pub(super) fn close_again(&mut self, pair: &Pair) {
        let is_its = |one: &Fence| one.source == pair.source && one.mark.is_some();
        self.release(&pair.log, |one| is_its(one) && one.is_on_trial(), &[]);
        let again = self
            .fences(&pair.log)
            .filter(|one| is_its(one))
            .filter_map(|one| {
                let Opened {
                    closed, failing, ..
                } = one.opened.take()?;
                let is_too_open = !failing.iter().all(|entry| covers(&closed, entry));
                is_too_open.then(|| (one.number, hold(one), failing))
            });
        for (fence, question, failing) in Vec::from_iter(again) {
            self.ask_shards(&pair.log, question, |_, _| {});
            let (log, lacking) = (pair.log.clone(), failing.iter().cloned().collect());
            self.effects.push(Effect::Release {
                log,
                fence,
                lacking,
            });
        }
    }
}
