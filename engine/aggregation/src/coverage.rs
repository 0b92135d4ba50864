//! Stores in a record's route how the record is to be downsampled and aggregated for each endpoint.
//! This is the record's *coverage*.
//!
//! So whichever process reads the WAL sends what its writer would have sent, even if the settings
//! have changed since.

use crate::RawFilter;
use ahash::AHashMap;
use ringscrape_model::division::SeriesDivision;
use ringscrape_model::relabel::shaping::{AggregationRule, Shaping};
use ringscrape_model::selector::Selector;
use ringscrape_model::settings::EndpointConfig;
use ringscrape_wal::definition::{Id, Route};
use serde::{Deserialize, Serialize};
use std::num::NonZeroU64;
use std::sync::{Arc, Weak};

/// Starts a route entry that holds an endpoint's coverage. It is followed by the endpoint's
/// identity, a NUL, and `CoverageJson`, which is omitted if the record is sent whole.
const COVERAGE_PREFIX: &str = "\0shaping ";
/// Starts the route entry that holds `ScrapeFacts` as JSON. A route has one if any rule takes the
/// record.
const FACTS_PREFIX: &str = "\0scrape ";

/// The stored form of one endpoint's coverage.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct CoverageJson {
    /// Whether downsampling leaves out all but the staleness markers.
    is_thinned: bool,
    keep_input: bool,
    drop_input: bool,
    /// Each rule's fingerprint and selectors.
    rules: Vec<(u64, Vec<String>)>,
}

/// How a scrape relates to the earlier ones of its target, which tells whether its series are new.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum ScrapeHistory {
    /// No scrape has succeeded since the process started, the target arrived on this node, or a
    /// rule was added.
    #[default]
    First,
    /// An earlier scrape has succeeded.
    Usual,
    /// The target has just been discovered, and no scrape of it has succeeded yet.
    New,
    /// The last successful scrape had a different `Scraped::settings` hash.
    Changed,
    /// The rules skip the record, because it comes from a second or later replica, or is not a
    /// scrape.
    Ignored,
}

/// What the rules must know of a scrape.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct ScrapeFacts {
    pub(crate) interval_ms: i64,
    pub(crate) timeout_ms: i64,
    pub(crate) standing: ScrapeHistory,
    /// See `Scraped::is_local`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_local: bool,
    /// The settings hash from the target's last `Note::Settings`. It is not stored in the route,
    /// because many targets share one route.
    #[serde(skip)]
    pub(crate) settings: Option<u64>,
    /// Set if the scrape is `ScrapeHistory::First` only because a rule was added. Rules up to this
    /// serial number treat it as `ScrapeHistory::Usual`. Serial numbers are valid only within one
    /// run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) usual_for: Option<NonZeroU64>,
}

impl ScrapeFacts {
    /// The facts as they apply to the rule with this serial number.
    pub(crate) fn for_rule(mut self, serial: u64) -> Self {
        if self.usual_for.is_some_and(|zero| serial <= zero.get()) {
            self.standing = ScrapeHistory::Usual;
        }
        self
    }

    /// Whether the target's previous scrape may have been on another node. This is false for the
    /// records of a backfill, which state no scrape interval.
    pub(crate) fn may_have_moved(self) -> bool {
        self.interval_ms > 0 && self.standing == ScrapeHistory::First
    }

    pub(crate) fn in_route(route: &Route) -> Option<Self> {
        let text = route
            .endpoints
            .iter()
            .find_map(|entry| entry.strip_prefix(FACTS_PREFIX))?;
        serde_json::from_str(text).ok()
    }
}

/// How a record is downsampled and aggregated for one endpoint, as the JSON text from the record's
/// route.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Coverage<'a>(pub &'a str);

impl<'a> Coverage<'a> {
    /// Finds the route's coverage for the first of these endpoint identities that has one. Returns
    /// `None` if the record is for other endpoints, or was written by the old release `f3ba5ddf`.
    #[inline]
    pub fn in_route(route: &'a Route, identities: &[Box<str>]) -> Option<Self> {
        identities.iter().find_map(|identity| {
            let mut entries = route.endpoints.iter();
            entries.find_map(|entry| {
                let rest = entry
                    .strip_prefix(COVERAGE_PREFIX)?
                    .strip_prefix(&**identity)?;
                rest.strip_prefix('\0').map(Self)
            })
        })
    }

    /// Builds the route entry which says that this endpoint gets the record without downsampling or
    /// aggregation.
    #[doc(hidden)]
    pub fn unshaped_entry(identity: &str) -> String {
        entry(identity, None, false)
    }

    /// Whether the record is sent as it is.
    pub fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    /// Builds the filter for records with this coverage. If the coverage cannot be parsed, the
    /// filter leaves nothing out.
    pub fn filter(self) -> RawFilter {
        let (shaping, is_thinned) = self.read().unwrap_or_default();
        RawFilter::from_coverage(shaping.into(), is_thinned)
    }

    /// The fingerprints of the rules that take the record.
    pub(crate) fn fingerprints(self) -> Vec<u64> {
        let stated: CoverageJson = serde_json::from_str(self.0).unwrap_or_default();
        stated
            .rules
            .into_iter()
            .map(|(fingerprint, _)| fingerprint)
            .collect()
    }

    fn read(self) -> Option<(Shaping, bool)> {
        let stated: CoverageJson = serde_json::from_str(self.0).ok()?;
        let rule = |(fingerprint, selectors): (u64, Vec<String>)| {
            let selectors = selectors.iter().map(|text| Selector::parse(text).ok());
            Some(Arc::new(AggregationRule {
                fingerprint,
                selectors: selectors.collect::<Option<_>>()?,
                ..AggregationRule::default()
            }))
        };
        let shaping = Shaping {
            rules: stated.rules.into_iter().map(rule).collect::<Option<_>>()?,
            keep_input: stated.keep_input,
            drop_input: stated.drop_input,
            ..Shaping::default()
        };
        Some((shaping, stated.is_thinned))
    }
}

fn entry(identity: &str, shaping: Option<&Arc<Shaping>>, is_thinned: bool) -> String {
    let rule = |rule: &Arc<AggregationRule>| {
        let selectors = rule
            .selectors
            .iter()
            .map(|selector| selector.as_str().to_owned());
        (rule.fingerprint, selectors.collect())
    };
    let shaping = shaping.filter(|shaping| is_thinned || !shaping.rules.is_empty());
    let stated = shaping.map(|shaping| CoverageJson {
        is_thinned,
        keep_input: shaping.keep_input,
        drop_input: shaping.drop_input,
        rules: shaping.rules.iter().map(rule).collect(),
    });
    // Serialising strings and numbers cannot fail.
    let text = stated.and_then(|stated| serde_json::to_string(&stated).ok());
    format!("{COVERAGE_PREFIX}{identity}\0{}", text.unwrap_or_default())
}

/// How one record is to be downsampled and aggregated.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(crate) struct ShapingDecisions {
    pub(crate) facts: Option<ScrapeFacts>,
    /// Bit `n` is set if the `n`th downsampling interval in `RouteEndpoints::intervals` leaves the
    /// record out.
    pub(crate) dropped_by_mask: u64,
    /// Set if the record holds only the part of a scrape that this downsampling interval keeps.
    pub(crate) partial_for_interval_ms: Option<u64>,
}

/// The endpoints of one route.
#[derive(Debug)]
pub(crate) struct RouteEndpoints {
    route: Weak<Route>,
    /// Each endpoint, with the identity under which the route lists it.
    endpoints: Vec<(Box<str>, Arc<EndpointConfig>)>,
    pub(crate) has_rules: bool,
    /// The distinct `downsampling_interval`s of the endpoints, in ms.
    pub(crate) intervals: Vec<u64>,
    /// A cache of the routes that `route_with` has built.
    built_routes: Vec<(ShapingDecisions, Arc<Route>)>,
}

impl RouteEndpoints {
    /// Returns a version of `route` that states these decisions instead of any earlier ones.
    #[inline]
    pub(crate) fn route_with(&mut self, route: &Route, decisions: ShapingDecisions) -> Arc<Route> {
        let known = self
            .built_routes
            .iter()
            .position(|(other_decisions, _)| *other_decisions == decisions);
        let index = known.unwrap_or_else(|| {
            self.built_routes
                .push((decisions, self.build_route(route, decisions)));
            self.built_routes.len() - 1
        });
        self.built_routes[index].1.clone()
    }

    fn build_route(&self, route: &Route, decisions: ShapingDecisions) -> Arc<Route> {
        let is_stated =
            |entry: &str| entry.starts_with(COVERAGE_PREFIX) || entry.starts_with(FACTS_PREFIX);
        let others = route
            .endpoints
            .iter()
            .filter(|endpoint| !is_stated(endpoint));
        let others = others.filter(|_| decisions.partial_for_interval_ms.is_none());
        let mut entries = Vec::from_iter(others.map(|entry| entry.to_string()));
        for (identity, endpoint) in &self.endpoints {
            let interval_ms = endpoint
                .shaping
                .as_ref()
                .map_or(0, |shaping| shaping.downsampling_ms);
            if decisions.partial_for_interval_ms == Some(interval_ms) {
                entries.push(identity.to_string());
                entries.extend(SeriesDivision::route_entry(endpoint).map(String::from));
            } else if decisions.partial_for_interval_ms.is_some() {
                continue;
            }
            let bit = self
                .intervals
                .iter()
                .position(|interval| *interval == interval_ms);
            let is_thinned = bit.is_some_and(|bit| decisions.dropped_by_mask >> bit & 1 == 1);
            entries.push(entry(identity, endpoint.shaping.as_ref(), is_thinned));
        }
        let facts = decisions
            .facts
            .and_then(|facts| serde_json::to_string(&facts).ok());
        entries.extend(facts.map(|text| format!("{FACTS_PREFIX}{text}")));
        entries.sort_unstable();
        entries.dedup();
        Route::new(entries.iter().map(String::as_str))
    }
}

/// Finds the endpoints of the routes of one shard's new records.
#[derive(Debug, Default)]
pub(crate) struct RouteCache {
    /// The endpoints by identity. Former identities are included, because after an endpoint's
    /// identity changes, targets keep their old route for a moment.
    endpoints: AHashMap<Box<str>, Arc<EndpointConfig>>,
    by_route_id: AHashMap<Id, RouteEndpoints>,
}

impl RouteCache {
    pub(crate) fn new(endpoints: &[Arc<EndpointConfig>]) -> Self {
        let former = endpoints.iter().flat_map(|endpoint| {
            endpoint
                .former_identities
                .iter()
                .map(move |former_identity| (former_identity, endpoint))
        });
        let all = former.rev().chain(
            endpoints
                .iter()
                .map(|endpoint| (&endpoint.identity, endpoint)),
        );
        Self {
            endpoints: all
                .map(|(name, endpoint)| (name.as_str().into(), endpoint.clone()))
                .collect(),
            by_route_id: AHashMap::new(),
        }
    }

    pub(crate) fn endpoints_of(&mut self, route: &Arc<Route>) -> &mut RouteEndpoints {
        self.by_route_id.entry(route.id).or_insert_with(|| {
            let named = |name| self.endpoints.get_key_value::<Box<str>>(name);
            let endpoints = Vec::from_iter(
                route
                    .identities()
                    .filter_map(named)
                    .map(|(name, endpoint)| (name.clone(), endpoint.clone())),
            );
            let shapings = || {
                endpoints
                    .iter()
                    .filter_map(|(_, endpoint)| endpoint.shaping.as_ref())
            };
            let mut intervals = Vec::from_iter(shapings().map(|shaping| shaping.downsampling_ms));
            intervals.retain(|ms| *ms > 0);
            intervals.sort_unstable();
            intervals.dedup();
            intervals.truncate(u64::BITS as usize);
            RouteEndpoints {
                route: Arc::downgrade(route),
                has_rules: shapings().any(|shaping| !shaping.rules.is_empty()),
                intervals,
                endpoints,
                built_routes: Vec::new(),
            }
        })
    }

    /// Forgets the routes that are no longer used.
    pub(crate) fn sweep(&mut self) {
        self.by_route_id
            .retain(|_, addressees| addressees.route.strong_count() > 0);
    }
}
