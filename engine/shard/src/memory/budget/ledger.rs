//! Decides which scrapes fail when memory is short.
//!
//! A claim is the memory that a running scrape needs at its peak. While resident memory and claims
//! together pass their share of the limit, the largest claim is refused. Targets that are being
//! scraped already keep their series unless these alone fill the budget: otherwise each attempt of
//! a target with an endless body could push out a large one that works.

use super::limit::Limit;
use std::collections::BTreeMap;

/// Large claims are granted up to this share of the limit. That leaves memory for the small ones.
const LARGE_PERCENT: u64 = 80;
/// The budget is full at this share of the limit. The rest is for errors of the estimates, and for
/// the kernel's socket buffers and unwritten pages, which count towards a cgroup's limit.
const FULL_PERCENT: u64 = 90;
/// Up to this share of the limit, a full budget still allows what keeps working targets working:
/// their usual scrapes, and small changes from discovery.
const RESERVE_PERCENT: u64 = 97;
/// One discovery update may take `1 / UPDATE_DIVISOR` of the limit from the reserve above
/// `FULL_PERCENT`.
const UPDATE_DIVISOR: u64 = 256;
/// A claim of up to `1 / SMALL_CLAIM_DIVISOR` of the limit counts as small.
const SMALL_CLAIM_DIVISOR: u64 = 32;
/// A target that holds less than `1 / EVICTION_DIVISOR` of the limit is never failed to free its
/// memory, because that would not help.
const EVICTION_DIVISOR: u64 = 100;

/// The target that a scrape belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ClaimOwner {
    pub(crate) shard: usize,
    /// The target's index in the shard's table.
    pub(crate) index: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ClaimState {
    Reading,
    /// Like `Reading`, but the scrape needs no more than is usual for its target.
    Usual,
    /// The body is complete and its record is being built, which cannot be stopped.
    Committed,
    /// The scrape has to fail, and its buffers will soon be freed.
    Refused,
}

#[derive(Debug)]
struct ClaimEntry {
    /// The part of `peak_bytes` that is resident already.
    now_bytes: u64,
    peak_bytes: u64,
    state: ClaimState,
}

/// The claims of all shards.
#[derive(Debug)]
pub(crate) struct ClaimLedger {
    pub(super) limit: Limit,
    /// How many claims have been refused.
    pub(super) refusals: u64,
    claims: BTreeMap<ClaimOwner, ClaimEntry>,
    /// The size of each shard's largest target, while the budget is full.
    largest: BTreeMap<usize, u64>,
}

impl ClaimLedger {
    pub(super) fn new(limit: Limit) -> Self {
        Self {
            limit,
            refusals: 0,
            claims: BTreeMap::new(),
            largest: BTreeMap::new(),
        }
    }

    fn percent_of_limit(&self, percent: u64) -> u64 {
        self.limit.bytes / 100 * percent
    }

    /// The resident memory without the buffers of running scrapes.
    fn long_lived_bytes(&self, resident_bytes: u64) -> u64 {
        let buffers = self.claims.values().map(|claim| claim.now_bytes);
        resident_bytes.saturating_sub(buffers.sum())
    }

    pub(super) fn claimed_bytes(&self) -> u64 {
        let claims = self.claims.values();
        let granted = claims.filter(|claim| claim.state != ClaimState::Refused);
        granted.map(|claim| claim.peak_bytes).sum()
    }

    pub(super) fn free_bytes(&self, resident_bytes: u64) -> u64 {
        self.percent_of_limit(FULL_PERCENT)
            .saturating_sub(self.long_lived_bytes(resident_bytes))
    }

    /// Like `free_bytes`, but a full budget still has space for a few targets. Holding back an
    /// update because of one more target would also leave the job with addresses that are gone.
    pub(super) fn target_free_bytes(&self, resident_bytes: u64) -> u64 {
        let lasting_bytes = self.long_lived_bytes(resident_bytes);
        let reserve_bytes = self
            .percent_of_limit(RESERVE_PERCENT)
            .saturating_sub(lasting_bytes);
        let few_bytes = reserve_bytes.min(self.limit.bytes / UPDATE_DIVISOR);
        self.free_bytes(resident_bytes).max(few_bytes)
    }

    /// Raises a claim, and refuses the largest ones until the others fit. Returns whether this one
    /// is granted.
    pub(super) fn claim(
        &mut self,
        owner: ClaimOwner,
        now_bytes: u64,
        peak_bytes: u64,
        resident_bytes: u64,
    ) -> bool {
        self.raise(
            owner,
            ClaimState::Reading,
            now_bytes,
            peak_bytes,
            resident_bytes,
        )
    }

    /// Like `claim`, for a scrape that needs no more than is usual for its target. It is refused
    /// last, and only if the reserve is used up too.
    pub(super) fn claim_usual(
        &mut self,
        owner: ClaimOwner,
        now_bytes: u64,
        peak_bytes: u64,
        resident_bytes: u64,
    ) -> bool {
        self.raise(
            owner,
            ClaimState::Usual,
            now_bytes,
            peak_bytes,
            resident_bytes,
        )
    }

    fn raise(
        &mut self,
        owner: ClaimOwner,
        wanted: ClaimState,
        now_bytes: u64,
        peak_bytes: u64,
        resident_bytes: u64,
    ) -> bool {
        let state = match self.claims.get(&owner).map(|claim| claim.state) {
            Some(state @ (ClaimState::Committed | ClaimState::Refused)) => state,
            _ => wanted,
        };
        let entry = ClaimEntry {
            now_bytes,
            peak_bytes,
            state,
        };
        self.claims.insert(owner, entry);
        if state == ClaimState::Refused {
            return false;
        }
        let mut used_bytes = self.long_lived_bytes(resident_bytes) + self.claimed_bytes();
        let [large_mark, full_mark, reserve_mark] = [LARGE_PERCENT, FULL_PERCENT, RESERVE_PERCENT]
            .map(|percent| self.percent_of_limit(percent));
        let small_bytes = self.limit.bytes / SMALL_CLAIM_DIVISOR;
        while used_bytes > large_mark {
            let claims = self.claims.iter_mut();
            let reading = claims.filter(|(_, claim)| {
                matches!(claim.state, ClaimState::Reading | ClaimState::Usual)
            });
            let first = reading
                .max_by_key(|(_, claim)| (claim.state == ClaimState::Reading, claim.peak_bytes));
            let Some((&largest, claim)) = first else {
                break;
            };
            let mark = match claim.state {
                ClaimState::Usual => reserve_mark,
                _ if claim.peak_bytes <= small_bytes => full_mark,
                _ => large_mark,
            };
            if used_bytes <= mark {
                break;
            }
            claim.state = ClaimState::Refused;
            self.refusals += 1;
            used_bytes -= claim.peak_bytes;
            if largest == owner {
                return false;
            }
        }
        true
    }

    /// Protects a claim from being refused. Returns false if it has already been refused.
    pub(super) fn commit(&mut self, owner: ClaimOwner) -> bool {
        match self.claims.get_mut(&owner) {
            Some(claim) if claim.state == ClaimState::Refused => return false,
            Some(claim) => claim.state = ClaimState::Committed,
            None => {}
        }
        true
    }

    pub(super) fn release(&mut self, owner: ClaimOwner) {
        self.claims.remove(&owner);
    }

    /// The indices of a shard's targets whose running scrapes have to fail.
    pub(crate) fn refused_in(&self, shard: usize) -> Vec<usize> {
        let claims = self.claims.iter();
        claims
            .filter(|(owner, claim)| owner.shard == shard && claim.state == ClaimState::Refused)
            .map(|(owner, _)| owner.index)
            .collect()
    }

    /// Records the size of a shard's largest target, and returns the size from which a target has
    /// to fail to free memory.
    pub(crate) fn eviction_threshold_bytes(&mut self, shard: usize, largest_bytes: u64) -> u64 {
        self.largest.insert(shard, largest_bytes);
        let least = self.limit.bytes / EVICTION_DIVISOR;
        self.largest.values().copied().fold(least, u64::max)
    }
}

#[cfg(test)]
mod tests {
    use super::super::limit::Source;
    use super::*;

    fn ledger() -> ClaimLedger {
        ClaimLedger::new(Limit {
            bytes: 10_000,
            source: Source::Flag,
        })
    }

    fn owner(shard: usize, index: usize) -> ClaimOwner {
        ClaimOwner { shard, index }
    }

    #[test]
    fn the_largest_claim_is_refused_whoever_asks() {
        let mut ledger = ledger();
        assert!(ledger.claim(owner(0, 7), 1_000, 5_000, 2_000));
        assert!(ledger.claim(owner(1, 3), 0, 2_000, 2_000));
        assert_eq!((ledger.refusals, ledger.claimed_bytes()), (0, 7_000));
        assert!(ledger.claim(owner(1, 3), 0, 2_100, 2_000));
        assert_eq!(
            (ledger.refused_in(0), ledger.refused_in(1)),
            (vec![7], vec![])
        );
        assert!(!ledger.commit(owner(0, 7)));
        assert!(!ledger.claim(owner(0, 7), 1_000, 1_000, 2_000));
        ledger.release(owner(0, 7));
        assert!(ledger.claim(owner(1, 3), 0, 7_000, 1_000));
        assert!(!ledger.claim(owner(1, 3), 0, 7_001, 1_000));
    }

    #[test]
    fn small_claims_are_granted_beyond_the_share_of_large_ones() {
        let mut ledger = ledger();
        assert!(!ledger.claim(owner(0, 0), 0, 400, 8_500));
        assert!(ledger.claim(owner(0, 1), 0, 300, 8_500));
        assert!(!ledger.claim(owner(0, 2), 0, 301, 8_500));
        assert!(ledger.commit(owner(0, 1)));
    }

    #[test]
    fn a_usual_scrape_is_not_pushed_out_by_a_smaller_new_one() {
        let mut ledger = ledger();
        assert!(ledger.claim_usual(owner(0, 0), 0, 2_000, 5_500));
        assert!(!ledger.claim(owner(1, 0), 0, 1_000, 5_500));
        assert!(ledger.refused_in(0).is_empty());
        assert!(!ledger.claim(owner(0, 0), 0, 3_000, 5_500));
    }

    #[test]
    fn usual_scrapes_and_a_few_new_targets_get_the_reserve_of_a_full_budget() {
        let mut ledger = ledger();
        let capacities = [8_000, 9_200, 9_700].map(|resident| ledger.target_free_bytes(resident));
        assert_eq!(capacities, [1_000, 10_000 / UPDATE_DIVISOR, 0]);
        assert!(ledger.claim_usual(owner(0, 0), 0, 500, 9_200));
        assert!(!ledger.claim_usual(owner(0, 0), 0, 501, 9_200));
    }

    #[test]
    fn a_complete_body_keeps_its_claim() {
        let mut ledger = ledger();
        assert!(ledger.claim(owner(0, 0), 0, 6_000, 1_000));
        assert!(ledger.commit(owner(0, 0)));
        assert!(!ledger.claim(owner(1, 0), 0, 2_000, 1_000));
        assert!(ledger.refused_in(0).is_empty());
    }

    #[test]
    fn buffers_do_not_fill_the_budget_and_only_the_largest_target_fails_when_it_is_full() {
        let mut ledger = ledger();
        assert!(ledger.claim(owner(0, 0), 1_000, 1_000, 2_000));
        assert_eq!(ledger.free_bytes(9_500), 500);
        assert_eq!(ledger.eviction_threshold_bytes(0, 50), 100);
        assert_eq!(ledger.eviction_threshold_bytes(1, 700), 700);
        assert_eq!(ledger.eviction_threshold_bytes(0, 300), 700);
        assert_eq!(ledger.eviction_threshold_bytes(1, 0), 300);
    }
}
