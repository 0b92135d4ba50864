//! One member's copy of the store: merges entries from peers, and finds the entries that they lack.
//!
//! To apply incoming entries, call [`Replica::judge`], write the accepted entries to disk, then
//! call [`Replica::take`].

use super::entry::{Entry, EntrySummary, Held, REVISION_MAX, Version};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

/// How long a tombstone is kept: 30 days, counting only time in contact with a majority.
pub const REMOVAL_LIFETIME_MS: u64 = 30 * 24 * 60 * 60 * 1_000;
/// Tombstones older than this are left out when replicas are compared, so it does no harm that
/// members drop them at different times.
const TOMBSTONE_COMPARED_MS: u64 = REMOVAL_LIFETIME_MS / 2;
/// The maximum size of a batch of writes, which must fit into one compressed message.
pub const BATCH_BYTES_MAX: usize = 64 << 20;
/// The size limit of a message that carries several batches of writes.
const EXCHANGE_BYTES_MAX: usize = 8 << 20;
/// The number of buckets into which entries are hashed for comparisons.
const BUCKETS: usize = 256;
/// How many reported conflicts are remembered.
const REPORTED_CONFLICTS_MAX: usize = 4_096;

/// A summary of a replica for comparisons.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digest {
    /// The replica has all confirmed writes up to this revision; see [`Past`].
    pub mark: Option<u64>,
    /// The highest revision of a tombstone that has expired; see [`Past`].
    pub forgotten: u64,
    /// The highest revision among the tombstones that are too old to be sent, or have expired.
    pub old: u64,
    /// For each bucket of names, the sum of the entries' hashes.
    buckets: Vec<u64>,
}

/// The history that is needed to recognise a stale replica: one that may hold deleted entries whose
/// tombstones have expired elsewhere.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Past {
    /// The total time that the replica has been in contact with a majority.
    pub observed_ms: u64,
    /// The replica has all confirmed writes up to this revision; `None` if it is new.
    pub mark: Option<u64>,
    /// The highest revision of a tombstone that has expired, here or on a member that this replica
    /// has copied entries from.
    pub forgotten: u64,
}

/// Whether two replicas may be merged.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Meeting {
    /// Neither replica is stale, so they may exchange entries.
    Good,
    /// The peer's replica may hold deleted entries whose tombstones have expired.
    TheyAreStale,
    /// This replica may hold deleted entries whose tombstones have expired.
    WeAreStale,
}

/// A conflict between two concurrent writes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lost {
    /// The entry that is discarded.
    pub loser: Arc<Entry>,
    /// The entry that is kept.
    pub winner: Arc<Entry>,
}

/// The outcome of comparing incoming entries with the replica.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Verdict {
    /// The accepted entries, which must be written to disk and then applied.
    pub taken: Vec<Held>,
    /// Conflicts between concurrent writes.
    pub lost: Vec<Lost>,
    /// Existing entries that won over incoming ones.
    pub beaten: Vec<EntrySummary>,
}

/// The entries that two members have to transfer to become equal.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Exchange {
    /// The entries that the peer lacks.
    pub entries: Vec<Held>,
    /// The names of the entries that this replica lacks.
    pub wanted: Vec<Arc<str>>,
}

/// One member's copy of the store.
#[derive(Debug, Clone)]
pub struct Replica {
    me: Arc<str>,
    entries: BTreeMap<Arc<str>, StoredEntry>,
    revision: u64,
    past: Past,
    reported_conflicts: VecDeque<(Arc<str>, Version)>,
}

#[derive(Debug, Clone)]
struct StoredEntry {
    entry: Arc<Entry>,
    hash: u64,
    /// When the entry was written, measured in the replica's total time in contact with a majority
    /// ([`Past::observed_ms`]); may be negative.
    since_ms: i64,
}

impl Replica {
    /// Creates an empty replica.
    pub fn new(me: Arc<str>) -> Self {
        Self {
            me,
            entries: BTreeMap::new(),
            revision: 0,
            past: Past::default(),
            reported_conflicts: VecDeque::new(),
        }
    }

    /// The name of this member.
    pub fn me(&self) -> &Arc<str> {
        &self.me
    }

    /// The highest revision that the replica knows of.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The history that is needed to recognise a replica that has missed expired tombstones. It has
    /// to be kept on disk.
    pub fn past(&self) -> Past {
        self.past
    }

    /// After a restart, restores the history that [`Self::past`] returned.
    pub fn recall(&mut self, past: Past) {
        let own = &mut self.past;
        own.observed_ms = own.observed_ms.max(past.observed_ms);
        own.mark = own.mark.max(past.mark);
        own.forgotten = own.forgotten.max(past.forgotten);
        self.revision = self.revision.max(past.forgotten);
    }

    /// Records that the replica has all confirmed writes up to `revision`, and has been in contact
    /// with a majority for another `elapsed_ms`. Drops expired tombstones.
    pub fn in_touch(&mut self, revision: u64, elapsed_ms: u64) {
        self.past.mark = self.past.mark.max(Some(revision));
        self.past.observed_ms = self.past.observed_ms.saturating_add(elapsed_ms);
        self.forget_old();
    }

    /// Drops expired tombstones.
    pub fn forget_old(&mut self) {
        let observed_ms = self.past.observed_ms;
        let forgotten = &mut self.past.forgotten;
        self.entries.retain(|_, stored| {
            let is_kept = stored.age_ms(observed_ms) < REMOVAL_LIFETIME_MS;
            if !is_kept {
                *forgotten = (*forgotten).max(stored.entry.version.revision);
            }
            is_kept
        });
    }

    /// Checks from a peer's digest whether either replica is stale, that is, may have missed
    /// tombstones that have since expired.
    pub fn meet(&mut self, theirs: &Digest) -> Meeting {
        let is_stale = |mark: Option<u64>, forgotten| mark.is_some_and(|mark| mark < forgotten);
        if is_stale(theirs.mark, self.past.forgotten) {
            return Meeting::TheyAreStale;
        }
        if is_stale(self.past.mark, theirs.forgotten) {
            return Meeting::WeAreStale;
        }
        // Adopt the peer's highest expired tombstone revision, because entries copied from the peer
        // come without the tombstones that have expired there.
        self.past.forgotten = self.past.forgotten.max(theirs.forgotten);
        // The peer does not send its old tombstones. Count their revisions as known anyway, or this
        // replica would seem to have missed them once they expire.
        self.revision = self.revision.max(theirs.old);
        Meeting::Good
    }

    /// Whether a peer may hold deleted entries whose tombstones have expired, judging by the
    /// entries that it sent and by `their_mark`, the revision up to which it has all confirmed
    /// writes.
    pub fn finds_stale(&self, their_mark: Option<u64>, sent: &[Held]) -> bool {
        let mut stored = sent.iter().filter(|held| held.entry.content.is_some());
        their_mark.is_some_and(|mark| mark < self.past.forgotten)
            || stored.any(|held| self.is_gone(&held.entry.name, &held.entry.version))
    }

    /// Whether a peer's entry was deleted here and its tombstone has expired, or its write was
    /// never confirmed.
    fn is_gone(&self, name: &str, version: &Version) -> bool {
        let forgotten = self.past.forgotten;
        let had_all = self.past.mark.is_some_and(|mark| mark >= forgotten);
        had_all && version.revision <= forgotten && !self.entries.contains_key(name)
    }

    /// The entry with this name, which may be a tombstone.
    pub fn get(&self, name: &str) -> Option<&Arc<Entry>> {
        self.entries.get(name).map(|stored| &stored.entry)
    }

    /// All entries, sorted by name.
    pub fn entries(&self) -> impl Iterator<Item = &Arc<Entry>> {
        self.entries.values().map(|stored| &stored.entry)
    }

    /// The entry with this name and its age, for sending.
    pub fn held(&self, name: &str) -> Option<Held> {
        let stored = self.entries.get(name)?;
        Some(stored.with_age(self.past.observed_ms))
    }

    /// All entries with their ages, for sending.
    pub fn all_held(&self) -> impl Iterator<Item = Held> {
        let stored = self.entries.values();
        stored.map(|stored| stored.with_age(self.past.observed_ms))
    }

    /// The version for this member's next write.
    pub fn next_version(&self) -> Version {
        Version::after(self.revision, &self.me)
    }

    /// Decides which incoming entries win.
    pub fn judge(&self, incoming: Vec<Held>) -> Verdict {
        let mut best: BTreeMap<Arc<str>, Held> = BTreeMap::new();
        for held in incoming.into_iter().filter(|held| held.entry.is_sound()) {
            let known = best
                .entry(held.entry.name.clone())
                .or_insert_with(|| held.clone());
            if held.entry.beats(&known.entry) {
                *known = held;
            }
        }
        let mut verdict = Verdict::default();
        for (name, held) in best {
            let entry = &held.entry;
            let Some(stored) = self.get(&name) else {
                // An expired tombstone is not stored again.
                if entry.content.is_some() || held.age_ms < REMOVAL_LIFETIME_MS {
                    verdict.taken.push(held);
                }
                continue;
            };
            if stored == entry {
                continue;
            }
            let is_taken = entry.beats(stored);
            let (winner, loser) = match is_taken {
                true => (entry, stored),
                false => (stored, entry),
            };
            if winner.is_unaware_of(loser) {
                let winner = winner.clone();
                let loser = loser.clone();
                verdict.lost.push(Lost { loser, winner });
            }
            match is_taken {
                true => verdict.taken.push(held),
                false => verdict.beaten.push(EntrySummary::of(stored)),
            }
        }
        verdict
    }

    /// Applies the entries that [`Self::judge`] accepted. The replica must not have taken other
    /// entries since that call. Returns the conflicts that have not been reported yet.
    pub fn take(&mut self, verdict: &Verdict) -> Vec<Lost> {
        for Held { entry, age_ms } in &verdict.taken {
            self.revision = self.revision.max(entry.version.revision);
            let age_ms = (*age_ms).min(REMOVAL_LIFETIME_MS);
            let stored = StoredEntry {
                entry: entry.clone(),
                hash: entry.hash(),
                since_ms: self.past.observed_ms as i64 - age_ms as i64,
            };
            self.entries.insert(entry.name.clone(), stored);
        }
        let mut news = Vec::new();
        for lost in &verdict.lost {
            let loser = (lost.loser.name.clone(), lost.loser.version.clone());
            if !self.reported_conflicts.contains(&loser) {
                self.reported_conflicts.push_back(loser);
                news.push(lost.clone());
            }
        }
        while self.reported_conflicts.len() > REPORTED_CONFLICTS_MAX {
            self.reported_conflicts.pop_front();
        }
        news
    }

    /// Summarises the replica for a comparison, leaving out old tombstones.
    pub fn digest(&self) -> Digest {
        let mut buckets = vec![0_u64; BUCKETS];
        let mut old = self.past.forgotten;
        for stored in self.entries.values() {
            if self.is_compared(stored) {
                let bucket = &mut buckets[bucket_of(&stored.entry.name)];
                *bucket = bucket.wrapping_add(stored.hash);
            } else {
                old = old.max(stored.entry.version.revision);
            }
        }
        Digest {
            mark: self.past.mark,
            forgotten: self.past.forgotten,
            old,
            buckets,
        }
    }

    /// Lists the entries, including old tombstones, in the hash buckets that differ from a peer's.
    /// `None` if all buckets are equal.
    pub fn differences(&self, theirs: &Digest) -> Option<Vec<EntrySummary>> {
        let own = self.digest();
        if own.buckets == theirs.buckets {
            return None;
        }
        let differs = |name: &str| own.differs(theirs, bucket_of(name));
        let known = self.entries().filter(|entry| differs(&entry.name));
        Some(known.map(|entry| EntrySummary::of(entry)).collect())
    }

    /// The entries to send and to request, in whole batches that fit one message. Empty if the
    /// replicas differ only in old tombstones.
    pub fn exchange(&self, digest: &Digest, known: &[EntrySummary]) -> Exchange {
        let own = self.digest();
        let theirs: BTreeMap<&str, &EntrySummary> = known
            .iter()
            .map(|summary| (&*summary.name, summary))
            .collect();
        let mut wanted = BTreeMap::<&Version, Vec<&EntrySummary>>::new();
        for summary in known {
            let is_news = self.get(&summary.name).is_none_or(|stored| {
                let is_other = stored.version == summary.version && stored.hash() != summary.hash;
                stored.version < summary.version || is_other
            });
            if is_news && !self.is_gone(&summary.name, &summary.version) {
                wanted.entry(&summary.version).or_default().push(summary);
            }
        }
        let mut missing = BTreeMap::<&Version, Vec<&StoredEntry>>::new();
        for stored in self.entries.values() {
            let entry = &stored.entry;
            let is_news = match theirs.get(&*entry.name) {
                Some(summary) => {
                    let is_other = entry.version == summary.version && stored.hash != summary.hash;
                    entry.version > summary.version || is_other
                }
                None => self.is_compared(stored),
            };
            if is_news && own.differs(digest, bucket_of(&entry.name)) {
                missing.entry(&entry.version).or_default().push(stored);
            }
        }
        Exchange {
            entries: first_batches(missing, |stored| stored.entry.bytes())
                .map(|stored| stored.with_age(self.past.observed_ms))
                .collect(),
            wanted: first_batches(wanted, |known| known.bytes as usize)
                .map(|known| known.name.clone())
                .collect(),
        }
    }

    fn is_compared(&self, stored: &StoredEntry) -> bool {
        stored.age_ms(self.past.observed_ms) < TOMBSTONE_COMPARED_MS
    }
}

impl StoredEntry {
    /// The age of a tombstone; 0 for an entry with content.
    fn age_ms(&self, observed_ms: u64) -> u64 {
        match self.entry.content {
            Some(_) => 0,
            None => u64::try_from(observed_ms as i64 - self.since_ms).unwrap_or(0),
        }
    }

    fn with_age(&self, observed_ms: u64) -> Held {
        Held {
            entry: self.entry.clone(),
            age_ms: self.age_ms(observed_ms),
        }
    }
}

impl Digest {
    /// Whether the digest has the right number of buckets, and its revisions are within the limit.
    pub fn is_sound(&self) -> bool {
        self.buckets.len() == BUCKETS && self.forgotten.max(self.old) <= REVISION_MAX
    }

    fn differs(&self, other: &Self, bucket: usize) -> bool {
        self.buckets.get(bucket) != other.buckets.get(bucket)
    }
}

fn bucket_of(name: &str) -> usize {
    (xxh3_64(name.as_bytes()) % BUCKETS as u64) as usize
}

/// The entries of the oldest batches that fit in one message; always at least one batch.
fn first_batches<'a, T: Copy + 'a>(
    by_version: BTreeMap<&Version, Vec<T>>,
    bytes_of: impl Fn(T) -> usize + 'a,
) -> impl Iterator<Item = T> {
    let mut bytes = 0;
    let batches = by_version.into_values().enumerate();
    let some = batches.take_while(move |(index, batch)| {
        bytes += batch.iter().map(|item| bytes_of(*item)).sum::<usize>();
        *index == 0 || bytes <= EXCHANGE_BYTES_MAX
    });
    some.flat_map(|(_, batch)| batch)
}
