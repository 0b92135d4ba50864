//! Serves what only a target's owner knows: its last scrapes, its series, their number across the
//! cluster, and the graphs of the last hour.
//!
//! A handler sends an `InspectRequest` to one node or to all (module `fan_out`). On each node, the
//! [`Inspector`] serves it from the shards, without the control loop. To add a request, add a
//! variant to `InspectRequest` and an arm to `Inspector::dispatch`.

mod aggregated;
mod cardinality;
mod explain_routes;
mod fan_out;
mod history;
mod inspector;
mod reply;
mod rule;
mod rule_row;
mod series_owner;
pub(crate) mod sizes;
mod target;

pub use inspector::Inspector;

use crate::Context;
use axum::Router;
use axum::routing::{get, post};

pub(crate) fn routes() -> Router<Context> {
    Router::new()
        .route("/api/v1/cardinality", get(cardinality::count))
        .route("/api/v1/cardinality/aggregated", get(aggregated::rules))
        .route("/api/v1/cardinality/refused", get(explain_routes::refused))
        .route("/api/v1/explain/rules", get(explain_routes::rules))
        .route(
            "/api/v1/explain/series",
            get(explain_routes::series).post(explain_routes::try_series),
        )
        .route("/api/v1/explain/targets", post(explain_routes::try_targets))
        .route("/api/v1/history", get(fan_out::history))
        .route("/api/v1/routing", get(fan_out::routing))
        .route("/api/v1/target", get(target::show))
        .route("/api/v1/target/series", get(target::series))
        .route("/api/v1/target/error-body", post(target::error_body))
        .route("/api/v1/target/fetch", post(target::fetch))
}
