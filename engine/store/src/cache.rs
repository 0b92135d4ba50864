//! Caches the last known configurations in a file, so that a node can start while the store is
//! down.
//!
//! The file is replaced at most once a second, so after a crash it may lack the latest changes.

use super::frames::{self, FileEnd, MAGIC};
use super::record::Batch;
use super::{Configs, StoreState, batch_file, files};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tracing::{error, warn};

/// The pause between two writes of the cache file.
const WRITE_INTERVAL: Duration = Duration::from_secs(1);

/// The cache file of one store.
#[derive(Debug, Clone)]
pub(super) struct Cache {
    path: PathBuf,
    /// Identifies the store, so that a cache file written for a different store is ignored.
    store: String,
}

impl Cache {
    pub(super) fn new(path: PathBuf, store: String) -> Self {
        Self { path, store }
    }

    /// Loads the cached configurations. Returns `None` if there is no usable cache.
    pub(super) fn load(&self) -> Option<Arc<Configs>> {
        let decoded = match files::read(&self.path) {
            Ok(bytes) => self.decode(&bytes?),
            Err(error) => Err(error.to_string()),
        };
        decoded.unwrap_or_else(|error| {
            let path = self.path.display();
            error!(%path, %error, "cannot read the cached configurations");
            None
        })
    }

    fn decode(&self, bytes: &[u8]) -> Result<Option<Arc<Configs>>, String> {
        let frames = frames::read(bytes)?;
        let (&[store, batch], FileEnd::Whole) = (&frames.payloads[..], frames.end) else {
            return Err("the file is incomplete".to_owned());
        };
        if store != self.store.as_bytes() {
            warn!(
                path = %self.path.display(),
                store = %String::from_utf8_lossy(store),
                "ignoring cached configurations from a different store"
            );
            return Ok(None);
        }
        let mut configs = Configs::default();
        batch_file::decode::<Batch>(batch)?.add_to(&mut configs);
        Ok(Some(Arc::new(configs)))
    }

    /// Replaces the file. After an error the old one is still there.
    fn save(&self, configs: &Configs) -> Result<(), String> {
        let mut bytes = Vec::new();
        frames::push(&mut bytes, self.store.as_bytes());
        frames::push(&mut bytes, &batch_file::encode(&Batch::of_all(configs))?);
        let folder = self.path.parent().map(files::create_folder);
        let created = folder.unwrap_or(Ok(()));
        let replaced = created.and_then(|()| files::replace(&self.path, &[&MAGIC, &bytes]));
        replaced.map(|_| ()).map_err(|error| error.to_string())
    }

    /// Saves each new state until the store stops. `saved` is what the file holds now.
    pub(super) async fn save_changes(
        self,
        mut saved: Option<Arc<Configs>>,
        mut state: watch::Receiver<StoreState>,
    ) {
        loop {
            let configs = state.borrow_and_update().configs.clone();
            if saved.as_ref() != Some(&configs) {
                let this = self.clone();
                let to_save = configs.clone();
                let saving = ringscrape_runtime::task::blocking(move || this.save(&to_save));
                match saving.await {
                    Ok(Ok(())) => saved = Some(configs),
                    Ok(Err(error)) => error!(
                        path = %self.path.display(), error,
                        "cannot save the configuration cache"
                    ),
                    // The process is stopping.
                    Err(_) => return,
                }
                tokio::time::sleep(WRITE_INTERVAL).await;
            }
            if state.changed().await.is_err() {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::StoredConfig;

    fn configs(names: &[&str]) -> Arc<Configs> {
        let config = |name: &&str| StoredConfig::new(name, "scrape_configs: []", 3);
        Arc::new(Configs::new(9, names.iter().map(config).collect()))
    }

    #[test]
    fn it_holds_what_was_saved_or_says_that_it_does_not() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("service/last");
        let cache = Cache::new(path.clone(), "etcd configurations/".to_owned());
        assert_eq!(cache.load(), None);
        cache.save(&configs(&["a", "b"])).unwrap();
        assert_eq!(cache.load(), Some(configs(&["a", "b"])));
        cache.save(&configs(&["a"])).unwrap();
        assert_eq!(cache.load(), Some(configs(&["a"])));
        let other = Cache::new(path.clone(), "etcd others/".to_owned());
        assert_eq!(other.load(), None);
        let bytes = std::fs::read(&path).unwrap();
        for cut in 0..bytes.len() {
            std::fs::write(&path, &bytes[..cut]).unwrap();
            assert_eq!(cache.load(), None, "cut at {cut}");
        }
        for at in 0..bytes.len() {
            let mut bytes = bytes.clone();
            bytes[at] ^= 0x40;
            std::fs::write(&path, &bytes).unwrap();
            assert_eq!(cache.load(), None, "changed at {at}");
        }
    }

    #[tokio::test]
    async fn it_follows_what_is_known() {
        let folder = tempfile::tempdir().unwrap();
        let cache = Cache::new(folder.path().join("last"), "one".to_owned());
        let (sender, receiver) = watch::channel(StoreState::default());
        let following = tokio::spawn(cache.clone().save_changes(None, receiver));
        sender.send_modify(|state| state.configs = configs(&["a"]));
        while cache.load() != Some(configs(&["a"])) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        drop(sender);
        following.await.unwrap();
    }
}
