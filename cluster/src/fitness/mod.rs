//! Decides whether a node is clearly less healthy than its peers, and which targets it gives up.
//!
//! Nodes exchange a `report`; `judge` finds the faults in a node's own; `findings` waits until a
//! fault has lasted; `dead_targets` notices targets that fail on every node; `checks` paces all
//! this. `unclaimed` decides on targets that a node with late discovery is handed, and `witness`
//! counts the backlog of a node that is gone. The engine and the simulator supply the I/O.

mod checks;
mod dead_targets;
mod findings;
mod judge;
mod report;
pub mod unclaimed;
pub mod witness;

pub use checks::{Asking, Checks};
pub use dead_targets::TargetHealth;
pub use judge::{Fault, Symptom, can_relay, choose_relay};
pub use report::{JobReport, ReceiverReport, Report};
