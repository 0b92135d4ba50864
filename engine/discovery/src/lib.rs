//! Service discovery: finds the target groups of each job and sends an update when they change.
//!
//! Each distinct `*_sd_configs` entry is a *source*: a task that keeps its latest groups in a
//! shared `SourceCell`. Each job has a task that merges the groups of its sources and sends them as
//! updates. Updates do not queue up: a slow receiver just gets fewer. A *kind* is a discovery
//! mechanism. The kinds `file` and `http` are built in and run on the caller's runtime. All others
//! are [registered](register) and run on the thread `discovery`.

#![forbid(unsafe_code)]

mod api;
mod cell;
mod error;
mod file;
mod http;
mod job;
mod json;
mod kind;
mod labels;
mod manager;
pub mod metrics;
#[doc(hidden)]
pub mod monitors;
mod once;
mod schedule;
mod source;
mod status;
mod sync;
#[cfg(test)]
mod tests;
mod watch;

pub use cell::{SourceStatus, State};
pub use job::JobUpdate;
#[doc(hidden)]
pub use job::has_same_sources;
#[doc(hidden)]
pub use kind::all_metrics;
pub use kind::{reference, register};
pub use manager::Discovery;
pub use metrics::Counters;
pub use once::{check_files, find_all_once, find_once};
pub use ringscrape_target::TargetGroup;
pub use status::Status;

/// The imports needed to implement a kind of discovery.
pub mod prelude {
    pub use crate::api::{Answer, Api, Next, PAGES_MAX, concurrently};
    pub use crate::error::{Error, Result};
    pub use crate::json::Json;
    pub use crate::kind::Kind;
    pub use crate::labels::{Target, group, host_port, sanitize};
    pub use crate::metrics::Metric;
    pub use crate::schedule::Backoff;
    pub use crate::source::Source;
    pub use crate::sync::{AbortOnDrop, lock};
    pub use futures_util::future::BoxFuture;
    pub use ringscrape_client::{Client, Request, Response, escape};
    pub use ringscrape_config::sd::{
        Check, FILTERS, Http, Key, REQUIRED, Schema, Settings, Type, key, port, refresh_interval,
    };
    pub use ringscrape_model::http_client::{HttpClientConfig, Secret};
    pub use ringscrape_model::labels::Labels;
    pub use ringscrape_target::TargetGroup;
    pub use serde_json::{Value, json};
    pub use std::sync::Arc;
    pub use std::time::Duration;
}
