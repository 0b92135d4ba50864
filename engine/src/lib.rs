//! Takes a Prometheus configuration, scrapes its targets and sends the samples by remote write.

pub mod discovery;

mod compat;
mod control;
mod follow;
mod options;
mod resolve;
mod run;
mod storage;
mod unclustered;

pub mod import;

pub(crate) use ringscrape_gossip as gossip;
pub(crate) use ringscrape_runtime::task;
pub(crate) use ringscrape_server as server;

pub use compat::*;
pub use ringscrape_client as client;

pub use control::trial::ConfigTrial;
pub use options::{MoreOptions, RunError, RunOptions};
pub use ringscrape_gossip::{ClusterOptions, GOSSIP_PORT, GossipError};
pub use ringscrape_shard::executor::Io;
pub use ringscrape_shard::log::SyncPolicy;
pub use run::{run, run_with};
pub use server::{Mount, check_web_config};
pub use storage::{Storage, StorageError};
