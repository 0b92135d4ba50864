//! Serves what only a target's owner knows: its last scrapes, its series, their number across the
//! cluster, and the graphs of the last hour.
//!
//! A handler sends an `Ask` to one node or to all (`asking`). There the [`Inspector`] answers it
//! from the shards, without the control loop. To add a question, add a variant to `Ask` and an arm
//! to `Inspector::find`.

mod aggregated;
mod asking;
mod cardinality;
mod history;
mod inspector;
mod reply;
mod rule;
mod rule_row;
mod series_owner;
pub(crate) mod sizes;
mod target;
mod why;

pub use inspector::Inspector;

use crate::Context;
use axum::Router;
use axum::routing::{get, post};

pub(crate) fn routes() -> Router<Context> {
    Router::new()
        .route("/api/v1/cardinality", get(cardinality::count))
        .route("/api/v1/cardinality/aggregated", get(aggregated::rules))
        .route("/api/v1/cardinality/refused", get(why::refused))
        .route("/api/v1/explain/rules", get(why::rules))
        .route(
            "/api/v1/explain/series",
            get(why::series).post(why::try_series),
        )
        .route("/api/v1/explain/targets", post(why::try_targets))
        .route("/api/v1/history", get(asking::history))
        .route("/api/v1/routing", get(asking::routing))
        .route("/api/v1/target", get(target::show))
        .route("/api/v1/target/series", get(target::series))
        .route("/api/v1/target/error-body", post(target::error_body))
        .route("/api/v1/target/fetch", post(target::fetch))
}
