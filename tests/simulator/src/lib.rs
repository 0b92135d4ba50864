//! A deterministic simulator that runs the cluster's production code with a simulated network,
//! clocks and faults. A run ends with measurements or a broken guarantee.
//!
//! The modules in reading order:
//!
//! - `shape`: the parameters of a run.
//! - `random`, `time`, `clock`, `network`, `world`: the environment and its targets.
//! - `process`, `streams`: a node and its connections.
//! - `scraper`, `views`, `ledger`, `judge`: recording scrapes and checking each slot.
//! - `agreement`, `costs`: checking that nodes agree and that the load is even.
//! - `director`, `faults`, `actions`: scheduling and applying changes and faults.
//! - `simulation`: the event loop.
//! - `measurements`, `trace`, `notes`: the results.
//! - `traffic`: the bytes between nodes in steady state.
//! - `drill`: a second simulation, with discovery, WALs, senders and a receiver.

#![forbid(unsafe_code)]

mod actions;
mod agreement;
mod assigned;
mod clock;
mod costs;
mod director;
pub mod drill;
mod faults;
mod judge;
mod ledger;
mod measurements;
mod network;
mod notes;
mod process;
mod random;
mod scraper;
mod shape;
mod simulation;
mod streams;
pub mod time;
mod trace;
mod traffic;
mod views;
mod world;

pub use measurements::{Durations, Measurements};
pub use network::Links;
pub use shape::{Round, Shape};
pub use simulation::{Breach, Simulation};
pub use traffic::{Traffic, steady_traffic};
