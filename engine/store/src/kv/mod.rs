//! Takes a client of a key-value server, and gives a store of configurations on it.
//!
//! This is what the stores on etcd and Consul share: the layout of keys and values, and atomic
//! batches of any size.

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

/// After a batch has been pending for so many seconds, its writer may have died.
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
                    warn!(%error, "a committed batch cannot be finished yet");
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

/// An id that no other call gives, on any node. Ids sort by the time of the call.
fn unique_id() -> String {
    format!(
        "{:014}-{:016x}",
        clock::now_ms(),
        RandomState::new().hash_one(0)
    )
}
