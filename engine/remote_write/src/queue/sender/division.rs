//! Chooses how to divide a piece that has failed into two parts.

use super::suspects::Suspects;
use crate::queue::batch::{Payload, Series};
use ahash::{AHashMap, AHashSet};

/// What the two parts differ in. The first of these that divides a piece is chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum By {
    /// How they are suspected, the kind of metric, or whether they have their own timestamps.
    Class,
    Target,
    Scrape,
    Series,
}

#[derive(Debug)]
pub(super) struct Division {
    pub(super) by: By,
    /// Says of each series whether it is in the first part.
    pub(super) are_first: Vec<bool>,
}

impl Division {
    /// `all` are the series of the payload. Returns `None` if there is only one.
    pub(super) fn of(payload: &Payload, all: &[Series], suspects: &Suspects) -> Option<Self> {
        let targets = payload.targets();
        let first_targets = AHashSet::from_iter(&targets[..targets.len() / 2]);
        let middle = payload.slices[payload.slices.len() / 2].position;
        // A series must stay in one part even if its class changes, or its samples change places.
        let mut classes = AHashMap::new();
        let class = |_, series: &Series| {
            let class = classes.entry((series.record.target, series.hash));
            *class.or_insert((series.kind, series.has_own_time()))
        };
        Self::by_suspicion(all, suspects)
            .or_else(|| Self::by(By::Class, all, class))
            .or_else(|| {
                Self::by(By::Target, all, |_, series| {
                    !first_targets.contains(&series.record.target)
                })
            })
            .or_else(|| {
                Self::by(By::Scrape, all, |_, series| {
                    series.record.position >= middle
                })
            })
            // A scrape ends with the engine's own series, which are the most likely to be accepted.
            .or_else(|| Self::by(By::Series, all, |index, _| index < all.len() / 2))
    }

    /// Sets apart the series that are suspected least, unless all are suspected alike.
    pub(super) fn by_suspicion(all: &[Series], suspects: &Suspects) -> Option<Self> {
        Self::by(By::Class, all, |_, series| suspects.suspicion(series))
    }

    /// Puts the series with the least `key` into the first part, unless all have the same.
    fn by<K: Ord>(
        by: By,
        all: &[Series],
        mut key: impl FnMut(usize, &Series) -> K,
    ) -> Option<Self> {
        let indexed = all.iter().enumerate();
        let keys = Vec::from_iter(indexed.map(|(index, series)| key(index, series)));
        let least = keys.iter().min();
        let are_first = Vec::from_iter(keys.iter().map(|key| Some(key) == least));
        are_first.contains(&false).then_some(Self { by, are_first })
    }
}
