//! Middleware that bounds the work and memory of requests, so that no kind of request holds up
//! another.
//!
//! Each kind of request has its own number of permits. A request acquires a permit once it has
//! arrived in full, and releases it when its response is ready, so a slow client holds none. Only
//! the connection of a request with a permit is safe from eviction, and there are fewer permits
//! than connections.
//!
//! A request that has a permit keeps it and runs to its end even if its client disconnects, because
//! the work that it has given the control loop or the store continues. Its remaining long steps
//! then fail at once.

use crate::work;
use axum::body::{Body, Bytes, HttpBody, to_bytes};
use axum::extract::{Request, State};
use axum::http::{Extensions, Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use futures_util::StreamExt;
use ringscrape_runtime::task;
use ringscrape_server::{CONNECTIONS_MAX, Connection, EvictionGuard};
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::{Instant, timeout_at};

const READY_PERMITS: usize = 8;
const METRICS_PERMITS: usize = 4;
/// Permits for requests that visit all targets. These occupy the control loop, the shards and a
/// blocking thread for a time that grows with the number of targets, so `/-/ready`, `/metrics` and
/// other nodes wait behind at most this many.
const TARGETS_PERMITS: usize = 4;
const OTHER_PERMITS: usize = 48;
const _: () = assert!(
    READY_PERMITS + METRICS_PERMITS + TARGETS_PERMITS + OTHER_PERMITS <= CONNECTIONS_MAX / 2
);

/// The total memory for large request bodies. Large responses that are not yet sent have a separate
/// budget of the same size.
const LARGE_BYTES_MAX: usize = 128 << 20;
/// Bodies and responses up to this size never wait for memory.
const SMALL_BYTES_MAX: usize = 256 << 10;

/// The free permits of each kind of request, and the free memory.
#[derive(Clone)]
pub(super) struct Admission {
    ready: Arc<Semaphore>,
    metrics: Arc<Semaphore>,
    targets: Arc<Semaphore>,
    other: Arc<Semaphore>,
    body_bytes: Arc<Semaphore>,
    response_bytes: Arc<Semaphore>,
}

impl Admission {
    pub(super) fn new() -> Self {
        let free = |count| Arc::new(Semaphore::new(count));
        Self {
            ready: free(READY_PERMITS),
            metrics: free(METRICS_PERMITS),
            targets: free(TARGETS_PERMITS),
            other: free(OTHER_PERMITS),
            body_bytes: free(LARGE_BYTES_MAX),
            response_bytes: free(LARGE_BYTES_MAX),
        }
    }
}

/// The memory reservation and the permit that a request holds until its response is ready.
#[derive(Clone, Default)]
struct RequestPermits(Arc<Mutex<(Option<OwnedSemaphorePermit>, Option<ConcurrencyPermit>)>>);

type ConcurrencyPermit = (Option<OwnedSemaphorePermit>, Option<EvictionGuard>);

impl RequestPermits {
    async fn acquire_permit(&self, turns: &Arc<Semaphore>, connection: Option<&Connection>) {
        let turn = (acquire(turns, 1).await, connection.map(Connection::protect));
        self.0.lock().unwrap_or_else(PoisonError::into_inner).1 = Some(turn);
    }

    fn has_permit(&self) -> bool {
        let held = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        held.1.is_some()
    }

    async fn reserve_bytes(&self, free: &Arc<Semaphore>, bytes: usize) {
        let memory = acquire(free, bytes).await;
        self.0.lock().unwrap_or_else(PoisonError::into_inner).0 = memory;
    }
}

/// Waits for `count` permits. Returns `None` only if the semaphore is closed, which never happens.
async fn acquire(free: &Arc<Semaphore>, count: usize) -> Option<OwnedSemaphorePermit> {
    let count = count.min(LARGE_BYTES_MAX) as u32;
    free.clone().acquire_many_owned(count).await.ok()
}

/// Runs a request once it has a permit.
pub(super) async fn admit(
    State(turns): State<Admission>,
    mut request: Request,
    next: Next,
) -> Response {
    let reads = matches!(*request.method(), Method::GET | Method::HEAD);
    let kind = match request.uri().path() {
        // `/-/quit` relies on this thread to write its response before it raises the signal.
        "/-/healthy" | "/health" | "/-/quit" => return next.run(request).await,
        // Pushes have their own limits on concurrency and memory.
        "/api/v1/write"
        | "/api/v1/push"
        | "/prometheus/api/v1/write"
        | "/prometheus/api/v1/push" => return next.run(request).await,
        "/-/ready" | "/ready" => return run_on_this_thread(&turns.ready, request, next).await,
        "/metrics" => return run_on_this_thread(&turns.metrics, request, next).await,
        path if reads && visits_all_targets(path) => &turns.targets,
        _ => &turns.other,
    };
    let held = RequestPermits::default();
    if reads || request.method() == Method::DELETE || request.body().is_end_stream() {
        let connection = request.extensions().get::<Connection>().cloned();
        held.acquire_permit(kind, connection.as_ref()).await;
        *request.body_mut() = Body::empty();
    } else {
        let turns = turns.clone();
        let held = held.clone();
        request.extensions_mut().insert(Upload {
            admission: turns,
            permits: held,
        });
    }
    // The connection stays safe from eviction until the response is back on this thread.
    let _held = held.clone();
    let handled = work::run_for_caller(async move {
        let mut handler = pin!(next.run(request));
        let response = work::until_caller_leaves(&mut handler).await;
        if response.is_err() && held.has_permit() {
            handler.await;
        }
        work::until_caller_leaves(reserve_response_memory(response?, &turns.response_bytes)).await
    });
    handled.await.flatten().unwrap_or_else(Response::from)
}

fn visits_all_targets(path: &str) -> bool {
    let names = [
        "/api/v1/targets",
        "/api/v1/targets/metadata",
        "/api/v1/metadata",
        "/api/v1/discovery/targets",
        "/api/v1/overview",
        "/api/v1/cardinality",
        "/api/v1/cardinality/refused",
        "/api/v1/explain/series",
        "/api/v1/history",
        "/api/v1/target",
        "/api/v1/target/series",
        "/api/v1/cluster",
        "/api/v1/cluster/configs",
        "/api/v1/cluster/owner",
        "/api/v1/cluster/targets",
        "/api/v1/cluster/what-if",
        "/api/v0/web/peers",
        "/debug/ring",
        "/agent/api/v1/metrics/targets",
        "/agent/api/v1/targets",
    ];
    names.contains(&path)
}

/// Runs a request to its end on this thread, which does no work for other requests.
async fn run_on_this_thread(turns: &Arc<Semaphore>, request: Request, next: Next) -> Response {
    let turn = acquire(turns, 1).await;
    let _kept = request.extensions().get().map(Connection::protect);
    let (reply, receiver) = oneshot::channel();
    task::spawn(async move {
        let response = next.run(request).await;
        drop((reply.send(response), turn));
    });
    let failed = |_| StatusCode::INTERNAL_SERVER_ERROR.into_response();
    receiver.await.unwrap_or_else(failed)
}

/// A request extension with which `read_body` reserves the body's memory and acquires the request's
/// permit.
#[derive(Clone)]
struct Upload {
    admission: Admission,
    permits: RequestPermits,
}

/// Why a request's body was not read.
#[derive(Debug)]
pub(crate) enum BodyError {
    TooSlow,
    TooLong,
    Broken(axum::Error),
}

/// Reads a request's body, and then waits for the request's permit. `client_timeout` bounds the
/// time spent waiting for the client, but not for memory or the permit.
pub(crate) async fn read_body(
    extensions: &Extensions,
    body: Body,
    bytes_max: u64,
    client_timeout: Duration,
) -> Result<Vec<u8>, BodyError> {
    let upload = extensions.get::<Upload>();
    let declared = body.size_hint().exact();
    let needed = declared.map_or(bytes_max, |declared| declared.min(bytes_max));
    let mut deadline = Instant::now() + client_timeout;
    let mut bytes = Vec::new();
    let mut parts = body.into_data_stream();
    loop {
        let part = timeout_at(deadline, parts.next()).await;
        let Some(part) = part.map_err(|_| BodyError::TooSlow)? else {
            break;
        };
        let part = part.map_err(BodyError::Broken)?;
        let len = bytes.len() + part.len();
        if len as u64 > bytes_max {
            return Err(BodyError::TooLong);
        }
        // Reserve all memory at once, because bodies that each hold a part could deadlock. Reserve
        // it only now, so that a small body never waits and headers alone tie up none.
        let becomes_large = bytes.len() <= SMALL_BYTES_MAX && len > SMALL_BYTES_MAX;
        if let Some(Upload {
            admission: turns,
            permits: held,
        }) = upload.filter(|_| becomes_large)
        {
            let since = Instant::now();
            held.reserve_bytes(&turns.body_bytes, needed as usize).await;
            deadline += since.elapsed();
        }
        bytes.extend_from_slice(&part);
    }
    if let Some(Upload {
        admission: turns,
        permits: held,
    }) = upload
    {
        held.acquire_permit(&turns.other, extensions.get()).await;
    }
    Ok(bytes)
}

/// The bytes of a response, and the memory reserved for them until they are sent.
struct ReservedBytes {
    bytes: Bytes,
    _memory: Option<OwnedSemaphorePermit>,
}

impl AsRef<[u8]> for ReservedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Waits until there is memory for a large response. The request keeps its permit meanwhile, so
/// clients that do not read cannot make responses pile up.
async fn reserve_response_memory(response: Response, free: &Arc<Semaphore>) -> Response {
    let len = response.body().size_hint().exact().unwrap_or(0) as usize;
    if len <= SMALL_BYTES_MAX {
        return response;
    }
    let _memory = acquire(free, len).await;
    let (head, body) = response.into_parts();
    match to_bytes(body, len).await {
        Ok(bytes) => {
            let bytes = Bytes::from_owner(ReservedBytes { bytes, _memory });
            Response::from_parts(head, bytes.into())
        }
        Err(_) => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
    }
}

#[cfg(test)]
mod tests;
