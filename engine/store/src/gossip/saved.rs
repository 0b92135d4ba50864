//! Converts entries and metadata of the gossip store to the payload of a frame (one checksummed
//! record of its file), and back.

use ringscrape_cluster::store::{Entry, Held, Past};
use serde::de::{Deserialize, Deserializer, SeqAccess, Visitor};
use serde::{Deserialize as Read, Serialize};
use std::fmt;
use std::sync::Arc;

/// The value that follows a frame's entries if metadata comes next. In the first release's file
/// format, a timestamp follows the entries instead and ends the frame.
const HAS_METADATA: i64 = i64::MIN;

/// The content of one frame (a checksummed record of the store's file), which is saved atomically.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SavedFrame {
    pub(super) entries: Vec<Arc<Entry>>,
    /// The frame's metadata; empty for frames in the first release's format.
    pub(super) metadata: Metadata,
}

/// The metadata that is saved with the entries in one record of the store's file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Read)]
pub(super) struct Metadata {
    /// The age of each entry in the record. Empty if all ages are zero.
    pub(super) ages_ms: Vec<u64>,
    /// How up to date the replica was when this record was written; used to recognise a stale
    /// replica.
    pub(super) past: Option<Past>,
    /// The members that counted towards a quorum when this record was written, each with the time
    /// at which it was last seen.
    pub(super) members: Option<Vec<(Arc<str>, i64)>>,
}

impl SavedFrame {
    pub(super) fn of(held: &[Held], metadata: Metadata) -> Self {
        let is_new = held.iter().all(|held| held.age_ms == 0);
        let ages_ms = match is_new {
            true => Vec::new(),
            false => held.iter().map(|held| held.age_ms).collect(),
        };
        Self {
            entries: held.iter().map(|held| held.entry.clone()).collect(),
            metadata: Metadata {
                ages_ms,
                ..metadata
            },
        }
    }

    /// The entries, with their ages.
    pub(super) fn into_held(self) -> Vec<Held> {
        let ages_ms = self
            .metadata
            .ages_ms
            .into_iter()
            .chain(std::iter::repeat(0));
        let held = self.entries.into_iter().zip(ages_ms);
        held.map(|(entry, age_ms)| Held { entry, age_ms }).collect()
    }
}

impl Serialize for SavedFrame {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (&self.entries, Some(HAS_METADATA), &self.metadata).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for SavedFrame {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_tuple(3, Fields)
    }
}

struct Fields;

impl<'de> Visitor<'de> for Fields {
    type Value = SavedFrame;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("entries, a timestamp and metadata")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut fields: A) -> Result<SavedFrame, A::Error> {
        let missing = || serde::de::Error::custom("a frame is truncated");
        let entries = fields.next_element()?.ok_or_else(missing)?;
        let time: Option<i64> = fields.next_element()?.ok_or_else(missing)?;
        let metadata = match time {
            Some(HAS_METADATA) => fields.next_element()?.ok_or_else(missing)?,
            _ => Metadata::default(),
        };
        Ok(SavedFrame { entries, metadata })
    }
}

#[cfg(test)]
mod tests {
    use super::super::super::batch_file::{decode, encode};
    use super::*;
    use ringscrape_cluster::store::Version;

    fn entry() -> Arc<Entry> {
        Arc::new(Entry {
            name: "a".into(),
            version: Version {
                revision: 9,
                node: "n".into(),
            },
            knows: Vec::new(),
            written_ms: 7,
            content: None,
        })
    }

    #[test]
    fn frames_come_out_as_they_went_in_and_those_of_the_first_release_are_read() {
        let held = Held {
            entry: entry(),
            age_ms: 5,
        };
        let metadata = Metadata {
            past: Some(Past {
                observed_ms: 3,
                mark: Some(4),
                forgotten: 2,
            }),
            members: Some(vec![("n".into(), -1)]),
            ..Metadata::default()
        };
        let saved = SavedFrame::of(std::slice::from_ref(&held), metadata);
        let bytes = encode(&saved).unwrap();
        assert_eq!(decode::<SavedFrame>(&bytes), Ok(saved.clone()));
        assert_eq!(saved.into_held(), [held]);
        let first = encode(&(vec![entry()], Some(1_i64))).unwrap();
        let read = decode::<SavedFrame>(&first).unwrap();
        assert_eq!(
            (read.entries, read.metadata),
            (vec![entry()], Metadata::default())
        );
        for cut in 0..bytes.len() {
            assert!(decode::<SavedFrame>(&bytes[..cut]).is_err(), "cut at {cut}");
        }
    }
}
