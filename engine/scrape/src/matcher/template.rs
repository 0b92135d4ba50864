//! Encodes and decodes series labels as templates, with placeholders ("holes") for the target's
//! labels.
//!
//! The encoding is that of `wal::definition::Block`. Labels are sorted by name, and each is a
//! protobuf `Label` as field 1 of a remote write 1.0 `TimeSeries`: `0x0a len { 0x0a len name 0x12
//! len value }`.

use super::lines::Lines;
use ringscrape_base::varint::{put_varint, varint_len};
use ringscrape_exposition::Exposed;
use ringscrape_model::labels::{Labels, LabelsBuilder, Value};
use ringscrape_wal::definition::{Block, BlockEntry, BlockLabels, Hole, Target, next_id};

/// A block under construction.
#[derive(Debug, Default)]
pub(crate) struct BlockBuilder {
    pub(crate) bytes: Vec<u8>,
    pub(crate) entries: Vec<BlockEntry>,
    pub(crate) holes: Vec<Hole>,
}

impl BlockBuilder {
    /// Creates a builder with capacity for the series of `lines`, each with `holes` placeholders
    /// for target labels.
    pub(super) fn with_capacity(lines: &Lines, holes: usize) -> Self {
        let count = lines.ends.len();
        Self {
            // Encoded labels are somewhat longer than their text.
            bytes: Vec::with_capacity(lines.text.len() + 32 * count),
            entries: Vec::with_capacity(count),
            holes: Vec::with_capacity(holes * count),
        }
    }

    /// Adds a series.
    pub(crate) fn push(&mut self, labels: &LabelsBuilder) {
        for (name, value) in labels.iter() {
            self.push_value(name, value);
        }
        self.end_entry();
    }

    /// Adds a series made of the `exposed` labels and the target's labels `own`, both sorted by
    /// name. Returns `false` and adds nothing if names conflict or the metric name is missing.
    pub(crate) fn push_plain(
        &mut self,
        exposed: &[Exposed<'_>],
        own: &[(Box<str>, Value)],
    ) -> bool {
        let before = (self.bytes.len(), self.holes.len());
        let mut own = own.iter().peekable();
        let mut named = false;
        for label in exposed {
            while let Some((name, value)) = own.next_if(|(name, _)| **name < *label.name) {
                self.push_value(name, value);
            }
            if own.peek().is_some_and(|(name, _)| **name == *label.name) {
                named = false;
                break;
            }
            if !label.value.is_empty() {
                named |= label.name == "__name__";
                write_label(&mut self.bytes, &label.name, &label.value);
            }
        }
        if !named {
            self.bytes.truncate(before.0);
            self.holes.truncate(before.1);
            return false;
        }
        for (name, value) in own {
            self.push_value(name, value);
        }
        self.end_entry();
        true
    }

    /// Adds series `index` of another block.
    pub(super) fn push_from(&mut self, labels: &BlockLabels, index: u32) {
        let (range, holes) = labels.entry(index);
        let from = range.start as u32;
        let to = self.bytes.len() as u32;
        self.holes.extend(holes.iter().map(|hole| Hole {
            offset: hole.offset - from + to,
            ..*hole
        }));
        self.bytes.extend_from_slice(&labels.bytes[range]);
        self.end_entry();
    }

    fn push_value(&mut self, name: &str, value: &Value) {
        match value {
            Value::Text(text) => write_label(&mut self.bytes, name, text),
            Value::Target(index) => self.holes.push(Hole {
                offset: self.bytes.len() as u32,
                target_label: *index,
            }),
        }
    }

    fn end_entry(&mut self) {
        self.entries.push(BlockEntry {
            bytes_end: self.bytes.len() as u32,
            holes_end: self.holes.len() as u32,
        });
    }

    /// Returns the finished block, without metric metadata (its `families` field is empty).
    pub(crate) fn finish(self) -> Block {
        Block {
            id: next_id(),
            labels: BlockLabels {
                bytes: self.bytes.into(),
                entries: self.entries.into(),
                holes: self.holes.into(),
            }
            .into(),
            families: Box::default(),
        }
    }
}

/// Writes a canonical encoding of series `index` of `block`, so that equal bytes mean equal series.
/// With a target, its labels are filled in. Without one, each placeholder for a target label is
/// written as a zero byte and its two-byte index, which cannot be confused with a label's leading
/// `0x0a`.
pub(crate) fn write_identity(
    block: &Block,
    index: u32,
    target: Option<&Target>,
    out: &mut Vec<u8>,
) {
    let fill = |label: u16, out: &mut Vec<u8>| match target {
        None => write_hole(label, out),
        Some(target) => {
            let (name, value) = &target.labels[usize::from(label)];
            write_label(out, name, value);
        }
    };
    if let Some(table) = block.labels.table() {
        table.append(index, out, |labels, out| {
            labels.for_each(|label| fill(label, out))
        });
        return;
    }
    write_template(&block.labels.get(), index, out, fill);
}

/// Writes the placeholder for the target's label with the index `label`.
#[inline]
pub(crate) fn write_hole(label: u16, out: &mut Vec<u8>) {
    let [low, high] = label.to_le_bytes();
    out.extend_from_slice(&[0, low, high]);
}

/// Writes series `index` of `block`, and calls `fill` wherever a target label belongs.
pub(crate) fn write_template(
    block: &BlockLabels,
    index: u32,
    out: &mut Vec<u8>,
    fill: impl Fn(u16, &mut Vec<u8>),
) {
    let (range, holes) = block.entry(index);
    let mut from = range.start;
    for hole in holes {
        let to = hole.offset as usize;
        out.extend_from_slice(&block.bytes[from..to]);
        from = to;
        fill(hole.target_label, out);
    }
    out.extend_from_slice(&block.bytes[from..range.end]);
}

/// The labels of series `index` of `block` for one target, or `None` if the encoding is corrupt.
pub(crate) fn labels_of(block: &Block, index: u32, target: &Target) -> Option<Labels> {
    let mut bytes = Vec::new();
    write_identity(block, index, Some(target), &mut bytes);
    let mut rest = &bytes[..];
    let mut pairs = Vec::new();
    while !rest.is_empty() {
        let (name, value) = read_label(&mut rest)?;
        pairs.push((str::from_utf8(name).ok()?, str::from_utf8(value).ok()?));
    }
    Some(Labels::from_pairs(pairs))
}

/// The name and the value of a label.
pub(crate) type Label<'a> = (&'a [u8], &'a [u8]);

/// Decodes one series' encoded labels, which exclude the placeholders for target labels.
pub(crate) fn constant_labels(mut bytes: &[u8]) -> impl Iterator<Item = Label<'_>> {
    std::iter::from_fn(move || read_label(&mut bytes))
}

#[inline]
pub(crate) fn read_label<'a>(rest: &mut &'a [u8]) -> Option<Label<'a>> {
    let mut label = read_field(rest, 0x0a)?;
    Some((read_field(&mut label, 0x0a)?, read_field(&mut label, 0x12)?))
}

pub(crate) fn write_label(out: &mut Vec<u8>, name: &str, value: &str) {
    let inner = 1
        + varint_len(name.len() as u64)
        + name.len()
        + 1
        + varint_len(value.len() as u64)
        + value.len();
    out.reserve(inner + 8);
    out.push(0x0a);
    put_varint(out, inner as u64);
    out.push(0x0a);
    put_varint(out, name.len() as u64);
    out.extend_from_slice(name.as_bytes());
    out.push(0x12);
    put_varint(out, value.len() as u64);
    out.extend_from_slice(value.as_bytes());
}

#[inline]
pub(super) fn read_field<'a>(rest: &mut &'a [u8], tag: u8) -> Option<&'a [u8]> {
    let (&have, mut bytes) = rest.split_first()?;
    if have != tag {
        return None;
    }
    let mut len = 0usize;
    for shift in (0..35).step_by(7) {
        let (&byte, tail) = bytes.split_first()?;
        bytes = tail;
        len |= ((byte & 0x7f) as usize) << shift;
        if byte < 0x80 {
            let (field, tail) = bytes.split_at_checked(len)?;
            *rest = tail;
            return Some(field);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_template_gives_its_labels_back() {
        let target = Target {
            id: next_id(),
            key: 1,
            labels: Box::new([
                ("instance".into(), "a:1".into()),
                ("job".into(), "j".into()),
            ]),
        };
        let mut labels = LabelsBuilder::new();
        let long = "v".repeat(300);
        labels.set_text("__name__", "up");
        labels.set_text("z", &long);
        labels.set("instance", Value::Target(0));
        let mut builder = BlockBuilder::default();
        builder.push(&labels);
        labels.set("job", Value::Target(1));
        builder.push(&labels);
        let block = builder.finish();
        let first = labels_of(&block, 0, &target).unwrap();
        assert_eq!(
            first,
            Labels::from_pairs([("__name__", "up"), ("instance", "a:1"), ("z", &long)])
        );
        assert_eq!(labels_of(&block, 1, &target).unwrap().get("job"), "j");
        let mut open = Vec::new();
        let mut closed = Vec::new();
        write_identity(&block, 1, None, &mut open);
        write_identity(&block, 1, Some(&target), &mut closed);
        assert!(open.len() < closed.len());
    }
}
