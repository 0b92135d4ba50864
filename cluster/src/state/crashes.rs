//! Decides from the table's crash entries which incarnations are dead, and since when.
//!
//! In a partition, each side declares the other dead. When it heals, one side's accusations become
//! void: an entry is ignored if a higher-ranking side had already declared its accuser dead. The
//! side with more members ranks higher, then the side with the lowest name.

use super::messages::Crash;
use super::table::Incarnation;
use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::Arc;

/// For this long after a crash is declared, only the dead member's targets move. Then loads are
/// rebalanced; all nodes know of the crash by then.
pub(super) const INTERIM_MS: i64 = 6_000;
/// Rebalancing is rounded to this grid, so that close crashes need only one new ring.
const LEVEL_GRID_MS: i64 = 2_000;

/// When a death takes effect.
#[derive(Debug, Clone, Copy)]
pub(super) struct DeathTimes {
    /// The first slot time that the dead member no longer owns.
    pub(super) until_ms: i64,
    /// The time from which loads are rebalanced without the dead member.
    pub(super) levelled_ms: i64,
}

/// The valid crash entries, keyed by the dead incarnation.
#[derive(Debug, Default)]
pub(super) struct Dead {
    by_incarnation: HashMap<Incarnation, Vec<Arc<Crash>>>,
}

impl Dead {
    /// The result does not depend on the order of the entries.
    pub(super) fn new<'a>(crashes: impl Iterator<Item = &'a Arc<Crash>>) -> Self {
        let mut ranked: Vec<&Arc<Crash>> = crashes.collect();
        ranked.sort_by(|a, b| order(a).cmp(&order(b)));
        let mut dead = Self::default();
        for crash in ranked {
            // All entries of a better rank have already been evaluated.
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

    /// The first valid entry about each incarnation that is dead here but not in `before`.
    pub(super) fn beyond(&self, before: &Self) -> impl Iterator<Item = &Arc<Crash>> {
        let new = self.by_incarnation.iter();
        let new = new.filter(|(of, _)| !before.by_incarnation.contains_key(*of));
        let mut new: Vec<&Arc<Crash>> = new.filter_map(|(_, entries)| entries.first()).collect();
        new.sort_by(|a, b| order(a).cmp(&order(b)));
        new.into_iter()
    }

    /// The valid entries about an incarnation.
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
        let earliest_ms = first_ms.max(until_ms).saturating_add(INTERIM_MS);
        let steps = earliest_ms.div_euclid(LEVEL_GRID_MS).saturating_add(1);
        Some(DeathTimes {
            until_ms,
            levelled_ms: steps.saturating_mul(LEVEL_GRID_MS),
        })
    }

    /// The first slot time that a dead incarnation no longer owns; `None` if it is not dead.
    pub(super) fn until_ms(&self, name: &Arc<str>, incarnation: u64) -> Option<i64> {
        let entries = self.of(name, incarnation).iter();
        entries.map(|crash| crash.until_ms).min()
    }
}

/// The rank of a crash entry's side. In a conflict, the lower value wins.
fn rank(crash: &Crash) -> (Reverse<u32>, &str, &str) {
    let side = &crash.side;
    (Reverse(side.members), &side.lowest, &crash.by)
}

/// A total order that refines `rank`, so that all nodes evaluate the entries alike.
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
