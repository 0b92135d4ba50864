//! Parses numbers like Go's `strconv.ParseFloat`, with a fast path for those that exporters write.
//!
//! Prometheus rejects everything that Go's `ParseFloat` rejects, plus hexadecimal floats and digit
//! separators (`parseFloat` in prometheus/prometheus model/textparse/promparse.go). Rust's `parse`
//! differs in two ways: it accepts a sign before `nan`, and returns infinity where Go reports "out
//! of range". Both are errors here.

use super::vector::Vector;
use std::hint::select_unpredictable;

/// The only NaN that the parser returns, so that a target cannot expose a staleness marker.
/// Source: `NormalNaN` in prometheus/prometheus model/value/value.go.
pub const NORMAL_NAN: f64 = f64::from_bits(0x7ff8_0000_0000_0001);

/// The largest exponent for which a power of ten is exact in an f64.
const POWER_MAX: usize = 22;

/// The powers of ten that an f64 holds exactly.
const POWERS: [f64; POWER_MAX + 1] = [
    1e0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10, 1e11, 1e12, 1e13, 1e14, 1e15, 1e16,
    1e17, 1e18, 1e19, 1e20, 1e21, 1e22,
];

/// A multiplier and a divisor for each power of ten from -22 to 22. One of the two is 1, so the
/// result is rounded only once.
const SCALE_FRACTIONS: [(f64, f64); 2 * POWER_MAX + 1] = {
    let mut scales = [(1.0, 1.0); 2 * POWER_MAX + 1];
    let mut power = 0;
    while power <= POWER_MAX {
        scales[POWER_MAX + power].0 = POWERS[power];
        scales[POWER_MAX - power].1 = POWERS[power];
        power += 1;
    }
    scales
};

/// `SCALES[n]` is 10^n, the factor that shifts a number left to append `n` more digits.
const SCALES: [u64; 9] = [
    1,
    10,
    100,
    1_000,
    10_000,
    100_000,
    1_000_000,
    10_000_000,
    100_000_000,
];

/// All integers up to this limit are exact in an f64.
const EXACT_MAX: u64 = 1 << 53;

/// Any number with this many digits fits a u64.
const DIGITS_MAX: usize = 19;

/// Why a token is not a valid number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum NumberError {
    /// Invalid in Go's float syntax, or hexadecimal, or contains `_`.
    Syntax,
    /// Larger than the largest f64.
    Range,
}

/// Parses all of `token` as a float.
pub(super) fn float(token: &[u8]) -> Result<f64, NumberError> {
    let (sign, magnitude) = match token {
        [b'+', rest @ ..] => (Some(1.0), rest),
        [b'-', rest @ ..] => (Some(-1.0), rest),
        _ => (None, token),
    };
    if magnitude.eq_ignore_ascii_case(b"inf") || magnitude.eq_ignore_ascii_case(b"infinity") {
        return Ok(f64::INFINITY * sign.unwrap_or(1.0));
    }
    if sign.is_none() && magnitude.eq_ignore_ascii_case(b"nan") {
        return Ok(NORMAL_NAN);
    }
    let number = |byte: &u8| matches!(byte, b'0'..=b'9' | b'.' | b'e' | b'E' | b'+' | b'-');
    if !token.iter().all(number) {
        return Err(NumberError::Syntax);
    }
    decimal(token)
}

/// Parses a token that contains only digits, signs, decimal points and `e`.
fn decimal(token: &[u8]) -> Result<f64, NumberError> {
    let text = std::str::from_utf8(token).map_err(|_| NumberError::Syntax)?;
    match text.parse::<f64>() {
        Ok(value) if value.is_finite() => Ok(value),
        Ok(_) => Err(NumberError::Range),
        Err(_) => Err(NumberError::Syntax),
    }
}

/// Parses `VALUE\n` at `at`. Returns the value and its length including the newline.
#[inline(always)]
pub(super) fn plain(bytes: &[u8], at: usize) -> Option<(f64, usize)> {
    // Three of four values in real responses have one digit. With a branch, the CPU need not wait
    // for their length before it goes on to the next line.
    if let Some(&[digit @ b'0'..=b'9', b'\n']) = bytes.get(at..).and_then(<[u8]>::first_chunk) {
        return Some(((digit - b'0').into(), 2));
    }
    match parse_short(bytes, at) {
        Some(read) => Some(read),
        None => parse_general::<b'\n'>(bytes.get(at..)?),
    }
}

/// How many bytes before the start of a value the SIMD fast path (`short`) reads.
const LOOKBEHIND_BYTES: usize = 17;
/// How many bytes the SIMD fast path (`short`) reads from the start of a value onwards.
const LOOKAHEAD_BYTES: usize = 24;

/// Parses up to 15 digits with an optional decimal point and a Go-style exponent such as `e+07`.
/// That covers nearly all values, except those close to the start or end of `bytes`.
///
/// The code avoids branches, because branches on the point, exponent or length would be
/// mispredicted for about half of the values. Only short integers get a branch, since some targets
/// expose little else.
#[inline(always)]
fn parse_short(bytes: &[u8], at: usize) -> Option<(f64, usize)> {
    let around: &[u8; LOOKBEHIND_BYTES + LOOKAHEAD_BYTES] = bytes
        .get(at.checked_sub(LOOKBEHIND_BYTES)?..)?
        .first_chunk()?;
    let (_, text) = around.split_at(LOOKBEHIND_BYTES);
    let others = !Vector::new(text.first_chunk()?).within(b'0', b'9').bits();
    let first = others.trailing_zeros() as usize;
    if (1..8).contains(&first) && text[first] == b'\n' {
        // Shift the digits to the high end of the word, which pads them with leading zeros.
        let word = u64::from_le_bytes(*text.first_chunk()?) << (64 - 8 * first);
        return Some((parse_eight_digits(word) as f64, first + 1));
    }
    let has_point = text[first % 16] == b'.';
    let second = (others & (others - 1)).trailing_zeros() as usize;
    let end = select_unpredictable(has_point, second, first);
    let count = end.wrapping_sub(usize::from(has_point));
    if end > 15 || count == 0 {
        return None;
    }
    let fraction = select_unpredictable(has_point, end.wrapping_sub(first + 1), 0);
    // Remove the decimal point by loading the text twice, one byte apart: one load supplies the
    // fraction digits, the other the integer digits.
    let until = |end: usize| {
        around
            .get(end + LOOKBEHIND_BYTES - 16..)?
            .first_chunk()
            .map(Vector::new)
    };
    let digits = until(end)?.digits(0, fraction);
    let mantissa = digits.or(until(count)?.digits(fraction, count)).number();

    let tail = u64::from_le_bytes(*text.get(end..)?.first_chunk()?);
    let has_exponent = tail as u8 == b'e';
    // After the XOR, each byte that matches the pattern `e+00\n` is 0, and each exponent digit
    // holds its numeric value.
    let exponent = tail ^ u64::from_le_bytes(*b"e+00\n\0\0\0");
    let is_exponent = (exponent.wrapping_add(0x0606_0000) | exponent) & 0xff_f0f0_ffff == 0;
    if !select_unpredictable(has_exponent, is_exponent, tail as u8 == b'\n') {
        return None;
    }
    let exponent = (exponent >> 16 & 15) * 10 + (exponent >> 24 & 15);
    let exponent = select_unpredictable(has_exponent, exponent as usize, 0);
    let (up, down) = SCALE_FRACTIONS.get((POWER_MAX + exponent).checked_sub(fraction)?)?;
    let used = end + 1 + 4 * usize::from(has_exponent);
    // Fifteen digits are below 2^53, so the mantissa converts to f64 exactly.
    Some((mantissa as f64 * up / down, used))
}

/// Parses `VALUE MILLISECONDS\n` at the start of `rest`, in their usual spellings. Returns both,
/// and the length including the newline.
#[inline]
pub(super) fn value_with_timestamp(rest: &[u8]) -> Option<(f64, i64, usize)> {
    let (value, start) = parse_general::<b' '>(rest)?;
    let (timestamp_ms, end) = digits_from(rest, start, 0);
    let is_valid = (1..DIGITS_MAX).contains(&(end - start)) && rest.get(end) == Some(&b'\n');
    is_valid.then_some((value, timestamp_ms as i64, end + 1))
}

/// Parses a value and the byte `END` at the start of `rest`, where the SIMD fast path (`short`)
/// cannot.
///
/// A mantissa below 2^53 and a power of ten up to 10^22 are both exact, so one multiplication or
/// division rounds once and gives the nearest f64 (Clinger, "How to read floating point numbers
/// accurately", 1990); everything else goes to the standard library.
fn parse_general<const END: u8>(rest: &[u8]) -> Option<(f64, usize)> {
    let negative = *rest.first()? == b'-';
    let start = usize::from(negative);
    let (mut mantissa, mut at) = digits_from(rest, start, 0);
    let mut digits = at - start;
    let mut power = 0_i32;
    let mut next = *rest.get(at)?;
    if next != END {
        if next == b'.' {
            let point = at + 1;
            (mantissa, at) = digits_from(rest, point, mantissa);
            digits += at - point;
            power = i32::try_from(at - point).ok()?.checked_neg()?;
            next = *rest.get(at)?;
        }
        if next | 0x20 == b'e' && digits > 0 {
            let (exponent, end) = exponent(rest, at + 1)?;
            power = power.saturating_add(exponent);
            at = end;
            next = *rest.get(at)?;
        }
        if next != END {
            return parse_nan_or_inf(rest).filter(|_| END == b'\n');
        }
    }
    if digits == 0 {
        return None;
    }
    let used = at + 1;
    let exact = digits <= DIGITS_MAX && (power == 0 || mantissa <= EXACT_MAX);
    let magnitude = match (exact, POWERS.get(power.unsigned_abs() as usize)) {
        // Conversion from u64 rounds to nearest, so it is correct for up to 19 digits.
        (true, Some(_)) if power == 0 => mantissa as f64,
        (true, Some(scale)) if power > 0 => mantissa as f64 * scale,
        (true, Some(scale)) => mantissa as f64 / scale,
        _ => return decimal(&rest[..at]).ok().map(|value| (value, used)),
    };
    Some((if negative { -magnitude } else { magnitude }, used))
}

const ONES: u64 = 0x0101_0101_0101_0101;

/// Returns a mask with the high bit set in each byte of `word` that is an ASCII digit.
#[inline(always)]
fn digits(word: u64) -> u64 {
    let low = word & (0x7f * ONES);
    (low + 0x50 * ONES) & !(low + 0x46 * ONES) & !word & (0x80 * ONES)
}

/// Converts eight digits, the first in the lowest byte, to a number. Ignores the high nibbles.
///
/// Source: D. Lemire, "Quickly parsing eight digits" (2018).
#[inline(always)]
fn parse_eight_digits(digits: u64) -> u64 {
    let ones = digits & (0x0f * ONES);
    let tens = (ones.wrapping_mul(0x0a01) >> 8) & 0x00ff_00ff_00ff_00ff;
    let hundreds = (tens.wrapping_mul(0x0064_0001) >> 16) & 0x0000_ffff_0000_ffff;
    hundreds.wrapping_mul(0x2710_0000_0001) >> 32
}

/// Appends the digits at `at` to `mantissa` (modulo 2^64). Returns it and the digits' end offset.
#[inline(always)]
fn digits_from(bytes: &[u8], mut at: usize, mut mantissa: u64) -> (u64, usize) {
    while let Some(eight_bytes) = bytes.get(at..).and_then(|rest| rest.first_chunk()) {
        let word = u64::from_le_bytes(*eight_bytes);
        let count = (digits(word) ^ (0x80 * ONES)).trailing_zeros() as usize / 8;
        if count == 0 {
            return (mantissa, at);
        }
        // Shift the digits to the high end of the word, which pads them with leading zeros.
        let value = parse_eight_digits(word << (64 - 8 * count));
        mantissa = mantissa.wrapping_mul(SCALES[count]).wrapping_add(value);
        at += count;
        if count < 8 {
            return (mantissa, at);
        }
    }
    while let Some(digit) = digit(bytes, at) {
        mantissa = mantissa.wrapping_mul(10).wrapping_add(digit);
        at += 1;
    }
    (mantissa, at)
}

#[inline(always)]
fn digit(bytes: &[u8], at: usize) -> Option<u64> {
    let digit = bytes.get(at)?.wrapping_sub(b'0');
    (digit < 10).then_some(u64::from(digit))
}

/// Parses a signed exponent of one to four digits. Returns its value and end offset.
#[inline]
fn exponent(bytes: &[u8], mut at: usize) -> Option<(i32, usize)> {
    let sign = *bytes.get(at)?;
    let negative = sign == b'-';
    if negative || sign == b'+' {
        at += 1;
    }
    let start = at;
    let mut value = 0_i32;
    while let Some(digit) = digit(bytes, at) {
        if at - start == 4 {
            return None;
        }
        value = value * 10 + digit as i32;
        at += 1;
    }
    (at > start).then_some((if negative { -value } else { value }, at))
}

/// Parses NaN and the infinities as client libraries spell them.
fn parse_nan_or_inf(rest: &[u8]) -> Option<(f64, usize)> {
    if rest.starts_with(b"NaN\n") {
        Some((NORMAL_NAN, 4))
    } else if rest.starts_with(b"+Inf\n") {
        Some((f64::INFINITY, 5))
    } else if rest.starts_with(b"-Inf\n") {
        Some((f64::NEG_INFINITY, 5))
    } else {
        None
    }
}

/// Formats an `le` or `quantile` value as Prometheus 3 stores it: the shortest decimal that
/// round-trips, in Go's `%g` form, with `.0` appended if it has neither a point nor an exponent.
/// Source: `FormatOpenMetricsFloat` in prometheus/prometheus model/labels.
pub fn bound(value: f64) -> String {
    if value.is_nan() {
        return "NaN".to_owned();
    }
    if value.is_infinite() {
        return if value > 0.0 { "+Inf" } else { "-Inf" }.to_owned();
    }
    if value == 0.0 {
        return "0.0".to_owned();
    }
    let scientific = format!("{value:e}");
    let (mantissa, exponent) = scientific
        .split_once('e')
        .expect("BUG: the formatted float has no exponent");
    let exponent: i32 = exponent
        .parse()
        .expect("BUG: the formatted float's exponent is not an integer");
    if !(-4..6).contains(&exponent) {
        let sign = if exponent < 0 { '-' } else { '+' };
        return format!("{mantissa}e{sign}{:02}", exponent.unsigned_abs());
    }
    let plain = format!("{value}");
    if plain.contains('.') {
        plain
    } else {
        plain + ".0"
    }
}
