//! Decides whether a node is clearly less healthy than its peers (*unfit*), and which targets it
//! then gives up.
//!
//! Nodes exchange health reports (`report`). `judge` compares them to find this node's faults,
//! `findings` waits until a fault has lasted, `dead_targets` detects targets that fail on every
//! node, and `checks` schedules these steps. `unclaimed` handles targets that are handed over to a
//! node before its discovery has found them. `backlog_monitor` counts the backlog of a node that is
//! gone. The engine and the simulator supply the I/O.

pub mod backlog_monitor;
mod checks;
mod dead_targets;
mod findings;
mod judge;
mod report;
pub mod unclaimed;

pub use checks::{CheckScope, Checks};
pub use dead_targets::TargetHealth;
pub use judge::{Fault, Symptom, can_relay, choose_relay};
pub use report::{JobReport, ReceiverReport, Report};
