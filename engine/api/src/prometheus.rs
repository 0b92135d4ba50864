//! Serves the smaller routes of Prometheus' API, and says why an agent cannot serve the others.
//!
//! Source: Prometheus' web/api/v1/api.go.

use crate::configs::{may_read_texts, without_secrets, yaml_text};
use crate::envelope::{bad_data, failure, run_blocking, run_search, success};
use crate::json::labels_object;
use crate::parameters::{Parameters, parameter};
use crate::{Context, ControlRequest, DiscoveredJob, ask};
use axum::Router;
use axum::extract::State;
use axum::http::request::Parts;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::{any, get};
use ringscrape_config::yaml::{self, Node};
use ringscrape_config::{parse_with_references, sd};
use ringscrape_model::labels::{Labels, LabelsBuilder};
use ringscrape_model::relabel::{Rules, Verdict};
use serde_json::{Value, json};
use std::collections::BTreeMap;

/// The routes below `/api/v1/` that need stored samples or rules.
const SERVER_ONLY_ROUTES: &str = "query query_range query_exemplars format_query parse_query labels \
    label/{name}/values series search/{what} read alerts alertmanagers rules status/tsdb \
    status/tsdb/blocks admin/tsdb/{action}";
/// The routes at which Prometheus or vmagent accept pushed samples in protocols other than remote
/// write.
const UNSUPPORTED_PUSH_ROUTES: &str = "otlp/v1/metrics import import/{*format}";
/// The routes that serve only Prometheus' own web UI.
const PROMETHEUS_UI_ROUTES: &str = "notifications notifications/live status/self_metrics";
/// The most bytes of labels in the steps of one target.
const STEPS_BYTES_MAX: usize = 4 << 20;

pub(crate) fn routes() -> Router<Context> {
    let mut router = Router::new()
        .route("/api/v1/features", get(features))
        .route("/api/v1/openapi.yaml", get(openapi))
        .route("/api/v1/scrape_pools/config", get(job_config))
        .route("/api/v1/status/walreplay", get(wal_replay))
        .route("/api/v1/targets/relabel_steps", get(relabel_steps))
        .route("/federate", any(reject_query));
    for (paths, refusal) in [
        (SERVER_ONLY_ROUTES, any(reject_query)),
        (UNSUPPORTED_PUSH_ROUTES, any(reject_push)),
        (PROMETHEUS_UI_ROUTES, any(reject_ui_route)),
    ] {
        for path in paths.split(' ') {
            router = router.route(&format!("/api/v1/{path}"), refusal.clone());
        }
    }
    router
}

async fn reject_query() -> Response {
    let text = "unavailable with Prometheus Agent, and with ringscrape: an agent keeps no samples \
                and evaluates no rules; ask the receiver of `remote_write`";
    failure(StatusCode::UNPROCESSABLE_ENTITY, "execution", text)
}

async fn reject_push() -> Response {
    let text = "ringscrape takes no pushed samples here, but only by remote write at /api/v1/write";
    failure(StatusCode::NOT_FOUND, "not_found", text)
}

async fn reject_ui_route() -> Response {
    let text = "ringscrape does not serve this: see /api/v1/status/runtimeinfo and /metrics";
    failure(StatusCode::NOT_FOUND, "not_found", text)
}

async fn openapi() -> impl IntoResponse {
    let content_type = [(header::CONTENT_TYPE, "application/yaml; charset=utf-8")];
    (content_type, include_str!("../openapi.yaml"))
}

/// Reports the WAL replay as finished, because scraping never waits for a replay.
async fn wal_replay() -> Response {
    success(&json!({"min": 0, "max": 0, "current": 0}))
}

async fn features(context: State<Context>) -> Result<Response, Response> {
    let flags = ask(&context, ControlRequest::Status).await?.flags;
    let reloads = flags
        .get("config.auto-reload")
        .is_some_and(|on| on == "true");
    let kinds = sd::keys_of_job()
        .into_iter()
        .chain(["file", "http", "static"]);
    let kinds = Value::from_iter(kinds.map(|key| (key.trim_end_matches("_sd_configs"), true)));
    Ok(success(&json!({
        "api": {
            "admin": false,
            "lifecycle": context.options.lifecycle,
            "openapi_3.1": true,
            "otlp_write_receiver": false,
            "remote_write_receiver": false,
        },
        "prometheus": {"agent_mode": true, "server_mode": false, "auto_reload_config": reloads},
        "scrape": {"extra_scrape_metrics": true, "type_and_unit_labels": false},
        "service_discovery_providers": kinds,
    })))
}

async fn find_job(context: &Context, parameters: &Parameters) -> Result<DiscoveredJob, Response> {
    let name = parameter(parameters, "scrapePool");
    let name = name.ok_or_else(|| bad_data("name a job with the parameter scrapePool"))?;
    let mut jobs = ask(context, ControlRequest::Jobs).await?.into_iter();
    jobs.find(|job| job.config.job_name == name).ok_or_else(|| {
        bad_data(&format!(
            "there is no job {name:?}; /api/v1/scrape_pools lists them"
        ))
    })
}

/// Serves a job's configuration as written in its file, without secrets.
async fn job_config(context: State<Context>, parameters: Parameters) -> Result<Response, Response> {
    let job = find_job(&context, &parameters).await?;
    let files = ask(&context, ControlRequest::Status).await?.files;
    run_blocking(move || {
        let name = &job.config.job_name;
        let text = files.iter().find_map(|(_, text)| {
            let root = parse_with_references(&without_secrets(text.expose()).ok()?).ok()?;
            find_job_node(&root, name).map(yaml_text)
        });
        match text {
            Some(text) => success(&json!({"yaml": text})),
            None => bad_data(&format!(
                "no file spells out the job {name:?}: see its stored configuration, its \
                 Kubernetes object or /api/v1/status/config"
            )),
        }
    })
    .await
}

fn find_job_node<'a>(node: &'a Node, name: &str) -> Option<&'a Node> {
    match (&node.value, node.child("job_name").map(|node| &node.value)) {
        (_, Some(yaml::Value::Text(own))) => (own == name).then_some(node),
        (yaml::Value::List(items), _) => items.iter().find_map(|item| find_job_node(item, name)),
        _ => ["scrape_configs", "metrics", "prometheus", "configs"]
            .iter()
            .find_map(|key| find_job_node(node.child(key)?, name)),
    }
}

async fn relabel_steps(
    context: State<Context>,
    parameters: Parameters,
    parts: Parts,
) -> Result<Response, Response> {
    let job = find_job(&context, &parameters).await?;
    if job.stored_in.is_some() && !may_read_texts(&context, &parts).await {
        let text = "the rules of a stored configuration need --config.enable-read-api and a role";
        return Err(failure(StatusCode::FORBIDDEN, "forbidden", text));
    }
    let labels = parameter(&parameters, "labels").unwrap_or_default();
    let labels: BTreeMap<String, String> = serde_json::from_str(labels)
        .map_err(|error| bad_data(&format!("labels must be a JSON object of texts: {error}")))?;
    run_search(move || steps(&job.config.relabel_configs, &Labels::from_pairs(labels))).await
}

/// Responds with one step per rule. The step that drops the target, and all later ones, have no
/// labels.
fn steps(rules: &Rules, labels: &Labels) -> Response {
    let mut outputs = Vec::new();
    let mut bytes = 0;
    rules.apply_observed(
        &mut LabelsBuilder::from(labels),
        &mut |_, labels, verdict| {
            if verdict == Verdict::Keep && bytes <= STEPS_BYTES_MAX {
                let labels = labels.to_labels();
                bytes += labels.byte_len();
                outputs.push(labels);
            }
        },
    );
    if bytes > STEPS_BYTES_MAX {
        return bad_data("the steps are too large: give fewer labels");
    }
    let all = rules.configs().zip(rules.extensions()).enumerate();
    let steps = all.map(|(index, (rule, extension))| {
        let output = outputs.get(index);
        json!({
            "rule": {
                "source_labels": rule.source_labels.as_deref().unwrap_or_default(),
                "separator": rule.separator,
                "regex": rule.regex.as_deref().unwrap_or("(.*)"),
                "modulus": rule.modulus,
                "target_label": rule.target_label,
                "replacement": rule.replacement,
                "action": extension.action_name(rule),
            },
            "output": labels_object(output.into_iter().flat_map(Labels::iter)),
            "keep": output.is_some(),
        })
    });
    success(&json!({"steps": Value::from_iter(steps)}))
}
