//! Indexes the waits of a WAL's fences by the awaited WAL, and computes how far each fence may
//! open.

use crate::effects::FenceOpening;
use crate::fences::FenceWait;
use crate::protocol::{StopNotice, WalLocation};
use ringscrape_cluster::Now;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeFrom;

/// The number of a fence, and how far the shards are to open it.
pub(crate) type FenceUpdate = (u64, FenceOpening);

/// The waits of all fences in one WAL. A fence has one wait for each other WAL that must be sent
/// first.
#[derive(Debug, Default)]
pub(crate) struct FenceWaits {
    /// The waits, grouped by the WAL that they wait for. No list is empty.
    by_awaited_wal: BTreeMap<WalLocation, Vec<FenceWait>>,
    /// How far each wait lets its fence open, by fence number and then by the wait's serial. The
    /// value is `None` while the wait keeps the fence fully closed. It is never
    /// `FenceOpening::Full`, because such a wait is removed.
    openings: BTreeMap<u64, BTreeMap<u64, Option<FenceOpening>>>,
}

/// The range of map keys that starts at the first WAL on `node`.
fn range_from_node(node: &str) -> RangeFrom<WalLocation> {
    WalLocation::own_wal_of(node)..
}

/// Combines the openings of a fence's waits: the fence stays closed for every endpoint and tenant
/// that any wait blocks. Returns `None` if some wait still blocks all of them.
fn combined_opening(openings: &BTreeMap<u64, Option<FenceOpening>>) -> Option<FenceOpening> {
    let all = openings.values().map(Option::as_ref);
    let all: Vec<&FenceOpening> = all.collect::<Option<_>>()?;
    let lists = all.iter().filter_map(|opening| match opening {
        FenceOpening::AllBut(unacknowledged) => Some(&**unacknowledged),
        FenceOpening::Full | FenceOpening::OnTrial => None,
    });
    let unacknowledged = BTreeSet::from_iter(lists.flatten());
    Some(match all[..] {
        [] => FenceOpening::Full,
        [only] => only.clone(),
        _ if unacknowledged.is_empty() => FenceOpening::OnTrial,
        _ => FenceOpening::AllBut(unacknowledged.into_iter().cloned().collect()),
    })
}

impl FenceWaits {
    pub(crate) fn is_empty(&self) -> bool {
        self.by_awaited_wal.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &FenceWait> + Clone {
        self.by_awaited_wal.values().flatten()
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut FenceWait> {
        self.by_awaited_wal.values_mut().flatten()
    }

    pub(crate) fn awaited_wals(&self) -> impl Iterator<Item = &WalLocation> {
        self.by_awaited_wal.keys()
    }

    /// The awaited WALs that `node` holds.
    pub(crate) fn awaited_wals_on(&self, node: &str) -> impl Iterator<Item = &WalLocation> {
        let sources = self
            .by_awaited_wal
            .range(range_from_node(node))
            .map(|(source, _)| source);
        sources.take_while(move |source| source.node == node)
    }

    pub(crate) fn for_wal(&self, source: &WalLocation) -> &[FenceWait] {
        self.by_awaited_wal.get(source).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn for_wal_mut(&mut self, source: &WalLocation) -> &mut [FenceWait] {
        self.by_awaited_wal
            .get_mut(source)
            .map_or(&mut [], Vec::as_mut_slice)
    }

    pub(crate) fn add(&mut self, wait: FenceWait) {
        self.openings
            .entry(wait.number)
            .or_default()
            .insert(wait.serial, None);
        self.insert(wait);
    }

    fn insert(&mut self, wait: FenceWait) {
        self.by_awaited_wal
            .entry(wait.awaited_wal.clone())
            .or_default()
            .push(wait);
    }

    fn take(
        &mut self,
        source: &WalLocation,
        is_chosen: impl Fn(&FenceWait) -> bool,
    ) -> Vec<FenceWait> {
        let Some(waits) = self.by_awaited_wal.get_mut(source) else {
            return Vec::new();
        };
        let taken = waits.extract_if(.., |wait| is_chosen(wait)).collect();
        if waits.is_empty() {
            self.by_awaited_wal.remove(source);
        }
        taken
    }

    fn set_opening(
        &mut self,
        number: u64,
        serial: u64,
        opening: &FenceOpening,
    ) -> Option<FenceUpdate> {
        let openings = self
            .openings
            .get_mut(&number)
            .expect("BUG: a wait has no fence");
        match opening {
            FenceOpening::Full => openings.remove(&serial),
            _ => openings.insert(serial, Some(opening.clone())),
        };
        let opening = combined_opening(openings)?;
        if opening == FenceOpening::Full {
            self.openings.remove(&number);
        }
        Some((number, opening))
    }

    /// Applies `opening` to the chosen waits for one awaited WAL, and returns the resulting updates
    /// of their fences. `FenceOpening::Full` removes those waits.
    pub(crate) fn open(
        &mut self,
        source: &WalLocation,
        is_chosen: impl Fn(&FenceWait) -> bool,
        opening: &FenceOpening,
    ) -> Vec<FenceUpdate> {
        let chosen = self.for_wal(source).iter().filter(|wait| is_chosen(wait));
        let chosen = Vec::from_iter(chosen.map(|wait| (wait.number, wait.serial)));
        if *opening == FenceOpening::Full {
            self.take(source, is_chosen);
        }
        let release = |(number, serial)| self.set_opening(number, serial, opening);
        chosen.into_iter().filter_map(release).collect()
    }

    /// Applies a stopping node's notice from `at_ms`, and returns the resulting updates of fences.
    /// Returns `None` if the notice concerns no wait.
    pub(crate) fn apply_notice(
        &mut self,
        notice: &StopNotice,
        at_ms: i64,
        now: Now,
    ) -> Option<Vec<FenceUpdate>> {
        let mut changed = Vec::new();
        for source in Vec::from_iter(self.awaited_wals_on(notice.node()).cloned()) {
            changed.extend(self.take(&source, |wait| wait.is_changed_by(notice, at_ms)));
        }
        if changed.is_empty() {
            return None;
        }
        let mut releases = Vec::new();
        for mut wait in changed {
            match wait.apply_notice(notice, at_ms, now) {
                true => {
                    releases.extend(self.set_opening(wait.number, wait.serial, &FenceOpening::Full))
                }
                false => self.insert(wait),
            }
        }
        Some(releases)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fences::group_by_shard;

    const NOW: Now = Now {
        unix_ms: 0,
        monotonic_ms: 0,
    };

    #[test]
    fn a_fence_stays_closed_for_whatever_any_of_its_waits_blocks() {
        let mut waits = FenceWaits::default();
        let sources = ["a", "b", "c"].map(WalLocation::own_wal_of);
        for (serial, source) in (1..).zip(sources.clone()) {
            let wait = FenceWait::new(serial, source, 7, group_by_shard(&[1], 1), NOW);
            waits.add(FenceWait { number: 9, ..wait });
        }
        let all_but = |unacknowledged: &[&str]| {
            FenceOpening::AllBut(
                unacknowledged
                    .iter()
                    .map(|&entry| entry.to_owned())
                    .collect(),
            )
        };
        for (holder, opening, expected) in [
            (0, all_but(&["x"]), None),
            (1, FenceOpening::OnTrial, None),
            (2, all_but(&["y"]), Some(all_but(&["x", "y"]))),
            (0, FenceOpening::Full, Some(all_but(&["y"]))),
            (2, FenceOpening::Full, Some(FenceOpening::OnTrial)),
            (1, FenceOpening::Full, Some(FenceOpening::Full)),
        ] {
            let releases = waits.open(&sources[holder], |_| true, &opening);
            assert_eq!(
                releases,
                Vec::from_iter(expected.map(|opening| (9, opening)))
            );
        }
        assert!(waits.is_empty() && waits.openings.is_empty());
    }
}
