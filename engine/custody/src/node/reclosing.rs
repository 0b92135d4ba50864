//! Closes a fence again that was opened for a silent holder during an outage that no node saw.
//!
//! If all other samples wait for the holder's backlog, no request shows that the receiver still
//! answers 429. So such a fence opens on trial. If requests fail then, it is kept, and closes again
//! for their endpoints and tenants when the holder answers.

use super::pending::Pending;
use super::{Custody, Pair, hold};
use crate::effects::{Effect, Opening};
use crate::fences::{Fence, PATIENCE_MS, Stage};
use crate::protocol::{LogId, split_lacking};
use crate::receivers::USUAL_LAG_MS;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The failure of a request is known to all nodes within this time.
const TRIAL_MS: u64 = 20_000;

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
        let trial_end_ms = now.monotonic_ms + TRIAL_MS;
        let mut tried = BTreeSet::new();
        for fence in self.fences(log).filter(|one| due.contains(&one.number)) {
            let (closed, until_ms) = match &fence.stage {
                Stage::Closed => (kept.clone(), if has_backlog { trial_end_ms } else { 0 }),
                Stage::OnTrial { until_ms } => (Arc::default(), *until_ms),
                Stage::Opened {
                    closed,
                    failing,
                    trial_until_ms,
                } if *failing == kept => (closed.clone(), *trial_until_ms),
                Stage::Opened {
                    closed,
                    trial_until_ms,
                    ..
                } => {
                    let both = closed.union(&kept);
                    let both = both.filter(|it| covers(closed, it) && covers(&kept, it));
                    (Arc::new(both.cloned().collect()), *trial_until_ms)
                }
            };
            if kept.is_empty() {
                fence.stage = Stage::OnTrial { until_ms };
                tried.extend((now.monotonic_ms < until_ms).then_some(fence.number));
            } else {
                let is_outage = has_backlog || fence.patient_until_ms <= now.monotonic_ms;
                fence.stage = Stage::Opened {
                    closed,
                    failing: kept.clone(),
                    // Probes show the end of an outage in which the receiver cannot be reached.
                    trial_until_ms: if is_outage && !is_unreached {
                        trial_end_ms
                    } else {
                        0
                    },
                };
            }
        }
        self.open(log, |it| tried.contains(&it.number), &Opening::OnTrial);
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
                let stage = std::mem::replace(&mut one.stage, Stage::Closed);
                let Stage::Opened {
                    closed, failing, ..
                } = stage
                else {
                    return None;
                };
                let is_too_open = !failing.iter().all(|entry| covers(&closed, entry));
                is_too_open.then(|| (one.number, hold(one), failing))
            });
        for (fence, question, failing) in Vec::from_iter(again) {
            self.ask_shards(&pair.log, question, Pending::Ignored);
            let opening = Opening::AllBut(failing.iter().cloned().collect());
            self.effects
                .push(Effect::Release(pair.log.clone(), fence, opening));
        }
    }
}
