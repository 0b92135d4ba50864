//! Reads, writes and hashes labels in the protobuf encoding that the WAL's blocks use.

use ringscrape_exposition::protobuf::{Fields, field_len, put_bytes, put_varint};
use ringscrape_model::labels::{LabelsBuilder, Value};
use ringscrape_wal::definition::{BlockLabels, Target};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The labels of one series.
#[derive(Debug, Default)]
pub(crate) struct SeriesLabels<'a> {
    /// The labels that are stored in the block, followed by those that come from the target.
    pairs: Vec<(&'a str, &'a str)>,
    block_label_count: usize,
}

impl<'a> SeriesLabels<'a> {
    /// Reads series `index` of a block. Returns false if it has no labels, or they are malformed.
    pub(crate) fn read(&mut self, block: &'a BlockLabels, index: u32, target: &'a Target) -> bool {
        let (bytes, holes) = block.entry(index);
        if !block
            .bytes
            .get(bytes)
            .is_some_and(|encoded| self.decode(encoded))
        {
            return false;
        }
        for hole in holes {
            let Some((name, value)) = target.labels.get(usize::from(hole.target_label)) else {
                return false;
            };
            self.pairs.push((name, value));
        }
        !self.pairs.is_empty()
    }

    /// Reads encoded labels. Returns false if they are malformed.
    pub(crate) fn decode(&mut self, bytes: &'a [u8]) -> bool {
        self.pairs.clear();
        for field in Fields::new(bytes) {
            let Some(pair) = field.ok().and_then(|(_, label)| pair(label.bytes().ok()?)) else {
                return false;
            };
            self.pairs.push(pair);
        }
        self.block_label_count = self.pairs.len();
        true
    }

    /// The value of a label, or `""`.
    pub(crate) fn get(&self, name: &str) -> &'a str {
        let found = self
            .pairs
            .iter()
            .find(|(label_name, _)| *label_name == name);
        found.map_or("", |(_, value)| value)
    }

    pub(crate) fn copy_to(&self, labels: &mut LabelsBuilder) {
        labels.clear();
        for (name, value) in &self.pairs {
            labels.set_text(name, value);
        }
    }

    /// The sum of the hashes of the labels that are stored in the block, without those from the
    /// target.
    pub(crate) fn block_labels_hash(&self) -> u64 {
        let hashes = self.pairs[..self.block_label_count].iter();
        hashes.fold(0, |sum, (name, value)| sum.wrapping_add(hash(name, value)))
    }
}

fn pair(label: &[u8]) -> Option<(&str, &str)> {
    let mut pair = ("", "");
    for field in Fields::new(label) {
        let (number, text) = field.ok()?;
        let text = str::from_utf8(text.bytes().ok()?).ok()?;
        match number {
            1 => pair.0 = text,
            _ => pair.1 = text,
        }
    }
    Some(pair)
}

/// Appends the encoded labels.
pub(crate) fn encode(labels: &LabelsBuilder, out: &mut Vec<u8>) {
    for (name, value) in labels.iter().filter(|(name, _)| !name.is_empty()) {
        if let Value::Text(value) = value {
            out.push(0x0a);
            put_varint(out, (field_len(name.len()) + field_len(value.len())) as u64);
            put_bytes(out, 0x0a, name.as_bytes());
            put_bytes(out, 0x12, value.as_bytes());
        }
    }
}

/// Hashes one label. The function must never change, because checkpoints and handovers identify
/// series by sums of these hashes.
pub(crate) fn hash(name: &str, value: &str) -> u64 {
    xxh3_64_with_seed(value.as_bytes(), xxh3_64_with_seed(name.as_bytes(), 0))
}

/// The sum of the hashes of a target's labels.
pub(crate) fn hash_target_labels(target: &Target) -> u64 {
    let hashes = target
        .series_labels()
        .iter()
        .map(|(name, value)| hash(name, value));
    hashes.fold(0, u64::wrapping_add)
}

/// Computes a target's *shape*: a hash of its label names, and of the values of the labels that
/// `reads` selects. Targets with the same shape can share the results that are cached for a block.
pub(crate) fn shape(target: &Target, reads: impl Fn(&str) -> bool) -> u64 {
    target
        .series_labels()
        .iter()
        .fold(0, |shape, (name, value)| {
            let value = if reads(name) { value.as_bytes() } else { &[] };
            xxh3_64_with_seed(value, xxh3_64_with_seed(name.as_bytes(), shape))
        })
}
