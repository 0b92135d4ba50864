//! Compresses and decompresses the labels of a `Block` (a group of series) with zstd.

use super::plain::{BlockEntry, BlockLabels, Hole};
use crate::zstd_contexts;

/// The compressed labels of a `Block` of series. The uncompressed data is the label bytes, followed
/// by pairs of 32-bit numbers. Each series has one pair (length, number of `Hole`s), then one pair
/// (offset in the series, target label index) per `Hole`, which is a point where a target label is
/// inserted.
#[derive(Debug)]
pub(super) struct Compressed {
    pub(super) bytes: Box<[u8]>,
    label_bytes: u32,
    holes: u32,
}

impl Compressed {
    pub(super) fn new(labels: &BlockLabels) -> Option<Self> {
        let mut plain = Vec::with_capacity(labels.memory_bytes());
        plain.extend_from_slice(&labels.bytes);
        let mut push = |low: u32, high: u32| {
            plain.extend_from_slice(&(u64::from(high) << 32 | u64::from(low)).to_le_bytes());
        };
        for index in 0..labels.entries.len() as u32 {
            let (range, holes) = labels.entry(index);
            push(range.len() as u32, holes.len() as u32);
            for hole in holes {
                push(hole.offset - range.start as u32, hole.target_label.into());
            }
        }
        let bytes = zstd_contexts::compress(&plain).ok()?;
        Some(Self {
            // Copy the bytes into an allocation of the exact size. Shrinking the large buffer in
            // place would fragment the heap.
            bytes: bytes.as_slice().into(),
            label_bytes: labels.bytes.len() as u32,
            holes: labels.holes.len() as u32,
        })
    }

    pub(super) fn decompress(&self, count: u32) -> Option<BlockLabels> {
        let label_bytes = self.label_bytes as usize;
        let count = count as usize;
        let len = label_bytes + 8 * (count + self.holes as usize);
        let mut bytes = Vec::with_capacity(len);
        zstd_contexts::decompress(&self.bytes, &mut bytes).ok()?;
        let words = bytes[label_bytes..].as_chunks().0.iter();
        let words = words.map(|word| u64::from_le_bytes(*word));
        let mut pairs = words.map(|word| (word as u32, (word >> 32) as u32));
        let mut entries = Vec::with_capacity(count);
        let mut holes = Vec::with_capacity(self.holes as usize);
        let mut start = 0;
        while let Some((len, hole_count)) = pairs.next() {
            for _ in 0..hole_count {
                let (offset, label) = pairs.next()?;
                holes.push(Hole {
                    offset: start + offset,
                    target_label: label as u16,
                });
            }
            start += len;
            entries.push(BlockEntry {
                bytes_end: start,
                holes_end: holes.len() as u32,
            });
        }
        bytes.truncate(label_bytes);
        Some(BlockLabels {
            bytes: bytes.into(),
            entries: entries.into(),
            holes: holes.into(),
        })
    }
}
