//! Knows which records must wait until another log has been sent.
//!
//! Samples must arrive in order, and a target's previous owner may still have unsent ones. So a
//! fence closes the log for some targets from a position on, until it is opened tenant by tenant.

use super::EVERY_TARGET;
use ringscrape_wal::scrape::Position;
use std::collections::BTreeSet;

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
    tenants: Option<BTreeSet<Box<str>>>,
    /// The time of the oldest sample that it waits for, if known.
    pub(super) awaited_ms: Option<i64>,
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
        }));
    }

    /// Opens a fence for all tenants but the `lacking` ones. What was opened is not closed again.
    pub(super) fn open(&mut self, id: u64, lacking: &[&str]) {
        self.all.retain(|one| one.id != id || !lacking.is_empty());
        for Fence { tenants, .. } in self.with_id(id) {
            let mut lacking = BTreeSet::from_iter(lacking.iter().map(|id| Box::from(*id)));
            lacking.retain(|id| tenants.as_ref().is_none_or(|all| all.contains(id)));
            *tenants = Some(lacking);
        }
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
        fences.filter(move |one| (one.tenants.as_ref()).is_none_or(|all| all.contains(self.tenant)))
    }

    /// A fence that holds back the target's record at `position`.
    pub(super) fn holding(self, target: u64, position: Position) -> Option<&'a Fence> {
        self.closed()
            .find(|fence| fence.from <= position && fence.is_for(target))
    }

    /// Whether another node waits for a target's records that are held back from `from` on. It does
    /// unless they are from the target's latest stay, and that goes on.
    pub(super) fn is_awaited(self, target: u64, from: Position, is_here: IsHere<'_>) -> bool {
        !is_here(target) || (self.closed()).any(|fence| from < fence.from && fence.is_for(target))
    }
}

/// Whether this node scrapes a target.
pub(super) type IsHere<'a> = &'a dyn Fn(u64) -> bool;
