//! Tells which discovered labels can affect a relabelled target. A pod has dozens that cannot.

use crate::META_PREFIX;
use ahash::AHashMap;
use ringscrape_model::relabel::Rules;

/// The most answers that are remembered, and the longest name among them.
const NAMES_MAX: usize = 4_096;
const NAME_BYTES_MAX: usize = 512;

pub(crate) struct ReadLabels {
    rules: Rules,
    answers: AHashMap<Box<[u8]>, bool>,
}

impl ReadLabels {
    pub(crate) fn new(rules: &Rules) -> Self {
        Self {
            rules: rules.clone(),
            answers: AHashMap::new(),
        }
    }

    /// Whether a rule may read this label, or it is not removed after relabelling.
    pub(crate) fn contains(&mut self, name: &[u8]) -> bool {
        if !name.starts_with(META_PREFIX.as_bytes()) {
            return true;
        }
        if let Some(is_read) = self.answers.get(name) {
            return *is_read;
        }
        let is_read = self.rules.reads(&String::from_utf8_lossy(name));
        if self.answers.len() < NAMES_MAX && name.len() <= NAME_BYTES_MAX {
            self.answers.insert(name.into(), is_read);
        }
        is_read
    }
}
