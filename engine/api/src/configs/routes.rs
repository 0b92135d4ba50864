//! Maps the paths and methods of the configuration API to their handlers.

use super::{cluster_status, instances, reads, writes};
use crate::Context;
use axum::Router;
use axum::routing::get;

pub(crate) fn routes() -> Router<Context> {
    let instances = || get(instances::instances);
    let targets = || get(instances::targets);
    Router::new()
        .route("/api/v1/cluster/configs", get(cluster_status::status))
        .route(
            "/agent/api/v1/configs",
            get(reads::list).post(writes::batch),
        )
        .route("/agent/api/v1/configs/{name}", get(reads::get_config))
        .route("/agent/api/v1/configs/{name}/status", get(reads::status))
        .route(
            "/agent/api/v1/config/{name}",
            axum::routing::put(writes::put)
                .post(writes::put)
                .delete(writes::delete),
        )
        .route("/agent/api/v1/metrics/instances", instances())
        .route("/agent/api/v1/instances", instances())
        .route("/agent/api/v1/metrics/targets", targets())
        .route("/agent/api/v1/targets", targets())
        .route("/agent/api/v1/logs/instances", get(instances::empty_list))
        .route("/agent/api/v1/logs/targets", get(instances::empty_list))
}
