//! Interns routes (sets of endpoints), so that configurations with the same endpoints share one
//! `Route`.

use super::succession::{ConfigEndpoints, EndpointSuccession};
use ringscrape_config::{Endpoint, EndpointConfig};
use ringscrape_model::division::SeriesDivision;
use ringscrape_model::routing::split_backlog_number;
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
    sent_to_shards: HashSet<Id>,
    /// Decides the identities of stored endpoints that have changed.
    pub(super) succession: EndpointSuccession,
    /// The endpoints of the configuration file. Stored configurations refer to them by their
    /// configured identities.
    pub(in crate::control) file_endpoints: Vec<Arc<EndpointConfig>>,
}

impl Routes {
    /// Creates an empty set, with what `storage_path` remembers of stored endpoints.
    pub(in crate::control) fn open(storage_path: &Path) -> Self {
        Self {
            succession: EndpointSuccession::open(storage_path),
            ..Self::default()
        }
    }

    /// Returns the endpoint to run for an endpoint of a stored configuration: the file's endpoint
    /// if it refers to one, or else the endpoint itself with any backlogs that it has taken over.
    pub(super) fn resolve(&self, endpoint: &Endpoint) -> Arc<EndpointConfig> {
        let same = self
            .file_endpoints
            .iter()
            .find(|of_file| split_backlog_number(&of_file.identity).0 == endpoint.identity);
        let own = || self.succession.resolve(&Arc::new(endpoint.into()));
        same.map_or_else(own, Arc::clone)
    }

    /// The route to these endpoints: the same `Arc` as long as it is in use.
    pub(super) fn intern(&mut self, endpoints: &[Arc<EndpointConfig>]) -> Arc<Route> {
        let identities = endpoints.iter().map(|endpoint| endpoint.identity.as_str());
        let mut identities: Vec<Box<str>> = identities.map(Box::from).collect();
        identities.extend(
            endpoints
                .iter()
                .filter_map(|endpoint| SeriesDivision::route_entry(endpoint)),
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
    pub(in crate::control) fn note_changed_configs(
        &self,
        catalog: &Catalog,
        names: &[Arc<str>],
        now_ms: i64,
    ) -> bool {
        let mut needs_successors = false;
        for name in names {
            let entry = catalog.known().get_key_value(name);
            needs_successors |=
                self.succession
                    .note_changed_config(name, entry.map(stored), now_ms);
        }
        needs_successors
    }

    /// Decides which stored endpoints take over the backlog of others. A configuration that is not
    /// in `catalog` counts as deleted.
    pub(in crate::control) fn decide_successors(&mut self, catalog: &Catalog, now_ms: i64) {
        self.succession
            .decide_successors(catalog.known().iter().map(stored), now_ms);
    }

    /// Drops unused routes.
    pub(in crate::control) fn drop_unused(&mut self) {
        self.by_endpoints
            .retain(|_, route| Arc::strong_count(route) > 1);
    }

    /// Records that the shards have the endpoints of exactly these routes.
    pub(in crate::control) fn mark_sent(&mut self, routes: &[Arc<Route>]) {
        self.sent_to_shards = routes.iter().map(|route| route.id).collect();
    }

    /// Whether the shards have the endpoints of all these routes. Comparing ids is enough, because
    /// the identity of a stored endpoint includes a hash of its settings.
    pub(in crate::control) fn are_sent(&self, routes: &[Arc<Route>]) -> bool {
        routes
            .iter()
            .all(|route| self.sent_to_shards.contains(&route.id))
    }
}

fn stored<'a>((name, entry): (&'a Arc<str>, &'a CatalogEntry)) -> ConfigEndpoints<'a> {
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
        let a = &config.endpoints()[0];
        let b = &config.endpoints()[1];
        let mut routes = Routes::default();
        let both = routes.intern(&[a.clone(), b.clone()]);
        let other_order = routes.intern(&[b.clone(), a.clone(), b.clone()]);
        assert!(Arc::ptr_eq(&both, &other_order));
        let one = routes.intern(std::slice::from_ref(a));
        assert_ne!(one.id, both.id);
        routes.mark_sent(std::slice::from_ref(&both));
        assert!(routes.are_sent(std::slice::from_ref(&both)));
        assert!(!routes.are_sent(&[both.clone(), one.clone()]));
        routes.drop_unused();
        assert!(Arc::ptr_eq(&both, &routes.intern(&[a.clone(), b.clone()])));
        drop((both, other_order));
        routes.drop_unused();
        assert_eq!(routes.by_endpoints.len(), 1);
        let again = routes.intern(&[a.clone(), b.clone()]);
        assert!(
            !routes.are_sent(&[again]),
            "its endpoints may have gone meanwhile"
        );
    }
}
