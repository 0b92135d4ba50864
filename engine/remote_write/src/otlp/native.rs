//! Converts a native histogram, which the WAL stores in the remote write encoding, to the values of
//! an OTLP point.

use super::values::{put_packed, whole_count};
use super::wire::{DataType, OpenMessage, number, parts, put_fixed, put_number, tag, values};
use ringscrape_exposition::protobuf::{Value, get_varint, put_bytes, put_varint, unzigzag, zigzag};
use ringscrape_model::settings::CUSTOM_BUCKETS_SCHEMA;

/// OTLP also lists empty buckets. If one sign would have more than this many, the resolution is
/// lowered.
const BUCKETS_MAX: i64 = 4_096;
const RESET_HINT_GAUGE: u64 = 3;

/// A bucket's index and count.
type Bucket = (i64, u64);

/// Appends the numbers and returns their shape. Returns `None`, and appends nothing, for a gauge
/// histogram and for one with fractions in its counts.
pub(super) fn put(histogram: &[u8], out: &mut Vec<u8>) -> Option<DataType> {
    if number(histogram, 14) == RESET_HINT_GAUGE {
        return None;
    }
    let count_at = |field: u8| {
        let float = whole_count(f64::from_bits(number(histogram, field + 1)))?;
        Some(float.max(number(histogram, field)))
    };
    let mut count = count_at(1)?;
    let zeros = count_at(6)?;
    let mut signs = [buckets(histogram, 11)?, buckets(histogram, 8)?];
    let schema = unzigzag(number(histogram, 4));
    let data_type = if schema == i64::from(CUSTOM_BUCKETS_SCHEMA) {
        let bounds = doubles(histogram, 16);
        let mut counts = vec![0; bounds.len() + 1];
        for (index, count) in &signs[0] {
            *counts.get_mut(usize::try_from(*index).ok()?)? = *count;
        }
        put_packed(out, 6, counts.into_iter());
        put_packed(out, 7, bounds.into_iter());
        DataType::Histogram
    } else {
        // The bucket after that of the largest float counts infinite values, which OTLP cannot
        // represent.
        let index_max = (-10..=20)
            .contains(&schema)
            .then(|| 1_i64 << (10 + schema))?;
        for sign in &mut signs {
            while let Some((_, infinite)) = sign.pop_if(|last| last.0 > index_max) {
                count = count.saturating_sub(infinite);
            }
        }
        let fits = |sign: &Vec<Bucket>, shift: i64| match sign[..] {
            [first, .., last] => index_at(last, shift) - index_at(first, shift) < BUCKETS_MAX,
            _ => true,
        };
        let shift = (0..=10 + schema).find(|shift| signs.iter().all(|sign| fits(sign, *shift)))?;
        put_number(out, 6, zigzag(schema - shift));
        put_fixed(out, 7, zeros);
        put_buckets(out, 8, &signs[0], shift);
        put_buckets(out, 9, &signs[1], shift);
        put_fixed(out, 14, number(histogram, 5));
        DataType::Exponential
    };
    put_fixed(out, 4, count);
    put_fixed(out, 5, number(histogram, 3));
    Some(data_type)
}

/// Appends the values of a staleness marker. Receivers that make a series of each bucket only end
/// the buckets that the marker's `bounds` list.
pub(super) fn put_marker(data_type: DataType, bounds: &[u8], out: &mut Vec<u8>) {
    if data_type == DataType::Histogram {
        put_fixed(out, 5, 0);
        put_packed(out, 6, std::iter::repeat_n(0, bounds.len() / 8 + 1));
        put_bytes(out, tag(7), bounds);
    }
}

/// A bucket's index in OTLP, which goes by the lower bound, at a scale that is lower by `shift`.
fn index_at((index, _): Bucket, shift: i64) -> i64 {
    (index - 1) >> shift
}

fn put_buckets(out: &mut Vec<u8>, field: u8, buckets: &[Bucket], shift: i64) {
    let Some(mut next) = buckets.first().map(|first| index_at(*first, shift)) else {
        return;
    };
    let message = OpenMessage::new(out, field, 1);
    put_number(out, 1, zigzag(next));
    let counts = OpenMessage::new(out, 2, 1);
    for merged in buckets.chunk_by(|a, b| index_at(*a, shift) == index_at(*b, shift)) {
        let index = index_at(merged[0], shift);
        out.resize(out.len() + (index - next) as usize, 0);
        let own = merged.iter().map(|bucket| bucket.1);
        put_varint(out, own.fold(0, u64::saturating_add));
        next = index + 1;
    }
    counts.close(out);
    message.close(out);
}

/// The buckets of one sign, ascending. Its deltas and float counts follow the field of its `spans`.
fn buckets(histogram: &[u8], spans: u8) -> Option<Vec<Bucket>> {
    let mut deltas = Vec::new();
    for value in values(histogram, spans + 1) {
        let packed = value.bytes().unwrap_or_default();
        let mut at = 0;
        deltas.extend(value.varint());
        deltas.extend(std::iter::from_fn(|| get_varint(packed, &mut at).ok()));
    }
    let integers = deltas.into_iter().scan(0_u64, |count, delta| {
        *count = count.checked_add_signed(unzigzag(delta))?;
        Some(*count)
    });
    let floats = doubles(histogram, spans + 2).into_iter();
    let mut counts = integers.chain(floats.map(f64::from_bits).map_while(whole_count));
    let mut all = Vec::new();
    let mut index = 0_i32;
    for span in parts(histogram, spans) {
        index = index.checked_add(unzigzag(number(span, 1)).try_into().ok()?)?;
        for _ in 0..number(span, 2) {
            all.push((i64::from(index), counts.next()?));
            index = index.checked_add(1)?;
        }
    }
    all.is_sorted_by(|a, b| a.0 < b.0).then_some(all)
}

/// The bits of a repeated field of doubles, packed or not.
fn doubles(message: &[u8], field: u8) -> Vec<u64> {
    let mut all = Vec::new();
    for value in values(message, field) {
        match value {
            Value::Fixed64(bits) => all.push(bits),
            Value::Bytes(packed) => {
                all.extend(packed.as_chunks().0.iter().copied().map(u64::from_le_bytes))
            }
            Value::Varint(_) | Value::Fixed32 => {}
        }
    }
    all
}
