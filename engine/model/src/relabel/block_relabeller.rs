//! Limits how much relabelling may add to all series of a block together, since a target has
//! thousands of series.

use super::limit::{GROWTH_FACTOR, LABEL_OVERHEAD_BYTES, Limit, LimitExceeded, size};
use super::{Rules, Verdict};
use crate::labels::{Labels, LabelsBuilder, Value};

/// Each series may grow to `GROWTH_FACTOR` times the size of its own labels plus this, without
/// being charged to the block.
const SERIES_BYTES_UNCHARGED: usize = 2 << 10;
/// The budget that all series of one block share for growth beyond that.
const BLOCK_BYTES_MAX: usize = 64 << 10;
/// Up to this size, rules may rewrite the target labels that they read without being charged to the
/// block.
const REWRITTEN_BYTES_UNCHARGED: usize = 1 << 10;

/// A label of a target: the index for its placeholder, its name and its value.
type TargetLabel<'a> = (u16, &'a str, &'a str);

/// Applies rules to the series of one block, within a limit for each series and one for all.
#[derive(Debug)]
pub struct BlockRelabeller<'a> {
    rules: &'a Rules,
    /// The target labels that the rules read, each with whether the current series has its
    /// placeholder.
    read_target_labels: Vec<(TargetLabel<'a>, bool)>,
    free_bytes: usize,
    bytes_left: usize,
}

impl<'a> BlockRelabeller<'a> {
    /// Creates a relabeller for series that carry the `external` labels and placeholders for the
    /// target's labels. The target labels that the rules `read` are filled in while the rules run,
    /// and become placeholders again unless they were changed.
    pub fn new(
        rules: &'a Rules,
        read: impl Iterator<Item = TargetLabel<'a>> + Clone,
        external: &Labels,
    ) -> Self {
        let bytes = |(name, value): (&str, &str)| name.len() + value.len() + LABEL_OVERHEAD_BYTES;
        let read_bytes: usize = read
            .clone()
            .map(|(_, name, value)| bytes((name, value)))
            .sum();
        let external_bytes: usize = external.iter().map(bytes).sum();
        Self {
            rules,
            read_target_labels: read.map(|label| (label, false)).collect(),
            free_bytes: SERIES_BYTES_UNCHARGED
                + read_bytes.min(REWRITTEN_BYTES_UNCHARGED)
                + external_bytes,
            bytes_left: BLOCK_BYTES_MAX,
        }
    }

    /// Relabels a series whose own labels have `own_bytes`.
    ///
    /// # Errors
    /// The series exceeds its own limit, or what earlier series have left of the block's budget.
    pub fn apply(
        &mut self,
        labels: &mut LabelsBuilder,
        own_bytes: usize,
    ) -> Result<Verdict, LimitExceeded> {
        if self.rules.is_empty() {
            return Ok(Verdict::Keep);
        }
        for ((index, name, value), is_filled) in &mut self.read_target_labels {
            *is_filled = labels.get(name) == Some(&Value::Target(*index));
            if *is_filled {
                labels.set_text(name, value);
            }
        }
        let limit = Limit::of_series(labels);
        if self.rules.apply_within(labels, limit)? == Verdict::Drop {
            return Ok(Verdict::Drop);
        }
        for &((index, name, value), is_filled) in &self.read_target_labels {
            if is_filled && matches!(labels.get(name), Some(Value::Text(text)) if text == value) {
                labels.set(name, Value::Target(index));
            }
        }
        let beyond = size(labels).saturating_sub(GROWTH_FACTOR * own_bytes + self.free_bytes);
        self.bytes_left = self
            .bytes_left
            .checked_sub(beyond)
            .ok_or(LimitExceeded::Block)?;
        Ok(Verdict::Keep)
    }
}
