//! The store's task: serves requests with a backend and publishes the store's state.
//!
//! Each request runs as a task of its own, [`REQUESTS_AT_ONCE`] at most. Others wait in a bounded
//! channel.

use super::cache::Cache;
use super::plan::changes_nothing;
use super::stats::{Operation, StoreCounters};
use super::{Applied, Change, Configs, Request, StoreError, StoreHandle, StoreState};
use ringscrape_runtime::task;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc, watch};
use tracing::{info, warn};

/// The capacity of the request channel.
const REQUESTS_MAX: usize = 64;
const REQUESTS_AT_ONCE: usize = 16;
/// How long a write waits until it shows in the published state, so that a writer reads its own
/// write.
const READ_OWN_WRITE_TIMEOUT: Duration = Duration::from_secs(1);

/// A storage backend. It publishes its content through its own [`Publisher`].
pub(super) trait Backend: Send + Sync + 'static {
    /// The name of this kind of backend, as shown in metrics.
    fn kind(&self) -> &'static str;

    /// Reads the current configurations.
    fn read(&self) -> impl Future<Output = Result<Arc<Configs>, StoreError>> + Send;

    /// Applies the changes atomically.
    fn apply(
        &self,
        changes: Vec<Change>,
    ) -> impl Future<Output = Result<Applied, StoreError>> + Send;

    /// Publishes changes and the state of the connection. Never ends.
    fn watch(&self) -> impl Future<Output = ()> + Send;
}

/// Publishes a store's content and connection state to the holders of its handles.
#[derive(Debug, Clone)]
pub(super) struct Publisher {
    state: Arc<watch::Sender<StoreState>>,
    counters: Arc<StoreCounters>,
}

impl Publisher {
    pub(super) fn new() -> Self {
        let state = StoreState {
            last_error: "the store has not responded yet".to_owned(),
            ..StoreState::default()
        };
        Self {
            state: Arc::new(watch::Sender::new(state)),
            counters: Arc::default(),
        }
    }

    pub(super) fn state(&self) -> watch::Receiver<StoreState> {
        self.state.subscribe()
    }

    /// Publishes the configurations that were loaded from disk at startup.
    pub(super) fn publish_cached(&self, configs: Arc<Configs>) {
        self.counters.set_from_disk(*configs != Configs::default());
        self.state.send_modify(|state| state.configs = configs);
    }

    /// Publishes the content of a connected store.
    ///
    /// If the store is now empty and its revision has gone down, it has lost its data. The last
    /// known configurations then stay in use until something is stored again.
    pub(super) fn publish_configs(&self, configs: Arc<Configs>) {
        self.state.send_if_modified(|state| {
            let known = state.configs.by_name.len();
            let is_wiped = configs.by_name.is_empty()
                && known > 0
                && configs.revision < state.configs.revision;
            if is_wiped {
                let error = format!(
                    "the store has lost its data: it is empty, and its revision fell from {} to \
                     {}; keeping the {known} last known configurations until a new one is stored",
                    state.configs.revision, configs.revision
                );
                return set_error(state, error);
            }
            self.counters.record_success();
            self.counters.set_from_disk(false);
            let is_changed = !state.is_connected || state.configs != configs;
            if !state.is_connected {
                info!(
                    configs = configs.by_name.len(),
                    revision = configs.revision,
                    "connected to the configuration store"
                );
            }
            if is_changed {
                *state = StoreState {
                    configs,
                    is_connected: true,
                    last_error: String::new(),
                    is_waiting_for_members: false,
                };
            }
            is_changed
        });
    }

    /// Publishes new content without changing the state of the connection.
    pub(super) fn content_changed(&self, configs: Arc<Configs>) {
        self.state.send_if_modified(|state| {
            let is_changed = state.configs != configs;
            if is_changed {
                state.configs = configs;
            }
            is_changed
        });
    }

    /// Records that the store replicated by gossip has no members yet, which is normal while a
    /// cluster forms.
    pub(super) fn waiting_for_members(&self) {
        self.state.send_if_modified(|state| {
            let was_connected = std::mem::take(&mut state.is_connected);
            "no node of the cluster is active yet".clone_into(&mut state.last_error);
            !std::mem::replace(&mut state.is_waiting_for_members, true) || was_connected
        });
    }

    /// Marks the store as disconnected, and keeps its last known content.
    pub(super) fn mark_disconnected(&self, reason: String) {
        self.state
            .send_if_modified(|state| set_error(state, reason));
    }
}

fn set_error(state: &mut StoreState, error: String) -> bool {
    let is_changed = state.is_connected || state.last_error != error;
    if is_changed {
        warn!(
            error,
            "configuration store unavailable; keeping the last known configurations"
        );
        state.is_connected = false;
        state.is_waiting_for_members = false;
        state.last_error = error;
    }
    is_changed
}

/// Starts the store's task, which ends when all handles are dropped. With a cache, the last known
/// configurations are published immediately.
pub(super) fn start<B: Backend>(
    backend: B,
    publisher: Publisher,
    cache: Option<Cache>,
) -> StoreHandle {
    if let Some(cache) = cache {
        let saved = cache.load();
        if let Some(configs) = saved.clone() {
            info!(
                configs = configs.by_name.len(),
                revision = configs.revision,
                "using cached configurations until the store responds"
            );
            publisher.publish_cached(configs);
        }
        task::spawn(cache.save_changes(saved, publisher.state()));
    }
    let (requests, queries) = mpsc::channel(REQUESTS_MAX);
    let state = publisher.state();
    let counters = publisher.counters;
    let kind = backend.kind();
    let running = run(Arc::new(backend), state.clone(), counters.clone(), queries);
    task::spawn(running);
    StoreHandle {
        requests,
        state,
        kind,
        counters,
    }
}

async fn run(
    backend: Arc<impl Backend>,
    state: watch::Receiver<StoreState>,
    counters: Arc<StoreCounters>,
    mut requests: mpsc::Receiver<Request>,
) {
    let watching = {
        let backend = backend.clone();
        task::spawn(async move { backend.watch().await })
    };
    let permits = Arc::new(Semaphore::new(REQUESTS_AT_ONCE));
    while let Ok(permit) = permits.clone().acquire_owned().await {
        let Some(request) = requests.recv().await else {
            break;
        };
        let backend = backend.clone();
        let state = state.clone();
        let counters = counters.clone();
        task::spawn(async move {
            // A send fails only if the caller has stopped waiting.
            match request {
                Request::Apply { changes, answer } => {
                    let applied = backend.apply(changes).await;
                    counters.count_request(Operation::Apply, &applied);
                    if let Ok(applied) = &applied {
                        await_published(applied, state).await;
                    }
                    let _ = answer.send(applied);
                }
                Request::Read(reply) => {
                    let read = backend.read().await;
                    counters.count_request(Operation::Read, &read);
                    let _ = reply.send(read);
                }
            }
            drop(permit);
        });
    }
    watching.abort();
}

async fn await_published(applied: &Applied, mut state: watch::Receiver<StoreState>) {
    if changes_nothing(&applied.outcomes) {
        return;
    }
    let is_known = |state: &StoreState| state.configs.revision >= applied.revision;
    // The write has succeeded even if this times out.
    let _ = tokio::time::timeout(READ_OWN_WRITE_TIMEOUT, state.wait_for(is_known)).await;
}
