//! Local backend: stores the configurations in a file, for a single node without a server.
//!
//! Each batch is on the disk as a whole before it is confirmed.

use super::batch_file::{BatchFile, OpenError};
use super::driver::{Backend, Publisher};
use super::plan::changes_nothing;
use super::record::Batch;
use super::{Applied, Change, Configs, StoreError};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};

/// The mutex is held during disk I/O, so only blocking threads take it.
pub(super) struct Local(Arc<Mutex<LocalState>>);

struct LocalState {
    path: PathBuf,
    publisher: Publisher,
    /// The open file, or `None` if it cannot be used.
    file: Option<BatchFile>,
    configs: Arc<Configs>,
}

impl Local {
    /// Reads the file and publishes what it holds.
    pub(super) fn open(path: PathBuf, publisher: Publisher) -> Self {
        let mut inner = LocalState {
            path,
            publisher,
            file: None,
            configs: Arc::default(),
        };
        // The error can be ignored here, because it is reported in the published store state.
        let _ = inner.file();
        Self(Arc::new(Mutex::new(inner)))
    }

    /// Opens the file if need be and runs `work`, on a blocking thread.
    async fn with_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut LocalState) -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let inner = self.0.clone();
        let working = ringscrape_runtime::task::blocking(move || {
            let mut inner = inner.lock().unwrap_or_else(PoisonError::into_inner);
            inner.file()?;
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

impl LocalState {
    /// Returns the open file, opening and loading it first if necessary.
    fn file(&mut self) -> Result<&mut BatchFile, StoreError> {
        if let Some(ref mut file) = self.file {
            return Ok(file);
        }
        let (file, batches) = match BatchFile::open::<Batch>(self.path.clone()) {
            Ok((file, batches)) => (Ok(file), batches),
            Err(OpenError { batches, reason }) => (Err(reason), batches),
        };
        self.configs = Arc::default();
        for batch in batches {
            batch.add_to(Arc::make_mut(&mut self.configs));
        }
        let file = file.map_err(|reason| {
            self.publisher.publish_cached(self.configs.clone());
            self.publisher.mark_disconnected(reason.clone());
            StoreError::NotConnected(reason)
        })?;
        self.publisher.publish_configs(self.configs.clone());
        Ok(self.file.insert(file))
    }

    fn apply(&mut self, changes: &[Change]) -> Result<Applied, StoreError> {
        let before = self.configs.clone();
        let outcomes = before.plan(changes)?;
        if !changes_nothing(&outcomes) {
            let batch = Batch::of_changes(changes, &outcomes, before.revision + 1);
            let written = self.file()?.add(&batch, || Batch::of_all(&before));
            written.inspect_err(|error| self.publisher.mark_disconnected(error.to_string()))?;
            batch.add_to(Arc::make_mut(&mut self.configs));
            self.publisher.publish_configs(self.configs.clone());
        }
        let revision = self.configs.revision;
        Ok(Applied { revision, outcomes })
    }
}
