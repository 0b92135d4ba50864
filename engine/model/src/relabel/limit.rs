//! Limits the size of the labels that relabelling produces, since each rule can multiply the output
//! of the previous one.

use crate::labels::{LabelsBuilder, Value};

/// Labels may grow to this multiple of their size, plus a constant.
pub(super) const GROWTH_FACTOR: usize = 4;
/// The constant growth allowed for a target, which may get a long query as a parameter.
const TARGET_EXTRA_BYTES: usize = 64 << 10;
/// The constant growth allowed for a series. It is smaller, because a target has thousands of
/// series.
const SERIES_EXTRA_BYTES: usize = 16 << 10;
/// The bytes that each label is charged in addition to its name and value.
pub(super) const LABEL_OVERHEAD_BYTES: usize = 16;
/// On average a rule may write this multiple of the labels' original size, plus `RULE_BYTES`.
const RULE_FACTOR: usize = 8;
const RULE_BYTES: usize = 2 << 10;
/// The most labels after a `labelmap`, whose time grows with the square of their number.
const LABELS_MAX: usize = 10_000;

/// How large the labels of one target or series may become.
#[derive(Debug, Clone, Copy)]
pub struct Limit {
    input_bytes: usize,
    bytes_max: usize,
}

impl Limit {
    /// The limit for a target that was discovered with `labels`.
    pub fn of_target(labels: &LabelsBuilder) -> Self {
        Self::new(size(labels), TARGET_EXTRA_BYTES)
    }

    /// The limit for a series that has `labels`, with external labels and those of its target.
    pub fn of_series(labels: &LabelsBuilder) -> Self {
        Self::new(size(labels), SERIES_EXTRA_BYTES)
    }

    fn new(input_bytes: usize, more_bytes: usize) -> Self {
        Self {
            input_bytes,
            bytes_max: GROWTH_FACTOR * input_bytes + more_bytes,
        }
    }
}

/// Why rules were not applied to the end. Rules are numbered from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum LimitExceeded {
    /// The rules made too many series of a block large.
    #[error("the rules add kilobytes to each of many series: let them join or copy less")]
    Block,
    /// A rule made the labels, or its joined source labels, too large.
    #[error("rule {rule} makes labels of more than {bytes_max} bytes: let it join or copy less")]
    Bytes {
        /// The number of the rule.
        rule: usize,
        /// The limit.
        bytes_max: usize,
    },
    /// A `labelmap` made too many labels.
    #[error("rule {rule} makes more than {LABELS_MAX} labels: let its `regex` match fewer")]
    Labels {
        /// The number of the rule.
        rule: usize,
    },
    /// The rules together wrote too much.
    #[error("rules 1 to {rule} copy long labels too often: let them join or copy less")]
    Work {
        /// The number of the last rule that ran.
        rule: usize,
    },
}

/// What is left of a [`Limit`] while rules run.
pub(super) struct RemainingBudget {
    /// The number of the rule that runs.
    pub(super) rule: usize,
    bytes_max: usize,
    /// An upper bound on the size of the labels: removed and replaced labels are not subtracted.
    bytes: usize,
    work_left: usize,
}

impl RemainingBudget {
    pub(super) fn new(limit: Limit, rules: usize) -> Self {
        let bytes = limit.input_bytes;
        let bytes_max = limit.bytes_max;
        let of_rules = rules.saturating_mul(RULE_FACTOR * bytes + RULE_BYTES);
        Self {
            rule: 0,
            bytes_max,
            bytes,
            work_left: of_rules.saturating_add(GROWTH_FACTOR * bytes_max),
        }
    }

    /// Concatenates `parts`, unless the result would be too long.
    pub(super) fn join<'a>(
        &mut self,
        parts: impl Iterator<Item = &'a str> + Clone,
    ) -> Result<String, LimitExceeded> {
        let len = parts.clone().map(str::len).fold(0, usize::saturating_add);
        self.spend(len)?;
        let mut text = String::with_capacity(len);
        text.extend(parts);
        Ok(text)
    }

    /// Accounts for a text of `len` bytes before it is written.
    pub(super) fn spend(&mut self, len: usize) -> Result<(), LimitExceeded> {
        self.check_bytes(len)?;
        let left = self.work_left.checked_sub(len);
        self.work_left = left.ok_or(LimitExceeded::Work { rule: self.rule })?;
        Ok(())
    }

    pub(super) fn check_bytes(&self, bytes: usize) -> Result<(), LimitExceeded> {
        let rule = self.rule;
        let bytes_max = self.bytes_max;
        match bytes > bytes_max {
            true => Err(LimitExceeded::Bytes { rule, bytes_max }),
            false => Ok(()),
        }
    }

    pub(super) fn check_count(&self, labels: usize) -> Result<(), LimitExceeded> {
        match labels > LABELS_MAX {
            true => Err(LimitExceeded::Labels { rule: self.rule }),
            false => Ok(()),
        }
    }

    /// Accounts for newly set labels of `bytes` (by [`label_size`]), and checks the size of
    /// `labels`.
    pub(super) fn account_added(
        &mut self,
        labels: &LabelsBuilder,
        bytes: usize,
    ) -> Result<(), LimitExceeded> {
        self.bytes += bytes;
        if self.bytes > self.bytes_max {
            self.bytes = size(labels);
        }
        self.check_bytes(self.bytes)
    }
}

/// The size charged for a label. A placeholder is free, because its name and value are stored once
/// for the target.
pub(super) fn label_size(name: &str, value: &Value) -> usize {
    match value {
        Value::Text(text) => name.len() + text.len() + LABEL_OVERHEAD_BYTES,
        Value::Target(_) => 0,
    }
}

pub(super) fn size(labels: &LabelsBuilder) -> usize {
    let sizes = labels.iter().map(|(name, value)| label_size(name, value));
    sizes.sum()
}
