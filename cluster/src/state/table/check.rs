//! Checks in debug builds that the table's running sums and counts match its entries.

use super::{Entry, PARTS_MAX, Table, part_of};
use crate::limits::{CRASHES_PER_LIFE_MAX, MEMBERS_MAX};
use crate::state::messages::Crash;

impl Table {
    /// Visits every entry, so call it rarely.
    pub(in crate::state) fn check_invariants(&self) {
        if !cfg!(debug_assertions) {
            return;
        }
        let members = self.members.values().map(|one| (one.place, one.hash));
        let crashes = self.crashes.values().flatten();
        let mut sums = [0u64; PARTS_MAX];
        for (place, hash) in members.chain(crashes.map(|one| (one.place, one.hash))) {
            let sum = &mut sums[part_of(place)];
            *sum = sum.wrapping_add(hash);
        }
        debug_assert!(sums == self.sums, "BUG: the parts' sums have drifted");
        let digest = sums.into_iter().fold(0, u64::wrapping_add);
        debug_assert!(digest == self.digest, "BUG: the digest has drifted");
        let aims = self.members.values().map(|one| one.aim);
        let aims = aims.fold(0, u64::wrapping_add);
        debug_assert!(aims == self.aims, "BUG: the digest of the aims has drifted");
        debug_assert!(self.len() <= MEMBERS_MAX, "BUG: too many members");
        debug_assert!(
            self.crashes().count() == self.crash_count,
            "BUG: the count of crash entries has drifted"
        );
        let is_tidy = |entries: &Vec<Entry<Crash>>| {
            (1..=CRASHES_PER_LIFE_MAX).contains(&entries.len())
                && entries.is_sorted_by_key(Entry::order)
        };
        debug_assert!(
            self.crashes.values().all(is_tidy),
            "BUG: an incarnation's crash entries are not the newest few, in order"
        );
    }
}
