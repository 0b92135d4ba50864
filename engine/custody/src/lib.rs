//! Decides how nodes pass targets and WALs to each other, and when a WAL's samples may be sent.
//!
//! Receivers refuse samples that arrive out of order. So the new owner of a target holds its
//! samples back until the previous owner's samples have been sent.
//!
//! [`Custody`] is a state machine without I/O or clock. Its caller passes in what has happened,
//! carries out the [`Effect`]s in their order, and passes each outcome to [`Custody::reply`]. The
//! engine and the simulator are such callers. `engine/docs/protocols.md` describes the protocols.
//!
//! # Terms
//!
//! - A *handover* is the message that gives a target's last scrape to its new owner.
//! - A *fence* is a barrier in a WAL. It holds back the later samples of some targets until other
//!   WALs have been sent far enough. It has one *wait* for each of these awaited WALs.
//! - A *mark* is the position up to which an awaited WAL must be sent.
//! - The *holder* of a WAL is the node that has it: its writer, or a peer that has *adopted* it.
//! - A *watch* is a long-poll request that asks a holder how far its WALs have been sent.
//! - A *gate* is a provisional fence, which stays closed until it is known which WALs to wait for.
//! - A *notice* is the message in which a stopping node announces what became of its WALs.
//! - An endpoint's *identity* is the string under which WALs and peers know it. An *entry* is an
//!   identity, optionally followed by a suffix that selects a tenant or some targets.
//! - A *view* is the ring of owners at one time, and the *timeline* is the agreed sequence of
//!   views.
//! - A *bootstrap node* is one of the first owners in a cluster that has had no owners until then.
//! - A *run* is the life of one process of a node.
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
mod notice_history;
mod protocol;
mod receivers;
mod relay;
mod rules;
mod run;
mod waits;
mod watch;

pub use arrivals::{AssignedTarget, RecentPeers};
pub use catalog::{LastScrapes, LentTarget, TargetCatalog, job_label, keys_and_jobs};
pub use effects::{
    Effect, FenceOpening, HandoverEvent, LogEvent, Member, PeerRequest, Reply, ShardRequest,
    ShardState, Ticket,
};
pub use fences::{SavedFences, TargetsByShard};
pub use manifest::{WalManifest, segment_bytes};
pub use node::{
    Custody, IncomingHandover, LeaveStage, OwnWal, PreviousRun, REFUSAL_MISSING_ENDPOINT,
    REFUSAL_STOPPING,
};
pub use protocol::{
    FenceMark, HandoverKind, MovedWal, SendOutcome, SendProgress, StopNotice, WalId, WalLocation,
    handover_id,
};
pub use receivers::is_backlog_unsendable;
pub use relay::ReceiverPath;
pub use run::{Run, SavedRun};
pub use watch::{WalStatus, Watch, WatchResponse, WatchedWal};
