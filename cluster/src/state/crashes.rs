//! Decides which incarnations are dead, and since when, from the crash entries in the membership
//! table. A crash entry is one node's declaration that another is dead.
//!
//! In a network partition, each side declares the other dead. When it heals, one side's
//! declarations are overruled: an entry is ignored if a higher-ranking side had already declared
//! its author dead. The side with more members ranks higher, then the side with the lowest node
//! name.

use super::messages::Crash;
use super::table::Incarnation;
use crate::now::CLOCK_WAIT_MS_MAX;
use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;

/// For this long after a crash is declared, only the dead member's targets move. Then loads are
/// rebalanced; all nodes know of the crash by then.
pub(super) const INTERIM_MS: i64 = 6_000;
/// The time of rebalancing is rounded up to a multiple of this, so that crashes close in time need
/// only one new ring.
const LEVEL_GRID_MS: i64 = 2_000;

/// When a death takes effect.
#[derive(Debug, Clone, Copy)]
pub(super) struct DeathTimes {
    /// The dead member owns no scrape scheduled at or after this time.
    pub(super) until_ms: i64,
    /// The time from which loads are rebalanced without the dead member.
    pub(super) levelled_ms: i64,
}

/// The declarations of death (`Crash`) that are not overruled, keyed by the dead incarnation.
#[derive(Debug, Default)]
pub(super) struct Dead {
    by_incarnation: HashMap<Incarnation, Vec<Arc<Crash>>>,
    /// The latest time, up to the present, at which a declaration stopped being far ahead.
    since_ms: Option<i64>,
    /// The next time at which one will.
    next_ms: Option<i64>,
}

impl Dead {
    /// Keeps the declarations of death that are not overruled by a higher-ranking side of a
    /// partition. The result does not depend on their order.
    pub(super) fn new<'a>(crashes: impl Iterator<Item = &'a Arc<Crash>>) -> Self {
        let mut ranked: Vec<&Arc<Crash>> = crashes.collect();
        ranked.sort_by(|a, b| order(a).cmp(&order(b)));
        let mut dead = Self::default();
        for crash in ranked {
            // The declarations are sorted by the rank of their partition side, so all that could
            // overrule this one have already been evaluated.
            let voids = |of_accuser: &Arc<Crash>| {
                of_accuser.until_ms <= crash.made_ms && rank(of_accuser) < rank(crash)
            };
            if !dead.of(&crash.by, crash.by_incarnation).iter().any(voids) {
                let of = (crash.name.clone(), crash.incarnation);
                dead.by_incarnation
                    .entry(of)
                    .or_default()
                    .push(crash.clone());
            }
        }
        dead
    }

    /// Notes which declarations are far ahead of the wall clock. These deaths have happened all the
    /// same, so they apply to all times.
    pub(super) fn seen_at(mut self, now_ms: i64) -> Self {
        let crashes = self.by_incarnation.values().flatten();
        let times = crashes.map(|crash| far_ahead_until_ms(crash.made_ms));
        self.since_ms = times.clone().filter(|ms| *ms <= now_ms).max();
        self.next_ms = times.filter(|ms| *ms > now_ms).min();
        self
    }

    /// Whether other declarations are far ahead at `now_ms` than at the time given to `seen_at`.
    pub(super) fn is_outdated(&self, now_ms: i64) -> bool {
        self.since_ms.is_some_and(|ms| now_ms < ms) || self.next_ms.is_some_and(|ms| now_ms >= ms)
    }

    /// For each incarnation that is dead in `self` but not in `before`, the first valid declaration
    /// of its death.
    pub(super) fn beyond(&self, before: &Self) -> impl Iterator<Item = &Arc<Crash>> {
        let new = self.by_incarnation.iter();
        let new = new.filter(|(of, _)| !before.by_incarnation.contains_key(*of));
        let mut new: Vec<&Arc<Crash>> = new.filter_map(|(_, entries)| entries.first()).collect();
        new.sort_by(|a, b| order(a).cmp(&order(b)));
        new.into_iter()
    }

    /// The declarations that this incarnation is dead, without those that are overruled.
    pub(super) fn of(&self, name: &Arc<str>, incarnation: u64) -> &[Arc<Crash>] {
        if self.by_incarnation.is_empty() {
            return &[];
        }
        let of = (name.clone(), incarnation);
        self.by_incarnation.get(&of).map_or(&[], Vec::as_slice)
    }

    /// When a death takes effect; `None` if the incarnation is not dead.
    pub(super) fn death_times(&self, name: &Arc<str>, incarnation: u64) -> Option<DeathTimes> {
        let until_ms = self.until_ms(name, incarnation)?;
        let entries = self.of(name, incarnation).iter();
        let first_ms = entries.map(|crash| crash.made_ms).min()?;
        if (self.next_ms).is_some_and(|next_ms| far_ahead_until_ms(first_ms) >= next_ms) {
            return Some(DeathTimes {
                until_ms: i64::MIN,
                levelled_ms: i64::MIN,
            });
        }
        let earliest_ms = first_ms.max(until_ms).saturating_add(INTERIM_MS);
        let steps = earliest_ms.div_euclid(LEVEL_GRID_MS).saturating_add(1);
        Some(DeathTimes {
            until_ms,
            levelled_ms: steps.saturating_mul(LEVEL_GRID_MS),
        })
    }

    /// The time from which a dead incarnation owns no scheduled scrapes; `None` if it is not dead.
    pub(super) fn until_ms(&self, name: &Arc<str>, incarnation: u64) -> Option<i64> {
        let entries = self.of(name, incarnation).iter();
        entries.map(|crash| crash.until_ms).min()
    }
}

/// Before this time, a declaration made at `made_ms` is further ahead than clocks usually differ.
fn far_ahead_until_ms(made_ms: i64) -> i64 {
    made_ms.saturating_sub(CLOCK_WAIT_MS_MAX)
}

/// The rank of the partition side that wrote a crash entry. In a conflict, the lower value wins.
fn rank(crash: &Crash) -> (Reverse<u32>, &str, &str) {
    let side = &crash.side;
    (Reverse(side.members), &side.lowest, &crash.by)
}

/// A sort key for declarations of death: the rank of the partition side, then tie-breakers, so that
/// all nodes evaluate them in the same order.
fn order(crash: &Crash) -> impl Ord + '_ {
    (
        rank(crash),
        crash.until_ms,
        crash.made_ms,
        &*crash.name,
        crash.incarnation,
        crash.by_incarnation,
    )
}
