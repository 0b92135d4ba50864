//! A store of named configurations that is replicated to all members, and writable on any of them.
//!
//! Each member has a full replica. A write is sent to all members, and is confirmed when a majority
//! has it on disk. Members compare their replicas continuously, which repairs lost messages.
//!
//! - **Winner.** Between two entries with the same name, the higher revision wins, then the higher
//!   node name. A writer's revision exceeds all that it knows, so a write can lose only to a later
//!   or a concurrent one. Each member that sees two concurrent writes reports the loser.
//! - **Batches.** The entries of a batch share one version, and are stored, sent and applied
//!   together. Between two concurrent batches, the winner is decided for each name separately.
//! - **Removals** are tombstones: entries without content. They expire after
//!   [`REMOVAL_LIFETIME_MS`] in contact with a majority. Their age travels with them, so no wall
//!   clock is involved.
//! - **Stale replicas.** A member that missed an expired tombstone could bring the entry back. Its
//!   peers detect this by revisions ([`Past`]), and it must discard its replica. The same applies
//!   to a new member that sends an unknown entry no newer than the expired tombstones.
//! - **Majority.** The voters are the members that scrape, or did within the last hour and have not
//!   left gracefully or been replaced. The list is on disk. So at most one side of a partition
//!   accepts writes, and a node that restarts alone accepts none.
//!
//! The modules in reading order: `entry` (one entry), `replica` (a member's set of entries),
//! `message` (requests and replies), `members` (the voters).

mod entry;
mod members;
mod message;
mod replica;

#[allow(deprecated)]
pub use crate::compat::store::Known;
pub use entry::{Content, Entry, EntrySummary, Held, REVISION_MAX, Version};
pub use members::{Ballot, MEMORY_MS, Members, Remembered};
pub use message::{Answer, Question, TAG};
pub use replica::{
    BATCH_BYTES_MAX, Digest, Exchange, Lost, Meeting, Past, REMOVAL_LIFETIME_MS, Replica, Verdict,
};

#[cfg(test)]
mod tests;
