//! Tracks which records must wait until another WAL has been sent.
//!
//! Samples must arrive in order, and a target's previous owner may still have unsent ones. So a
//! *fence* holds back some targets' records from a WAL position on, until it is opened tenant by
//! tenant. It stays closed for single targets that are late in the other WAL.
//!
//! A *waiter* is another node with a fence that waits for this WAL. Its *mark* is the position up
//! to which this WAL must be acknowledged.

use super::EVERY_TARGET;
use super::watermarks::FRESH_AGE_MS;
use ringscrape_wal::scrape::Position;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// In a list of unacknowledged tenants, this starts the entry that has target keys instead of a
/// tenant id. No tenant id contains this character.
const TARGET_PREFIX: char = '#';
/// Release 0.2.0 may follow a key with this and the hash of one series. The whole target waits.
const SERIES_SEPARATOR: char = '.';

/// The entry that names these targets in a list of unacknowledged tenants, unless there are none.
pub(super) fn targets_entry<'a>(keys: impl IntoIterator<Item = &'a u64>) -> Option<String> {
    let keys = keys
        .into_iter()
        .map(|key| format!("{TARGET_PREFIX}{key:x}"));
    Some(String::from_iter(keys)).filter(|entry| !entry.is_empty())
}

fn parse_target_key(word: &str) -> Option<u64> {
    u64::from_str_radix(word.split(SERIES_SEPARATOR).next()?, 16).ok()
}

pub(super) fn is_tenant(entry: &str) -> bool {
    !entry.starts_with(TARGET_PREFIX)
}

/// The closed fences of one queue.
#[derive(Debug, Default)]
pub(super) struct Fences {
    all: Vec<Fence>,
    /// Whether the fences are ignored, because a WAL other than theirs is being read.
    pub(super) is_suspended: bool,
}

#[derive(Debug)]
pub(super) struct Fence {
    pub(super) id: u64,
    /// The keys of the targets that it holds back, sorted.
    pub(super) targets: Box<[u64]>,
    pub(super) from: Position,
    /// The tenants for which it is closed; `None` for all.
    pub(super) tenants: Option<BTreeSet<Box<str>>>,
    /// The time of the oldest sample that it waits for, if known.
    pub(super) oldest_awaited_ms: Option<i64>,
    /// Set if the fence is still closed only for late targets: their `targets_entry`.
    pub(super) late_targets_entry: Option<String>,
}

/// One tenant's view of the fences. An endpoint without tenants has one tenant with an empty id.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct FenceGate<'a> {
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
            oldest_awaited_ms: None,
            late_targets_entry: None,
        }));
    }

    /// Opens a fence for all tenants and targets but the `unacknowledged` ones. What was opened is
    /// not closed again. Returns whether the fence's set of targets has changed.
    pub(super) fn open(&mut self, id: u64, unacknowledged: &[&str]) -> bool {
        let (unacknowledged, entries): (Vec<&str>, Vec<&str>) =
            unacknowledged.iter().partition(|entry| is_tenant(entry));
        let with_id = || self.all.iter().filter(|fence| fence.id == id);
        let words = entries.iter().flat_map(|entry| entry.split(TARGET_PREFIX));
        let mut keys = BTreeSet::from_iter(words.filter_map(parse_target_key));
        // After a restart or an adoption, the other WAL names whole tenants again in place of
        // their late targets. Those targets must go on waiting, although their tenant does not.
        let is_closed = |id: &&str| {
            with_id().any(|fence| fence.late_targets_entry.is_none() && fence.is_closed_for(id))
        };
        if !unacknowledged.iter().all(is_closed) {
            let late = with_id().filter(|fence| fence.late_targets_entry.is_some());
            keys.extend(late.flat_map(|fence| &fence.targets));
        }
        keys.retain(|key| with_id().any(|fence| fence.is_for(*key)));
        let has_changed = with_id().any(|fence| match fence.late_targets_entry {
            Some(_) => !fence.targets.iter().all(|key| keys.contains(key)),
            None => !keys.is_empty(),
        });
        let rest = self.narrowed_to(id, &keys);
        self.all.retain(|fence| {
            fence.id != id || (fence.late_targets_entry.is_none() && !unacknowledged.is_empty())
        });
        for Fence { tenants, .. } in self.with_id(id) {
            let mut unacknowledged =
                BTreeSet::from_iter(unacknowledged.iter().map(|id| Box::from(*id)));
            unacknowledged.retain(|id| tenants.as_ref().is_none_or(|all| all.contains(id)));
            *tenants = Some(unacknowledged);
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
                late_targets_entry: Some(targets_entry(&targets)?),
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
    pub(super) fn blocks_all_at(&self, position: Position) -> bool {
        let stops = |fence: &Fence| fence.tenants.is_none() && fence.from <= position;
        let mut fences = self.gate("").closed_fences();
        fences.any(|fence| fence.is_for_every_target() && stops(fence))
    }

    /// The fences, with each of their targets, that a waiter with its mark at `end` has to wait
    /// for. A target may have moved on before it got a record here. The latest fence of a target
    /// that this node still scrapes is left out, unless both nodes may have scraped it during a
    /// partition. That is possible if the target is late, or if the waiter has a later fence for
    /// it.
    pub(super) fn awaited_by(
        &self,
        end: Position,
        waiter: Waiter<'_>,
    ) -> impl Iterator<Item = (&Fence, u64)> {
        let all = self.gate("").fences;
        let earlier = all
            .iter()
            .filter(move |fence| waiter.waits_for(fence.id, fence.from < end));
        let pairs =
            earlier.flat_map(|fence| fence.targets.iter().map(move |target| (fence, *target)));
        let pairs = pairs.filter(move |(_, target)| waiter.has(*target));
        pairs.filter(move |(fence, target)| {
            let is_later =
                |other_fence: &Fence| (fence.from, fence.id) < (other_fence.from, other_fence.id);
            fence.late_targets_entry.is_some()
                || waiter.targets.is_some() && waiter.is_ordered_by_id(fence.id)
                || !(waiter.is_scraped_here)(*target)
                || all
                    .iter()
                    .any(|fence| is_later(fence) && fence.is_for(*target))
        })
    }

    pub(super) fn gate<'a>(&'a self, tenant: &'a str) -> FenceGate<'a> {
        let fences = if self.is_suspended {
            &[]
        } else {
            &self.all[..]
        };
        FenceGate { fences, tenant }
    }
}

impl<'a> FenceGate<'a> {
    pub(super) fn closed_fences(self) -> impl Iterator<Item = &'a Fence> {
        let fences = self.fences.iter();
        fences.filter(move |fence| fence.is_closed_for(self.tenant))
    }

    /// A fence that holds back the target's record at `position`.
    pub(super) fn blocking_fence(self, target: u64, position: Position) -> Option<&'a Fence> {
        self.closed_fences()
            .find(|fence| fence.from <= position && fence.is_for(target))
    }
}

/// Another node that waits for this WAL.
#[derive(Clone, Copy)]
pub struct Waiter<'a> {
    /// Whether this node scrapes a target. If so, the waiter does not wait for that target.
    pub is_scraped_here: &'a dyn Fn(u64) -> bool,
    /// The waiter waits for the fences with lower ids than this. If this or a fence's id is
    /// `u64::MAX`, it waits for that fence if the fence is before its mark.
    pub fences_below: u64,
    /// The sorted target keys of the waiter's fence, if it need not wait for other targets' held
    /// records.
    pub targets: Option<&'a [u64]>,
}

/// What a fence of another node waits for in a WAL.
#[derive(Debug, Clone, PartialEq)]
pub struct FenceWait {
    /// The positions up to which the WAL must be acknowledged, one for each shard of that WAL.
    pub ends: Vec<Position>,
    /// See [`Waiter::fences_below`].
    pub fences_below: u64,
    /// See [`Waiter::targets`].
    pub targets: Option<Arc<[u64]>>,
}

impl Waiter<'_> {
    /// A waiter that waits for everything before its mark.
    pub const FOR_ALL: Self = Self {
        is_scraped_here: &|_| false,
        fences_below: u64::MAX,
        targets: None,
    };

    /// The number of low bits of a fence id that are a serial number. The higher bits are the time
    /// at which it was closed.
    pub const SERIAL_BITS: u32 = 20;

    /// Whether the waiter's fence was closed long before a record's time. A mark that was requested
    /// late covers such records, although they cannot be older than those behind the fence.
    pub(super) fn is_long_before(self, record_ms: i64) -> bool {
        ((self.fences_below >> Self::SERIAL_BITS) as i64) + FRESH_AGE_MS < record_ms
    }

    fn has(self, target: u64) -> bool {
        target == EVERY_TARGET
            || self
                .targets
                .is_none_or(|keys| keys.binary_search(&target).is_ok())
    }

    fn waits_for(self, fence: u64, is_before_mark: bool) -> bool {
        match self.is_ordered_by_id(fence) {
            true => fence < self.fences_below,
            false => is_before_mark,
        }
    }

    /// Whether fence ids decide if the waiter waits for this fence. Waits in id order cannot form a
    /// cycle.
    fn is_ordered_by_id(self, fence: u64) -> bool {
        self.fences_below.max(fence) != u64::MAX
    }
}

impl std::fmt::Debug for Waiter<'_> {
    fn fmt(&self, to: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(to, "Waiter({})", self.fences_below)
    }
}
