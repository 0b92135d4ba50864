//! Divides load among members by assigning them buckets of ring positions, within their load
//! limits.
//!
//! The hash ring is cut into equal ranges ("buckets"), and each bucket goes to the first member at
//! or after it on the ring that still has capacity.
//!
//! Source: Mirrokni, Thorup, Zadimoghaddam, Consistent Hashing with Bounded Loads, 2016.

use super::NOBODY;
use crate::key::TargetKey;
use crate::placement_key::replica_position;
use crate::ring::Ring;

/// The fraction by which a member's number of buckets (equal ranges of the hash ring) may exceed
/// its fair share.
const BUCKET_SLACK: f64 = 0.02;
/// The number of leading bits of a ring position that select its bucket.
const BUCKET_BITS: u32 = 16;
pub(super) const BUCKETS: usize = 1 << BUCKET_BITS;
/// The number of bisection steps for finding the load per weight up to which all members are
/// filled.
const LEVEL_STEPS: u32 = 100;

/// A member's weight, load and limit, as input for dividing further load.
#[derive(Debug, Clone, Copy)]
pub(super) struct MemberLoad {
    /// The member's relative capacity, which must be positive.
    pub(super) weight: f64,
    /// The load that the member already has.
    pub(super) load: f64,
    /// The limit of the member's total load.
    pub(super) load_max: f64,
}

impl MemberLoad {
    /// The extra load that the member takes when filled up to `level`, a load per unit of weight.
    fn capacity(&self, level: f64) -> f64 {
        let least = level * self.weight;
        (least.min(self.load_max) - self.load).max(0.0)
    }
}

/// Splits the load `amount` among `members` so that their load per weight becomes as equal as their
/// limits allow. The shares add up to less than `amount` if all members reach their limits.
pub(super) fn capacities(members: &[MemberLoad], amount: f64) -> Vec<f64> {
    let at = |level: f64| members.iter().map(move |member| member.capacity(level));
    let alone = |member: &MemberLoad| (member.load.max(0.0) + amount) / member.weight;
    // Bisect for the common load per weight. At the upper bound `high`, any single member without a
    // limit would take the whole amount.
    let mut low = 0.0;
    let mut high = members.iter().map(alone).fold(0.0, f64::max);
    if at(f64::INFINITY).sum::<f64>() <= amount {
        return at(f64::INFINITY).collect();
    }
    if at(high).sum::<f64>() < amount {
        // Members at their limit take less, so the others need a higher load per weight.
        high *= members.len() as f64 + 1.0;
    }
    for _ in 0..LEVEL_STEPS {
        let middle = low + (high - low) / 2.0;
        match at(middle).sum::<f64>() < amount {
            true => low = middle,
            false => high = middle,
        }
    }
    at(high).collect()
}

/// Returns the owner of each bucket, as an index into `members` or `NOBODY`, and the load that each
/// member takes.
///
/// `index` is the replica being placed. `has_lower` says whether a member already owns a
/// lower-numbered replica of a bucket. To keep replicas apart a member may get more than its even
/// share, but never more than its limit.
pub(super) fn buckets(
    ring: &Ring,
    members: &[MemberLoad],
    amount: f64,
    index: u8,
    has_lower: impl Fn(usize, u32) -> bool,
) -> (Vec<u32>, Vec<f64>) {
    let mut shares = capacities(members, amount);
    let of_all = BUCKETS as f64 / amount;
    let is_enough = shares.iter().sum::<f64>() >= amount * (1.0 - 1e-9);
    let most = |member: &MemberLoad| ((member.load_max - member.load).max(0.0) * of_all).floor();
    let count = |(member, capacity): (&MemberLoad, &f64)| {
        let wanted = match is_enough {
            true => (capacity * of_all * (1.0 + BUCKET_SLACK)).ceil(),
            false => (capacity * of_all).floor(),
        };
        wanted.min(most(member)) as u32
    };
    let left: Vec<u32> = members.iter().zip(&shares).map(count).collect();
    let above = |(member, left): (&MemberLoad, &u32)| (most(member) - f64::from(*left)) as u32;
    let mut above = BucketQuotas::new(members.iter().zip(&left).map(above).collect());
    let mut left = BucketQuotas::new(left);
    let mut owners = vec![NOBODY; BUCKETS];
    for number in 0..BUCKETS as u64 {
        // Visit the buckets in bit-reversed order, which spreads them around the ring. In ring
        // order, members would fill up one after another.
        let number = number.reverse_bits() >> (u64::BITS - BUCKET_BITS);
        let position = replica_position(TargetKey(number << (u64::BITS - BUCKET_BITS)), index);
        if left.with_quota.is_empty() {
            break;
        }
        let may = |at: u32| index == 0 || !has_lower(number as usize, at);
        let mut owner = left.take(ring, position, may);
        if owner.is_none() && index > 0 {
            owner = above.take(ring, position, may);
        }
        owners[number as usize] = owner.unwrap_or(NOBODY);
    }
    if index > 0 {
        // Keeping replicas apart may have changed the loads, so count them again.
        shares.fill(0.0);
        for at in owners.iter().filter(|at| **at != NOBODY) {
            shares[*at as usize] += 1.0 / of_all;
        }
    }
    (owners, shares)
}

/// How many more buckets (equal ranges of the hash ring) each member may get.
struct BucketQuotas {
    counts: Vec<u32>,
    /// The members that may still get a bucket.
    with_quota: Vec<u32>,
}

impl BucketQuotas {
    fn new(counts: Vec<u32>) -> Self {
        let all = 0..counts.len() as u32;
        Self {
            with_quota: all.filter(|at| counts[*at as usize] > 0).collect(),
            counts,
        }
    }

    /// Assigns a bucket to the first member at or after `position` that has capacity and passes
    /// `may`.
    fn take(&mut self, ring: &Ring, position: TargetKey, may: impl Fn(u32) -> bool) -> Option<u32> {
        // First check that some member can take the bucket. Finding out by walking the whole ring
        // that none can would cost much more.
        if !self.with_quota.iter().any(|at| may(*at)) {
            return None;
        }
        let mut members = ring.walk_from(position);
        let at = members.find(|at| self.counts[*at as usize] > 0 && may(*at))?;
        self.counts[at as usize] -= 1;
        if self.counts[at as usize] == 0 {
            self.with_quota.retain(|open| *open != at);
        }
        Some(at)
    }
}

/// The index of the bucket (range of ring positions) that contains a target.
pub(super) fn bucket_of(key: TargetKey) -> usize {
    (key.0 >> (u64::BITS - BUCKET_BITS)) as usize
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn an_amount_fills_up_to_one_level(
            members in prop::collection::vec((1u32..9, 0u32..1_000, 0u32..2_000), 1..9),
            amount in 1u32..5_000,
            is_bounded: bool,
        ) {
            let member = |(weight, load, most): (u32, u32, u32)| MemberLoad {
                weight: weight.into(),
                load: load.into(),
                load_max: if is_bounded { most.into() } else { f64::INFINITY },
            };
            let members: Vec<MemberLoad> = members.into_iter().map(member).collect();
            let shares = capacities(&members, amount.into());
            let most: f64 = members.iter().map(|t| (t.load_max - t.load).max(0.0)).sum();
            let sum: f64 = shares.iter().sum();
            prop_assert!((sum - f64::from(amount).min(most)).abs() < 1e-6, "{sum}");
            let after = |at: usize| (members[at].load + shares[at]) / members[at].weight;
            let is_full = |at: usize| members[at].load + shares[at] >= members[at].load_max - 1e-6;
            for at in 0..members.len() {
                let filled = members[at].load + shares[at];
                prop_assert!(shares[at] == 0.0 || filled <= members[at].load_max + 1e-6);
                // A member that took load never ends up above one that still has capacity.
                for other in (0..members.len()).filter(|other| !is_full(*other)) {
                    prop_assert!(shares[at] == 0.0 || after(at) <= after(other) + 1e-6);
                }
            }
        }
    }
}
