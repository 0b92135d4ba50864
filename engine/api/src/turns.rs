//! Middleware that bounds the work and memory of requests, so that no kind of request holds up
//! another.
//!
//! Each kind has its own number of turns. A request takes a turn once it has arrived in full, and
//! gives it back when its answer is ready, so a slow client holds none. Only a request that has a
//! turn is safe from eviction, and there are fewer turns than connections.
//!
//! A request that has a turn keeps it and runs to its end even if its client hangs up, because what
//! it has asked of the control loop or the store goes on. Its long steps then fail at once.

use crate::work;
use axum::body::{Body, Bytes, HttpBody, to_bytes};
use axum::extract::{Request, State};
use axum::http::{Extensions, Method, StatusCode};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use futures_util::StreamExt;
use ringscrape_runtime::task;
use ringscrape_server::{CONNECTIONS_MAX, Connection, Kept};
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};
use tokio::time::{Instant, timeout_at};

const READY_TURNS: usize = 8;
const METRICS_TURNS: usize = 4;
/// These requests occupy the control loop, the shards and a blocking thread for a time that grows
/// with the number of targets. `/-/ready`, `/metrics` and other nodes wait behind no more.
const TARGETS_TURNS: usize = 4;
const OTHER_TURNS: usize = 48;
const _: () =
    assert!(READY_TURNS + METRICS_TURNS + TARGETS_TURNS + OTHER_TURNS <= CONNECTIONS_MAX / 2);

/// The bytes that large request bodies may take in all; and again, large answers that are not sent.
const LARGE_BYTES_MAX: usize = 128 << 20;
/// Bodies and answers up to this size never wait for memory.
const SMALL_BYTES_MAX: usize = 256 << 10;

/// The free turns of each kind of request, and the free memory.
#[derive(Clone)]
pub(super) struct Turns {
    ready: Arc<Semaphore>,
    metrics: Arc<Semaphore>,
    targets: Arc<Semaphore>,
    other: Arc<Semaphore>,
    body_bytes: Arc<Semaphore>,
    answer_bytes: Arc<Semaphore>,
}

impl Turns {
    pub(super) fn new() -> Self {
        let free = |count| Arc::new(Semaphore::new(count));
        Self {
            ready: free(READY_TURNS),
            metrics: free(METRICS_TURNS),
            targets: free(TARGETS_TURNS),
            other: free(OTHER_TURNS),
            body_bytes: free(LARGE_BYTES_MAX),
            answer_bytes: free(LARGE_BYTES_MAX),
        }
    }
}

/// What a request holds until its answer is ready.
#[derive(Clone, Default)]
struct Held(Arc<Mutex<(Option<OwnedSemaphorePermit>, Option<Turn>)>>);

type Turn = (Option<OwnedSemaphorePermit>, Option<Kept>);

impl Held {
    async fn take_turn(&self, turns: &Arc<Semaphore>, connection: Option<&Connection>) {
        let turn = (take(turns, 1).await, connection.map(Connection::keep));
        self.0.lock().unwrap_or_else(PoisonError::into_inner).1 = Some(turn);
    }

    fn has_turn(&self) -> bool {
        let held = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        held.1.is_some()
    }

    async fn take_bytes(&self, free: &Arc<Semaphore>, bytes: usize) {
        let memory = take(free, bytes).await;
        self.0.lock().unwrap_or_else(PoisonError::into_inner).0 = memory;
    }
}

/// Waits for `count` permits. Gives `None` only if the semaphore is closed, which none is.
async fn take(free: &Arc<Semaphore>, count: usize) -> Option<OwnedSemaphorePermit> {
    let count = count.min(LARGE_BYTES_MAX) as u32;
    free.clone().acquire_many_owned(count).await.ok()
}

/// Runs a request when it is its turn.
pub(super) async fn take_turn(
    State(turns): State<Turns>,
    mut request: Request,
    next: Next,
) -> Response {
    let reads = matches!(*request.method(), Method::GET | Method::HEAD);
    let kind = match request.uri().path() {
        // `/-/quit` relies on this thread to write its answer before it raises the signal.
        "/-/healthy" | "/health" | "/-/quit" => return next.run(request).await,
        // Pushes have turns and memory of their own.
        "/api/v1/write"
        | "/api/v1/push"
        | "/prometheus/api/v1/write"
        | "/prometheus/api/v1/push" => return next.run(request).await,
        "/-/ready" | "/ready" => return run_here(&turns.ready, request, next).await,
        "/metrics" => return run_here(&turns.metrics, request, next).await,
        path if reads && visits_all_targets(path) => &turns.targets,
        _ => &turns.other,
    };
    let held = Held::default();
    if reads || request.method() == Method::DELETE || request.body().is_end_stream() {
        let connection = request.extensions().get::<Connection>().cloned();
        held.take_turn(kind, connection.as_ref()).await;
        *request.body_mut() = Body::empty();
    } else {
        let (turns, held) = (turns.clone(), held.clone());
        request.extensions_mut().insert(Upload { turns, held });
    }
    // The connection stays safe from eviction until the answer is back on this thread.
    let _held = held.clone();
    let handled = work::for_caller(async move {
        let mut handler = pin!(next.run(request));
        let response = work::while_wanted(&mut handler).await;
        if response.is_err() && held.has_turn() {
            handler.await;
        }
        work::while_wanted(charge(response?, &turns.answer_bytes)).await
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
async fn run_here(turns: &Arc<Semaphore>, request: Request, next: Next) -> Response {
    let turn = take(turns, 1).await;
    let _kept = request.extensions().get().map(Connection::keep);
    let (answer, answered) = oneshot::channel();
    task::spawn(async move {
        let response = next.run(request).await;
        drop((answer.send(response), turn));
    });
    let failed = |_| StatusCode::INTERNAL_SERVER_ERROR.into_response();
    answered.await.unwrap_or_else(failed)
}

/// What a request with a body needs to take its memory and its turn. It is an extension of the
/// request.
#[derive(Clone)]
struct Upload {
    turns: Turns,
    held: Held,
}

/// Why a request's body was not read.
#[derive(Debug)]
pub(crate) enum BodyError {
    TooSlow,
    TooLong,
    Broken(axum::Error),
}

/// Reads a request's body, and then waits for the request's turn. `patience` bounds the time spent
/// waiting for the client, and not that for memory or the turn.
pub(crate) async fn read_body(
    extensions: &Extensions,
    body: Body,
    bytes_max: u64,
    patience: Duration,
) -> Result<Vec<u8>, BodyError> {
    let upload = extensions.get::<Upload>();
    let declared = body.size_hint().exact();
    let needed = declared.map_or(bytes_max, |declared| declared.min(bytes_max));
    let mut deadline = Instant::now() + patience;
    let (mut bytes, mut parts) = (Vec::new(), body.into_data_stream());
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
        // Take all memory at once: bodies that each hold a part would wait for one another. Take it
        // only now, so that a small body never waits and a mere header holds none.
        let turns_large = bytes.len() <= SMALL_BYTES_MAX && len > SMALL_BYTES_MAX;
        if let Some(Upload { turns, held }) = upload.filter(|_| turns_large) {
            let since = Instant::now();
            held.take_bytes(&turns.body_bytes, needed as usize).await;
            deadline += since.elapsed();
        }
        bytes.extend_from_slice(&part);
    }
    if let Some(Upload { turns, held }) = upload {
        held.take_turn(&turns.other, extensions.get()).await;
    }
    Ok(bytes)
}

/// The bytes of an answer, and the memory that they are charged with until they are sent.
struct Charged {
    bytes: Bytes,
    _memory: Option<OwnedSemaphorePermit>,
}

impl AsRef<[u8]> for Charged {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

/// Waits until there is memory for a large answer. Meanwhile the request's turn is not free, so
/// clients that do not read cannot have ever more answers made.
async fn charge(response: Response, free: &Arc<Semaphore>) -> Response {
    let len = response.body().size_hint().exact().unwrap_or(0) as usize;
    if len <= SMALL_BYTES_MAX {
        return response;
    }
    let _memory = take(free, len).await;
    let (head, body) = response.into_parts();
    match to_bytes(body, len).await {
        Ok(bytes) => {
            let bytes = Bytes::from_owner(Charged { bytes, _memory });
            Response::from_parts(head, bytes.into())
        }
        Err(_) => StatusCode::INTERNAL_SERVER_ERROR.into_response(),
    }
}

#[cfg(test)]
mod tests;
