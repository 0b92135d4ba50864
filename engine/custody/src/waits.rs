//! Keeps the waits of a log's fences by their sources, and tells how far each fence may open.

use crate::effects::Opening;
use crate::fences::Wait;
use crate::protocol::{Notice, Source};
use ringscrape_cluster::Now;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeFrom;

/// The number of a fence, and how far the shards are to open it.
pub(crate) type Release = (u64, Opening);

/// All waits of one log.
#[derive(Debug, Default)]
pub(crate) struct Waits {
    /// No list is empty.
    by_source: BTreeMap<Source, Vec<Wait>>,
    /// By the numbers of the fences, and then by the serials of their waits: how far each wait lets
    /// its fence open. That is `None` at first, and never `Opening::Whole`.
    openings: BTreeMap<u64, BTreeMap<u64, Option<Opening>>>,
}

fn from_first_of(node: &str) -> RangeFrom<Source> {
    Source::own_log_of(node)..
}

/// A fence stays closed for whatever any of its waits lacks. `None` if that is still all.
fn combined(openings: &BTreeMap<u64, Option<Opening>>) -> Option<Opening> {
    let all = openings.values().map(Option::as_ref);
    let all: Vec<&Opening> = all.collect::<Option<_>>()?;
    let lists = all.iter().filter_map(|opening| match opening {
        Opening::AllBut(lacking) => Some(&**lacking),
        Opening::Whole | Opening::OnTrial => None,
    });
    let lacking = BTreeSet::from_iter(lists.flatten());
    Some(match all[..] {
        [] => Opening::Whole,
        [only] => only.clone(),
        _ if lacking.is_empty() => Opening::OnTrial,
        _ => Opening::AllBut(lacking.into_iter().cloned().collect()),
    })
}

impl Waits {
    pub(crate) fn is_empty(&self) -> bool {
        self.by_source.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Wait> + Clone {
        self.by_source.values().flatten()
    }

    pub(crate) fn iter_mut(&mut self) -> impl Iterator<Item = &mut Wait> {
        self.by_source.values_mut().flatten()
    }

    pub(crate) fn sources(&self) -> impl Iterator<Item = &Source> {
        self.by_source.keys()
    }

    /// The awaited logs that `node` holds.
    pub(crate) fn sources_on(&self, node: &str) -> impl Iterator<Item = &Source> {
        let sources = self
            .by_source
            .range(from_first_of(node))
            .map(|(source, _)| source);
        sources.take_while(move |source| source.node == node)
    }

    pub(crate) fn of(&self, source: &Source) -> &[Wait] {
        self.by_source.get(source).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn of_mut(&mut self, source: &Source) -> &mut [Wait] {
        self.by_source
            .get_mut(source)
            .map_or(&mut [], Vec::as_mut_slice)
    }

    pub(crate) fn add(&mut self, wait: Wait) {
        self.openings
            .entry(wait.number)
            .or_default()
            .insert(wait.serial, None);
        self.file(wait);
    }

    fn file(&mut self, wait: Wait) {
        self.by_source
            .entry(wait.source.clone())
            .or_default()
            .push(wait);
    }

    fn take(&mut self, source: &Source, is_chosen: impl Fn(&Wait) -> bool) -> Vec<Wait> {
        let Some(waits) = self.by_source.get_mut(source) else {
            return Vec::new();
        };
        let taken = waits.extract_if(.., |wait| is_chosen(wait)).collect();
        if waits.is_empty() {
            self.by_source.remove(source);
        }
        taken
    }

    fn set_opening(&mut self, number: u64, serial: u64, opening: &Opening) -> Option<Release> {
        let openings = self
            .openings
            .get_mut(&number)
            .expect("BUG: a wait has no fence");
        match opening {
            Opening::Whole => openings.remove(&serial),
            _ => openings.insert(serial, Some(opening.clone())),
        };
        let opening = combined(openings)?;
        if opening == Opening::Whole {
            self.openings.remove(&number);
        }
        Some((number, opening))
    }

    /// Lets the chosen waits for `source` open their fences so far. `Opening::Whole` ends them.
    pub(crate) fn open(
        &mut self,
        source: &Source,
        is_chosen: impl Fn(&Wait) -> bool,
        opening: &Opening,
    ) -> Vec<Release> {
        let chosen = self.of(source).iter().filter(|wait| is_chosen(wait));
        let chosen = Vec::from_iter(chosen.map(|wait| (wait.number, wait.serial)));
        if *opening == Opening::Whole {
            self.take(source, is_chosen);
        }
        let release = |(number, serial)| self.set_opening(number, serial, opening);
        chosen.into_iter().filter_map(release).collect()
    }

    /// Applies a notice of `at_ms`. `None` if it concerns no wait.
    pub(crate) fn hear(&mut self, notice: &Notice, at_ms: i64, now: Now) -> Option<Vec<Release>> {
        let mut changed = Vec::new();
        for source in Vec::from_iter(self.sources_on(notice.node()).cloned()) {
            changed.extend(self.take(&source, |wait| wait.is_changed_by(notice, at_ms)));
        }
        if changed.is_empty() {
            return None;
        }
        let mut releases = Vec::new();
        for mut wait in changed {
            match wait.hear(notice, at_ms, now) {
                true => {
                    releases.extend(self.set_opening(wait.number, wait.serial, &Opening::Whole))
                }
                false => self.file(wait),
            }
        }
        Some(releases)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fences::by_shard;

    const NOW: Now = Now {
        unix_ms: 0,
        monotonic_ms: 0,
    };

    #[test]
    fn a_fence_stays_closed_for_what_any_of_its_waits_lacks() {
        let (mut waits, sources) = (Waits::default(), ["a", "b", "c"].map(Source::own_log_of));
        for (serial, source) in (1..).zip(sources.clone()) {
            let wait = Wait::new(serial, (source, 7), by_shard(&[1], 1), NOW);
            waits.add(Wait { number: 9, ..wait });
        }
        let all_but = |lacking: &[&str]| {
            Opening::AllBut(lacking.iter().map(|&entry| entry.to_owned()).collect())
        };
        for (holder, opening, expected) in [
            (0, all_but(&["x"]), None),
            (1, Opening::OnTrial, None),
            (2, all_but(&["y"]), Some(all_but(&["x", "y"]))),
            (0, Opening::Whole, Some(all_but(&["y"]))),
            (2, Opening::Whole, Some(Opening::OnTrial)),
            (1, Opening::Whole, Some(Opening::Whole)),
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
