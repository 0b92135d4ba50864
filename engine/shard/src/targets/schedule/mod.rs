//! Decides when each target is scraped, from its phase and interval. A slot is one scheduled scrape
//! time.
//!
//! [`wheel`] holds a shard's timers. [`slots`] chooses a target's next slot and its timestamp.
//! [`window`] limits the slots to those that this node owns. None of them reads a clock.

pub mod slots;
pub mod wheel;
pub mod window;

pub use slots::{Begun, Next, SlotProgress};
pub use wheel::{Due, Timer, Wheel};
pub use window::Finished;
