//! Computes a target's scrape times ("slots") from its key and interval.
//!
//! Slot k of a target is at `phase + k * interval` milliseconds since the Unix epoch. The phase is
//! one of a set of evenly spaced offsets (the "grid") that depends only on the interval. Targets
//! thus come due in groups, and each group costs one wake-up. The target's key selects its grid
//! point.

use crate::key::TargetKey;
use crate::placement_key::Replica;

/// The minimum distance in ms between two of the evenly spaced offsets at which scrapes can be
/// scheduled.
pub const GRID_MS_MIN: u64 = 10;
/// The exclusive upper bound of the distance in ms between two neighbouring offsets at which
/// scrapes can be scheduled.
pub const GRID_MS_MAX: u64 = 250;
/// The base number of evenly spaced offsets within an interval at which scrapes can be scheduled.
/// Fewer offsets save wake-ups and let samples compress better. More offsets give smaller bursts of
/// requests.
const GRID_POINTS: u64 = 64;

/// The number of grid points, the evenly spaced offsets within an interval at which scrapes can be
/// scheduled. It is 64, doubled while the points are 250 ms or more apart, and reduced if they
/// would be less than 10 ms apart.
///
/// Except for the shortest intervals the number is even. So whatever the interval, the lowest bit
/// of a target's key decides whether it gets an even or an odd grid point.
pub const fn grid_places(interval_ms: u64) -> u64 {
    if interval_ms < GRID_POINTS * GRID_MS_MIN {
        let places = interval_ms / GRID_MS_MIN;
        return if places == 0 { 1 } else { places };
    }
    let mut places = GRID_POINTS;
    while interval_ms / places >= GRID_MS_MAX {
        places *= 2;
    }
    places
}

/// The scheduled scrape times ("slots") of one target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Slots {
    interval_ms: i64,
    phase_ms: i64,
}

impl Slots {
    /// The scrape times of a target without replication. An `interval_ms` of 0 is treated as 1. The
    /// offset within the interval is `(key mod places) * interval / places`, rounded down, where
    /// `places` is the number of possible offsets.
    pub fn new(key: TargetKey, interval_ms: u64) -> Self {
        Self::of_replica(key, interval_ms, Replica::ONLY)
    }

    /// The scrape times of one replica; `key` is common to all replicas. Of the `places` possible
    /// offsets within the interval, replica `i` of `n` is shifted by `i * places / n`, which
    /// spreads the replicas evenly over the interval.
    pub fn of_replica(key: TargetKey, interval_ms: u64, replica: Replica) -> Self {
        let interval_ms = interval_ms.clamp(1, i64::MAX as u64);
        let places = u128::from(grid_places(interval_ms));
        let ahead = places * u128::from(replica.index) / u128::from(replica.count.max(1));
        let place = (u128::from(key.0) + ahead) % places;
        Self {
            interval_ms: interval_ms as i64,
            phase_ms: (place * u128::from(interval_ms) / places) as i64,
        }
    }

    /// Scrape times that lie `offset_ms` after the multiples of the interval, whatever the target.
    #[doc(hidden)]
    pub fn at_offset(offset_ms: u64, interval_ms: u64) -> Self {
        let interval_ms = interval_ms.clamp(1, i64::MAX as u64);
        Self {
            interval_ms: interval_ms as i64,
            phase_ms: (offset_ms % interval_ms) as i64,
        }
    }

    /// The time between two scheduled scrapes, in ms.
    pub fn interval_ms(&self) -> u64 {
        self.interval_ms as u64
    }

    /// The offset of the target's scrapes within the interval, in ms. This is also the time of
    /// scheduled scrape number 0.
    pub fn phase_ms(&self) -> i64 {
        self.phase_ms
    }

    /// The time of the scheduled scrape with this `number`, in ms since the Unix epoch.
    pub fn time_ms(&self, number: i64) -> i64 {
        number
            .saturating_mul(self.interval_ms)
            .saturating_add(self.phase_ms)
    }

    /// The number of the last scrape that is scheduled at or before `time_ms`.
    pub fn number_at(&self, time_ms: i64) -> i64 {
        time_ms
            .saturating_sub(self.phase_ms)
            .div_euclid(self.interval_ms)
    }

    /// The number of the first scrape that is scheduled at or after `time_ms`.
    pub fn number_from(&self, time_ms: i64) -> i64 {
        let number = self.number_at(time_ms);
        if self.time_ms(number) < time_ms {
            number.saturating_add(1)
        } else {
            number
        }
    }

    /// The time of the first scrape that is scheduled at or after `time_ms`.
    pub fn next_ms(&self, time_ms: i64) -> i64 {
        self.time_ms(self.number_from(time_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn the_grid_is_bounded() {
        for (interval_ms, places) in [
            (1, 1),
            (330, 33),
            (640, 64),
            (1_000, 64),
            (15_999, 64),
            (16_000, 128),
            (60_000, 256),
            (u64::MAX, 1 << 57),
        ] {
            assert_eq!(grid_places(interval_ms), places, "{interval_ms}");
        }
    }

    #[test]
    fn slots_never_change() {
        let slots = Slots::new(TargetKey(1_234_567_890_123_456_789), 15_000);
        // A 15 s interval has 64 possible offsets, 234.375 ms apart. This key gets number 21, since
        // 1234567890123456789 mod 64 = 21.
        assert_eq!(slots.phase_ms(), 4_921);
        assert_eq!(slots.time_ms(118_000_000), 1_770_000_004_921);
        assert_eq!(slots.next_ms(1_770_000_000_000), 1_770_000_004_921);
        assert_eq!(slots.next_ms(1_770_000_004_921), 1_770_000_004_921);
        assert_eq!(slots.next_ms(1_770_000_004_922), 1_770_000_019_921);
        assert_eq!(Slots::new(TargetKey(7), 3).phase_ms(), 0);
    }

    #[test]
    fn phases_spread_over_the_interval() {
        // A 10 s interval has 64 grid points, 156 ms apart; expect about 312 targets on each.
        let mut hits = vec![0u32; 64];
        for n in 0..20_000u64 {
            let key = TargetKey::new("job", &format!("http://10.0.0.1:{n}/metrics"), []);
            let slots = Slots::new(key, 10_000);
            hits[(slots.phase_ms() as u64).div_ceil(157) as usize] += 1;
        }
        assert!(
            hits.iter().all(|hits| (230..400).contains(hits)),
            "{hits:?}"
        );
    }

    fn is_on_grid(slots: &Slots) -> bool {
        let interval = u128::from(slots.interval_ms());
        let phase = slots.phase_ms() as u128;
        let places = u128::from(grid_places(slots.interval_ms()));
        let place = (phase * places).div_ceil(interval);
        place < places && place * interval / places == phase
    }

    proptest! {
        #[test]
        fn slots_agree_with_their_definition(
            key in any::<u64>(),
            interval_ms in 1u64..100_000_000,
            time_ms in -10_000_000_000_000i64..10_000_000_000_000,
        ) {
            let slots = Slots::new(TargetKey(key), interval_ms);
            prop_assert!((0..interval_ms as i64).contains(&slots.phase_ms()));
            prop_assert!(is_on_grid(&slots));
            let at = slots.number_at(time_ms);
            prop_assert!(slots.time_ms(at) <= time_ms && time_ms < slots.time_ms(at + 1));
            let from = slots.number_from(time_ms);
            prop_assert!(slots.time_ms(from - 1) < time_ms && time_ms <= slots.time_ms(from));
            prop_assert_eq!(slots.next_ms(slots.time_ms(from)), slots.time_ms(from));
        }

        /// Each replica's offset within the interval is one of the allowed offsets, and at most one
        /// step from where perfectly even spacing would put it.
        #[test]
        fn replicas_are_spread_over_the_interval(
            key in any::<u64>(),
            interval_ms in 1u64..200_000,
            count in 1u8..=8,
        ) {
            let all: Vec<Slots> = Replica::of(count)
                .map(|replica| Slots::of_replica(TargetKey(key), interval_ms, replica))
                .collect();
            prop_assert_eq!(all[0], Slots::new(TargetKey(key), interval_ms));
            let first_ms = all[0].phase_ms();
            let place_ms = interval_ms.div_ceil(grid_places(interval_ms));
            for (index, slots) in all.iter().enumerate() {
                prop_assert!((0..interval_ms as i64).contains(&slots.phase_ms()));
                prop_assert!(is_on_grid(slots));
                let later_ms = slots.next_ms(first_ms) - first_ms;
                let wanted_ms = interval_ms as i64 * index as i64 / i64::from(count);
                prop_assert!((later_ms - wanted_ms).unsigned_abs() <= place_ms, "{later_ms}");
            }
        }

        #[test]
        fn no_time_panics(
            key in any::<u64>(),
            interval_ms in any::<u64>(),
            time_ms in any::<i64>(),
            index in any::<u8>(),
            count in any::<u8>(),
        ) {
            let replica = Replica { index, count };
            let slots = Slots::of_replica(TargetKey(key), interval_ms, replica);
            let _ = slots.next_ms(time_ms);
        }
    }
}
