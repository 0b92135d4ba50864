//! A configuration store on top of a key-value server.
//!
//! The etcd and Consul backends share this code: the layout of keys and values, and atomic batches
//! of any size.

mod batch;
pub(crate) mod http;
pub(crate) mod keys;
pub(crate) mod protocol;
pub(crate) mod unclustered;
mod value;

use crate::driver::{Backend, Publisher};
use crate::{Applied, Change, Configs, StoreError};
use protocol::{Observer, Server};
use ringscrape_runtime::clock;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tracing::warn;

/// If a committed batch stays unapplied for this many seconds, its writer is assumed to be gone,
/// and this node applies it.
const ABANDONED_AFTER_S: u32 = 3;

pub(crate) struct KvStore {
    server: Box<dyn Server>,
    observer: Observer,
}

impl KvStore {
    pub(crate) fn new(server: Box<dyn Server>, publisher: Publisher) -> Self {
        let observer = Observer {
            publisher,
            is_pending: false.into(),
        };
        Self { server, observer }
    }

    async fn finish_abandoned_batches(&self) {
        let mut pending_s = 0;
        loop {
            tokio::time::sleep(Duration::from_secs(1)).await;
            pending_s = match self.observer.is_pending.load(Relaxed) {
                true => pending_s + 1,
                false => 0,
            };
            if pending_s >= ABANDONED_AFTER_S {
                pending_s = 0;
                if let Err(error) = self.finish().await {
                    warn!(%error, "a committed batch of changes cannot be applied yet");
                }
            }
        }
    }
}

impl Backend for KvStore {
    fn kind(&self) -> &'static str {
        self.server.kind()
    }

    async fn read(&self) -> Result<Arc<Configs>, StoreError> {
        Ok(Arc::new(self.list_settled().await?.configs))
    }

    async fn apply(&self, changes: Vec<Change>) -> Result<Applied, StoreError> {
        self.apply_changes(&changes).await
    }

    async fn watch(&self) {
        tokio::join!(
            self.server.watch(&self.observer),
            self.finish_abandoned_batches()
        );
    }
}

/// Returns an ID that is unique across all nodes. IDs sort by creation time.
fn unique_id() -> String {
    format!(
        "{:014}-{:016x}",
        clock::now_ms(),
        RandomState::new().hash_one(0)
    )
}
