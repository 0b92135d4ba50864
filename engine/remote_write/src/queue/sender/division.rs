//! Chooses how to divide a piece that has failed into two parts.

use super::suspects::Suspects;
use crate::queue::batch::{Payload, Series};
use ahash::{AHashMap, AHashSet};

/// The criterion by which a piece is divided. The first one that yields two parts is chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DivideBy {
    /// The level of suspicion, the kind of metric, or whether samples have their own timestamps.
    Class,
    Target,
    Scrape,
    Series,
}

#[derive(Debug)]
pub(super) struct Division {
    pub(super) by: DivideBy,
    /// Says of each series whether it is in the first part.
    pub(super) in_first_part: Vec<bool>,
}

impl Division {
    /// Chooses a division for a payload with `all` these series. Returns `None` if there is only
    /// one.
    pub(super) fn of(payload: &Payload, all: &[Series], suspects: &Suspects) -> Option<Self> {
        let targets = payload.targets();
        let first_targets = AHashSet::from_iter(&targets[..targets.len() / 2]);
        let middle = payload.slices[payload.slices.len() / 2].position;
        // Keep a series in one part even if its class changes, or its samples could be reordered.
        let mut classes = AHashMap::new();
        let class = |_, series: &Series| {
            let class = classes.entry((series.record.target, series.hash));
            *class.or_insert((series.kind, series.has_own_timestamp()))
        };
        Self::by_suspicion(all, suspects)
            .or_else(|| Self::by(DivideBy::Class, all, class))
            .or_else(|| {
                Self::by(DivideBy::Target, all, |_, series| {
                    !first_targets.contains(&series.record.target)
                })
            })
            .or_else(|| {
                Self::by(DivideBy::Scrape, all, |_, series| {
                    series.record.position >= middle
                })
            })
            // A scrape ends with the engine's own series, which are the most likely to be accepted.
            .or_else(|| Self::by(DivideBy::Series, all, |index, _| index < all.len() / 2))
    }

    /// Separates the least suspected series from the rest, unless all have the same level of
    /// suspicion.
    pub(super) fn by_suspicion(all: &[Series], suspects: &Suspects) -> Option<Self> {
        Self::by(DivideBy::Class, all, |_, series| suspects.suspicion(series))
    }

    /// Puts the series with the least `key` into the first part, unless all have the same.
    fn by<K: Ord>(
        by: DivideBy,
        all: &[Series],
        mut key: impl FnMut(usize, &Series) -> K,
    ) -> Option<Self> {
        let indexed = all.iter().enumerate();
        let keys = Vec::from_iter(indexed.map(|(index, series)| key(index, series)));
        let least = keys.iter().min();
        let in_first_part = Vec::from_iter(keys.iter().map(|key| Some(key) == least));
        in_first_part
            .contains(&false)
            .then_some(Self { by, in_first_part })
    }
}
