//! Decides when the samples in a node's logs may be sent, and which node holds a log.
//!
//! [`Custody`] is a state machine without I/O or clock. Its caller passes in what has happened,
//! carries out the [`Effect`]s in their order, and passes each outcome to [`Custody::reply`]. The
//! engine and the simulator are such callers. `engine/docs/custody.md` explains the ideas.
//!
//! The crate is internal: none of its items is promised to other programs.

#![forbid(unsafe_code)]

mod arrivals;
mod effects;
mod fences;
mod leaving;
mod manifest;
mod marks;
mod node;
mod protocol;
mod receivers;
mod rules;
mod whereabouts;

pub use arrivals::{Assigned, Peers};
pub use effects::{Effect, Member, Note, QueueState, Reply, ShardQuestion, ShardState, Ticket};
pub use fences::{SavedFences, Targets};
pub use leaving::{LeaveStage, Leaving, Unsent};
pub use manifest::{Manifest, segment_bytes};
pub use node::{Custody, Earlier, LACKS_ENDPOINT, OwnLog, STOPPING};
pub use protocol::{LogId, Mark, MovedLog, Notice, Progress, Question, Source};
pub use receivers::is_waiting_futile;
