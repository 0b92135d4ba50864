//! Checks that the receiver has a recent successful scrape of each target, except in the time that
//! the cluster may take to recover from a fault.

use super::{CATCH_UP_MS, Rule, SICK_MS};
use crate::drill::plan::{Fault, Kind, WARM_MS};
use crate::drill::targets::INTERVAL_MS;
use crate::drill::{Drill, Ms, SECOND, START_MS};

/// The greatest age of a recent scrape: two intervals, and the time to fill and send a request.
const AGE_MS_MAX: Ms = 2 * INTERVAL_MS + 8 * SECOND;

fn allows(fault: &Fault, at_ms: Ms) -> bool {
    let until_ms = match fault.kind {
        Kind::ReceiverAll => fault.to_ms + CATCH_UP_MS,
        Kind::ReceiverOne => (fault.to_ms + CATCH_UP_MS).min(fault.from_ms + SICK_MS),
        Kind::Join | Kind::Leave | Kind::Rollout | Kind::Targets => return false,
        _ => fault.from_ms + SICK_MS,
    };
    (fault.from_ms..until_ms).contains(&at_ms)
}

impl Drill {
    pub(super) fn check_freshness(&mut self) {
        let now_ms = self.now_ms;
        if now_ms < START_MS + WARM_MS || self.faults.iter().any(|one| allows(one, now_ms)) {
            return;
        }
        for (instance, life) in self.world.lives.iter().enumerate() {
            let newest_ms = self.books.accounts[instance].newest_ms.max(life.added_ms);
            if life.removed_ms.is_none() && now_ms - newest_ms > AGE_MS_MAX {
                let limit = self.excuse(Rule::Stale, (instance, newest_ms), &self.watch);
                self.watch.add(Rule::Stale, (instance, now_ms), limit);
            }
        }
    }
}
