//! The harness for the end-to-end tests: runs real processes against mock targets and receivers.
//!
//! The harness does not use the engine's code. Every suite drives the built binary as a user would,
//! so it can also be run against Debian's `prometheus` (see [`engine::Engine`]) to validate the
//! suite itself.
//!
//! **Invariants**
//! 1. Traffic stays on loopback.
//! 2. A process started here is killed by its PID, at the latest when its value is dropped.
//! 3. Every wait polls a condition, has a deadline, and describes the condition if it times out.

pub mod certificates;
pub mod clock;
pub mod command;
pub mod debian;
pub mod engine;
pub mod etcd;
pub mod exporter;
pub mod exposition;
pub mod families;
pub mod files;
pub mod http;
pub mod isolation;
pub mod kubernetes;
pub mod lan;
pub mod load;
pub mod net;
pub mod node;
pub mod place;
pub mod process;
pub mod prometheus;
pub mod recorder;

pub use ringscrape_wire::{protobuf, server, wait, write_request, write_request_v2};
