//! Maps request paths and methods to handlers. To add a route, write a handler and add one line to
//! [`router_with`], and describe it in `openapi.yaml`.

use super::admission::{Admission, admit};
use super::gate::gate;
use super::{Context, ControlRequest, Permissions, StateFilter, ask, cluster, configs, json};
use crate::envelope::{large_success, run_blocking};
use crate::inspect::{self, Inspector};
use crate::{discovered, metadata, push, status, web};
use axum::Router;
use axum::extract::{Query as UrlQuery, Request, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{any, get};
use ringscrape_server::Sites;
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::mpsc;

/// Builds the API's router. `queries` is the channel to the control loop.
pub fn router_with(
    queries: mpsc::Sender<ControlRequest>,
    options: Permissions,
    configs: Arc<configs::Shared>,
    sites: Arc<Sites>,
    inspector: Inspector,
) -> Router {
    let context = Context {
        queries,
        options,
        configs,
        sites,
        inspector,
    };
    monitoring_routes()
        // vmagent's names for the probes.
        .route("/health", get(healthy))
        .route("/ready", get(ready))
        .route("/-/reload", any(reload))
        .route("/-/quit", any(quit))
        .route("/api/v1/discovery", get(crate::discovery::sources))
        .route("/api/v1/targets", get(targets))
        .route("/api/v1/targets/metadata", get(metadata::by_target))
        .route("/api/v1/metadata", get(metadata::by_metric))
        .route("/api/v1/scrape_pools", get(discovered::scrape_pools))
        .route("/api/v1/discovery/jobs", get(discovered::jobs))
        .route("/api/v1/discovery/targets", get(discovered::targets))
        .route("/api/v1/cluster/targets", get(crate::target_list::list))
        .route("/api/v1/cluster/owner", get(discovered::owner))
        .route("/api/v1/status/buildinfo", get(status::build_info))
        .route("/api/v1/status/config", get(status::config))
        .route("/api/v1/status/flags", get(status::flags))
        .route("/api/v1/status/runtimeinfo", get(status::runtime_info))
        .route("/api/v1/pushes", get(push::show))
        .route("/api/v1/write", any(push::write))
        // vmagent's other paths for remote write.
        .route("/api/v1/push", any(push::write))
        .route("/prometheus/api/v1/write", any(push::write))
        .route("/prometheus/api/v1/push", any(push::write))
        .route("/version", get(version))
        .merge(cluster::routes())
        .merge(configs::routes())
        .merge(inspect::routes())
        .merge(crate::prometheus::routes())
        .merge(web::routes())
        // Turns are taken after the password check, so that strangers get none.
        .layer(middleware::from_fn_with_state(Admission::new(), admit))
        .layer(middleware::from_fn(refuse_foreign_origin))
        .layer(middleware::from_fn_with_state(context.clone(), gate))
        .with_state(context)
}

/// The router for `--web.monitoring-address`, which asks for no password.
pub fn monitoring_router(
    queries: mpsc::Sender<ControlRequest>,
    sites: Arc<Sites>,
    inspector: Inspector,
) -> Router {
    let context = Context {
        queries,
        options: Permissions::default(),
        configs: Arc::default(),
        sites,
        inspector,
    };
    monitoring_routes()
        .route_layer(middleware::from_fn_with_state(Admission::new(), admit))
        .with_state(context)
}

fn monitoring_routes() -> Router<Context> {
    Router::new()
        .route("/metrics", get(metrics))
        .route("/-/healthy", get(healthy))
        .route("/-/ready", get(ready))
}

async fn version() -> impl IntoResponse {
    axum::Json(serde_json::json!({ "version": env!("CARGO_PKG_VERSION") }))
}

/// Guards against CSRF: refuses state-changing requests that come from another site's page.
async fn refuse_foreign_origin(request: Request, next: Next) -> Response {
    let changes = !matches!(request.method().as_str(), "GET" | "HEAD" | "OPTIONS");
    if changes && is_foreign(request.headers()) {
        let text = "requests from another site's page are refused\n";
        return (StatusCode::FORBIDDEN, text).into_response();
    }
    next.run(request).await
}

fn is_foreign(headers: &HeaderMap) -> bool {
    let Some(origin) = headers.get(header::ORIGIN) else {
        return false;
    };
    let host = headers
        .get(header::HOST)
        .and_then(|host| host.to_str().ok())
        .unwrap_or("");
    let authority = origin
        .to_str()
        .ok()
        .and_then(|origin| origin.split_once("://"));
    authority.is_none_or(|(_, authority)| authority != host)
}

async fn metrics(State(context): State<Context>) -> Result<impl IntoResponse, Response> {
    let text = ask(&context, ControlRequest::Metrics).await?;
    let content_type = "text/plain; version=0.0.4; charset=utf-8";
    Ok(([(header::CONTENT_TYPE, content_type)], text))
}

async fn healthy(State(context): State<Context>) -> impl IntoResponse {
    context
        .inspector
        .liveness
        .check()
        .map(|()| "ringscrape is healthy.\n")
}

async fn ready(State(context): State<Context>) -> Result<Response, Response> {
    use crate::Readiness::{Isolated, Ready, Starting};
    context
        .inspector
        .liveness
        .check()
        .map_err(IntoResponse::into_response)?;
    // An isolated node still responds 200, so that a load balancer keeps routing to the surviving
    // nodes, for example an operator's request to declare the silent nodes dead.
    let isolated = "ringscrape is ready, but most of its cluster does not respond: targets may be \
                    unscraped; see `ringscrape cluster status`.\n";
    Ok(match ask(&context, ControlRequest::Ready).await? {
        Ready => "ringscrape is ready.\n".into_response(),
        Isolated => isolated.into_response(),
        Starting => (StatusCode::SERVICE_UNAVAILABLE, "ringscrape is starting\n").into_response(),
    })
}

/// The error response if a request to reload or quit is not allowed. The response suggests sending
/// the Unix signal `signal` instead.
fn refusal(context: &Context, request: &Request, action: &str, signal: &str) -> Option<Response> {
    if !matches!(request.method().as_str(), "POST" | "PUT") {
        return Some((StatusCode::METHOD_NOT_ALLOWED, "use POST or PUT\n").into_response());
    }
    let text =
        format!("{action} over HTTP is off: start with --web.enable-lifecycle, or send {signal}\n");
    (!context.options.lifecycle).then(|| (StatusCode::FORBIDDEN, text).into_response())
}

async fn quit(context: State<Context>, request: Request) -> Response {
    refusal(&context, &request, "stopping", "SIGTERM").unwrap_or_else(|| {
        // Raise the signal in a separate task, which runs after the response has been written.
        ringscrape_runtime::task::spawn(async {
            // The control loop handles this signal, and raising a valid one cannot fail.
            let _ = nix::sys::signal::raise(nix::sys::signal::SIGTERM);
        });
        "ringscrape is stopping.\n".into_response()
    })
}

async fn reload(context: State<Context>, request: Request) -> Result<Response, Response> {
    let is_open =
        context.options.reloads && matches!(request.method().as_str(), "GET" | "POST" | "PUT");
    if !is_open && let Some(refusal) = refusal(&context, &request, "reloading", "SIGHUP") {
        return Ok(refusal);
    }
    Ok(match ask(&context, ControlRequest::Reload).await? {
        Ok(()) => StatusCode::OK.into_response(),
        Err(reason) => {
            let text = format!("failed to reload config: {reason}\n");
            (StatusCode::INTERNAL_SERVER_ERROR, text).into_response()
        }
    })
}

async fn targets(
    State(context): State<Context>,
    UrlQuery(parameters): UrlQuery<HashMap<String, String>>,
) -> Result<Response, Response> {
    let filter = parameters
        .get("state")
        .map_or(StateFilter::Any, |text| StateFilter::parse(text));
    let pool = parameters.get("scrapePool").cloned();
    let pool = pool.filter(|pool| !pool.is_empty());
    let selected = |reply| ControlRequest::Targets {
        job: pool.clone(),
        with_active: filter.has_active(),
        reply,
    };
    let view = ask(&context, selected).await?;
    run_blocking(move || {
        let data = json::targets(&view.statuses, &view.jobs, filter, pool.as_deref());
        large_success(&data)
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::http::HeaderValue;

    #[test]
    fn only_pages_of_this_host_may_post() {
        let headers = |origin: Option<&'static str>| {
            let mut headers = HeaderMap::new();
            headers.insert(header::HOST, HeaderValue::from_static("127.0.0.1:9090"));
            if let Some(origin) = origin {
                headers.insert(header::ORIGIN, HeaderValue::from_static(origin));
            }
            headers
        };
        assert!(!is_foreign(&headers(None)));
        assert!(!is_foreign(&headers(Some("http://127.0.0.1:9090"))));
        assert!(is_foreign(&headers(Some("http://evil.example"))));
        assert!(is_foreign(&headers(Some("null"))));
    }
}
