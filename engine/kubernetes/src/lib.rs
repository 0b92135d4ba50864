//! Kubernetes discovery: finds targets for `kubernetes_sd_configs` and jobs for
//! `kubernetes_monitors`.
//!
//! `api` lists and watches, `objects` keeps compact records and builds labels from them on demand,
//! `roles` publishes the targets of one entry, and `monitors` turns the Prometheus Operator's
//! objects into jobs. All of it runs on the thread `discovery`.

#![forbid(unsafe_code)]

mod api;
mod keys;
mod monitors;
mod objects;
mod roles;
mod scope;
mod selector;

pub use monitors::MonitorJobs;
#[doc(hidden)]
pub use monitors::read_monitors_once;

use ringscrape_discovery::monitors::{MONITOR_PROBLEM_METRIC, MONITORS_METRIC};
use ringscrape_discovery::prelude::Kind;

/// The discovery mechanisms that this crate provides, to be registered at start-up.
pub static KINDS: &[&Kind] = &[
    &Kind {
        schema: keys::SCHEMA,
        metrics: &[&api::reflector::EVENTS, &api::reflector::FAILURES],
        run: |source| Box::pin(roles::run(source)),
    },
    &Kind {
        schema: monitors::keys::SCHEMA,
        metrics: &[&MONITORS_METRIC, &MONITOR_PROBLEM_METRIC],
        run: |source| Box::pin(monitors::run(source)),
    },
];
