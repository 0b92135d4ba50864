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
pub(super) const REBALANCE_DELAY_MS: i64 = 6_000;
/// The time of rebalancing is rounded up to a multiple of this, so that crashes close in time need
/// only one new ring.
const REBALANCE_GRID_MS: i64 = 2_000;

/// When a death takes effect.
#[derive(Debug, Clone, Copy)]
pub(super) struct DeathTimes {
    /// The dead member owns no scrape scheduled at or after this time.
    pub(super) until_ms: i64,
    /// The time from which loads are rebalanced without the dead member.
    pub(super) rebalanced_ms: i64,
}

/// The declarations of death (`Crash`) that are not overruled, keyed by the dead incarnation.
#[derive(Debug, Default)]
pub(super) struct DeadMembers {
    by_incarnation: HashMap<Incarnation, Vec<Arc<Crash>>>,
    /// The latest past time at which a declaration stopped being far ahead of the wall clock; see
    /// `far_ahead_until_ms`.
    valid_from_ms: Option<i64>,
    /// The next time at which a declaration will stop being far ahead of the wall clock.
    valid_until_ms: Option<i64>,
}

impl DeadMembers {
    /// Keeps the declarations of death that are not overruled by a higher-ranking side of a
    /// partition. The result does not depend on their order.
    pub(super) fn new<'a>(crashes: impl Iterator<Item = &'a Arc<Crash>>) -> Self {
        let mut ranked: Vec<&Arc<Crash>> = crashes.collect();
        ranked.sort_by(|a, b| sort_key(a).cmp(&sort_key(b)));
        let mut dead = Self::default();
        for crash in ranked {
            // The declarations are sorted by the rank of their partition side, so all that could
            // overrule this one have already been evaluated.
            let overrules = |of_accuser: &Arc<Crash>| {
                of_accuser.until_ms <= crash.made_ms && rank(of_accuser) < rank(crash)
            };
            if !dead
                .declarations(&crash.by, crash.by_incarnation)
                .iter()
                .any(overrules)
            {
                let of = (crash.name.clone(), crash.incarnation);
                dead.by_incarnation
                    .entry(of)
                    .or_default()
                    .push(crash.clone());
            }
        }
        dead
    }

    /// Records which declarations are dated far ahead of the wall clock `now_ms`. Those members are
    /// dead despite the date, so they count as dead at all times.
    pub(super) fn evaluated_at(mut self, now_ms: i64) -> Self {
        let crashes = self.by_incarnation.values().flatten();
        let times = crashes.map(|crash| far_ahead_until_ms(crash.made_ms));
        self.valid_from_ms = times.clone().filter(|ms| *ms <= now_ms).max();
        self.valid_until_ms = times.filter(|ms| *ms > now_ms).min();
        self
    }

    /// Whether the set of declarations that are far ahead of the wall clock has changed since the
    /// call of `evaluated_at`.
    pub(super) fn is_outdated(&self, now_ms: i64) -> bool {
        self.valid_from_ms.is_some_and(|ms| now_ms < ms)
            || self.valid_until_ms.is_some_and(|ms| now_ms >= ms)
    }

    /// For each incarnation that is dead in `self` but not in `before`, the first valid declaration
    /// of its death.
    pub(super) fn new_since(&self, before: &Self) -> impl Iterator<Item = &Arc<Crash>> {
        let new = self.by_incarnation.iter();
        let new = new.filter(|(of, _)| !before.by_incarnation.contains_key(*of));
        let mut new: Vec<&Arc<Crash>> = new.filter_map(|(_, entries)| entries.first()).collect();
        new.sort_by(|a, b| sort_key(a).cmp(&sort_key(b)));
        new.into_iter()
    }

    /// The declarations that this incarnation is dead, without those that are overruled.
    pub(super) fn declarations(&self, name: &Arc<str>, incarnation: u64) -> &[Arc<Crash>] {
        if self.by_incarnation.is_empty() {
            return &[];
        }
        let of = (name.clone(), incarnation);
        self.by_incarnation.get(&of).map_or(&[], Vec::as_slice)
    }

    /// When a death takes effect; `None` if the incarnation is not dead.
    pub(super) fn death_times(&self, name: &Arc<str>, incarnation: u64) -> Option<DeathTimes> {
        let until_ms = self.until_ms(name, incarnation)?;
        let entries = self.declarations(name, incarnation).iter();
        let first_ms = entries.map(|crash| crash.made_ms).min()?;
        if self
            .valid_until_ms
            .is_some_and(|next_ms| far_ahead_until_ms(first_ms) >= next_ms)
        {
            return Some(DeathTimes {
                until_ms: i64::MIN,
                rebalanced_ms: i64::MIN,
            });
        }
        let earliest_ms = first_ms.max(until_ms).saturating_add(REBALANCE_DELAY_MS);
        let steps = earliest_ms.div_euclid(REBALANCE_GRID_MS).saturating_add(1);
        Some(DeathTimes {
            until_ms,
            rebalanced_ms: steps.saturating_mul(REBALANCE_GRID_MS),
        })
    }

    /// The time from which a dead incarnation owns no scheduled scrapes; `None` if it is not dead.
    pub(super) fn until_ms(&self, name: &Arc<str>, incarnation: u64) -> Option<i64> {
        let entries = self.declarations(name, incarnation).iter();
        entries.map(|crash| crash.until_ms).min()
    }
}

/// The time until which a declaration made at `made_ms` is *far ahead*: further in the future than
/// normal clock skew explains.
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
fn sort_key(crash: &Crash) -> impl Ord + '_ {
    (
        rank(crash),
        crash.until_ms,
        crash.made_ms,
        &*crash.name,
        crash.incarnation,
        crash.by_incarnation,
    )
}
