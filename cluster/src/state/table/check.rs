//! Checks in debug builds that the table's running sums and counts match its entries.

use super::{BUCKETS_MAX, Entry, Table, bucket_of};
use crate::limits::{CRASHES_PER_LIFE_MAX, MEMBERS_MAX};
use crate::state::messages::Crash;

impl Table {
    /// Checks the table's running sums and counts. This visits every entry, so call it rarely.
    pub(in crate::state) fn check_invariants(&self) {
        if !cfg!(debug_assertions) {
            return;
        }
        let members = self
            .members
            .values()
            .map(|entry| (entry.name_hash, entry.hash));
        let crashes = self.crashes.values().flatten();
        let mut sums = [0u64; BUCKETS_MAX];
        for (place, hash) in members.chain(crashes.map(|entry| (entry.name_hash, entry.hash))) {
            let sum = &mut sums[bucket_of(place)];
            *sum = sum.wrapping_add(hash);
        }
        debug_assert!(
            sums == self.bucket_sums,
            "BUG: the hash sums do not match the entries"
        );
        let digest = sums.into_iter().fold(0, u64::wrapping_add);
        debug_assert!(
            digest == self.digest,
            "BUG: the digest does not match the entries"
        );
        let aims = self.members.values().map(|entry| entry.proposal_hash);
        let aims = aims.fold(0, u64::wrapping_add);
        debug_assert!(
            aims == self.proposals_digest,
            "BUG: the digest of the proposed states is wrong"
        );
        debug_assert!(self.len() <= MEMBERS_MAX, "BUG: too many members");
        debug_assert!(
            self.crashes().count() == self.crash_count,
            "BUG: the stored count of crash entries is wrong"
        );
        let is_tidy = |entries: &Vec<Entry<Crash>>| {
            (1..=CRASHES_PER_LIFE_MAX).contains(&entries.len())
                && entries.is_sorted_by_key(Entry::order)
        };
        debug_assert!(
            self.crashes.values().all(is_tidy),
            "BUG: an incarnation has too many crash entries, or they are out of order"
        );
    }
}
