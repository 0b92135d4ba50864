//! Knows which records must wait until another log has been sent.
//!
//! Samples must arrive in order, and a target's previous owner may still have unsent ones. So a
//! fence closes the log for some targets from a position on, until it is opened tenant by tenant.
//! It stays closed for single targets that are late in the other log.

use super::EVERY_TARGET;
use super::fronts::CURRENT_MS;
use ringscrape_wal::scrape::Position;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Begins the entry in a list of lacking tenants that has the keys of single targets instead. No
/// tenant's id has this character.
const TARGETS: char = '#';
/// Release 0.2.0 may follow a key with this and the hash of one series. The whole target waits.
const SERIES: char = '.';

/// The entry for these targets, unless there are none.
pub(super) fn targets_entry<'a>(keys: impl IntoIterator<Item = &'a u64>) -> Option<String> {
    let keys = keys.into_iter().map(|key| format!("{TARGETS}{key:x}"));
    Some(String::from_iter(keys)).filter(|entry| !entry.is_empty())
}

fn target_in(word: &str) -> Option<u64> {
    u64::from_str_radix(word.split(SERIES).next()?, 16).ok()
}

pub(super) fn is_tenant(entry: &str) -> bool {
    !entry.starts_with(TARGETS)
}

/// The closed fences of one queue.
#[derive(Debug, Default)]
pub(super) struct Fences {
    all: Vec<Fence>,
    /// Whether another log is being read than the one that the fences are in.
    pub(super) is_suspended: bool,
}

#[derive(Debug)]
pub(super) struct Fence {
    pub(super) id: u64,
    /// Sorted.
    pub(super) targets: Box<[u64]>,
    pub(super) from: Position,
    /// The tenants for which it is closed; `None` for all.
    pub(super) tenants: Option<BTreeSet<Box<str>>>,
    /// The time of the oldest sample that it waits for, if known.
    pub(super) awaited_ms: Option<i64>,
    /// Set if it is what remains of a fence for late targets: their `targets_entry`.
    pub(super) entry: Option<String>,
}

/// The fences as one tenant meets them. An endpoint without tenants has one with an empty id.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Gate<'a> {
    fences: &'a [Fence],
    tenant: &'a str,
}

impl Fence {
    pub(super) fn is_for_every_target(&self) -> bool {
        self.targets.last() == Some(&EVERY_TARGET)
    }

    fn is_closed_for(&self, tenant: &str) -> bool {
        self.tenants.as_ref().is_none_or(|all| all.contains(tenant))
    }

    fn is_for(&self, target: u64) -> bool {
        self.is_for_every_target() || self.targets.binary_search(&target).is_ok()
    }
}

impl Fences {
    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(super) fn close(&mut self, id: u64, targets: &[u64], from: Position) {
        let mut targets = Box::<[u64]>::from(targets);
        targets.sort_unstable();
        self.all.extend((!targets.is_empty()).then_some(Fence {
            id,
            targets,
            from,
            tenants: None,
            awaited_ms: None,
            entry: None,
        }));
    }

    /// Opens a fence for all tenants and targets but the `lacking` ones. What was opened is not
    /// closed again. Returns whether that has changed its targets.
    pub(super) fn open(&mut self, id: u64, lacking: &[&str]) -> bool {
        let (lacking, entries): (Vec<&str>, Vec<&str>) =
            lacking.iter().partition(|one| is_tenant(one));
        let own = || self.all.iter().filter(|one| one.id == id);
        let words = entries.iter().flat_map(|entry| entry.split(TARGETS));
        let mut keys = BTreeSet::from_iter(words.filter_map(target_in));
        // After a restart or an adoption, the other log names whole tenants again in place of
        // their late targets. Those targets must go on waiting, although their tenant does not.
        let is_closed = |id: &&str| own().any(|one| one.entry.is_none() && one.is_closed_for(id));
        if !lacking.iter().all(is_closed) {
            let late = own().filter(|one| one.entry.is_some());
            keys.extend(late.flat_map(|one| &one.targets));
        }
        keys.retain(|key| own().any(|one| one.is_for(*key)));
        let has_changed = own().any(|one| match one.entry {
            Some(_) => !one.targets.iter().all(|key| keys.contains(key)),
            None => !keys.is_empty(),
        });
        let rest = self.narrowed_to(id, &keys);
        self.all
            .retain(|one| one.id != id || (one.entry.is_none() && !lacking.is_empty()));
        for Fence { tenants, .. } in self.with_id(id) {
            let mut lacking = BTreeSet::from_iter(lacking.iter().map(|id| Box::from(*id)));
            lacking.retain(|id| tenants.as_ref().is_none_or(|all| all.contains(id)));
            *tenants = Some(lacking);
        }
        self.all.extend(rest);
        has_changed
    }

    /// What remains of a fence for these targets. Each waits only in the tenants for which it was
    /// still closed, because the results of aggregation have the same keys in all tenants.
    fn narrowed_to(&self, id: u64, keys: &BTreeSet<u64>) -> Vec<Fence> {
        let mut by_tenants = BTreeMap::new();
        for fence in self.all.iter().filter(|fence| fence.id == id) {
            let part = by_tenants.entry(&fence.tenants);
            let (_, targets) = part.or_insert((fence, BTreeSet::new()));
            targets.extend(keys.iter().copied().filter(|key| fence.is_for(*key)));
        }
        let narrowed = |(fence, targets): (&Fence, BTreeSet<u64>)| {
            Some(Fence {
                entry: Some(targets_entry(&targets)?),
                targets: targets.into_iter().collect(),
                tenants: fence.tenants.clone(),
                ..*fence
            })
        };
        by_tenants.into_values().filter_map(narrowed).collect()
    }

    pub(super) fn with_id(&mut self, id: u64) -> impl Iterator<Item = &mut Fence> {
        self.all.iter_mut().filter(move |fence| fence.id == id)
    }

    /// Whether no target of any tenant may pass `position`.
    pub(super) fn stop_all_at(&self, position: Position) -> bool {
        let stops = |one: &Fence| one.tenants.is_none() && one.from <= position;
        let mut fences = self.gate("").closed();
        fences.any(|one| one.is_for_every_target() && stops(one))
    }

    /// The fences and their targets for which a node waits that has its mark at `end`. A target may
    /// have moved on before it got a record here. Only its present stay concerns no other node,
    /// unless both have scraped it in a partition. That may be so if the target is late, or if the
    /// asker has a later fence for it.
    pub(super) fn awaited(
        &self,
        end: Position,
        asker: Asker<'_>,
    ) -> impl Iterator<Item = (&Fence, u64)> {
        let all = self.gate("").fences;
        let earlier = all
            .iter()
            .filter(move |one| asker.waits_for(one.id, one.from < end));
        let pairs = earlier.flat_map(|one| one.targets.iter().map(move |target| (one, *target)));
        let pairs = pairs.filter(move |(_, target)| asker.has(*target));
        pairs.filter(move |(fence, target)| {
            let is_later = |one: &Fence| (fence.from, fence.id) < (one.from, one.id);
            fence.entry.is_some()
                || asker.targets.is_some() && asker.goes_by_id(fence.id)
                || !(asker.is_here)(*target)
                || all.iter().any(|one| is_later(one) && one.is_for(*target))
        })
    }

    pub(super) fn gate<'a>(&'a self, tenant: &'a str) -> Gate<'a> {
        let fences = if self.is_suspended {
            &[]
        } else {
            &self.all[..]
        };
        Gate { fences, tenant }
    }
}

impl<'a> Gate<'a> {
    pub(super) fn closed(self) -> impl Iterator<Item = &'a Fence> {
        let fences = self.fences.iter();
        fences.filter(move |one| one.is_closed_for(self.tenant))
    }

    /// A fence that holds back the target's record at `position`.
    pub(super) fn holding(self, target: u64, position: Position) -> Option<&'a Fence> {
        self.closed()
            .find(|fence| fence.from <= position && fence.is_for(target))
    }
}

/// Another node that waits for this log.
#[derive(Clone, Copy)]
pub struct Asker<'a> {
    /// Whether this node scrapes a target. If it does, the other one does not wait for that.
    pub is_here: &'a dyn Fn(u64) -> bool,
    /// It waits for the fences with lower ids. If this or the id is `u64::MAX`, it waits for a
    /// fence that is before its mark.
    pub fences_below: u64,
    /// The sorted keys of its fence, if it needs no other target's held records.
    pub targets: Option<&'a [u64]>,
}

/// What a fence of another node waits for in a log.
#[derive(Debug, Clone, PartialEq)]
pub struct Awaited {
    /// Its mark, with one position for each shard of the log that made it.
    pub ends: Vec<Position>,
    /// See [`Asker`].
    pub fences_below: u64,
    /// See [`Asker`].
    pub targets: Option<Arc<[u64]>>,
}

impl Asker<'_> {
    /// One that waits for all that is before its mark.
    pub const FOR_ALL: Self = Self {
        is_here: &|_| false,
        fences_below: u64::MAX,
        targets: None,
    };

    /// The id of a fence has the time of its closing above this many bits.
    pub const SERIAL_BITS: u32 = 20;

    /// Whether a record is far newer than the asker's fence. A mark that was asked for late has
    /// such records, although they cannot be older than those behind the fence.
    pub(super) fn is_long_before(self, record_ms: i64) -> bool {
        ((self.fences_below >> Self::SERIAL_BITS) as i64) + CURRENT_MS < record_ms
    }

    fn has(self, target: u64) -> bool {
        target == EVERY_TARGET
            || self
                .targets
                .is_none_or(|keys| keys.binary_search(&target).is_ok())
    }

    fn waits_for(self, fence: u64, is_before_mark: bool) -> bool {
        match self.goes_by_id(fence) {
            true => fence < self.fences_below,
            false => is_before_mark,
        }
    }

    /// Waits that follow the order of ids cannot form a cycle.
    fn goes_by_id(self, fence: u64) -> bool {
        self.fences_below.max(fence) != u64::MAX
    }
}

impl std::fmt::Debug for Asker<'_> {
    fn fmt(&self, to: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(to, "Asker({})", self.fences_below)
    }
}
