//! Registers this node in the store of `lifecycler.ring`, and passes the other nodes' addresses and
//! the gossip key to the gossip thread.
//!
//! The key and the node list are one value, which is changed by compare-and-swap. So of two nodes
//! that start together, the second always sees the first and its key. The store only lets nodes
//! find each other; gossip decides which are alive.

mod record;

use crate::kv::protocol::{Check, Failure, Operation, Retry, Server};
use crate::{StorePlace, files};
use record::{DatedKey, Entry, LocalNode, Record};
use ringscrape_config::scraping_service::{StoreKind, StoreSettings};
use ringscrape_gossip::{Directory, DirectoryLink};
use ringscrape_runtime::clock;
use serde::{Deserialize, Serialize};
use std::hash::{BuildHasher, RandomState};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;
use tokio::sync::watch;
use tracing::{info, warn};

const POLL_INTERVAL: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The longest pause after another node has changed the record first.
const CONFLICT_PAUSE_MS_MAX: u64 = 200;
const RENEWAL_INTERVAL_MS: u64 = 60_000;
/// An entry that this node has seen unchanged for so long is removed.
const STALE_AFTER_MS: u64 = 3 * RENEWAL_INTERVAL_MS;

/// The file `service/ring`, as JSON: it lets a node restart while the store is unreachable.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
struct SavedRingState {
    name_suffix: String,
    key: DatedKey,
    peers: Vec<SocketAddr>,
}

/// This node's registration in the ring's store.
pub struct Ring {
    server: Box<dyn Server>,
    record_key: String,
    path: PathBuf,
    saved: SavedRingState,
    /// Whether a scraping service has run in this storage directory before.
    has_run: bool,
    directory: watch::Sender<Option<Directory>>,
    /// The entries of the record, each with the monotonic time at which it was first seen.
    first_seen: Vec<(Entry, u64)>,
    /// The monotonic time before which another node with this node's address is not logged again.
    quiet_until_ms: u64,
}

impl Ring {
    /// Nodes with the same `cluster` find each other. Call it before the configuration store is
    /// started.
    ///
    /// # Errors
    /// The settings cannot be used.
    pub fn open(store: &StoreSettings, cluster: &str, place: &StorePlace) -> Result<Self, String> {
        let mut store = store.clone();
        if let StoreKind::Etcd(etcd) = &mut store.kind {
            // Try each endpoint once, so that a restart is not held up by an unreachable store.
            etcd.max_retries = 1;
        }
        let server = crate::server(&store)?.ok_or("it is neither etcd nor Consul")?;
        let path = place.file("ring");
        let bytes = files::read(&path).ok().flatten().unwrap_or_default();
        let saved = match serde_json::from_slice(&bytes) {
            Ok(saved) => saved,
            Err(_) => SavedRingState {
                name_suffix: format!("{:06x}", random() >> 40),
                key: DatedKey {
                    created_ms: clock::now_ms(),
                    bytes: ringscrape_gossip::new_key().map_err(|error| error.to_string())?,
                },
                peers: Vec::new(),
            },
        };
        Ok(Self {
            record_key: server.keys().ring(cluster),
            server,
            has_run: path.parent().is_some_and(|folder| folder.exists()),
            path,
            saved,
            directory: watch::Sender::new(None),
            first_seen: Vec::new(),
            quiet_until_ms: 0,
        })
    }

    /// Tells apart nodes with the same host name. It stays the same over restarts.
    pub fn name_suffix(&self) -> &str {
        &self.saved.name_suffix
    }

    /// The link through which the gossip thread gets the peers and the key; see
    /// [`DirectoryLink::is_implied`].
    pub fn link(&self, is_implied: bool) -> DirectoryLink {
        DirectoryLink {
            directory: self.directory.subscribe(),
            initial_key: self.saved.key.bytes,
            is_implied,
        }
    }

    /// Keeps the node listed, for ever. It must already listen at `address`.
    pub async fn run(mut self, name: String, address: SocketAddr) {
        let mut own = LocalNode {
            entry: Entry {
                name,
                address,
                renewed_ms: 0,
            },
            key: self.saved.key,
            is_key_agreed: false,
            is_renewal_due: true,
        };
        let mut renewal_ms = 0;
        let mut is_failing = false;
        self.save().await;
        loop {
            own.is_renewal_due = clock::monotonic_ms() >= renewal_ms;
            own.entry.renewed_ms = clock::now_ms();
            let pause = match self.update_record(&own).await {
                Ok(Some(record)) => {
                    if std::mem::take(&mut is_failing) {
                        info!("the store of `lifecycler.ring` responds again");
                    }
                    if own.is_renewal_due {
                        renewal_ms = clock::monotonic_ms() + RENEWAL_INTERVAL_MS;
                    }
                    own.key = record.key;
                    own.is_key_agreed = true;
                    self.apply_record(record.key, own.peers(&record)).await;
                    POLL_INTERVAL
                }
                Ok(None) => Duration::from_millis(random() % CONFLICT_PAUSE_MS_MAX),
                Err(error) => {
                    if !std::mem::replace(&mut is_failing, true) {
                        warn!(
                            %error,
                            "cannot use the store of `lifecycler.ring`: new nodes cannot find \
                             each other"
                        );
                    }
                    if self.has_run {
                        self.publish();
                    }
                    RETRY_PAUSE
                }
            };
            tokio::time::sleep(pause).await;
        }
    }

    /// Updates this node's entry in the record. Returns the record as it is then stored, or `None`
    /// if another node changed it concurrently.
    async fn update_record(&mut self, own: &LocalNode) -> Result<Option<Record>, Failure> {
        let key = self.record_key.clone();
        let (_, mut values) = self.server.get(std::slice::from_ref(&key)).await?;
        let value = values.pop().flatten();
        let revision = value.as_ref().map_or(0, |value| value.revision);
        // A value that cannot be read is replaced.
        let found: Option<Record> =
            value.and_then(|versioned| serde_json::from_slice(&versioned.value).ok());
        let now_ms = clock::monotonic_ms();
        if let Some(rival) = found
            .as_ref()
            .and_then(|record| own.address_conflict(record))
            && now_ms >= self.quiet_until_ms
        {
            self.quiet_until_ms = now_ms + RENEWAL_INTERVAL_MS;
            warn!(
                node = rival.name.as_str(),
                address = %rival.address,
                "another node advertises this node's address, so each scrapes all targets: give \
                 each its own --cluster.advertise-address"
            );
        }
        let seen_ms = |entry: &Entry| {
            let known = self
                .first_seen
                .iter()
                .find(|(other_entry, _)| other_entry == entry);
            known.map_or(now_ms, |(_, since_ms)| *since_ms)
        };
        let record = own.updated_record(found.clone(), |entry| {
            now_ms - seen_ms(entry) > STALE_AFTER_MS
        });
        let seen = record
            .nodes
            .iter()
            .map(|entry| (entry.clone(), seen_ms(entry)));
        self.first_seen = seen.collect();
        if found.as_ref() == Some(&record) {
            return Ok(Some(record));
        }
        let bytes = serde_json::to_vec(&record).expect("BUG: a record is not JSON");
        let check = [Check::At(key.clone(), revision)];
        let put = [Operation::Put(key, bytes)];
        let written = self.server.commit(&check, &put, Retry::Always).await?;
        Ok(written.map(|_| record))
    }

    async fn apply_record(&mut self, key: DatedKey, peers: Vec<SocketAddr>) {
        let is_new = self.saved.key != key || self.saved.peers != peers;
        self.saved.key = key;
        self.saved.peers = peers;
        self.publish();
        if is_new {
            self.save().await;
        }
    }

    fn publish(&self) {
        let new = Some(Directory {
            key: self.saved.key.bytes,
            addresses: self.saved.peers.clone(),
        });
        let replace = |old: &mut Option<Directory>| std::mem::replace(old, new.clone()) != new;
        self.directory.send_if_modified(replace);
    }

    async fn save(&self) {
        let bytes = serde_json::to_vec(&self.saved).expect("BUG: the ring's file is not JSON");
        let path = self.path.clone();
        let write = move || {
            path.parent().map_or(Ok(()), files::create_folder)?;
            files::replace(&path, &[&bytes]).map(drop)
        };
        if let Ok(Err(error)) = ringscrape_runtime::task::blocking(write).await {
            warn!(path = %self.path.display(), %error, "cannot save the cluster's nodes");
        }
    }
}

fn random() -> u64 {
    RandomState::new().hash_one(0)
}
