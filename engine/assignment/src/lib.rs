//! Decides from the cluster's timeline in which slots this node scrapes each target, and on which
//! shard.
//!
//! This is where a target moves to another node. The code is pure, and both the control loop and
//! the simulator run it.

#![forbid(unsafe_code)]

mod ownership;
mod slots;

pub use ownership::{JobVersions, Ownership, SettingsVersion, VersionSlots};
pub use slots::{Ending, OwnSlots, Until};

/// The shard that scrapes a target. A change of this function must raise `SHARING` in the engine's
/// `storage.rs`, because each shard has its own log.
pub fn shard_of(key: u64, shard_count: usize) -> usize {
    // The key's lowest bit also selects the even or odd points of the slot grid. Choosing the shard
    // by that bit first halves each shard's wake-ups.
    ((u128::from(key.rotate_right(1)) * shard_count as u128) >> 64) as usize
}
