//! Counts distinct hashes: exactly while they are few, and then with a HyperLogLog sketch. The
//! counts of several shards and nodes can be merged.
//!
//! Source of the estimate: Otmar Ertl, "New cardinality estimation algorithms for HyperLogLog
//! sketches", algorithm 6.

use ahash::AHashSet;
use serde::{Deserialize, Serialize};

/// Up to this many hashes are kept as they are.
const EXACT_MAX: usize = 4_096;
/// With 2^16 registers the standard error is 0.41 %, so 2 % are five times that.
const INDEX_BITS: u32 = 16;
const REGISTERS: usize = 1 << INDEX_BITS;
const RANK_MAX: u8 = (u64::BITS - INDEX_BITS + 1) as u8;

/// A number that may be an estimate.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Count {
    /// The number.
    pub count: u64,
    /// Whether it may be off by up to 2 %.
    pub is_estimate: bool,
}

/// A set of hashes, of which only the size is of interest.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(into = "WireFormat", try_from = "WireFormat")]
pub struct DistinctCounter {
    exact: AHashSet<u64>,
    /// Empty while the set is exact.
    registers: Box<[u8]>,
}

impl DistinctCounter {
    #[inline]
    pub(super) fn insert(&mut self, hash: u64) {
        if let Some(register) = self.registers.get_mut(hash as usize % REGISTERS) {
            let rank = (hash | (REGISTERS as u64 - 1)).leading_zeros() as u8 + 1;
            *register = rank.max(*register);
        } else if self.exact.insert(hash) && self.exact.len() > EXACT_MAX {
            self.switch_to_sketch();
        }
    }

    fn switch_to_sketch(&mut self) {
        self.registers = vec![0; REGISTERS].into();
        for hash in std::mem::take(&mut self.exact) {
            self.insert(hash);
        }
    }

    pub(super) fn merge(&mut self, other: Self) {
        if self.registers.is_empty() && !other.registers.is_empty() {
            self.switch_to_sketch();
        }
        for (own, other) in self.registers.iter_mut().zip(other.registers) {
            *own = other.max(*own);
        }
        other.exact.into_iter().for_each(|hash| self.insert(hash));
    }

    /// The approximate size of the set as JSON.
    pub(super) fn json_bytes(&self) -> usize {
        21 * self.exact.len() + self.registers.len()
    }

    /// The number of distinct hashes.
    pub fn count(&self) -> Count {
        if self.registers.is_empty() {
            return Count {
                count: self.exact.len() as u64,
                is_estimate: false,
            };
        }
        let mut with_rank = [0u32; RANK_MAX as usize + 1];
        for rank in &self.registers {
            with_rank[usize::from(*rank)] += 1;
        }
        let all = REGISTERS as f64;
        let ranks = with_rank[1..].iter().rev();
        let sum = ranks.fold(0.0, |sum, count| (sum + f64::from(*count)) / 2.0);
        let sum = sum + all * sigma(f64::from(with_rank[0]) / all);
        Count {
            count: (all * all / (2.0 * std::f64::consts::LN_2 * sum)).round() as u64,
            is_estimate: true,
        }
    }
}

/// The correction for the share `empty` of registers that are still 0.
fn sigma(empty: f64) -> f64 {
    let mut power = empty;
    let mut sum = empty;
    for step in 0..64 {
        power *= power;
        sum += power * 2f64.powi(step);
    }
    sum
}

/// The form in which nodes send a set.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum WireFormat {
    Hashes(Vec<u64>),
    /// One character for each register, counted from `A`.
    Registers(String),
}

impl From<DistinctCounter> for WireFormat {
    fn from(set: DistinctCounter) -> Self {
        let letters = set.registers.iter().map(|rank| char::from(b'A' + rank));
        match set.registers.is_empty() {
            true => Self::Hashes(set.exact.into_iter().collect()),
            false => Self::Registers(letters.collect()),
        }
    }
}

impl TryFrom<WireFormat> for DistinctCounter {
    type Error = &'static str;

    fn try_from(sent: WireFormat) -> Result<Self, Self::Error> {
        let mut set = Self::default();
        match sent {
            WireFormat::Hashes(hashes) => hashes.into_iter().for_each(|hash| set.insert(hash)),
            WireFormat::Registers(text) => {
                set.registers = text.bytes().map(|byte| byte.wrapping_sub(b'A')).collect();
                if text.len() != REGISTERS || set.registers.iter().any(|rank| *rank > RANK_MAX) {
                    return Err("invalid registers");
                }
            }
        }
        Ok(set)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sent(numbers: std::ops::Range<u64>) -> DistinctCounter {
        let mut set = DistinctCounter::default();
        let hash = |number: u64| xxhash_rust::xxh3::xxh3_64(&number.to_le_bytes());
        numbers.for_each(|number| set.insert(hash(number)));
        serde_json::from_str(&serde_json::to_string(&set).unwrap()).unwrap()
    }

    #[test]
    fn overlapping_sets_merge_exactly_or_within_two_percent() {
        for all in [
            0, 7, 4_096, 4_097, 9_000, 60_000, 170_000, 300_000, 2_000_000,
        ] {
            let mut set = sent(all * 9 / 10..all);
            set.merge(sent(0..all * 19 / 20));
            let Count { count, is_estimate } = set.count();
            assert_eq!(is_estimate, all > 4_096);
            let allowed = if is_estimate { all / 50 } else { 0 };
            assert!(count.abs_diff(all) <= allowed, "{count} of {all}");
        }
    }

    #[test]
    fn invalid_registers_are_refused() {
        for text in ["AA".to_owned(), "~".repeat(REGISTERS)] {
            assert!(DistinctCounter::try_from(WireFormat::Registers(text)).is_err());
        }
    }
}
