//! The cluster API: reports members, target ownership and moves of targets between nodes.
//!
//! `view` defines the JSON types, which the command-line tool also reads. `targets` and `fleet` are
//! the snapshots of targets and their owners that the control loop provides. `ownership`, `pages`
//! and `status` are pure functions from these to the JSON types.

mod commands;
mod find;
#[doc(hidden)]
pub mod fitness;
mod fleet;
#[doc(hidden)]
pub mod incidents;
pub(crate) mod last_scrapes;
pub mod moves;
mod ownership;
pub(crate) mod pages;
pub mod peers;
mod ring;
mod routes;
pub mod status;
pub(crate) mod stream_limit;
mod targets;
#[cfg(test)]
pub(crate) mod tests;
mod view;

pub(crate) use find::{Selector, TargetQuery, labels_contain, target_contains};
pub use fleet::{Fleet, refused_targets};
pub(crate) use ownership::{owners, what_if};
pub(crate) use routes::routes;
pub(crate) use targets::{by_url, first_sorted};
pub use view::*;
#[doc(hidden)]
pub use {fleet::refused_among, targets::FleetTargets};
