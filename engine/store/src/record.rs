//! Converts batches of configurations to the records in a store's files, and back.

use super::{Change, Configs, Outcome, StoredConfig};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Changes that are applied together.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Batch {
    /// The store's revision after the batch.
    pub(super) revision: u64,
    /// The changes, with each name at most once.
    pub(super) records: Vec<Record>,
}

/// The state of one configuration after a batch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Record {
    Put(Arc<StoredConfig>),
    Delete(Arc<str>),
}

impl Batch {
    /// Builds the batch that records `changes`, given their `outcomes`.
    pub(super) fn of_changes(changes: &[Change], outcomes: &[Outcome], revision: u64) -> Self {
        let made = changes.iter().zip(outcomes);
        let made = made.filter(|(_, outcome)| **outcome != Outcome::Unchanged);
        let records = made.map(|(change, _)| match change {
            Change::Put {
                name, text, origin, ..
            } => Record::Put(Arc::new(StoredConfig {
                name: name.clone(),
                text: text.clone(),
                revision,
                origin: origin.clone(),
            })),
            Change::Delete { name, .. } => Record::Delete(name.clone()),
        });
        Self {
            revision,
            records: records.collect(),
        }
    }

    /// A batch that recreates all of `configs`.
    pub(super) fn of_all(configs: &Configs) -> Self {
        let records = configs.by_name.values().cloned().map(Record::Put);
        Self {
            revision: configs.revision,
            records: records.collect(),
        }
    }

    /// Applies the batch to `configs`.
    pub(super) fn add_to(self, configs: &mut Configs) {
        for record in self.records {
            match record {
                Record::Put(config) => configs.by_name.insert(config.name.clone(), config),
                Record::Delete(name) => configs.by_name.remove(&name),
            };
        }
        configs.revision = self.revision;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{delete, put};

    #[test]
    fn the_encoding_is_that_of_the_first_release() {
        let outcomes = [Outcome::Created, Outcome::Deleted];
        let batch = Batch::of_changes(&[put("n", "t"), delete("o")], &outcomes, 7);
        let expected = b"\x07\x02\x00\x01n\x01t\x07\x00\x04test\x00\x01\x01o";
        assert_eq!(crate::batch_file::encode(&batch).unwrap(), expected);
    }
}
