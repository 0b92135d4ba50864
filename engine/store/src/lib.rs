//! The configuration store of the scraping service: applies batches of changes to named
//! configurations and publishes the current set.
//!
//! A store is driven by one task on the network thread; everything else holds a [`StoreHandle`].
//!
//! `plan` decides what a batch does, and `driver` runs the task. The backends are `local`,
//! `gossip`, and `kv` on top of `etcd` or `consul`. `record`, `frames`, `files`, `batch_file` and
//! `cache` keep data on this node's disk.

#![forbid(unsafe_code)]

mod batch_file;
mod cache;
mod consul;
mod driver;
mod etcd;
mod files;
mod frames;
mod gossip;
mod kv;
mod local;
mod lock;
mod plan;
mod record;
mod ring;
mod stats;
#[cfg(test)]
mod testing;
#[cfg(test)]
mod tests;

pub use gossip::GossipLinks;
pub use stats::{StoreCounters, StoreFigures};
#[doc(hidden)]
pub use {lock::note_storage_lock, ring::Ring};

use cache::Cache;
use driver::Publisher;
use kv::KvStore;
use kv::protocol::Server;
use ringscrape_config::scraping_service::{StoreKind, StoreSettings};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot, watch};

/// One stored configuration. The order of its fields is part of the file format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredConfig {
    /// The configuration's name, as in the API's URL after decoding.
    pub name: Arc<str>,
    /// The YAML text as it was sent.
    pub text: Arc<str>,
    /// The store's revision when this configuration last changed. It only increases.
    pub revision: u64,
    /// The configuration's owner and last author.
    pub origin: Origin,
}

impl StoredConfig {
    /// A configuration of unknown origin.
    pub fn new(name: &str, text: &str, revision: u64) -> Self {
        Self {
            name: name.into(),
            text: text.into(),
            revision,
            origin: Origin::default(),
        }
    }
}

/// Where a configuration comes from. The names and order of its fields are part of stored data.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Origin {
    /// The label that names the configuration's owner, or empty. `config-sync` deletes only
    /// configurations with its own label.
    pub managed_by: String,
    /// Who last changed the configuration: the name of a token, a certificate's subject, or an
    /// address.
    pub changed_by: String,
    /// When the configuration was last changed, in ms since the Unix epoch.
    pub changed_ms: i64,
}

/// All configurations at one moment.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Configs {
    /// The store's revision.
    pub revision: u64,
    /// The configurations by name.
    pub by_name: BTreeMap<Arc<str>, Arc<StoredConfig>>,
}

impl Configs {
    /// A store's content at `revision`.
    pub fn new(revision: u64, configs: Vec<StoredConfig>) -> Self {
        let named = |config: StoredConfig| (config.name.clone(), Arc::new(config));
        let by_name = configs.into_iter().map(named).collect();
        Self { revision, by_name }
    }

    /// The sorted names.
    pub fn names(&self) -> Vec<String> {
        self.by_name.keys().map(ToString::to_string).collect()
    }
}

/// One change of a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Change {
    /// Create or replace a configuration.
    Put {
        /// The name of the configuration.
        name: Arc<str>,
        /// The configuration's new YAML text.
        text: Arc<str>,
        /// The owner and the author of the change.
        origin: Origin,
        /// The precondition of the change.
        condition: Condition,
    },
    /// Delete a configuration.
    Delete {
        /// The name of the configuration.
        name: Arc<str>,
        /// The precondition of the change.
        condition: Condition,
    },
}

/// What must hold for a change to be made (`If-Match`, `If-None-Match`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Condition {
    /// The change is unconditional.
    #[default]
    None,
    /// The configuration must not exist.
    Absent,
    /// The configuration must exist.
    Present,
    /// The configuration must have this revision.
    Revision(u64),
}

/// The effect that a change had.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The configuration did not exist before.
    Created,
    /// The configuration existed with a different text or owner.
    Updated,
    /// The configuration already had this text and owner, so nothing was written.
    Unchanged,
    /// The configuration was deleted.
    Deleted,
}

/// The result of a batch that was applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    /// The store's revision after the batch.
    pub revision: u64,
    /// The outcome of each change, in the order of the batch.
    pub outcomes: Vec<Outcome>,
}

/// Why a batch failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The store cannot be reached, or too few of its members can.
    #[error("the configuration store cannot be reached: {0}")]
    NotConnected(String),
    /// The store did not confirm the change, which may or may not take effect.
    #[error("the configuration store did not confirm the change, it may still appear: {0}")]
    Unconfirmed(String),
    /// The precondition of a change does not hold.
    #[error("configuration {name} was changed meanwhile: its revision is {revision:?}")]
    Conflict {
        /// The name of the configuration.
        name: Arc<str>,
        /// The current revision, or `None` if the configuration does not exist.
        revision: Option<u64>,
    },
    /// A configuration that is to be deleted does not exist.
    #[error("configuration {0} does not exist")]
    Missing(Arc<str>),
    /// The store rejected the change, for example because it is too large.
    #[error("the configuration store refuses the change: {0}")]
    Refused(String),
}

/// A request to the store's task.
#[derive(Debug)]
pub enum Request {
    /// Apply these changes atomically.
    Apply {
        /// The changes, with each name at most once.
        changes: Vec<Change>,
        /// Receives the result.
        answer: oneshot::Sender<Result<Applied, StoreError>>,
    },
    /// Read the current configurations from the backend.
    Read(oneshot::Sender<Result<Arc<Configs>, StoreError>>),
}

/// The content of a store and the state of its connection.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StoreState {
    /// The last known content. At the start it comes from this node's disk.
    pub configs: Arc<Configs>,
    /// Whether the store responds.
    pub is_connected: bool,
    /// Why the store is not connected.
    pub last_error: String,
    /// Whether the store cannot respond until a node has joined the cluster. If so, nodes must not
    /// wait for the store before joining.
    pub is_waiting_for_members: bool,
}

/// How the API and the control loop reach the store's task.
#[derive(Debug, Clone)]
pub struct StoreHandle {
    /// The bounded channel for requests.
    pub requests: mpsc::Sender<Request>,
    /// The latest state of the store.
    pub state: watch::Receiver<StoreState>,
    /// The backend: `etcd`, `consul`, `gossip` or `local`.
    pub kind: &'static str,
    /// The request counters that the store's task updates.
    pub counters: Arc<StoreCounters>,
}

impl StoreHandle {
    /// Applies the changes atomically.
    ///
    /// # Errors
    /// See [`StoreError`]. Nothing has changed unless the error is `Unconfirmed`.
    pub async fn apply(&self, changes: Vec<Change>) -> Result<Applied, StoreError> {
        let (reply, response) = oneshot::channel();
        let asked = self
            .requests
            .send(Request::Apply {
                changes,
                answer: reply,
            })
            .await;
        asked.map_err(|_| stopping())?;
        response.await.map_err(|_| stopping())?
    }

    /// Reads the current configurations from the store.
    ///
    /// # Errors
    /// The store cannot be reached. `state` still has the last known configurations.
    pub async fn read(&self) -> Result<Arc<Configs>, StoreError> {
        let (reply, response) = oneshot::channel();
        let asked = self.requests.send(Request::Read(reply)).await;
        asked.map_err(|_| stopping())?;
        response.await.map_err(|_| stopping())?
    }
}

fn stopping() -> StoreError {
    StoreError::NotConnected("the process is stopping".to_owned())
}

/// Where a store keeps files on this node.
#[derive(Debug, Clone)]
pub struct StorePlace {
    /// The storage directory, which this process has locked.
    pub storage_path: PathBuf,
}

impl StorePlace {
    /// The path of a store file, in the `service` subdirectory.
    fn file(&self, name: &str) -> PathBuf {
        self.storage_path.join("service").join(name)
    }
}

/// Starts a store on the current runtime. Its cached content is available at once.
///
/// # Errors
/// The settings cannot be used.
pub fn start(settings: &StoreSettings, place: &StorePlace) -> Result<StoreHandle, String> {
    start_in_cluster(settings, place, None)
}

/// Starts a store like [`start`], and also takes the connection to the other nodes that a gossip
/// store needs.
///
/// # Errors
/// The settings cannot be used.
pub fn start_in_cluster(
    settings: &StoreSettings,
    place: &StorePlace,
    links: Option<GossipLinks>,
) -> Result<StoreHandle, String> {
    let publisher = Publisher::new();
    if let Some(server) = server(settings)? {
        let kind = server.kind();
        let cache = Cache::new(place.file(kind), format!("{kind} {}", settings.prefix));
        let store = KvStore::new(server, publisher.clone());
        return Ok(driver::start(store, publisher, Some(cache)));
    }
    if settings.kind == StoreKind::Local {
        return Ok(start_local(place));
    }
    let links = links.ok_or("the gossip store needs a cluster (--cluster.enabled)")?;
    let requests = links
        .questions()
        .ok_or("the gossip store is already running")?;
    let gossip = gossip::Gossip::start(place.file("gossip"), links, requests, publisher.clone());
    Ok(driver::start(gossip, publisher, None))
}

/// The client for the store's etcd or Consul server; `None` for the other backends.
fn server(settings: &StoreSettings) -> Result<Option<Box<dyn Server>>, String> {
    Ok(match &settings.kind {
        StoreKind::Etcd(etcd) => Some(Box::new(etcd::Etcd::new(etcd, &settings.prefix)?)),
        StoreKind::Consul(consul) => Some(Box::new(consul::Consul::new(consul, &settings.prefix)?)),
        StoreKind::Local | StoreKind::Gossip => None,
    })
}

/// Returns a future that lets a node without clustering detect other nodes that use the same store.
/// It completes when it finds a node that started earlier. Returns `None` if the store has no
/// usable etcd or Consul server.
pub fn earlier_unclustered_node(
    settings: &StoreSettings,
) -> Option<Pin<Box<dyn Future<Output = ()> + Send>>> {
    Some(Box::pin(kv::unclustered::earlier_node(
        server(settings).ok()??,
    )))
}

/// Starts the file-based store of a single node. Call it on the network thread's runtime.
pub fn start_local(place: &StorePlace) -> StoreHandle {
    let publisher = Publisher::new();
    let local = local::Local::open(place.file("local"), publisher.clone());
    driver::start(local, publisher, None)
}
