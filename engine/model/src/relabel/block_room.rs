//! Bounds what rules add to all series of a block, since a target has thousands of series.

use super::limit::{Excess, GROWTH_FACTOR, LABEL_BYTES, Limit, size};
use super::{Rules, Verdict};
use crate::labels::{Labels, LabelsBuilder, Value};

/// Any number of series may grow to `GROWTH_FACTOR` times their own labels plus this.
const SERIES_BYTES_FREE: usize = 2 << 10;
/// What the series of one block may have beyond that, together.
const BLOCK_BYTES_MAX: usize = 64 << 10;
/// Up to this size, rules may rewrite the target labels that they read without using any room.
const REWRITTEN_BYTES_FREE: usize = 1 << 10;

/// A label of a target: the index for its placeholder, its name and its value.
type TargetLabel<'a> = (u16, &'a str, &'a str);

/// Applies rules to the series of one block, within a limit for each series and one for all.
#[derive(Debug)]
pub struct BlockRoom<'a> {
    rules: &'a Rules,
    /// The target labels that the rules read, each with whether the current series has its
    /// placeholder.
    read: Vec<(TargetLabel<'a>, bool)>,
    free_bytes: usize,
    bytes_left: usize,
}

impl<'a> BlockRoom<'a> {
    /// Each series comes with the `external` labels, and with placeholders for the target's.
    /// Those that the rules `read` are filled in for them, and come back unless they were changed.
    pub fn new(
        rules: &'a Rules,
        read: impl Iterator<Item = TargetLabel<'a>> + Clone,
        external: &Labels,
    ) -> Self {
        let bytes = |(name, value): (&str, &str)| name.len() + value.len() + LABEL_BYTES;
        let read_bytes: usize = read.clone().map(|one| bytes((one.1, one.2))).sum();
        let external_bytes: usize = external.iter().map(bytes).sum();
        Self {
            rules,
            read: read.map(|label| (label, false)).collect(),
            free_bytes: SERIES_BYTES_FREE + read_bytes.min(REWRITTEN_BYTES_FREE) + external_bytes,
            bytes_left: BLOCK_BYTES_MAX,
        }
    }

    /// Relabels a series whose own labels have `own_bytes`.
    ///
    /// # Errors
    /// It becomes too large by itself, or for what earlier series have left of the block's room.
    pub fn apply(
        &mut self,
        labels: &mut LabelsBuilder,
        own_bytes: usize,
    ) -> Result<Verdict, Excess> {
        if self.rules.is_empty() {
            return Ok(Verdict::Keep);
        }
        for ((index, name, value), is_filled) in &mut self.read {
            *is_filled = labels.get(name) == Some(&Value::Target(*index));
            if *is_filled {
                labels.set_text(name, value);
            }
        }
        let limit = Limit::of_series(labels);
        if self.rules.apply_within(labels, limit)? == Verdict::Drop {
            return Ok(Verdict::Drop);
        }
        for &((index, name, value), is_filled) in &self.read {
            if is_filled && matches!(labels.get(name), Some(Value::Text(text)) if text == value) {
                labels.set(name, Value::Target(index));
            }
        }
        let beyond = size(labels).saturating_sub(GROWTH_FACTOR * own_bytes + self.free_bytes);
        self.bytes_left = self.bytes_left.checked_sub(beyond).ok_or(Excess::Block)?;
        Ok(Verdict::Keep)
    }
}
