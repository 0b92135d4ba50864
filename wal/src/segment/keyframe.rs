//! Keeps a target's keyframe compactly in memory. A keyframe is a record stored in full; the
//! target's later records store only their differences from its values.

use crate::codec::mapping::{Span, map_base};
use crate::definition::Layout;
use crate::scrape::Scrape;
use ringscrape_base::prefetch::prefetch;
use std::sync::Arc;

const VALUE_BYTES: usize = size_of::<f64>();
/// The most bytes that reading two packed values can touch. Each value's length is stored in 4
/// bits, so it is at most 15.
const PAIR_READ_BYTES: usize = 2 * 15 + VALUE_BYTES;

/// The base values from which a target's later records store their differences.
#[derive(Debug)]
pub(super) struct Keyframe {
    series: Series,
    /// A 4-bit byte length for each value, then the values without their low zero bytes. Most
    /// values are integers, which have several such bytes. Unused bytes may follow.
    packed: Box<[u8]>,
}

#[derive(Debug)]
enum Series {
    /// The list of series of the keyframe, while the target's scrapes still have the same list.
    Layout(Arc<Layout>),
    /// The keyframe's series as block ids and index ranges, once the target's list of series has
    /// changed. Unlike a `Layout`, this does not keep the blocks of vanished series in memory.
    Spans(Box<[Span]>),
}

/// Scratch buffers for unpacking keyframe values, shared by all targets of a WAL.
#[derive(Debug, Default)]
pub(super) struct Buffers {
    values: Vec<f64>,
    mapped: Vec<f64>,
}

impl Keyframe {
    /// Stores the values of `scrape` as the target's new keyframe. Reuses the memory of the
    /// `previous` one.
    pub(super) fn new(scrape: &Scrape, previous: Option<Self>) -> Self {
        let mut packed = previous.map(|previous| previous.packed).unwrap_or_default();
        pack(&scrape.values, &mut packed);
        Self {
            series: Series::Layout(scrape.layout.clone()),
            packed,
        }
    }

    /// The keyframe's value for each series of `layout`, to encode differences from. `None` if most
    /// of those series are not in the keyframe.
    pub(super) fn base<'a>(
        &mut self,
        layout: &Layout,
        buffers: &'a mut Buffers,
    ) -> Option<&'a [f64]> {
        prefetch(&*self.packed);
        if let Series::Layout(own) = &self.series
            && own.id != layout.id
        {
            self.series = Series::Spans(spans(own).collect());
        }
        let Buffers { values, mapped } = buffers;
        let count = match &self.series {
            Series::Layout(own) => own.len,
            Series::Spans(own) => own.iter().map(|span| span.to - span.from).sum(),
        };
        values.resize(count as usize, 0.0);
        unpack(&self.packed, values);
        let Series::Spans(own) = &self.series else {
            return Some(values);
        };
        let found = map_base(own.iter().copied(), values, spans(layout), mapped);
        (found * 2 >= mapped.len()).then_some(mapped)
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let spans = match &self.series {
            Series::Layout(_) => 0,
            Series::Spans(spans) => size_of_val(&**spans),
        };
        size_of::<Self>() + spans + self.packed.len()
    }
}

fn spans(layout: &Layout) -> impl Iterator<Item = Span> + '_ {
    layout.runs.iter().map(|run| Span {
        block: run.block.id.get(),
        from: run.from,
        to: run.to,
    })
}

/// Where the values begin. Each is read and written as the word that ends with it, so a word must
/// fit before the first.
fn values_start(count: usize) -> usize {
    count.div_ceil(2).max(VALUE_BYTES)
}

fn pack(values: &[f64], out: &mut Box<[u8]>) {
    let len = |value: &f64| VALUE_BYTES - value.to_bits().trailing_zeros() as usize / 8;
    let mut end = values_start(values.len()) + values.iter().map(len).sum::<usize>();
    if !(end..2 * end + 16).contains(&out.len()) {
        // Leave spare bytes, because the next keyframe will differ slightly in size. The allocator
        // hands out 8 bytes less than a multiple of 16.
        *out = vec![0; (end + end / 32 + 8).next_multiple_of(16) - 8].into();
    }
    // Each value is written as 8 bytes that overlap the preceding value with their low zero bytes.
    // Write the values last to first, so that the preceding value then overwrites those zeros.
    for value in values.iter().rev() {
        out[end - VALUE_BYTES..end].copy_from_slice(&value.to_le_bytes());
        end -= len(value);
    }
    for (lens, pair) in out.iter_mut().zip(values.chunks(2)) {
        *lens = (len(&pair[0]) | pair.get(1).map_or(0, len) << 4) as u8;
    }
}

fn unpack(packed: &[u8], values: &mut [f64]) {
    let masks: [u64; 16] = std::array::from_fn(|len| !u64::MAX.unbounded_shr(8 * len as u32));
    let lens = &packed[..values.len().div_ceil(2)];
    let mut bytes = &packed[values_start(values.len()) - VALUE_BYTES..];
    // The last values are read from a padded copy.
    let last = &bytes[bytes.len().saturating_sub(PAIR_READ_BYTES)..];
    let mut padded = [0; 2 * PAIR_READ_BYTES];
    padded[..last.len()].copy_from_slice(last);
    let mut next = |lens: u8| {
        // Read whole words, with no branch on the length and only one bounds check per pair.
        let window: &[u8; PAIR_READ_BYTES] = bytes.first_chunk().unwrap_or_else(|| {
            let rest = &padded[last.len() - bytes.len()..];
            rest.first_chunk().expect("BUG: the padding is too short")
        });
        let mut at = 0;
        let mut value = |len: u8| {
            at += usize::from(len);
            let word = window[at..at + VALUE_BYTES].try_into().unwrap_or_default();
            f64::from_bits(u64::from_le_bytes(word) & masks[usize::from(len)])
        };
        let pair = [value(lens & 15), value(lens >> 4)];
        bytes = &bytes[at..];
        pair
    };
    let (pairs, rest) = values.as_chunks_mut();
    for (pair, lens) in pairs.iter_mut().zip(lens) {
        *pair = next(*lens);
    }
    if let [last] = rest {
        [*last, _] = next(lens[pairs.len()]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn packed_values_come_back_bit_for_bit(words: Vec<(u64, u32)>, mut packed: Box<[u8]>) {
            let bits = words.iter().map(|(word, shift)| word.unbounded_shl(shift % 70));
            let values: Vec<f64> = bits.clone().map(f64::from_bits).collect();
            pack(&values, &mut packed);
            let mut again = vec![1.0; values.len()];
            unpack(&packed, &mut again);
            prop_assert!(again.into_iter().map(f64::to_bits).eq(bits));
        }
    }
}
