//! Shares one cache of Kubernetes objects (`Store`) among all discovery sources with the same
//! access settings and query, whatever their jobs and roles.

use super::access::{Access, Cluster};
use super::client::ApiClient;
use super::reflector::Reflector;
use super::store::{Query, Store, Subscription};
use ahash::AHashMap;
use ringscrape_discovery::prelude::{Duration, Source, lock};
use std::sync::{Arc, Mutex, Weak};
use tokio::sync::Notify;

/// A `Store` is kept at least this long after its last subscriber is gone, so that a reload need
/// not list the objects again.
const LINGER: Duration = Duration::from_secs(5);

#[derive(Default)]
struct Registry {
    clusters: Mutex<AHashMap<Access, Weak<Cluster>>>,
    stores: Mutex<AHashMap<(Access, Query), Weak<Store>>>,
}

/// A new client for the source's API server.
pub(crate) fn client(source: &Source) -> ApiClient {
    let (registry, access) = (source.shared::<Registry>(), Access::of(source));
    let mut clusters = lock(&registry.clusters);
    clusters.retain(|_, cluster| cluster.strong_count() > 0);
    let known = clusters.get(&access).and_then(Weak::upgrade);
    let cluster = known.unwrap_or_else(|| Arc::new(Cluster::new(access.clone())));
    clusters.insert(access, Arc::downgrade(&cluster));
    ApiClient::new(cluster, source)
}

/// Subscribes to the cache of the objects that `query` selects. Starts listing and watching them
/// unless another discovery source already does.
pub(crate) fn subscribe(source: &Source, query: Query, changed: &Arc<Notify>) -> Subscription {
    let (registry, key) = (source.shared::<Registry>(), (Access::of(source), query));
    let mut stores = lock(&registry.stores);
    if let Some(store) = stores.get(&key).and_then(Weak::upgrade) {
        return Subscription::new(store, changed);
    }
    let store = Arc::new(Store::new(key.1.clone()));
    let weak = Arc::downgrade(&store);
    stores.retain(|_, store| store.strong_count() > 0);
    stores.insert(key, weak.clone());
    let reflector = Reflector::new(store.clone(), client(source), source);
    ringscrape_runtime::task::spawn(async move {
        tokio::select! {
            () = reflector.run() => {}
            () = unused(weak) => {}
        }
    });
    Subscription::new(store, changed)
}

/// Completes when the object cache has had no subscribers at two consecutive checks.
async fn unused(store: Weak<Store>) {
    let mut checks = 0;
    while checks < 2 {
        tokio::time::sleep(LINGER).await;
        checks = if store.strong_count() > 1 {
            0
        } else {
            checks + 1
        };
    }
}
