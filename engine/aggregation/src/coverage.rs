//! States in a record's route what downsampling and aggregation take of it, for each endpoint.
//!
//! So whoever reads the log sends what its writer would have, whatever the settings are by then.

use ahash::AHashMap;
use ringscrape_model::relabel::shaping::{AggregationRule, Shaping};
use ringscrape_model::selector::Selector;
use ringscrape_model::settings::Endpoint;
use ringscrape_wal::definition::{Id, Route};
use serde::{Deserialize, Serialize};
use std::sync::{Arc, Weak};

/// An entry is this, an identity, a NUL, and `Stated` as JSON unless the record is sent whole.
const PREFIX: &str = "\0shaping ";

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Stated {
    downsampling_ms: u64,
    keep_input: bool,
    drop_input: bool,
    /// Each rule's fingerprint and selectors.
    rules: Vec<(u64, Vec<String>)>,
}

/// What a record states for one endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Coverage<'a>(pub &'a str);

impl<'a> Coverage<'a> {
    /// What a route states for the first of these identities that it can. There is nothing in the
    /// records of other endpoints, of stored configurations, and of `f3ba5ddf`.
    #[inline]
    pub fn in_route(route: &'a Route, identities: &[Box<str>]) -> Option<Self> {
        identities.iter().find_map(|identity| {
            let mut entries = route.endpoints.iter();
            entries.find_map(|entry| {
                let rest = entry.strip_prefix(PREFIX)?.strip_prefix(&**identity)?;
                rest.strip_prefix('\0').map(Self)
            })
        })
    }

    /// Whether the record is sent as it is.
    pub fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    /// The settings, with only the fingerprints and selectors of the rules. What cannot be read
    /// covers nothing.
    pub fn shaping(self) -> Shaping {
        self.read().unwrap_or_default()
    }

    fn read(self) -> Option<Shaping> {
        let stated: Stated = serde_json::from_str(self.0).ok()?;
        let rule = |(fingerprint, selectors): (u64, Vec<String>)| {
            let selectors = selectors.iter().map(|text| Selector::parse(text).ok());
            Some(Arc::new(AggregationRule {
                fingerprint,
                selectors: selectors.collect::<Option<_>>()?,
                ..AggregationRule::default()
            }))
        };
        Some(Shaping {
            downsampling_ms: stated.downsampling_ms,
            rules: stated.rules.into_iter().map(rule).collect::<Option<_>>()?,
            keep_input: stated.keep_input,
            drop_input: stated.drop_input,
            node_label: String::new(),
        })
    }
}

fn entry(identity: &str, shaping: Option<&Arc<Shaping>>) -> String {
    let rule = |rule: &Arc<AggregationRule>| {
        let selectors = rule.selectors.iter().map(|one| one.as_str().to_owned());
        (rule.fingerprint, selectors.collect())
    };
    let stated = shaping.map(|shaping| Stated {
        downsampling_ms: shaping.downsampling_ms,
        keep_input: shaping.keep_input,
        drop_input: shaping.drop_input,
        rules: shaping.rules.iter().map(rule).collect(),
    });
    // Serialising strings and numbers cannot fail.
    let text = stated.and_then(|stated| serde_json::to_string(&stated).ok());
    format!("{PREFIX}{identity}\0{}", text.unwrap_or_default())
}

/// Makes the routes of one shard's new records.
#[derive(Debug, Default)]
pub struct StatedRoutes {
    endpoints: Arc<[Arc<Endpoint>]>,
    /// By the id of the route that each is made of. `None` if that stays as it is.
    made: AHashMap<Id, (Weak<Route>, Option<Arc<Route>>)>,
}

impl StatedRoutes {
    /// States the settings of these endpoints from now on. Their rules must be running.
    pub fn set_endpoints(&mut self, endpoints: Arc<[Arc<Endpoint>]>) {
        if self.endpoints != endpoints {
            self.endpoints = endpoints;
            self.made.clear();
        }
    }

    /// `route` with the present coverage, in place of any that it has.
    pub fn of(&mut self, route: &Arc<Route>) -> Arc<Route> {
        let make = || (Arc::downgrade(route), restate(route, &self.endpoints));
        let (_, made) = self.made.entry(route.id).or_insert_with(make);
        made.as_ref().unwrap_or(route).clone()
    }

    /// Forgets the routes that are no longer used.
    pub fn sweep(&mut self) {
        self.made.retain(|_, (route, _)| route.strong_count() > 0);
    }
}

fn restate(route: &Route, endpoints: &[Arc<Endpoint>]) -> Option<Arc<Route>> {
    let stated = Vec::from_iter(route.identities().filter_map(|identity| {
        let named = endpoints.iter().find(|one| one.identity == **identity);
        // Targets get their new route a moment after an endpoint has got a new identity.
        let had = |one: &&Arc<Endpoint>| one.former_identities.iter().any(|it| *it == **identity);
        let endpoint = named.or_else(|| endpoints.iter().find(had))?;
        Some(entry(identity, endpoint.shaping()))
    }));
    let before = route.endpoints.iter().map(|one| &**one);
    let others = before.clone().filter(|one| !one.starts_with(PREFIX));
    let mut entries = Vec::from_iter(others.chain(stated.iter().map(String::as_str)));
    entries.sort_unstable();
    (!before.eq(entries.iter().copied())).then(|| Route::new(entries))
}
