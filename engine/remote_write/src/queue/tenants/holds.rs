//! Tracks which targets' records wait for their previous owner, tenant by tenant.

use crate::queue::EVERY_TARGET;
use ahash::AHashSet;
use ringscrape_wal::scrape::Position;
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(super) struct Holds {
    by_handover: BTreeMap<u64, Hold>,
    /// Whether an old log is being read, of which nothing is held back.
    pub(super) is_suspended: bool,
}

#[derive(Debug)]
struct Hold {
    targets: AHashSet<u64>,
    from: Position,
    /// The tenants that still lack the previous owner's samples; `None` for all.
    tenants: Option<AHashSet<Box<str>>>,
}

impl Holds {
    pub(super) fn hold(&mut self, handover: u64, targets: &[u64], from: Position) {
        let hold = Hold {
            targets: targets.iter().copied().collect(),
            from,
            tenants: None,
        };
        self.by_handover.insert(handover, hold);
    }

    /// Ends a handover for all tenants but the `lacking` ones.
    pub(super) fn let_go(&mut self, handover: u64, lacking: &[&str]) {
        if lacking.is_empty() {
            self.by_handover.remove(&handover);
        } else if let Some(hold) = self.by_handover.get_mut(&handover) {
            let mut lacking = AHashSet::from_iter(lacking.iter().map(|id| Box::from(*id)));
            // What was let go is not held again.
            lacking.retain(|id| hold.tenants.as_ref().is_none_or(|all| all.contains(id)));
            hold.tenants = Some(lacking);
        }
    }

    /// Tells whether a record of `tenant` is held back, from its target and position.
    pub(super) fn of<'a>(&'a self, tenant: &'a str) -> impl Fn(u64, Position) -> bool + 'a {
        move |target, position| self.starts(tenant, target).any(|from| from <= position)
    }

    /// The positions from which the unfinished handovers hold a target's records back.
    pub(super) fn starts(&self, tenant: &str, target: u64) -> impl Iterator<Item = Position> {
        let applies = move |hold: &&Hold| {
            !self.is_suspended
                && (hold.targets.contains(&target) || hold.targets.contains(&EVERY_TARGET))
                && hold.tenants.as_ref().is_none_or(|all| all.contains(tenant))
        };
        let holds = self.by_handover.values().filter(applies);
        holds.map(|hold| hold.from)
    }
}
