//! Takes the cluster's timeline and a job's targets, and gives the slots that this node scrapes and
//! the shard that scrapes them.
//!
//! This is where a target moves to another node. The code is pure, and both the control loop and
//! the simulator run it.

mod ownership;
mod slots;

pub use ownership::{JobVersions, Ownership, SettingsVersion, VersionSlots};
pub use slots::{Ending, OwnSlots, Until};

/// The shard that scrapes a target. A change of this function must raise `SHARING` in the engine's
/// `storage.rs`, because each shard has its own log.
pub fn shard_of(key: u64, shard_count: usize) -> usize {
    // The key's lowest bit also selects the even or odd places of the slot grid. Using it first
    // halves the wake-ups of each shard.
    ((u128::from(key.rotate_right(1)) * shard_count as u128) >> 64) as usize
}
