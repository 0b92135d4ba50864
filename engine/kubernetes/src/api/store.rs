//! Caches the Kubernetes objects that one query selects, and the last error. A reflector, the task
//! that lists and watches them, updates the cache, and any number of discovery sources subscribe to
//! it.

use crate::objects::record::Record;
use crate::objects::resource::Resource;
use crate::objects::table::Table;
use ahash::AHashMap;
use ringscrape_discovery::prelude::{Duration, Error, Source, lock};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use tokio::sync::Notify;

/// Selects the objects to list and watch. An empty string selects all.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct Query {
    pub(crate) resource: Resource,
    pub(crate) namespace: String,
    pub(crate) labels: String,
    pub(crate) fields: String,
}

/// The cache of the Kubernetes objects that one query selects.
pub(crate) struct Store {
    pub(crate) query: Query,
    contents: Mutex<Contents>,
}

#[derive(Default)]
pub(crate) struct Contents {
    pub(crate) table: Table,
    /// A complete list has been read once.
    pub(crate) is_synced: bool,
    /// Why the cached objects may be out of date.
    error: Option<String>,
    /// Whether the error is a missing permission.
    is_forbidden: bool,
    /// For a Secret or ConfigMap that may not be watched: the time between two reads.
    pub(crate) poll_interval: Duration,
    subscribers: Vec<Weak<Notify>>,
    /// The caches that get copies of one namespace's objects from this one, by namespace.
    followers: AHashMap<String, Weak<Store>>,
}

impl Contents {
    /// Whether the first list has neither succeeded nor failed yet.
    pub(crate) fn is_pending(&self) -> bool {
        !self.is_synced && self.error.is_none()
    }

    pub(crate) fn error(&self) -> Option<&str> {
        self.error.as_deref()
    }

    /// Whether caches of single namespaces can rely on this one. If listing all namespaces is
    /// forbidden, listing a single one may still be allowed.
    pub(super) fn can_be_followed(&self) -> bool {
        !self.is_forbidden && (self.is_synced || self.is_pending())
    }

    pub(super) fn add_follower(&mut self, store: &Arc<Store>) {
        let namespace = &store.query.namespace;
        self.followers.retain(|_, store| store.strong_count() > 0);
        self.followers
            .insert(namespace.clone(), Arc::downgrade(store));
        if self.is_synced {
            let records = self
                .table
                .iter()
                .filter(|record| record.namespace() == namespace);
            let mut records: Vec<_> = records.collect();
            records.sort_unstable_by(|a, b| a.key().cmp(b.key()));
            let mut follower = store.lock();
            follower.replace_with_copies(&records);
            follower.show_error(self.error.clone());
        }
    }

    pub(super) fn remove_follower(&mut self, store: &Store) {
        self.followers.remove(&store.query.namespace);
    }

    /// The follower that the object with this key belongs in.
    fn follower_of(&self, key: &str) -> Option<Arc<Store>> {
        self.followers.get(key.split_once('/')?.0)?.upgrade()
    }

    /// Adds or replaces a record that has passed [`Table::deduplicate`].
    pub(super) fn insert(&mut self, record: Arc<Record>) {
        if !self.table.insert(record.clone()) {
            return;
        }
        self.notify();
        if let Some(follower) = self.follower_of(record.key()) {
            let mut follower = follower.lock();
            let copy = follower.table.adopt(&record);
            follower.insert(copy);
        }
    }

    pub(super) fn remove(&mut self, key: &str) {
        if self.table.remove(key) {
            self.notify();
        }
        if let Some(follower) = self.follower_of(key) {
            follower.lock().remove(key);
        }
    }

    /// Replaces all records by those of a complete list, which have passed [`Table::deduplicate`].
    pub(super) fn replace(&mut self, records: Vec<Arc<Record>>) {
        if !self.followers.is_empty() {
            let mut by_namespace = AHashMap::<_, Vec<_>>::new();
            for record in &records {
                by_namespace
                    .entry(record.namespace())
                    .or_default()
                    .push(record);
            }
            for follower in self.followers.values().filter_map(Weak::upgrade) {
                let own = by_namespace.remove(&*follower.query.namespace);
                follower
                    .lock()
                    .replace_with_copies(&own.unwrap_or_default());
            }
        }
        self.table.replace(records);
        self.is_synced = true;
        self.notify();
    }

    fn replace_with_copies(&mut self, records: &[&Arc<Record>]) {
        let copies = records
            .iter()
            .map(|record| self.table.adopt(record))
            .collect();
        self.replace(copies);
    }

    pub(super) fn set_error(&mut self, error: Option<Error>) {
        self.is_forbidden = error
            .as_ref()
            .is_some_and(|error| error.status == Some(403));
        self.show_error(error.map(|error| error.message));
        if self.can_be_followed() {
            for follower in self.followers.values().filter_map(Weak::upgrade) {
                follower.lock().show_error(self.error.clone());
            }
        }
    }

    fn show_error(&mut self, error: Option<String>) {
        if self.error != error {
            self.error = error;
            self.notify();
        }
    }

    fn notify(&mut self) {
        self.subscribers.retain(|notify| {
            notify
                .upgrade()
                .inspect(|changed| changed.notify_one())
                .is_some()
        });
    }
}

impl Store {
    pub(super) fn new(query: Query) -> Self {
        Self {
            query,
            contents: Mutex::default(),
        }
    }

    /// Locks the contents. The lock is never contended, since the task that updates the cache and
    /// the discovery sources that read it share one thread.
    pub(crate) fn lock(&self) -> MutexGuard<'_, Contents> {
        lock(&self.contents)
    }
}

/// One discovery source's subscription to a `Store`.
pub(crate) struct Subscription {
    pub(crate) store: Arc<Store>,
    reported: Option<String>,
}

impl Subscription {
    /// Subscribes to `store`. `changed` is notified whenever its objects or its error change.
    pub(super) fn new(store: Arc<Store>, changed: &Arc<Notify>) -> Self {
        store.lock().subscribers.push(Arc::downgrade(changed));
        Self {
            store,
            reported: None,
        }
    }

    /// Reports a change in the store's error to `source`, as a failure or a recovery.
    pub(crate) fn report(&mut self, source: &Source) {
        let error = self.store.lock().error.clone();
        if error == self.reported {
            return;
        }
        let Query {
            resource,
            namespace,
            ..
        } = &self.store.query;
        let part = resource.path(namespace);
        match &error {
            Some(error) => source.failed(&part, &error.as_str().into()),
            None => source.recovered(&part),
        }
        self.reported = error;
    }
}
