//! Shares one cache of Kubernetes objects (`Store`) among all discovery sources with the same
//! access settings and query, whatever their jobs and roles.
//!
//! The cache of one namespace has no watch of its own while the same query is watched in all
//! namespaces. It then *follows* that wider cache, which passes on the namespace's changes.

use super::access::{Access, Cluster};
use super::client::ApiClient;
use super::reflector::Reflector;
use super::store::{Query, Store, Subscription};
use ahash::AHashMap;
use ringscrape_discovery::prelude::{Duration, Source, lock};
use std::sync::{Arc, Mutex, Weak};
use tokio::sync::Notify;
use tokio::time::sleep;

/// A `Store` is kept at least this long after its last subscriber is gone, so that a reload need
/// not list the objects again.
const LINGER_TIME: Duration = Duration::from_secs(5);
/// How long the cache of one namespace waits for a wider one that starts at the same time.
const START_PAUSE: Duration = Duration::from_millis(50);
/// How often the cache of one namespace checks whether a wider cache has appeared or gone.
const CHECK_PAUSE: Duration = Duration::from_secs(1);

#[derive(Default)]
struct Registry {
    clusters: Mutex<AHashMap<Access, Weak<Cluster>>>,
    stores: Mutex<AHashMap<(Access, Query), Weak<Store>>>,
}

impl Registry {
    fn client(&self, source: &Source) -> ApiClient {
        let access = Access::of(source);
        let mut clusters = lock(&self.clusters);
        clusters.retain(|_, cluster| cluster.strong_count() > 0);
        let known = clusters.get(&access).and_then(Weak::upgrade);
        let cluster = known.unwrap_or_else(|| Arc::new(Cluster::new(access.clone())));
        clusters.insert(access, Arc::downgrade(&cluster));
        ApiClient::new(cluster, source)
    }
}

/// Subscribes to the cache of the objects that `query` selects. Starts listing and watching them
/// unless another discovery source already does.
pub(crate) fn subscribe(source: &Source, query: Query, changed: &Arc<Notify>) -> Subscription {
    let registry = source.shared::<Registry>();
    let key = (Access::of(source), query);
    let mut stores = lock(&registry.stores);
    if let Some(store) = stores.get(&key).and_then(Weak::upgrade) {
        return Subscription::new(store, changed);
    }
    let store = Arc::new(Store::new(key.1.clone()));
    let weak = Arc::downgrade(&store);
    let fed = store.clone();
    stores.retain(|_, store| store.strong_count() > 0);
    stores.insert(key, weak.clone());
    let source = source.detached();
    ringscrape_runtime::task::spawn(async move {
        tokio::select! {
            () = keep_current(&fed, &source) => {}
            () = wait_until_unused(weak) => {}
        }
    });
    Subscription::new(store, changed)
}

/// Updates `store` from a wider cache while there is one, and otherwise from the API server.
async fn keep_current(store: &Arc<Store>, source: &Source) {
    let registry = source.shared::<Registry>();
    let query = &store.query;
    let reflect = || Reflector::new(store, registry.client(source), source).run();
    // The caches of stored configurations have a size limit, which a wider one would reach first.
    if query.namespace.is_empty() || query.resource.has_data() || source.is_stored() {
        return reflect().await;
    }
    let everywhere = Query {
        namespace: String::new(),
        ..query.clone()
    };
    let key = (Access::of(source), everywhere);
    let find_wider = || {
        let found = lock(&registry.stores).get(&key).and_then(Weak::upgrade);
        found.filter(|wider| wider.lock().can_be_followed())
    };
    sleep(START_PAUSE).await;
    loop {
        // Only a weak reference is kept, so that the wider cache ends with its own subscribers.
        let followed = find_wider().map(|wider| {
            wider.lock().add_follower(store);
            Arc::downgrade(&wider)
        });
        let Some(followed) = followed else {
            tokio::select! {
                () = reflect() => {}
                () = wait_until(|| find_wider().is_some_and(|wider| wider.lock().is_synced)) => {}
            }
            continue;
        };
        wait_until(|| find_wider().is_none_or(|wider| Arc::as_ptr(&wider) != followed.as_ptr()))
            .await;
        if let Some(wider) = followed.upgrade() {
            wider.lock().remove_follower(store);
        }
    }
}

async fn wait_until(condition: impl Fn() -> bool) {
    while !condition() {
        sleep(CHECK_PAUSE).await;
    }
}

/// Completes when the object cache has had no subscribers at two consecutive checks.
async fn wait_until_unused(store: Weak<Store>) {
    let mut checks = 0;
    while checks < 2 {
        sleep(LINGER_TIME).await;
        checks = if store.strong_count() > 1 {
            0
        } else {
            checks + 1
        };
    }
}
