//! Starts real processes and scripted peers, and gives tests what was scraped, sent and answered.
//!
//! The harness under the suites of this crate. It knows nothing of the engine's code: every suite
//! drives the built binary as a user would, so each one can also be run against Debian's
//! `prometheus` (see [`engine::Engine`]), which proves the suite itself.
//!
//! **Invariants**
//! 1. Traffic stays on loopback.
//! 2. A process started here is ended by its own id, at the latest when its value is dropped.
//! 3. Waiting is for a condition, with a deadline and a description of what was missing.

pub mod certificates;
pub mod command;
pub mod debian;
pub mod engine;
pub mod etcd;
pub mod exporter;
pub mod exposition;
pub mod families;
pub mod files;
pub mod http;
pub mod kubernetes;
pub mod lan;
pub mod load;
pub mod net;
pub mod node;
pub mod place;
pub mod process;
pub mod prometheus;
pub mod recorder;
pub mod server;
pub mod wait;
mod write_request;
pub mod write_request_v2;
