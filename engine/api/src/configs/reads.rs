//! `GET` handlers of the configuration API: lists, status, and single configurations without
//! secrets.

use super::Role;
use super::access::Caller;
use super::conditions::{Preconditions, tag};
use super::lists::{self, ListQuery};
use super::responses::ErrorResponse;
use super::status::Status;
use super::view::ListView;
use super::{Service, names, responses, scrub};
use crate::{Context, ControlRequest};
use axum::extract::{Query as UrlQuery, State};
use axum::http::request::Parts;
use axum::http::{HeaderMap, HeaderValue, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use ringscrape_store::{Configs, StoreError};
use serde_json::json;
use std::collections::HashMap;
use std::sync::Arc;
use tokio::sync::oneshot;

/// The path prefix before a configuration's name in read requests.
pub(super) const READ_PATH_PREFIX: &str = "/agent/api/v1/configs/";

/// Queries the control loop. A failure is wrapped in Grafana Agent's JSON envelope, which clients
/// expect.
pub(super) async fn ask<T>(
    context: &Context,
    query: impl FnOnce(oneshot::Sender<T>) -> ControlRequest,
) -> Result<T, ErrorResponse> {
    let response = crate::query(&context.queries, query).await;
    response.ok_or_else(responses::stopping)
}

/// Checks that the caller has `role`, and returns the service and the caller; `None` if the service
/// is off.
pub(super) async fn authorize(
    context: &Context,
    parts: &Parts,
    role: Role,
) -> Result<Option<(Service, Caller)>, ErrorResponse> {
    let Some(service) = ask(context, ControlRequest::Service).await? else {
        return Ok(None);
    };
    match service.access.allow(parts, role, context.options.lifecycle) {
        Ok(caller) => Ok(Some((service, caller))),
        Err(denied) => Err(responses::denied(&denied)),
    }
}

/// The parameters of a request.
pub(super) fn parameters(uri: &Uri) -> Result<HashMap<String, String>, ErrorResponse> {
    match UrlQuery::try_from_uri(uri) {
        Ok(UrlQuery(parameters)) => Ok(parameters),
        Err(error) => Err(responses::bad_request(error.to_string())),
    }
}

/// Decodes the configuration name that follows the path prefix `before`.
pub(super) fn name_of(uri: &Uri, before: &str) -> Result<String, ErrorResponse> {
    let segment = uri.path().strip_prefix(before).unwrap_or_default();
    names::decode(segment).map_err(responses::bad_request)
}

pub(super) fn tags(headers: &HeaderMap) -> Result<Preconditions, ErrorResponse> {
    let field = |name| headers.get(name).map(HeaderValue::as_bytes);
    Preconditions::parse(field(header::IF_MATCH), field(header::IF_NONE_MATCH))
        .map_err(responses::bad_request)
}

/// Checks that the caller may read, and returns the scraping service; `None` if the service is off.
pub(super) async fn authorize_read(
    context: &Context,
    parts: &Parts,
) -> Result<Option<Service>, ErrorResponse> {
    let allowed = authorize(context, parts, Role::Read).await?;
    Ok(allowed.map(|(service, _)| service))
}

/// The cached configurations. Fails while the store is disconnected, unless `allows_stale` is set.
fn cached_configs(
    service: &Service,
    allows_stale: bool,
    operation: &str,
) -> Result<Arc<Configs>, ErrorResponse> {
    let state = service.store.state.borrow();
    if state.is_connected || allows_stale {
        return Ok(state.configs.clone());
    }
    let error = StoreError::NotConnected(state.last_error.clone());
    Err(responses::store_error(service, operation, &error))
}

/// The store's error while it is disconnected.
fn connection_error(service: &Service) -> Option<String> {
    let state = service.store.state.borrow();
    (!state.is_connected).then(|| state.last_error.clone())
}

pub(super) fn with_etag(mut response: Response, revision: u64) -> Response {
    if let Ok(value) = HeaderValue::try_from(tag(revision)) {
        response.headers_mut().insert(header::ETAG, value);
    }
    response
}

fn not_modified(revision: u64) -> Response {
    with_etag(StatusCode::NOT_MODIFIED.into_response(), revision)
}

pub(super) async fn list(context: State<Context>, parts: Parts) -> Result<Response, ErrorResponse> {
    let service = authorize_read(&context, &parts).await?;
    let service = service.ok_or_else(responses::service_disabled)?;
    let parameters = parameters(&parts.uri)?;
    let page = ListQuery::parse(&parameters).map_err(responses::bad_request)?;
    let allows_stale = lists::flag(&parameters, "stale").map_err(responses::bad_request)?;
    if page.as_ref().is_some_and(|page| page.has_contents) && !is_readable(&context, &service) {
        return Err(responses::read_api_disabled());
    }
    let configs = cached_configs(&service, allows_stale, "failed to list configs")?;
    let has_status = page.as_ref().is_some_and(|page| page.has_status);
    // The status of a configuration can change without a new revision, so a request that asks for
    // it never gets 304 Not Modified.
    if !has_status && tags(&parts.headers)?.is_cached_by_client(configs.revision) {
        return Ok(not_modified(configs.revision));
    }
    let revision = configs.revision;
    let view = match page {
        None => lists::all_names(&configs),
        Some(page) => {
            let mut view = run_blocking(move || lists::page(&configs, &page)).await?;
            view.store_error = connection_error(&service);
            if has_status {
                let found = statuses(&context, view.configs.clone()).await?;
                return run_blocking(move || responses::data(&with_status(&view, &found))).await;
            }
            view
        }
    };
    let response = run_blocking(move || responses::data(&view)).await?;
    Ok(with_etag(response, revision))
}

/// The status of the named configurations in the whole cluster.
async fn statuses(context: &Context, names: Vec<String>) -> Result<Vec<Status>, ErrorResponse> {
    let found = super::status::collect(context, Some(names)).await;
    found.ok_or_else(responses::stopping)
}

fn with_status(view: &ListView, found: &[Status]) -> serde_json::Value {
    let by_name: HashMap<_, _> = found
        .iter()
        .map(|status| (&*status.scraping.name, status))
        .collect();
    let mut view = json!(view);
    for item in view["items"].as_array_mut().into_iter().flatten() {
        if let Some(status) = item["name"].as_str().and_then(|name| by_name.get(name)) {
            item["status"] = json!(status);
        }
    }
    view
}

/// The status of one configuration, even if it was deleted but a node still has it.
pub(super) async fn status(
    context: State<Context>,
    parts: Parts,
) -> Result<Response, ErrorResponse> {
    authorize_read(&context, &parts)
        .await?
        .ok_or_else(responses::service_disabled)?;
    let path = parts.uri.path();
    let segment = path.strip_prefix(READ_PATH_PREFIX).unwrap_or_default();
    let segment = segment.strip_suffix("/status").unwrap_or(segment);
    let name = names::decode(segment).map_err(responses::bad_request)?;
    match statuses(&context, vec![name.clone()]).await?.pop() {
        Some(status) => Ok(responses::data(&status)),
        None => Err(responses::not_found(&name)),
    }
}

/// Runs `work` on another thread, for as long as the caller waits.
pub(super) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, ErrorResponse> {
    let result = crate::work::CONFIG_POOL.run(work).await;
    result.map_err(|error| responses::internal(error.to_string()))
}

fn is_readable(context: &Context, service: &Service) -> bool {
    context.options.reads_configs || service.is_readable
}

pub(super) async fn get_config(
    context: State<Context>,
    parts: Parts,
) -> Result<Response, ErrorResponse> {
    let Some(service) = authorize_read(&context, &parts).await? else {
        return Err(match context.options.reads_configs {
            true => responses::service_disabled(),
            false => responses::read_api_disabled(),
        });
    };
    if !is_readable(&context, &service) {
        return Err(responses::read_api_disabled());
    }
    let name = name_of(&parts.uri, READ_PATH_PREFIX)?;
    let parameters = parameters(&parts.uri)?;
    let allows_stale = lists::flag(&parameters, "stale").map_err(responses::bad_request)?;
    let operation = format!("failed to get config {name}");
    let configs = cached_configs(&service, allows_stale, &operation)?;
    let Some(config) = configs.by_name.get(name.as_str()).cloned() else {
        return Err(responses::not_found(&name));
    };
    if tags(&parts.headers)?.is_cached_by_client(config.revision) {
        return Ok(not_modified(config.revision));
    }
    let revision = config.revision;
    let value = run_blocking(move || scrub::scrubbed(&config.name, &config.text)).await?;
    let invalid = |why| responses::internal(format!("failed to unmarshal config {name}: {why}"));
    let data = json!({ "value": value.map_err(invalid)? });
    Ok(with_etag(responses::data(&data), revision))
}
