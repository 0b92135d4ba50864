//! The cluster protocol: derives the membership, and each target's owner at any time, from gossip
//! messages.
//!
//! The crate uses no socket, file or clock; callers pass times as milliseconds since the Unix
//! epoch. Equal membership tables give equal owners on every node and after every restart.
//!
//! `README.md` explains the protocol and lists the modules in reading order.

#![forbid(unsafe_code)]

mod absences;
mod compat;
pub mod exchange;
#[doc(hidden)]
pub mod fitness;
#[cfg(test)]
mod fixtures;
pub mod fuzz;
pub mod key;
pub mod limits;
pub mod member;
pub mod membership;
pub mod name;
pub mod node;
pub mod now;
pub mod packet;
mod placement;
pub mod placement_key;
pub mod ring;
pub mod slot;
pub mod state;
pub mod store;
pub mod timeline;
pub mod view;

#[allow(deprecated)]
pub use compat::spot::{self, Spot};
pub use key::TargetKey;
pub use member::Member;
pub use node::Node;
pub use now::Now;
pub use placement_key::{PlacementKey, Replica};
pub use ring::Ring;
pub use slot::Slots;
pub use state::State;
pub use timeline::Timeline;
pub use view::View;
