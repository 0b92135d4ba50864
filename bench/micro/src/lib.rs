//! Generates the input of the micro benchmarks: exposition bodies and WAL records.
//!
//! Everything is deterministic: a seed gives the same bytes everywhere.

#![forbid(unsafe_code)]

mod bodies;
mod logged;
mod scraper;
mod writer;

pub use bodies::{kube_like, node_like};
pub use logged::Logged;
pub use scraper::{START_MS, Scraper, churned, unknown_target};
pub use writer::{wal_without_files, write_pending};
