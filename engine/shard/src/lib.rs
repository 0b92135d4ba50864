//! Runs a shard, one core's share of the targets: schedules and fetches their scrapes, logs the
//! samples and turns the WAL into remote write requests.
//!
//! A sample goes through the modules `targets`, `scraping`, `log` and `delivery`, which `shard`
//! connects. `engine/README.md` has a table of all modules.

mod cgroup;
mod compat;
mod delivery;
pub mod executor;
mod inbox;
mod inspection;
mod interface;
pub mod log;
pub mod memory;
mod receiver;
mod scraping;
mod shard;
mod shared;
mod targets;
mod thread;

pub use compat::{ShardThread, access, figures, mailbox};
pub use interface::options::{OldShardLog, ShardOptions};
pub use interface::{intervals, latency, status};
pub use ringscrape_runtime::clock;
pub use scraping::failure_log;
pub use targets::schedule;

/// What the engine's other crates use. None of it is promised to other programs.
#[doc(hidden)]
pub mod internal {
    pub use crate::cgroup::Cgroups;
    pub use crate::delivery::{
        Delivery, OldWalJob, OldWalJobResult, Orphans, SharedDelivery, aggregating, routing,
    };
    pub use crate::executor::probe::uring_refused_for;
    pub use crate::inbox::*;
    pub use crate::inspection::{requests, trial_scrape};
    pub use crate::interface::*;
    pub use crate::log::folder::{StorageFolder, is_same_file, restore_from_handle};
    pub use crate::log::newer::{NEWER_FOLDER, keep_newer};
    pub use crate::memory::budget::{Budget, Limit, REMEDY, Source};
    pub use crate::memory::heap::quick_heap_bytes;
    pub use crate::receiver::{PushReceiver, PushStats};
    pub use crate::scraping::access::AccessLoader;
    pub use crate::scraping::series_limits;
    pub use crate::shared::Shared;
    pub use crate::targets::cardinality;
    pub use crate::thread::ShardHandle;
    pub use ringscrape_dns::hosts::lookup_sockets_max;
}
