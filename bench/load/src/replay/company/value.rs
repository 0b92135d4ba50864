//! Describes a series' values in one number, from which fleet and sink compute them.

use super::words::Dice;

/// A container's timestamp is less than this before the time of its response.
pub(super) const AGE_MS_END: u64 = 1 << 10;

/// From the lowest bit: the age of the timestamp (10), whether the value moves (1), its decimals
/// (4) and its digits.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Value(pub(crate) u64);

impl Value {
    pub(super) fn new(digits: u64, decimals: u64, moves: bool) -> Value {
        assert!(
            digits < 1 << 49 && decimals < 16,
            "BUG: a value is too long"
        );
        Value(digits << 15 | decimals << 11 | u64::from(moves && digits > 1) << 10)
    }

    /// A counter or gauge, which is 0 or 1 with a chance of `idle_percent`.
    pub(super) fn draw(dice: &mut Dice, idle_percent: u64) -> Value {
        if dice.chance(idle_percent) {
            return Value::new(dice.chance(20).into(), 0, false);
        }
        let (length, decimals) = dice.pick(&[
            (1, 0),
            (2, 0),
            (3, 0),
            (4, 0),
            (6, 0),
            (8, 0),
            (10, 0),
            (11, 9),
        ]);
        Value::new(dice.below(10_u64.pow(length)), decimals, dice.chance(50))
    }

    pub(super) fn aged(self, age_ms: u64) -> Value {
        Value(self.0 | age_ms)
    }

    pub(crate) fn age_ms(self) -> u32 {
        (self.0 % AGE_MS_END) as u32
    }

    /// The value in a response whose moving values have grown by `factor`.
    pub(super) fn at(self, factor: f64) -> f64 {
        let factor = if self.0 >> 10 & 1 == 1 { factor } else { 1.0 };
        ((self.0 >> 15) as f64 * factor).floor() / 10_u64.pow((self.0 >> 11 & 15) as u32) as f64
    }
}
