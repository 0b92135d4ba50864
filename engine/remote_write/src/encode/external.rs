//! Adds external labels to the series of a block, for an endpoint without rules. This is so fast
//! that the result need not be stored.

use super::labels::segments;
use super::wire::{Malformed, get_content, get_label, put_label};
use ringscrape_model::labels::Labels;
use ringscrape_wal::definition::{BlockEntry, BlockLabels, Hole};

/// The external labels for targets with certain label names.
#[derive(Debug)]
pub(super) struct ExternalLabels {
    /// The name and the encoded field of each, sorted by name.
    labels: Vec<(Box<str>, Vec<u8>)>,
    target_names: Box<[Box<str>]>,
}

impl ExternalLabels {
    pub(super) fn new(labels: &Labels, target_names: Box<[Box<str>]>) -> Self {
        let encoded = |(name, value): (&str, &str)| {
            let mut field = Vec::new();
            put_label(&mut field, name, value);
            (!name.is_empty() && !value.is_empty()).then(|| (name.into(), field))
        };
        Self {
            labels: labels.iter().filter_map(encoded).collect(),
            target_names,
        }
    }

    /// Checks that the block has only whole labels and placeholders that the targets can fill.
    pub(super) fn check(&self, block: &BlockLabels) -> Result<(), Malformed> {
        for index in 0..block.entries.len() as u32 {
            let (range, holes) = block.entry(index);
            for (text, hole) in segments(range, holes) {
                let text = block.bytes.get(text).ok_or(Malformed)?;
                let mut at = 0;
                while at < text.len() {
                    get_label(text, &mut at)?;
                }
                if hole.is_some_and(|label| usize::from(label) >= self.target_names.len()) {
                    return Err(Malformed);
                }
            }
        }
        Ok(())
    }

    /// Adds to each series the external labels that it does not have. The block must have passed
    /// `check`.
    pub(super) fn add_to(&self, block: &BlockLabels) -> BlockLabels {
        let added: usize = self.labels.iter().map(|label| label.1.len()).sum();
        let mut bytes = Vec::with_capacity(block.bytes.len() + added * block.entries.len());
        let mut holes = Vec::with_capacity(block.holes.len());
        let entries = (0..block.entries.len() as u32).map(|index| {
            let (range, own_holes) = block.entry(index);
            let mut left = &self.labels[..];
            for (text, hole) in segments(range, own_holes) {
                let mut text = &block.bytes[text];
                while !left.is_empty()
                    && let Some((name, len)) = first_label(text)
                {
                    put_before(name, &mut left, &mut bytes);
                    bytes.extend_from_slice(&text[..len]);
                    text = &text[len..];
                }
                bytes.extend_from_slice(text);
                if let Some(target_label) = hole {
                    let name = &self.target_names[usize::from(target_label)];
                    put_before(name.as_bytes(), &mut left, &mut bytes);
                    holes.push(Hole {
                        offset: bytes.len() as u32,
                        target_label,
                    });
                }
            }
            left.iter()
                .for_each(|label| bytes.extend_from_slice(&label.1));
            BlockEntry {
                bytes_end: bytes.len() as u32,
                holes_end: holes.len() as u32,
            }
        });
        BlockLabels {
            entries: entries.collect(),
            bytes: bytes.into(),
            holes: holes.into(),
        }
    }
}

/// Writes the labels in `left` that sort before `name`, and skips a label with that name.
#[inline]
fn put_before(name: &[u8], left: &mut &[(Box<str>, Vec<u8>)], out: &mut Vec<u8>) {
    while let [(own, field), rest @ ..] = *left {
        match own.as_bytes().cmp(name) {
            std::cmp::Ordering::Less => out.extend_from_slice(field),
            std::cmp::Ordering::Equal => {}
            std::cmp::Ordering::Greater => return,
        }
        *left = rest;
    }
}

/// The name of the first label, and the length of its field.
#[inline]
fn first_label(text: &[u8]) -> Option<(&[u8], usize)> {
    let field = get_content(text, &mut 1).ok()?;
    let name = get_content(text, &mut (field.start + 1)).ok()?;
    Some((&text[name], field.end))
}
