//! Decides how nodes pass targets and logs to each other, and when a log's samples may be sent.
//!
//! [`Custody`] is a state machine without I/O or clock. Its caller passes in what has happened,
//! carries out the [`Effect`]s in their order, and passes each outcome to [`Custody::reply`]. The
//! engine and the simulator are such callers. `engine/docs/protocols.md` explains the ideas.
//!
//! A *fence* holds back new samples until other logs have been sent up to a *mark*, and has a
//! *wait* for each of them. The node that has such a log is its *holder*. An endpoint *lacks* the
//! records that have not been sent to it. A *gate* is a provisional fence, which stands until it is
//! known which logs to wait for.
//!
//! The crate is internal: none of its items is promised to other programs.

#![forbid(unsafe_code)]

mod arrivals;
mod catalog;
mod effects;
mod fences;
mod manifest;
mod marks;
mod node;
mod protocol;
mod receivers;
mod relay;
mod rules;
mod run;
mod waits;
mod watch;
mod whereabouts;

pub use arrivals::{Assigned, Peers};
pub use catalog::{Catalog, Lent, Scrapes, job_label, keys_and_jobs};
pub use effects::{
    Effect, Member, Note, Opening, Question, Reply, ShardNews, ShardQuestion, ShardState, Ticket,
};
pub use fences::{SavedFences, Targets};
pub use manifest::{Manifest, segment_bytes};
pub use node::{Arrival, Custody, Earlier, LACKS_ENDPOINT, LeaveStage, OwnLog, STOPPING};
pub use protocol::{
    LogId, Mark, MovedLog, Notice, Outcome, Passage, Progress, Source, handover_id,
};
pub use receivers::is_waiting_futile;
pub use relay::Way;
pub use run::{Run, SavedRun};
pub use watch::{LogStatus, Status, Watch, Watched};
