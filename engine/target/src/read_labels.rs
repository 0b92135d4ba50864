//! Tells which discovered labels can affect a relabelled target. A pod has dozens that cannot.

use crate::META_PREFIX;
use ahash::AHashMap;
use ringscrape_model::relabel::Rules;

/// The most label names whose result is cached. Names longer than `NAME_BYTES_MAX` are not cached.
const NAMES_MAX: usize = 4_096;
const NAME_BYTES_MAX: usize = 512;

pub(crate) struct ReadLabels {
    rules: Rules,
    is_read_by_name: AHashMap<Box<[u8]>, bool>,
}

impl ReadLabels {
    pub(crate) fn new(rules: &Rules) -> Self {
        Self {
            rules: rules.clone(),
            is_read_by_name: AHashMap::new(),
        }
    }

    /// Whether this label can affect the target: a rule may read it, or it remains after
    /// relabelling.
    pub(crate) fn contains(&mut self, name: &[u8]) -> bool {
        if !name.starts_with(META_PREFIX.as_bytes()) {
            return true;
        }
        if let Some(is_read) = self.is_read_by_name.get(name) {
            return *is_read;
        }
        let is_read = self.rules.reads(&String::from_utf8_lossy(name));
        if self.is_read_by_name.len() < NAMES_MAX && name.len() <= NAME_BYTES_MAX {
            self.is_read_by_name.insert(name.into(), is_read);
        }
        is_read
    }
}
