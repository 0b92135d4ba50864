//! Checks that the receiver has a recent successful scrape of each target, except in the time that
//! the cluster may take to recover from a fault.

use super::{CATCH_UP_MS, Rule, SICK_MS};
use crate::drill::plan::{Fault, Kind};
use crate::drill::receiver::SeriesId;
use crate::drill::targets::STEADY;
use crate::drill::{Drill, Ms, SECOND, START_MS};
use ringscrape_wal::scrape::STALE_NAN_BITS;

/// A recent scrape is at most two intervals old, and this time to fill and send a request.
const SEND_MS: Ms = 8 * SECOND;

fn allows(fault: &Fault, at_ms: Ms) -> bool {
    let until_ms = match fault.kind {
        // It allows an old sample only where it fails.
        Kind::ReceiverAll => return false,
        Kind::ReceiverOne => (fault.to_ms + CATCH_UP_MS).min(fault.from_ms + SICK_MS),
        Kind::RestartAll if !fault.kills_all() => fault.to_ms + CATCH_UP_MS,
        Kind::Join | Kind::Leave | Kind::Rollout | Kind::Reload | Kind::Targets => return false,
        Kind::Starved | Kind::Throttled | Kind::Partition => fault.to_ms + SICK_MS,
        // No node can send a WAL while it is copied, and one may leave with several.
        Kind::Replace => (fault.to_ms + CATCH_UP_MS).max(fault.from_ms + SICK_MS),
        _ => fault.from_ms + SICK_MS,
    };
    (fault.from_ms..until_ms).contains(&at_ms)
}

impl Drill {
    /// When the catch-up after an outage can begin at full speed. Each lost reply delays a chain of
    /// WALs by 15 s.
    fn catch_up_from(&self, outage: &Fault) -> Ms {
        let delays = |fault: &&Fault| {
            fault.kind == Kind::LostResponses
                && (fault.from_ms..fault.to_ms).contains(&outage.to_ms)
        };
        let ends = self.faults.iter().filter(delays).map(|fault| fault.to_ms);
        ends.fold(outage.to_ms, Ms::max)
    }

    pub(super) fn check_freshness(&mut self) {
        let now_ms = self.now_ms;
        if now_ms < START_MS + self.warm_ms || self.faults.iter().any(|fault| allows(fault, now_ms))
        {
            return;
        }
        let lives = self.world.lives.iter().enumerate();
        for (instance, life) in lives.filter(|(_, life)| life.removed_ms.is_none()) {
            for (index, store) in self.stores.iter().enumerate() {
                let newest = [false, true].map(|is_relabelled| {
                    let name = STEADY.ilog2() as usize;
                    let all = store.samples(SeriesId {
                        instance,
                        is_relabelled,
                        name,
                    });
                    let newest = all.iter().rfind(|stored| stored.bits != STALE_NAN_BITS);
                    newest.map_or(life.added_ms, |stored| stored.timestamp_ms)
                });
                let newest_ms = newest[0].max(newest[1]);
                let catch_up_ms = CATCH_UP_MS + self.long.catch_up_ms;
                let is_down = |fault: &Fault| {
                    (fault.from_ms..self.catch_up_from(fault) + catch_up_ms).contains(&now_ms)
                };
                if now_ms - newest_ms > 2 * self.world.interval_ms + SEND_MS
                    && !self.outage_of(index, instance).is_some_and(is_down)
                {
                    let limit = self.excuse(Rule::Stale, (instance, newest_ms), &self.watch);
                    self.watch.add(Rule::Stale, (instance, now_ms), limit);
                }
            }
        }
    }
}
