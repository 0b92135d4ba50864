//! Defines an entry of the store, and decides which of two entries with one name wins.

use serde::{Deserialize, Serialize};
use std::sync::Arc;
use xxhash_rust::xxh3::Xxh3;

/// Higher revisions are refused, so that incrementing a revision cannot overflow.
pub const REVISION_MAX: u64 = 1 << 60;
/// The maximum length of an entry's name, in bytes.
const NAME_BYTES_MAX: usize = 16 << 10;
/// The maximum number of earlier writers in an entry's version vector.
const VERSION_VECTOR_MAX: usize = 16;
/// A revision modulo this number is a hash of the writer's name, so different nodes rarely choose
/// the same revision.
const WRITER_HASH_MODULUS: u64 = 1_024;

/// The revision and writer of an entry. Between two versions, the higher one wins.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Version {
    /// Higher than every revision that the writer knew of.
    pub revision: u64,
    /// The name of the writing node.
    pub node: Arc<str>,
}

impl Version {
    /// The version for a node's next write, given the highest revision that it knows.
    ///
    /// A hash of the node's name is mixed into the revision, so concurrent writers almost always
    /// choose different revisions, and a revision almost always identifies one content.
    pub fn after(revision: u64, node: &Arc<str>) -> Self {
        let mut hash = Xxh3::new();
        hash.update(node.as_bytes());
        let salt = hash.digest() % WRITER_HASH_MODULUS;
        Self {
            revision: (revision / WRITER_HASH_MODULUS + 1) * WRITER_HASH_MODULUS + salt,
            node: node.clone(),
        }
    }
}

/// The value stored under a name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Content {
    /// The configuration as it was submitted.
    pub text: Arc<str>,
    /// The tool or team that manages the configuration.
    pub managed_by: String,
    /// Who changed the configuration.
    pub changed_by: String,
    /// When the configuration was changed, in ms since the Unix epoch.
    pub changed_ms: i64,
}

/// The result of one write to a name: new content or a removal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The name of the configuration.
    pub name: Arc<str>,
    /// The version of this write.
    pub version: Version,
    /// A version vector: the last known write of up to 16 earlier writers, newest first.
    pub knows: Vec<Version>,
    /// When it was written, by the writer's clock, in ms since the Unix epoch. For display:
    /// revisions, not clocks, order the writes.
    pub written_ms: i64,
    /// The stored value; `None` for a removal (a tombstone).
    pub content: Option<Content>,
}

/// An entry and, if it is a tombstone, its age.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Held {
    /// The stored or removed value.
    pub entry: Arc<Entry>,
    /// If the entry is a tombstone, its age in ms. Only time during which a replica was in contact
    /// with a majority of the members counts.
    pub age_ms: u64,
}

impl From<Arc<Entry>> for Held {
    fn from(entry: Arc<Entry>) -> Self {
        Self { entry, age_ms: 0 }
    }
}

impl Entry {
    /// Whether this entry wins over `other`.
    pub fn beats(&self, other: &Self) -> bool {
        // A node that lost its disk may reuse a version for different content. Break that tie so
        // that all nodes still pick the same winner.
        let rank = |entry: &Self| {
            let entry = entry.clone();
            (entry.version, entry.content, entry.written_ms, entry.knows)
        };
        match self.version.cmp(&other.version) {
            core::cmp::Ordering::Equal => rank(self) > rank(other),
            order => order.is_gt(),
        }
    }

    /// Whether this entry was written without knowledge of `other`, which it beats.
    pub fn is_unaware_of(&self, other: &Self) -> bool {
        let of_writer = |known: &&Version| known.node == other.version.node;
        match self.knows.iter().find(of_writer) {
            Some(known) => known.revision < other.version.revision,
            // The other entry's writer is not in the version vector. If the vector is full, it may
            // have been dropped, but only if its version is older than all that remain.
            None => match self.knows.get(VERSION_VECTOR_MAX - 1) {
                Some(oldest) => *oldest < other.version,
                None => true,
            },
        }
    }

    /// The version vector for the next write of this name.
    pub fn known_by_next(&self) -> Vec<Version> {
        let mut all = vec![self.version.clone()];
        let others = self.knows.iter();
        all.extend(
            others
                .filter(|version| version.node != self.version.node)
                .cloned(),
        );
        all.sort_unstable_by(|a, b| b.cmp(a));
        all.truncate(VERSION_VECTOR_MAX);
        all
    }

    /// A hash of the entry, for detecting differences between replicas.
    pub fn hash(&self) -> u64 {
        let mut hash = Xxh3::new();
        let mut add = |bytes: &[u8]| {
            hash.update(&(bytes.len() as u64).to_le_bytes());
            hash.update(bytes);
        };
        add(self.name.as_bytes());
        add(&self.version.revision.to_le_bytes());
        add(self.version.node.as_bytes());
        add(&self.written_ms.to_le_bytes());
        if let Some(content) = &self.content {
            add(content.text.as_bytes());
            add(content.managed_by.as_bytes());
            add(content.changed_by.as_bytes());
            add(&content.changed_ms.to_le_bytes());
        }
        hash.digest()
    }

    /// The entry's approximate size in a message, in bytes.
    pub fn bytes(&self) -> usize {
        let content = self.content.as_ref().map_or(0, |content| {
            content.text.len() + content.managed_by.len() + content.changed_by.len()
        });
        let known: usize = self
            .knows
            .iter()
            .map(|version| version.node.len() + 8)
            .sum();
        self.name.len() + content + self.version.node.len() + known + 64
    }

    /// Whether the entry's fields are within their limits.
    pub fn is_sound(&self) -> bool {
        let is_sound = |version: &Version| version.revision <= REVISION_MAX;
        !self.name.is_empty()
            && self.name.len() <= NAME_BYTES_MAX
            && is_sound(&self.version)
            && self.knows.len() <= VERSION_VECTOR_MAX
            && self
                .knows
                .iter()
                .all(|version| is_sound(version) && *version < self.version)
            && self.written_ms.unsigned_abs() <= REVISION_MAX
    }
}

/// Identifies the entry that a member stores under a name, without its content.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntrySummary {
    /// The name of the configuration.
    pub name: Arc<str>,
    /// The version of the entry.
    pub version: Version,
    /// The hash of the entry.
    pub hash: u64,
    /// The entry's approximate size in bytes.
    pub bytes: u32,
}

impl EntrySummary {
    /// Describes an entry without its content.
    pub fn of(entry: &Entry) -> Self {
        Self {
            name: entry.name.clone(),
            version: entry.version.clone(),
            hash: entry.hash(),
            bytes: u32::try_from(entry.bytes()).unwrap_or(u32::MAX),
        }
    }
}
