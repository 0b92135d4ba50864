//! Write handlers of the configuration API: they validate a change, apply it to the store and audit
//! it.

use super::Role;
use super::access::Caller;
use super::changes::{self, Operation, RequestedChange};
use super::lists::flag;
use super::reads::{authorize, name_of, parameters, run_blocking, tags, with_etag};
use super::responses::ErrorResponse;
use super::view::{BatchRequest, BatchView, OutcomeView};
use super::{Service, audit, body, responses};
use crate::{Context, work};
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::Response;
use ringscrape_runtime::{clock, task};
use ringscrape_store::{Applied, Change, Condition, Configs, Outcome, StoreError, StoreHandle};
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The path prefix before a configuration's name in write requests.
const WRITE_PATH_PREFIX: &str = "/agent/api/v1/config/";
/// Maximum size of a batch request, in bytes.
const BATCH_BYTES_MAX: u64 = 64 << 20;
/// Maximum number of changes in a batch.
const BATCH_CHANGES_MAX: usize = 20_000;
/// How long a store may take for a change.
const STORE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a response waits for the change to appear in this node's cache.
const CACHE_UPDATE_TIMEOUT: Duration = Duration::from_secs(1);

/// Pauses before a change that lost a race is tried again.
const RETRY_PAUSES_MS: [u64; 6] = [0, 20, 40, 80, 160, 320];

/// An authorised request for a change.
struct WriteRequest {
    service: Service,
    caller: Caller,
    parts: Parts,
    parameters: HashMap<String, String>,
    is_dry_run: bool,
}

impl WriteRequest {
    async fn read(context: &Context, request: Request) -> Result<(Self, Body), ErrorResponse> {
        let (parts, body) = request.into_parts();
        let allowed = authorize(context, &parts, Role::Write).await?;
        let (service, caller) = allowed.ok_or_else(responses::service_disabled)?;
        let parameters = parameters(&parts.uri)?;
        let is_dry_run = flag(&parameters, "dry_run").map_err(responses::bad_request)?;
        let asked = Self {
            service,
            caller,
            parts,
            parameters,
            is_dry_run,
        };
        Ok((asked, body))
    }

    /// The request's precondition for a change of `name`.
    fn condition(&self, name: &str) -> Result<Condition, ErrorResponse> {
        let state = self.service.store.state.borrow();
        let current = state
            .configs
            .by_name
            .get(name)
            .map(|stored_config| stored_config.revision);
        tags(&self.parts.headers)?
            .for_change(current)
            .ok_or_else(|| {
                let text = changes::conflict_message(name, current);
                responses::error(StatusCode::PRECONDITION_FAILED, &text)
            })
    }
}

pub(super) async fn put(
    context: State<Context>,
    request: Request,
) -> Result<Response, ErrorResponse> {
    let (asked, body) = WriteRequest::read(&context, request).await?;
    let name = name_of(&asked.parts.uri, WRITE_PATH_PREFIX)?;
    let managed_by = asked.parameters.get("managed_by").cloned();
    if let Some(label) = &managed_by {
        changes::check_managed_by(label).map_err(responses::bad_request)?;
    }
    let text = body::text(&asked.parts, body, asked.service.config_bytes_max).await?;
    let requested = RequestedChange {
        condition: asked.condition(&name)?,
        name: name.into(),
        operation: Operation::Put {
            text: text.into(),
            managed_by,
        },
    };
    let is_dry_run = asked.is_dry_run;
    let view = change(&context, asked, vec![requested], WriteKind::Put).await?;
    if is_dry_run {
        return Ok(responses::data(&view));
    }
    let change = view.changes.first();
    let outcome = change.map(|change| change.outcome);
    let response = responses::success(match outcome {
        Some(OutcomeView::Created) => StatusCode::CREATED,
        _ => StatusCode::OK,
    });
    let revision = match outcome {
        Some(OutcomeView::Unchanged) => change.and_then(|change| change.revision_before),
        _ => Some(view.revision),
    };
    Ok(match revision {
        Some(revision) => with_etag(response, revision),
        None => response,
    })
}

pub(super) async fn delete(
    context: State<Context>,
    request: Request,
) -> Result<Response, ErrorResponse> {
    let (asked, _) = WriteRequest::read(&context, request).await?;
    let name = name_of(&asked.parts.uri, WRITE_PATH_PREFIX)?;
    let requested = RequestedChange {
        condition: asked.condition(&name)?,
        name: name.into(),
        operation: Operation::Delete,
    };
    let is_dry_run = asked.is_dry_run;
    let view = change(&context, asked, vec![requested], WriteKind::Delete).await?;
    Ok(match is_dry_run {
        true => responses::data(&view),
        false => responses::success(StatusCode::OK),
    })
}

pub(super) async fn batch(
    context: State<Context>,
    request: Request,
) -> Result<Response, ErrorResponse> {
    let (asked, body) = WriteRequest::read(&context, request).await?;
    let text = body::text(&asked.parts, body, BATCH_BYTES_MAX).await?;
    let requested = run_blocking(move || parse_batch(&text)).await??;
    let view = change(&context, asked, requested, WriteKind::Batch).await?;
    run_blocking(move || responses::data(&view)).await
}

/// Parses the JSON body of a batch request into changes.
fn parse_batch(text: &str) -> Result<Vec<RequestedChange>, ErrorResponse> {
    let bad = responses::bad_request;
    let batch: BatchRequest = serde_json::from_str(text)
        .map_err(|error| bad(format!("could not unmarshal the batch: {error}")))?;
    if batch.changes.len() > BATCH_CHANGES_MAX {
        return Err(bad(format!(
            "a batch may have at most {BATCH_CHANGES_MAX} changes"
        )));
    }
    if let Some(label) = &batch.managed_by {
        changes::check_managed_by(label).map_err(bad)?;
    }
    changes::from_batch(batch).map_err(|faults| responses::rejected_changes(&faults, true))
}

/// The kind of write request, which selects the wording of error messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum WriteKind {
    Put,
    Delete,
    Batch,
}

impl WriteKind {
    fn operation_name(self) -> &'static str {
        match self {
            Self::Put => "failed to put config",
            Self::Delete => "error deleting configuration",
            Self::Batch => "failed to apply the batch",
        }
    }
}

/// Checks the changes, and applies them unless it is a dry run. If the client disconnects, the
/// check is abandoned, but a change that was already sent to the store is completed.
async fn change(
    context: &Context,
    asked: WriteRequest,
    requested: Vec<RequestedChange>,
    kind: WriteKind,
) -> Result<BatchView, ErrorResponse> {
    let shared = &context.configs;
    let index = work::until_caller_leaves(shared.jobs.clone().lock_owned()).await;
    let mut index = index.map_err(|error| responses::internal(error.to_string()))?;
    let store_error =
        |error: &StoreError| responses::store_error(&asked.service, kind.operation_name(), error);
    let known = asked.service.store.state.borrow().configs.clone();
    let mut is_fresh = asked.is_dry_run || changes::is_cache_behind(&requested, &known);
    let mut pauses = RETRY_PAUSES_MS.into_iter();
    let mut requested = requested;
    let (configs, applied) = loop {
        let configs: Arc<Configs> = match is_fresh {
            true => asked
                .service
                .store
                .read()
                .await
                .map_err(|error| store_error(&error))?,
            false => known.clone(),
        };
        let service = asked.service.clone();
        let stored = configs.clone();
        let is_dry_run = asked.is_dry_run;
        let (checked, checked_wanted, checked_index) = run_blocking(move || {
            let checked = match changes::check(&requested, &stored, &mut index, &service) {
                faults if !faults.is_empty() => Err(faults),
                _ if is_dry_run => changes::preview(&requested, &stored),
                _ => Ok(Vec::new()),
            };
            (checked, requested, index)
        })
        .await?;
        requested = checked_wanted;
        index = checked_index;
        let foreseen = checked
            .map_err(|faults| responses::rejected_changes(&faults, kind == WriteKind::Batch))?;
        if asked.is_dry_run {
            return Ok(BatchView {
                revision: configs.revision,
                dry_run: true,
                changes: foreseen,
            });
        }
        let changed_by = &asked.caller.name;
        let changes = changes::for_store(&requested, &configs, changed_by, clock::now_ms());
        let error = match apply(&asked.service.store, changes).await {
            Ok(applied) => break (configs, applied),
            Err(error) => error,
        };
        // If another change came first, retry, so that the `managed_by` which that change
        // stored is kept.
        let is_overtaken = matches!(&error, StoreError::Conflict { name, revision }
                if changes::may_try_again(&requested, name, *revision));
        let Some(pause_ms) = pauses.next().filter(|_| is_overtaken) else {
            audit::log_failed(&asked.caller, &requested, &error);
            return Err(store_error(&error));
        };
        tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        is_fresh = true;
    };
    count_outcomes(&shared.counters, &applied.outcomes);
    let caller = asked.caller.clone();
    let revision = applied.revision;
    // Write the audit log on a blocking thread: thousands of lines would stall other requests, and
    // they must be written even if the client has disconnected.
    let changes = task::blocking(move || {
        let changes = changes::outcome_views(&requested, &configs, &applied.outcomes);
        audit::log_applied(&caller, &changes, revision);
        changes
    })
    .await
    .map_err(|error| responses::internal(error.to_string()))?;
    wait_until_visible(&asked.service.store, revision).await;
    // Release the lock on the job names only now, so that the next request checks its job names
    // against a cache that includes this change.
    drop(index);
    Ok(BatchView {
        revision,
        dry_run: false,
        changes,
    })
}

async fn apply(store: &StoreHandle, changes: Vec<Change>) -> Result<Applied, StoreError> {
    if changes.is_empty() {
        let revision = store.state.borrow().configs.revision;
        return Ok(Applied {
            revision,
            outcomes: Vec::new(),
        });
    }
    let late = || StoreError::Unconfirmed("timed out".to_owned());
    tokio::time::timeout(STORE_TIMEOUT, store.apply(changes))
        .await
        .unwrap_or_else(|_| Err(late()))
}

fn count_outcomes(counters: &super::Counters, outcomes: &[Outcome]) {
    for outcome in outcomes {
        let counter = match outcome {
            Outcome::Created => &counters.created,
            // Grafana Agent counts a put of an unchanged text as an update.
            Outcome::Updated | Outcome::Unchanged => &counters.updated,
            Outcome::Deleted => &counters.deleted,
        };
        counter.fetch_add(1, Ordering::Relaxed);
    }
}

/// Waits until this node's cache has the revision, so that callers read their own writes.
async fn wait_until_visible(store: &StoreHandle, revision: u64) {
    let mut state = store.state.clone();
    let shown = state.wait_for(|state| state.configs.revision >= revision);
    // A timeout is harmless: lists only lag behind for a while.
    let _ = tokio::time::timeout(CACHE_UPDATE_TIMEOUT, shown).await;
}
