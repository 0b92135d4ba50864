//! Caches the Kubernetes objects that one query selects, and the last error. A reflector, the task
//! that lists and watches them, updates the cache, and any number of discovery sources subscribe to
//! it.

use crate::objects::resource::Resource;
use crate::objects::table::Table;
use ringscrape_discovery::prelude::{Source, lock};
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
    pub(super) error: Option<String>,
    subscribers: Vec<Weak<Notify>>,
}

impl Contents {
    /// Whether the first list has neither succeeded nor failed yet.
    pub(crate) fn is_pending(&self) -> bool {
        !self.is_synced && self.error.is_none()
    }

    pub(super) fn notify(&mut self) {
        self.subscribers.retain(|one| {
            one.upgrade()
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
