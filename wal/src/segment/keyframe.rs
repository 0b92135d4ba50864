//! Keeps a target's keyframe compactly in memory. A keyframe is a record stored in full; the
//! target's later records store only their differences from its values.

use crate::codec::mapping::{Span, map_base};
use crate::definition::Layout;
use crate::scrape::Scrape;
use std::sync::Arc;

const VALUE_BYTES: usize = size_of::<f64>();
/// The most bytes that reading two packed values can touch. Each value's length is stored in 4
/// bits, so it is at most 15. This many zero bytes pad the end of the buffer.
const PAIR_WINDOW: usize = 2 * 15 + VALUE_BYTES;

/// The base values from which a target's later records store their differences.
#[derive(Debug)]
pub(super) struct Keyframe {
    /// The offset of the keyframe's record in the segment.
    pub(super) offset: u32,
    count: u32,
    series: Series,
    /// A 4-bit byte length for each value, padding, then the values without their low zero bytes.
    /// Most values are integers, which have several such bytes.
    packed: Vec<u8>,
}

#[derive(Debug)]
enum Series {
    /// The list of series of the keyframe, while the target's scrapes still have the same list.
    Layout(Arc<Layout>),
    /// The keyframe's series as block ids and index ranges, once the target's list of series has
    /// changed. Unlike a `Layout`, this does not keep the blocks of vanished series in memory.
    Spans(Box<[Span]>),
}

/// Scratch buffers for unpacking keyframe values, shared by all targets of a log.
#[derive(Debug, Default)]
pub(super) struct Buffers {
    values: Vec<f64>,
    mapped: Vec<f64>,
}

impl Keyframe {
    /// Stores the values of `scrape`, whose record is at `offset`, as the target's new keyframe.
    /// Reuses the memory of the `previous` one.
    pub(super) fn new(scrape: &Scrape, offset: u32, previous: Option<Self>) -> Self {
        let mut packed = previous.map(|previous| previous.packed).unwrap_or_default();
        pack(&scrape.values, &mut packed);
        Self {
            offset,
            count: scrape.layout.len,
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
        if let Series::Layout(own) = &self.series
            && own.id != layout.id
        {
            self.series = Series::Spans(spans(own).collect());
        }
        let Buffers { values, mapped } = buffers;
        values.resize(self.count as usize, 0.0);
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
        size_of::<Self>() + spans + self.packed.capacity()
    }
}

fn spans(layout: &Layout) -> impl Iterator<Item = Span> + '_ {
    layout.runs.iter().map(|run| Span {
        block: run.block.id.get(),
        from: run.from,
        to: run.to,
    })
}

fn pack(values: &[f64], out: &mut Vec<u8>) {
    let len = |value: &f64| VALUE_BYTES - value.to_bits().trailing_zeros() as usize / 8;
    let mut end = values.len().div_ceil(2) + VALUE_BYTES + values.iter().map(len).sum::<usize>();
    let size = end + PAIR_WINDOW;
    if !(size..2 * size).contains(&out.capacity()) {
        // Leave spare capacity, because the next keyframe will differ slightly in size.
        *out = Vec::with_capacity(size + size / 32 + 16);
    }
    out.clear();
    out.resize(size, 0);
    // Each value is written as 8 bytes that overlap the preceding value with their low zero bytes.
    // Write the values last to first, so that the preceding value then overwrites those zeros.
    for (index, value) in values.iter().enumerate().rev() {
        out[end - VALUE_BYTES..end].copy_from_slice(&value.to_le_bytes());
        out[index / 2] |= (len(value) as u8) << (index % 2 * 4);
        end -= len(value);
    }
}

fn unpack(packed: &[u8], values: &mut [f64]) {
    let masks: [u64; 16] = std::array::from_fn(|len| !u64::MAX.unbounded_shr(8 * len as u32));
    let (lens, mut bytes) = packed.split_at(values.len().div_ceil(2));
    let mut next = |lens: u8| {
        // Read whole words, with no branch on the length and only one bounds check per pair.
        let window: &[u8; PAIR_WINDOW] = bytes.first_chunk().expect("BUG: buffer is not padded");
        let mut at = 0;
        let pair = [lens & 15, lens >> 4].map(|len| {
            at += usize::from(len);
            let word = window[at..at + VALUE_BYTES].try_into().unwrap_or_default();
            f64::from_bits(u64::from_le_bytes(word) & masks[usize::from(len)])
        });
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
        fn packed_values_come_back_bit_for_bit(words: Vec<(u64, u32)>, mut packed: Vec<u8>) {
            let bits = words.iter().map(|(word, shift)| word.unbounded_shl(shift % 70));
            let values: Vec<f64> = bits.clone().map(f64::from_bits).collect();
            pack(&values, &mut packed);
            let mut again = vec![1.0; values.len()];
            unpack(&packed, &mut again);
            prop_assert!(again.into_iter().map(f64::to_bits).eq(bits));
        }
    }
}
