//! Decides which of each target's scheduled scrapes (slots) this node performs, and on which shard,
//! from the cluster's timeline of target owners.
//!
//! This is where a target moves to another node. The code is pure, and both the control loop and
//! the simulator run it.

#![forbid(unsafe_code)]

mod ownership;
mod slots;

pub use ownership::{JobVersions, Ownership, SettingsVersion, VersionSlots};
pub use slots::{Ending, OwnSlots, Until};

/// The shard that scrapes a target. Each shard has its own WAL, so changing this
/// function moves targets between WALs. Whoever changes it must increase the constant
/// `SHARDING_VERSION` in the engine's `storage.rs`.
pub fn shard_of(key: u64, shard_count: usize) -> usize {
    // The key's lowest bit also decides whether the target is scraped at even or odd ticks of the
    // schedule. Rotating that bit to the top groups targets with the same ticks on the same shards,
    // which halves each shard's wake-ups.
    ((u128::from(key.rotate_right(1)) * shard_count as u128) >> 64) as usize
}
