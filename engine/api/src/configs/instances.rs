//! Serves Grafana Agent's lists of running instances (stored configurations) and their targets.
//!
//! Both cover this node only. Source: the agent's docs/sources/static/api, "List current running
//! instances of metrics subsystem" and "List current scrape targets of metrics subsystem".

use super::reads::{self, ask};
use super::responses::{self, ErrorResponse};
use crate::work::RESPONSE_POOL;
use crate::{Context, ControlRequest, TargetStatus, json};
use axum::extract::State;
use axum::http::request::Parts;
use axum::response::Response;
use ringscrape_service::status::NodeConfig;
use serde_json::{Value, json};
use std::collections::HashMap;

/// The configurations that this node has accepted, by name.
async fn running_configs(context: &Context) -> Result<Vec<(String, NodeConfig)>, ErrorResponse> {
    let request = |reply| ControlRequest::Configs { names: None, reply };
    let configs = ask(context, request).await?.configs.into_iter();
    let running_configs = configs.filter(|(_, config)| config.refusals.is_empty());
    Ok(running_configs.collect())
}

pub(super) async fn instances(
    context: State<Context>,
    parts: Parts,
) -> Result<Response, ErrorResponse> {
    reads::authorize_read(&context, &parts).await?;
    let (cluster, _) = ask(&context, ControlRequest::Cluster).await?;
    let mut configs = running_configs(&context).await?;
    // Every node of a cluster has all configurations, but may own no target of one.
    configs.retain(|(_, config)| !cluster.enabled || config.targets > 0);
    let names = configs.into_iter().map(|(name, _)| name);
    Ok(responses::data(&names.collect::<Vec<_>>()))
}

pub(super) async fn targets(
    context: State<Context>,
    parts: Parts,
) -> Result<Response, ErrorResponse> {
    reads::authorize_read(&context, &parts).await?;
    let mut instances = HashMap::new();
    for (name, NodeConfig { jobs, .. }) in running_configs(&context).await? {
        instances.extend(jobs.into_iter().map(|job| (job, name.clone())));
    }
    let all = |reply| ControlRequest::Targets {
        job: None,
        with_active: true,
        reply,
    };
    let view = ask(&context, all).await?;
    let listed = RESPONSE_POOL.run(move || {
        let of = |status: &TargetStatus| instances.get(status.job()).map_or("", String::as_str);
        let mut list = view.statuses;
        list.sort_by(|a, b| (of(a), a.job()).cmp(&(of(b), b.job())));
        let list: Vec<Value> = list
            .iter()
            .map(|status| target(status, of(status)))
            .collect();
        responses::data(&list)
    });
    listed
        .await
        .map_err(|error| responses::internal(error.to_string()))
}

/// Responds with an empty list, as Grafana Agent's API for logs does when its configuration has no
/// `logs` block.
pub(super) async fn empty_list(
    context: State<Context>,
    parts: Parts,
) -> Result<Response, ErrorResponse> {
    reads::authorize_read(&context, &parts).await?;
    Ok(responses::data(&Value::Array(Vec::new())))
}

fn target(status: &TargetStatus, instance: &str) -> Value {
    let target = &status.target;
    json!({
        "instance": instance,
        "target_group": status.job(),
        "endpoint": target.scrape_url,
        "state": json::health_word(status.health),
        "labels": json::labels_object(target.labels.iter()),
        "discovered_labels": json::labels_object(target.discovered_labels().iter()),
        "last_scrape": json::timestamp(status.last_scrape_ms),
        "scrape_duration_ms": (status.last_duration_s * 1e3) as i64,
        "scrape_error": status.last_error,
    })
}
