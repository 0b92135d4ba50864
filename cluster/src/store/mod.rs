//! Takes writes of named configurations on any member, and gives every member the same set of them.
//!
//! Each member has a full replica. A write is sent to all members, and is confirmed when a majority
//! has it on disk. Members compare their replicas continuously, which repairs lost messages.
//!
//! - **Winner.** Of two entries of one name the one with the higher revision stays, then the one of
//!   the higher node name. A writer's revision is higher than all that it knows, so only writers
//!   that do not know of each other can be decided by this rule; then the loser is reported by each
//!   member that sees both.
//! - **Batches.** The entries of one batch have one version, and are stored, sent and taken
//!   together. Of two batches that do not know of each other, each name has its own winner.
//! - **Removals** are tombstones: entries without content. They expire after
//!   [`REMOVAL_LIFETIME_MS`] in contact with a majority. Their age travels with them, so no wall
//!   clock is involved.
//! - **Stale replicas.** A member that missed an expired tombstone could bring the entry back. Its
//!   peers detect this by revisions ([`Past`]), and it must discard its replica. The same applies
//!   to a new member that sends an unknown entry no newer than the expired tombstones.
//! - **Majority.** The voters are the members that scrape, or did within the last hour and have not
//!   left by plan. They are kept on disk. So at most one side of a partition accepts writes, and a
//!   node that restarts alone accepts none.
//!
//! In reading order: one entry (`entry`), all of a member (`replica`), what members ask each other
//! (`message`), who counts (`members`).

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
