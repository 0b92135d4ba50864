//! Local backend: stores the configurations in a file, for a single node without a server.
//!
//! Each batch is on the disk as a whole before it is confirmed.

use super::driver::{Backend, Publisher};
use super::log::{Log, OpenError};
use super::plan::changes_nothing;
use super::record::Batch;
use super::{Applied, Change, Configs, StoreError};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

/// The mutex is held during disk I/O, so only blocking threads take it.
pub(super) struct Local(Arc<Mutex<Inner>>);

struct Inner {
    path: PathBuf,
    publisher: Publisher,
    /// The open file, or `None` if it cannot be used.
    log: Option<Log>,
    configs: Arc<Configs>,
}

impl Local {
    /// Reads the file and publishes what it holds.
    pub(super) fn open(path: PathBuf, publisher: Publisher) -> Self {
        let mut inner = Inner {
            path,
            publisher,
            log: None,
            configs: Arc::default(),
        };
        // The error can be ignored here, because it is reported in the published store state.
        let _ = inner.log();
        Self(Arc::new(Mutex::new(inner)))
    }

    /// Opens the file if need be and runs `work`, on a blocking thread.
    async fn with_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut Inner) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let inner = self.0.clone();
        let working = ringscrape_runtime::task::blocking(move || {
            let mut inner = inner.lock().unwrap_or_else(PoisonError::into_inner);
            inner.log()?;
            work(&mut inner)
        });
        let stopping = |_| StoreError::Unconfirmed("the process is stopping".to_owned());
        working.await.map_err(stopping)?
    }
}

impl Backend for Local {
    fn kind(&self) -> &'static str {
        "local"
    }

    async fn read(&self) -> Result<Arc<Configs>, StoreError> {
        self.with_disk(|inner| Ok(inner.configs.clone())).await
    }

    async fn apply(&self, changes: Vec<Change>) -> Result<Applied, StoreError> {
        self.with_disk(move |inner| inner.apply(&changes)).await
    }

    async fn watch(&self) {
        // There is nothing to watch, because only this process changes the file.
        std::future::pending().await
    }
}

impl Inner {
    /// Returns the open file, opening and loading it first if necessary.
    fn log(&mut self) -> Result<&mut Log, StoreError> {
        if let Some(ref mut log) = self.log {
            return Ok(log);
        }
        let (log, batches) = match Log::open::<Batch>(self.path.clone()) {
            Ok((log, batches)) => (Ok(log), batches),
            Err(OpenError { batches, reason }) => (Err(reason), batches),
        };
        self.configs = Arc::default();
        for batch in batches {
            batch.add_to(Arc::make_mut(&mut self.configs));
        }
        let log = log.map_err(|reason| {
            self.publisher.last_known(self.configs.clone());
            self.publisher.lost(reason.clone());
            StoreError::NotConnected(reason)
        })?;
        self.publisher.configs(self.configs.clone());
        Ok(self.log.insert(log))
    }

    fn apply(&mut self, changes: &[Change]) -> Result<Applied, StoreError> {
        let before = self.configs.clone();
        let outcomes = before.plan(changes)?;
        if !changes_nothing(&outcomes) {
            let batch = Batch::of_changes(changes, &outcomes, before.revision + 1);
            let written = self.log()?.add(&batch, || Batch::of_all(&before));
            written.inspect_err(|error| self.publisher.lost(error.to_string()))?;
            batch.add_to(Arc::make_mut(&mut self.configs));
            self.publisher.configs(self.configs.clone());
        }
        let revision = self.configs.revision;
        Ok(Applied { revision, outcomes })
    }
}
