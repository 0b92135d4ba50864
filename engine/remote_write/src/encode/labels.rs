//! Encodes the labels of a series by inserting the target's labels at the placeholders (`Hole`s) in
//! its stored labels.

use super::wire::{get_label, put_label};
use ringscrape_wal::definition::{BlockLabels, Hole, LabelTable, Target};
use std::ops::Range;

/// A target's labels, protobuf-encoded once per target.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TargetLabels {
    /// Concatenated `labels` fields, in the order of `Target::labels`. Labels that write
    /// relabelling adds may follow.
    pub(crate) bytes: Box<[u8]>,
    /// End (exclusive) of each label in `bytes`.
    pub(crate) ends: Box<[u32]>,
}

impl TargetLabels {
    /// Encodes the labels of `target`.
    pub fn new(target: &Target) -> Self {
        Self::of(target.labels.iter())
    }

    pub(super) fn of<'a>(labels: impl Iterator<Item = &'a (Box<str>, Box<str>)> + Clone) -> Self {
        // A label has three tags and three lengths, each usually of one byte.
        let sizes = labels
            .clone()
            .map(|(name, value)| name.len() + value.len() + 6);
        let mut bytes = Vec::with_capacity(sizes.sum());
        let mut ends = Vec::with_capacity(labels.size_hint().0);
        for (name, value) in labels {
            put_label(&mut bytes, name, value);
            ends.push(bytes.len() as u32);
        }
        Self {
            bytes: bytes.into(),
            ends: ends.into(),
        }
    }

    /// The encoded length of the longest label.
    pub(crate) fn len_max(&self) -> usize {
        let starts = [0].iter().chain(&self.ends);
        let lens = self.ends.iter().zip(starts).map(|(end, start)| end - start);
        lens.max().unwrap_or(0) as usize
    }

    /// The name and value of label `index`.
    pub(crate) fn get(&self, index: u16) -> Option<(&str, &str)> {
        get_label(&self.bytes[self.range(index)], &mut 0).ok()
    }

    /// The byte range of label `index`, or an empty range if the target has no such label.
    #[inline]
    pub(crate) fn range(&self, index: u16) -> Range<usize> {
        let index = usize::from(index);
        let Some(end) = self.ends.get(index) else {
            return 0..0;
        };
        let start = if index == 0 { 0 } else { self.ends[index - 1] };
        start as usize..*end as usize
    }

    /// The encoded bytes of a range of labels. Indices beyond the target's last label are ignored.
    #[inline]
    fn slice(&self, labels: Range<u16>) -> &[u8] {
        let start = |index: u16| {
            let before = self.ends.get(..index.into()).unwrap_or(&self.ends);
            before.last().map_or(0, |end| *end as usize)
        };
        &self.bytes[start(labels.start)..start(labels.end)]
    }
}

/// Random access to the encoded labels of each series in a block.
pub(crate) trait SeriesLabels {
    /// The number of series.
    fn count(&self) -> u32;
    /// Whether write relabelling has dropped series `index`.
    fn is_dropped(&self, index: u32) -> bool;
    /// Appends the labels of series `index`.
    fn put(&self, index: u32, target: &TargetLabels, out: &mut Vec<u8>);
}

impl SeriesLabels for LabelTable {
    fn count(&self) -> u32 {
        self.count()
    }

    fn is_dropped(&self, index: u32) -> bool {
        self.is_empty(index)
    }

    #[inline(always)]
    fn put(&self, index: u32, target: &TargetLabels, out: &mut Vec<u8>) {
        self.append(index, out, |labels, out| {
            out.extend_from_slice(target.slice(labels))
        });
    }
}

impl SeriesLabels for BlockLabels {
    fn count(&self) -> u32 {
        self.entries.len() as u32
    }

    #[inline]
    fn is_dropped(&self, index: u32) -> bool {
        let (bytes, holes) = self.entry(index);
        bytes.is_empty() && holes.is_empty()
    }

    #[inline(always)]
    fn put(&self, index: u32, target: &TargetLabels, out: &mut Vec<u8>) {
        let (bytes, holes) = self.entry(index);
        put_labels(out, target, self, bytes, holes);
    }
}

#[inline]
pub(crate) fn put_labels(
    out: &mut Vec<u8>,
    target: &TargetLabels,
    block: &BlockLabels,
    bytes: Range<usize>,
    holes: &[Hole],
) {
    let mut at = bytes.start;
    let mut next = 0;
    while next < holes.len() {
        let hole = holes[next];
        let offset = (hole.offset as usize).clamp(at, bytes.end);
        out.extend_from_slice(&block.bytes[at..offset]);
        at = offset;
        // Copy consecutive target labels at one offset (usually `instance` and `job`) in one go.
        let mut label = target.range(hole.target_label);
        next += 1;
        while let Some(more) = holes.get(next)
            && more.offset == hole.offset
            && more.target_label == holes[next - 1].target_label + 1
        {
            label.end = target.range(more.target_label).end.max(label.end);
            next += 1;
        }
        out.extend_from_slice(&target.bytes[label]);
    }
    out.extend_from_slice(&block.bytes[at..bytes.end]);
}

/// Splits a series' label bytes at its holes. Yields each part with the target label after it.
pub(crate) fn segments(
    bytes: Range<usize>,
    holes: &[Hole],
) -> impl Iterator<Item = (Range<usize>, Option<u16>)> {
    let mut at = bytes.start;
    let end = bytes.end;
    let cut = holes.iter().map(|hole| Some(*hole)).chain([None]);
    cut.map(move |hole| {
        // In a damaged WAL the offsets may be out of order.
        let to = hole.map_or(end, |hole| (hole.offset as usize).clamp(at, end));
        let segment = at..to;
        at = to;
        (segment, hole.map(|hole| hole.target_label))
    })
}
