//! Computes a series' value from its labels and the response number, and that number from the
//! value.
//!
//! Fleet and sink share this file and nothing else: the sink keeps no copy of what was exposed, it
//! recomputes it. The scheme, which any receiver may rely on:
//!
//! 1. The **identity** of a series is a 64-bit mix of the sum of [`label_hash`] over its own
//!    labels, `__name__` included, without the labels that the scraper adds (`job`, `instance`). A
//!    sum does not depend on the order. So a label that was changed, lost or added on the way shows
//!    as a wrong value.
//! 2. Target `t` counts its completed responses, `n = 1, 2, 3, …`. A response that was cut, refused
//!    or answered with an error does not count, so the values a scraper keeps have consecutive `n`
//!    whatever faults are injected and however often the scraper restarts.
//! 3. Series [`RESPONSES`] is `t * 1_000_000 + n`: the only value that tells targets apart, and the
//!    absolute count. Series [`CYCLE`] is the cycle length `K`, at most [`CYCLE_MAX`].
//! 4. Every other value is `law(shape, identity)` at `m = (n + t * PHASE_STEP) mod K`. A
//!    **changing** law is `(base + m * step) / divisor` and gives `m` back; a **constant** one does
//!    not move. Bodies therefore repeat after `K` responses and like targets share them, yet a
//!    receiver sees any missing, doubled or swapped response of a changing series from `m`, and a
//!    missing sample of a constant one by counting against [`RESPONSES`]. Two targets are at
//!    different places of the cycle, so mixing them up shows too.
//! 5. Which series change and how their text looks depends on the name ([`shape`]) and the
//!    identity.
//!
//! Histogram buckets follow the same laws, so they are not cumulative: no scraper looks at that.

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The largest number of responses after which a target's bodies repeat.
pub const CYCLE_MAX: u32 = 256;
/// The name of the response counter. Its value in response `n` of a target is `target * 1_000_000 +
/// n`.
pub const RESPONSES: &str = "fleet_responses_total";
/// The name of the series that reports after how many responses a target's bodies repeat.
pub const CYCLE: &str = "fleet_cycle_responses";
/// Consecutive targets start this many responses apart in the repeating cycle of bodies. It is odd,
/// so that in a cycle whose length is a power of 2 the targets start at all positions.
pub const PHASE_STEP: u64 = 37;
/// Bits of a staleness marker. Source: prometheus `model/value/value.go` `StaleNaN`.
pub const STALE_NAN: u64 = 0x7ff0_0000_0000_0002;

const RESPONSES_PER_TARGET: u64 = 1_000_000;
/// The relative difference up to which a value counts as inexact rather than wrong. This is about
/// 45 ULPs, far less than the step between a series' successive values.
const INEXACT_MAX: f64 = 1e-14;

/// Hash of one label; summed (wrapping) over the labels of a series.
pub fn label_hash(name: &[u8], value: &[u8]) -> u64 {
    xxh3_64_with_seed(value, xxh3_64(name))
}

/// Mixes a sum of label hashes into the series' identity, the hash from which its values are
/// derived.
///
/// Source: the finaliser of splitmix64 (Steele, Lea, Flood 2014).
pub fn identity(label_hash_sum: u64) -> u64 {
    let mut x = label_hash_sum;
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

/// The value of the response counter [`RESPONSES`] in response `n` of `target`. It is exact for
/// every target number below 2^33.
pub fn responses_value(target: u32, n: u64) -> f64 {
    (u64::from(target) * RESPONSES_PER_TARGET + n) as f64
}

/// A decoded value of the response counter [`RESPONSES`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Response {
    /// Number of the target.
    pub target: u32,
    /// The number of responses that the target has completed, including this one.
    pub n: u64,
    /// False if the value had a rounding error in its last bits.
    pub exact: bool,
}

/// Decodes a value of the response counter, as the inverse of [`responses_value`]. Returns `None`
/// for a value that no simulated target exposes.
pub fn read_responses_value(value: f64) -> Option<Response> {
    if !(0.5..9e15).contains(&value) {
        return None;
    }
    let whole = value.round();
    if (value - whole).abs() > whole * INEXACT_MAX {
        return None;
    }
    let number = whole as u64;
    Some(Response {
        target: u32::try_from(number / RESPONSES_PER_TARGET).ok()?,
        n: number % RESPONSES_PER_TARGET,
        exact: value == whole,
    })
}

/// The position of response `n` of `target` in the cycle of bodies. `cycle` is in `1..=CYCLE_MAX`.
pub fn place(target: u32, n: u64, cycle: u32) -> u32 {
    ((n + u64::from(target) * PHASE_STEP) % u64::from(cycle)) as u32
}

/// Parameters for series whose value changes as `base + position * step`, one entry per power of
/// ten: the upper bound of `base`, the granularity of `step`, and the smallest `step`. That minimum
/// is large enough that a value with a rounding error cannot be mistaken for the series' next
/// value.
const MAGNITUDES: [(u64, u64, u64); 16] = {
    let mut table = [(1, 1, 1); 16];
    let mut power = 0;
    let mut limit = 1u64;
    while power < 16 {
        let stride = if limit < 20_000 { 1 } else { limit / 20_000 };
        table[power] = (limit, stride, 1 + limit / 1_000_000);
        limit *= 10;
        power += 1;
    }
    table
};

/// What kind of values a series name stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shape {
    /// Whole numbers (`_bucket`, `_count`); half of the series change.
    Count,
    /// Mixed values like those of node_exporter; half of the series change.
    Machine,
    /// States of objects (`kube_`): mostly 0 and 1; one series in 200 changes.
    Object,
    /// Measurements (`app_`): 19 series in 20 change, with all the digits of a double.
    Busy,
}

/// The kind of values that series with this metric name have.
pub fn shape(name: &[u8]) -> Shape {
    if name.starts_with(b"kube_") {
        Shape::Object
    } else if name.starts_with(b"app_") {
        Shape::Busy
    } else if name.ends_with(b"_bucket") || name.ends_with(b"_count") {
        Shape::Count
    } else {
        Shape::Machine
    }
}

/// The formula that gives a series' value at each position in the cycle of bodies.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Law {
    /// The same value in every response; may be NaN or infinite.
    Constant(f64),
    /// The value is `(base + place * step) / divisor`, where `place` is the response's position in
    /// the repeating cycle of bodies. The numerator is computed as an integer, then divided as f64.
    Changing {
        /// The numerator of the value in the first response of the repeating cycle.
        base: u64,
        /// The increase of the numerator from one response to the next, at least 1.
        step: u64,
        /// A power of ten, or for full-precision series (`Shape::Busy`) a number that gives
        /// non-terminating decimals.
        divisor: f64,
    },
}

/// The result of checking a received value against its series' formula.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Check {
    /// The value is exact. If the series' value changes between responses, this holds the
    /// response's position in the repeating cycle of bodies.
    Right(Option<u32>),
    /// The value differs only in its last bits, as with a float parser that rounds incorrectly.
    Inexact(Option<u32>),
    /// Not a value of this series.
    Wrong,
}

/// Derives a series' value formula from its kind of values (`shape`) and the hash of its labels
/// (`identity`).
pub fn law(shape: Shape, identity: u64) -> Law {
    // Separate bits of the hash decide whether the value changes, its class, its size and its step.
    let lot = identity & 0xffff;
    let class = (identity >> 16) & 0xff;
    let size = (identity >> 24) & 0xffff_ffff;
    let pace = (identity >> 56) & 0xff;
    let changing = match shape {
        Shape::Count | Shape::Machine => lot < 0x8000,
        Shape::Object => lot < 0x10000 / 200,
        Shape::Busy => lot < 0x10000 / 20 * 19,
    };
    if changing {
        let (magnitude, divisor) = match (shape, class) {
            (Shape::Busy, 0..=127) => (6 + class % 8, 7e3),
            (Shape::Busy, _) => (6 + class % 8, 1.3e7),
            (Shape::Count, _) | (_, 0..=127) => (3 + class % 8, 1.0),
            (_, 128..=207) => (5 + class % 6, 1e3),
            _ => (7 + class % 9, 1e9),
        };
        let (limit, stride, least) = MAGNITUDES[magnitude as usize];
        // Scale the 32-bit `size` to the range below `limit`.
        let base = ((u128::from(size) * u128::from(limit)) >> 32) as u64;
        return Law::Changing {
            base,
            step: least + pace * stride,
            divisor,
        };
    }
    Law::Constant(match (shape, class) {
        (Shape::Object, 0..=127) => (size & 1) as f64,
        (Shape::Object, 128..=199) => 1.0,
        (Shape::Object, _) => (1_600_000_000 + size % 100_000_000) as f64,
        (Shape::Count, _) => (size % 1_000_000) as f64,
        (Shape::Busy, _) => (size % 1_000) as f64,
        (Shape::Machine, 0..=63) => 0.0,
        (Shape::Machine, 64..=95) => 1.0,
        (Shape::Machine, 96..=159) => (size % 4096) as f64,
        (Shape::Machine, 160..=223) => (size * 4096) as f64,
        (Shape::Machine, 224..=252) => (size % 10_000_000) as f64 / 1e3,
        (Shape::Machine, 253 | 254) => f64::INFINITY,
        (Shape::Machine, _) => f64::NAN,
    })
}

impl Law {
    /// The value in the response at position `place` in the repeating cycle of bodies.
    pub fn at(self, place: u32) -> f64 {
        match self {
            Law::Constant(value) => value,
            Law::Changing {
                base,
                step,
                divisor,
            } => (base + u64::from(place) * step) as f64 / divisor,
        }
    }

    /// Checks `value` against the formula. The caller must filter out staleness markers.
    pub fn check(self, value: f64) -> Check {
        match self {
            Law::Constant(expected) => close(value, expected, None),
            Law::Changing {
                base,
                step,
                divisor,
            } => {
                // Rounding errors are far below half a step, so adding 0.5 can replace an exact
                // `round`.
                let numerator = value * divisor + 0.5;
                if !(numerator >= base as f64 && numerator < 9e15) {
                    return Check::Wrong;
                }
                let above = numerator as u64 - base;
                // Round to the nearest multiple of `step`, because a large numerator computed back
                // from the float may be slightly off.
                let place = (above + step / 2) / step;
                if place >= u64::from(CYCLE_MAX) {
                    return Check::Wrong;
                }
                close(value, self.at(place as u32), Some(place as u32))
            }
        }
    }
}

fn close(value: f64, expected: f64, place: Option<u32>) -> Check {
    if value.to_bits() == expected.to_bits() || value.is_nan() && expected.is_nan() {
        Check::Right(place)
    } else if expected.is_finite() && (value - expected).abs() <= expected.abs() * INEXACT_MAX {
        Check::Inexact(place)
    } else {
        Check::Wrong
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const SHAPES: [Shape; 4] = [Shape::Count, Shape::Machine, Shape::Object, Shape::Busy];

    proptest! {
        #[test]
        fn value_gives_its_place_back(bits in any::<u64>(), place in 0..CYCLE_MAX) {
            for shape in SHAPES {
                let law = law(shape, bits);
                let expected = matches!(law, Law::Changing { .. }).then_some(place);
                prop_assert_eq!(law.check(law.at(place)), Check::Right(expected));
            }
        }

        #[test]
        fn text_keeps_the_bits(bits in any::<u64>(), place in 0..CYCLE_MAX) {
            for shape in SHAPES {
                let law = law(shape, bits);
                let mut text = Vec::new();
                crate::gofloat::write_go_g(&mut text, law.at(place));
                let read: f64 = std::str::from_utf8(&text).unwrap().parse().unwrap();
                let expected = matches!(law, Law::Changing { .. }).then_some(place);
                prop_assert_eq!(law.check(read), Check::Right(expected));
            }
        }

        #[test]
        fn any_flipped_bit_shows(bits in any::<u64>(), place in 0..CYCLE_MAX, bit in 0..64u32) {
            for shape in SHAPES {
                let law = law(shape, bits);
                let value = law.at(place);
                if value.is_nan() { continue }
                let expected = matches!(law, Law::Changing { .. }).then_some(place);
                let flipped = f64::from_bits(value.to_bits() ^ (1u64 << bit));
                prop_assert_ne!(law.check(flipped), Check::Right(expected));
            }
        }

        #[test]
        fn last_place_is_inexact_not_wrong(bits in any::<u64>(), place in 0..CYCLE_MAX) {
            for shape in [Shape::Machine, Shape::Busy] {
                let law = law(shape, bits);
                let value = law.at(place);
                prop_assume!(value.is_finite() && value > 0.0);
                let off = f64::from_bits(value.to_bits() + 1);
                prop_assert!(matches!(law.check(off), Check::Inexact(_)), "{law:?} {value} {off}");
            }
        }

        #[test]
        fn responses_value_is_invertible(target in 0..1_000_000u32, n in 1..999_999u64) {
            let value = responses_value(target, n);
            let exact = Response { target, n, exact: true };
            prop_assert_eq!(read_responses_value(value), Some(exact));
            let off = f64::from_bits(value.to_bits() + 1);
            prop_assert_eq!(read_responses_value(off), Some(Response { exact: false, ..exact }));
        }
    }

    #[test]
    fn odd_values_are_wrong_not_a_panic() {
        let changing = Law::Changing {
            base: 10,
            step: 3,
            divisor: 1e3,
        };
        for value in [f64::NAN, f64::INFINITY, -1.0, 0.0, 1e300, 9.0] {
            assert_eq!(changing.check(value), Check::Wrong, "{value}");
        }
        for value in [f64::NAN, -1.0, 0.5, 1e300, f64::INFINITY] {
            assert_eq!(read_responses_value(value), None, "{value}");
        }
        assert_eq!(Law::Constant(1.0).check(f64::NAN), Check::Wrong);
    }

    #[test]
    fn shares_of_changing_series() {
        let share = |shape| {
            let changing = (0..100_000u64)
                .filter(|i| matches!(law(shape, identity(*i)), Law::Changing { .. }))
                .count();
            changing as f64 / 1000.0
        };
        assert!((share(Shape::Machine) - 50.0).abs() < 1.0);
        assert!((share(Shape::Object) - 0.5).abs() < 0.1);
        assert!((share(Shape::Busy) - 95.0).abs() < 0.5);
    }

    #[test]
    fn neighbouring_targets_are_at_different_places() {
        for cycle in [4, 20, 240, 256] {
            assert_ne!(place(1, 5, cycle), place(2, 5, cycle));
            assert_eq!(place(3, 5, cycle), place(3, 5 + u64::from(cycle), cycle));
        }
    }
}
