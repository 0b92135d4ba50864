//! Scrapes the targets of a Prometheus configuration and sends their samples by remote write.
//!
//! The entry points shown below are meant for use by other programs. All other public items are
//! internals of the `ringscrape` program, although they too are kept backwards compatible (see
//! `docs/compatibility.md`).
//!
//! # Checking a configuration
//!
//! ```
//! use ringscrape_engine::config::Config;
//! use std::path::Path;
//!
//! ringscrape_engine::discovery::register_kinds();
//! let read = |text| Config::parse(Path::new("prometheus.yml"), text, &|_variable| None);
//!
//! let config = read("scrape_configs: [{job_name: node, scrape_interval: 15s}]").unwrap();
//! assert_eq!(config.scrape_configs[0].scrape_interval_ms, 15_000);
//!
//! let error = read("scrape_config: []").unwrap_err();
//! assert!(error.to_string().starts_with("prometheus.yml:1:1: "));
//! ```
//!
//! # Running the engine
//!
//! [`run`] blocks until SIGTERM or SIGINT, and logs through `tracing`.
//!
//! ```no_run
//! use ringscrape_engine::{RunOptions, SyncPolicy};
//!
//! ringscrape_engine::run(RunOptions {
//!     config_file: "prometheus.yml".into(),
//!     storage_path: "data".into(),
//!     retention_bytes_max: 10 << 30,
//!     retention_age_ms_max: 0,
//!     sync: "1s".parse::<SyncPolicy>()?,
//!     listen_address: "127.0.0.1:9095".parse()?,
//!     web_config_file: None,
//!     lifecycle: false,
//!     reads_configs: false,
//!     config_tokens_file: None,
//!     flush_deadline_ms: 10_000,
//!     shards: None,
//!     cluster: None,
//! })?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

#![forbid(unsafe_code)]

mod compat;
mod control;
mod discovery_kinds;
mod follow;
mod options;
mod ring;
mod run;
mod send_wal;
mod storage;

pub mod import;

pub(crate) use ringscrape_gossip as gossip;
pub(crate) use ringscrape_runtime::task;
pub(crate) use ringscrape_server as server;

pub use compat::running::{MoreOptions, RunOptions, run, run_with};
pub use compat::*;

pub use control::trial::ConfigTrial;
pub use options::RunError;
pub use ringscrape_gossip::{ClusterOptions, GOSSIP_PORT, GossipError};
pub use ringscrape_shard::executor::Io;
pub use ringscrape_shard::log::SyncPolicy;
pub use server::{Mount, check_web_config};
pub use storage::{Storage, StorageError};

/// What only the `ringscrape` program uses.
#[doc(hidden)]
pub mod internal {
    pub use crate::compat::command_lines::{Options, Tuning, run, run_tuned, send_log};
    pub use crate::discovery_kinds::register_kinds;
    pub use crate::options::EngineOptions;
    pub use crate::run::{run_engine, set_memory_limit};
    pub use crate::send_wal::send_wal;
    pub use crate::storage::own_folder;
    pub use ringscrape_metrics::registry;
}
