//! Interns routes (sets of endpoints), so that configurations with the same endpoints share one
//! `Route`.

use super::succession::{Stored, Succession};
use ringscrape_config::Endpoint;
use ringscrape_model::division::Division;
use ringscrape_model::routing::split_backlog;
use ringscrape_service::apply::{Catalog, CatalogEntry};
use ringscrape_wal::definition::{Id, Route, next_id};
use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::sync::Arc;

/// The routes in use.
#[derive(Debug, Default)]
pub(in crate::control) struct Routes {
    by_endpoints: HashMap<Box<[Box<str>]>, Arc<Route>>,
    /// The ids of the routes whose endpoints have been sent to the shards.
    linked: HashSet<Id>,
    /// Decides the identities of stored endpoints that have changed.
    pub(super) succession: Succession,
    /// The file's endpoints, which stored configurations know by their configured identities.
    pub(in crate::control) of_file: Vec<Arc<Endpoint>>,
}

impl Routes {
    /// Creates an empty set, with what `storage_path` remembers of stored endpoints.
    pub(in crate::control) fn open(storage_path: &Path) -> Self {
        Self {
            succession: Succession::open(storage_path),
            ..Self::default()
        }
    }

    /// An endpoint of a stored configuration as it must run.
    pub(super) fn resolve(&self, endpoint: &Arc<Endpoint>) -> Arc<Endpoint> {
        let same =
            (self.of_file.iter()).find(|it| split_backlog(&it.identity).0 == endpoint.identity);
        same.map_or_else(|| self.succession.resolve(endpoint), Arc::clone)
    }

    /// The route to these endpoints: the same `Arc` as long as it is in use.
    pub(super) fn of(&mut self, endpoints: &[Arc<Endpoint>]) -> Arc<Route> {
        let identities = endpoints.iter().map(|endpoint| endpoint.identity.as_str());
        let mut identities: Vec<Box<str>> = identities.map(Box::from).collect();
        identities.extend(
            endpoints
                .iter()
                .filter_map(|one| Division::route_entry(one)),
        );
        identities.sort_unstable();
        identities.dedup();
        let identities: Box<[Box<str>]> = identities.into();
        if let Some(route) = self.by_endpoints.get(&identities) {
            return route.clone();
        }
        let route = Arc::new(Route {
            id: next_id(),
            endpoints: identities.clone(),
        });
        self.by_endpoints.insert(identities, route.clone());
        route
    }

    /// Notes which endpoints the named configurations use. Returns whether one of them may have to
    /// take over another's backlog.
    pub(in crate::control) fn note(
        &self,
        catalog: &Catalog,
        names: &[Arc<str>],
        now_ms: i64,
    ) -> bool {
        let mut is_unsettled = false;
        for name in names {
            let entry = catalog.known().get_key_value(name);
            is_unsettled |= self.succession.note(name, entry.map(stored), now_ms);
        }
        is_unsettled
    }

    /// Decides which stored endpoints take over the backlog of others. A configuration that
    /// `catalog` lacks counts as deleted.
    pub(in crate::control) fn settle(&mut self, catalog: &Catalog, now_ms: i64) {
        (self.succession).settle(catalog.known().iter().map(stored), now_ms);
    }

    /// Drops unused routes.
    pub(in crate::control) fn sweep(&mut self) {
        self.by_endpoints
            .retain(|_, route| Arc::strong_count(route) > 1);
    }

    /// Records that the shards have the endpoints of exactly these routes.
    pub(in crate::control) fn link(&mut self, routes: &[Arc<Route>]) {
        self.linked = routes.iter().map(|route| route.id).collect();
    }

    /// Whether the shards have the endpoints of all these routes. Comparing ids is enough, because
    /// the identity of a stored endpoint includes a hash of its settings.
    pub(in crate::control) fn are_linked(&self, routes: &[Arc<Route>]) -> bool {
        routes.iter().all(|route| self.linked.contains(&route.id))
    }
}

fn stored<'a>((name, entry): (&'a Arc<str>, &'a CatalogEntry)) -> Stored<'a> {
    (name, entry.running().map(|instance| &*instance.endpoints))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringscrape_config::Config;

    #[test]
    fn equal_sets_of_endpoints_are_one_route_as_long_as_it_is_used() {
        let text = "remote_write: [{url: 'http://a/'}, {url: 'http://b/'}]";
        let config = Config::parse(Path::new("/r.yml"), text, &|_| None).unwrap();
        let (a, b) = (&config.remote_write[0], &config.remote_write[1]);
        let mut routes = Routes::default();
        let both = routes.of(&[a.clone(), b.clone()]);
        let other_order = routes.of(&[b.clone(), a.clone(), b.clone()]);
        assert!(Arc::ptr_eq(&both, &other_order));
        let one = routes.of(std::slice::from_ref(a));
        assert_ne!(one.id, both.id);
        routes.link(std::slice::from_ref(&both));
        assert!(routes.are_linked(std::slice::from_ref(&both)));
        assert!(!routes.are_linked(&[both.clone(), one.clone()]));
        routes.sweep();
        assert!(Arc::ptr_eq(&both, &routes.of(&[a.clone(), b.clone()])));
        drop((both, other_order));
        routes.sweep();
        assert_eq!(routes.by_endpoints.len(), 1);
        let again = routes.of(&[a.clone(), b.clone()]);
        assert!(
            !routes.are_linked(&[again]),
            "its endpoints may have gone meanwhile"
        );
    }
}
