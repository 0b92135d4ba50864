//! Closes a fence again that was opened for a silent holder during an outage that no node saw.
//!
//! If all other samples wait for the holder's backlog, no request shows that the receiver still
//! answers 429. So such a fence opens on trial. If requests fail then, it is kept, and closes again
//! for their endpoints and tenants when the holder answers.

use super::{Custody, Pair, Pending, hold};
use crate::effects::Opening;
use crate::fences::{PATIENCE_MS, Stage};
use crate::protocol::split_lacking;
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
        pair: &Pair,
        mut due: BTreeSet<u64>,
        kept: &[String],
    ) -> BTreeSet<u64> {
        if due.is_empty() {
            return due;
        }
        let (now, is_unreached) = (self.now, !self.unreached.is_empty());
        let before_ms = now.unix_ms - PATIENCE_MS as i64 - USUAL_LAG_MS;
        let has_backlog =
            (self.all_waits()).any(|it| it.mark.is_some() && it.since_ms() < before_ms);
        // Each shard names each failing tenant, and many fences share the list.
        let kept = Arc::new(BTreeSet::from_iter(kept.iter().cloned()));
        let trial_end_ms = now.monotonic_ms + TRIAL_MS;
        let mut tried = BTreeSet::new();
        for wait in self
            .waits_of(pair)
            .iter_mut()
            .filter(|one| due.contains(&one.serial))
        {
            let (closed, until_ms) = match &wait.stage {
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
                wait.stage = Stage::OnTrial { until_ms };
                tried.extend((now.monotonic_ms < until_ms).then_some(wait.serial));
            } else {
                let is_outage = has_backlog || wait.patient_until_ms <= now.monotonic_ms;
                wait.stage = Stage::Opened {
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
        self.open(pair, |it| tried.contains(&it.serial), &Opening::OnTrial);
        due.retain(|serial| !tried.contains(serial));
        due
    }

    /// Ends the trials of the fences whose holder has answered.
    pub(super) fn close_again(&mut self, pair: &Pair) {
        self.open(
            pair,
            |wait| wait.mark.is_some() && wait.is_on_trial(),
            &Opening::Whole,
        );
        let marked = self
            .waits_of(pair)
            .iter_mut()
            .filter(|wait| wait.mark.is_some());
        let again = marked.filter_map(|wait| {
            let stage = std::mem::replace(&mut wait.stage, Stage::Closed);
            let Stage::Opened {
                closed, failing, ..
            } = stage
            else {
                return None;
            };
            let is_too_open = !failing.iter().all(|entry| covers(&closed, entry));
            is_too_open.then(|| (wait.serial, hold(wait), failing))
        });
        for (serial, question, failing) in Vec::from_iter(again) {
            self.ask_shards(&pair.log, question, Pending::Ignored);
            let opening = Opening::AllBut(failing.iter().cloned().collect());
            self.open(pair, |wait| wait.serial == serial, &opening);
        }
    }
}
