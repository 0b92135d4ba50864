//! States in a record's route what downsampling and aggregation take of it, for each endpoint.
//!
//! So whoever reads the log sends what its writer would have, whatever the settings are by then.

use crate::RawFilter;
use ahash::AHashMap;
use ringscrape_model::division::Division;
use ringscrape_model::relabel::shaping::{AggregationRule, Shaping};
use ringscrape_model::selector::Selector;
use ringscrape_model::settings::Endpoint;
use ringscrape_wal::definition::{Id, Route};
use serde::{Deserialize, Serialize};
use std::num::NonZeroU64;
use std::sync::{Arc, Weak};

/// An entry is this, an identity, a NUL, and `Stated` as JSON unless the record is sent whole.
const PREFIX: &str = "\0shaping ";
/// Another is this and `Facts` as JSON, if a rule takes the record.
const FACTS_PREFIX: &str = "\0scrape ";

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct Stated {
    /// Whether downsampling leaves out all but the staleness markers.
    is_thinned: bool,
    keep_input: bool,
    drop_input: bool,
    /// Each rule's fingerprint and selectors.
    rules: Vec<(u64, Vec<String>)>,
}

/// How a scrape relates to the earlier ones of its target, which tells whether its series are new.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) enum Standing {
    /// No scrape has succeeded since the process started, the target came, or a rule was added.
    #[default]
    First,
    /// An earlier scrape has succeeded.
    Usual,
    /// The target has just been discovered, and none has succeeded.
    New,
    /// The last one that has succeeded had other `Scraped::settings`.
    Changed,
    /// It is of a second or later replica, or is no scrape.
    Ignored,
}

/// What the rules must know of a scrape.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Facts {
    pub(crate) interval_ms: i64,
    pub(crate) timeout_ms: i64,
    pub(crate) standing: Standing,
    /// As in `Scraped`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_local: bool,
    /// The settings from the target's last `Note::Settings`. Targets share routes, so a route
    /// cannot hold them.
    #[serde(skip)]
    pub(crate) settings: Option<u64>,
    /// Set if the scrape is `Standing::First` only because a rule was added. Rules up to this
    /// serial number treat it as `Standing::Usual`. Serial numbers are valid only within one run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) usual_for: Option<NonZeroU64>,
}

impl Facts {
    /// The facts as they apply to the rule with this serial number.
    pub(crate) fn for_rule(mut self, serial: u64) -> Self {
        if self.usual_for.is_some_and(|own| serial <= own.get()) {
            self.standing = Standing::Usual;
        }
        self
    }

    /// Whether another node may have scraped the target last. A backfill's records, which do not
    /// state their intervals, cannot tell.
    pub(crate) fn may_have_moved(self) -> bool {
        self.interval_ms > 0 && self.standing == Standing::First
    }

    pub(crate) fn in_route(route: &Route) -> Option<Self> {
        let text = (route.endpoints.iter()).find_map(|entry| entry.strip_prefix(FACTS_PREFIX))?;
        serde_json::from_str(text).ok()
    }
}

/// What a record states for one endpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Coverage<'a>(pub &'a str);

impl<'a> Coverage<'a> {
    /// The coverage that a route states for the first of these identities that it names. Records
    /// for other endpoints have none, and neither do those of `f3ba5ddf`.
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

    /// The entry of a route which says that an endpoint gets its records as they are.
    #[doc(hidden)]
    pub fn whole(identity: &str) -> String {
        entry(identity, None, false)
    }

    /// Whether the record is sent as it is.
    pub fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    /// The filter of such records. What cannot be read covers nothing.
    pub fn filter(self) -> RawFilter {
        let (shaping, is_thinned) = self.read().unwrap_or_default();
        RawFilter::stated(shaping.into(), is_thinned)
    }

    /// The fingerprints of the rules that take the record.
    pub(crate) fn fingerprints(self) -> Vec<u64> {
        let stated: Stated = serde_json::from_str(self.0).unwrap_or_default();
        stated.rules.into_iter().map(|(own, _)| own).collect()
    }

    fn read(self) -> Option<(Shaping, bool)> {
        let stated: Stated = serde_json::from_str(self.0).ok()?;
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
        let selectors = rule.selectors.iter().map(|one| one.as_str().to_owned());
        (rule.fingerprint, selectors.collect())
    };
    let shaping = shaping.filter(|shaping| is_thinned || !shaping.rules.is_empty());
    let stated = shaping.map(|shaping| Stated {
        is_thinned,
        keep_input: shaping.keep_input,
        drop_input: shaping.drop_input,
        rules: shaping.rules.iter().map(rule).collect(),
    });
    // Serialising strings and numbers cannot fail.
    let text = stated.and_then(|stated| serde_json::to_string(&stated).ok());
    format!("{PREFIX}{identity}\0{}", text.unwrap_or_default())
}

/// What has been decided for one record.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(crate) struct Decisions {
    pub(crate) facts: Option<Facts>,
    /// A bit for each of `Addressees::intervals` that leaves it out.
    pub(crate) thinned: u64,
    /// Set if the record holds only the part of a scrape that this downsampling interval keeps.
    pub(crate) only_for_ms: Option<u64>,
}

/// The endpoints of one route.
#[derive(Debug)]
pub(crate) struct Addressees {
    route: Weak<Route>,
    /// Each with the identity that the route has for it.
    endpoints: Vec<(Box<str>, Arc<Endpoint>)>,
    pub(crate) has_rules: bool,
    /// Their different `downsampling_interval`s.
    pub(crate) intervals: Vec<u64>,
    made: Vec<(Decisions, Arc<Route>)>,
}

impl Addressees {
    /// `route` with these decisions, in place of any that it has.
    #[inline]
    pub(crate) fn state(&mut self, route: &Route, decisions: Decisions) -> Arc<Route> {
        let known = self.made.iter().position(|(own, _)| *own == decisions);
        let index = known.unwrap_or_else(|| {
            self.made.push((decisions, self.make(route, decisions)));
            self.made.len() - 1
        });
        self.made[index].1.clone()
    }

    fn make(&self, route: &Route, decisions: Decisions) -> Arc<Route> {
        let is_stated = |one: &str| one.starts_with(PREFIX) || one.starts_with(FACTS_PREFIX);
        let others = route.endpoints.iter().filter(|one| !is_stated(one));
        let others = others.filter(|_| decisions.only_for_ms.is_none());
        let mut entries = Vec::from_iter(others.map(|one| one.to_string()));
        for (identity, endpoint) in &self.endpoints {
            let interval_ms = endpoint.shaping().map_or(0, |own| own.downsampling_ms);
            if decisions.only_for_ms == Some(interval_ms) {
                entries.push(identity.to_string());
                entries.extend(Division::route_entry(endpoint).map(String::from));
            } else if decisions.only_for_ms.is_some() {
                continue;
            }
            let bit = self.intervals.iter().position(|own| *own == interval_ms);
            let is_thinned = bit.is_some_and(|bit| decisions.thinned >> bit & 1 == 1);
            entries.push(entry(identity, endpoint.shaping(), is_thinned));
        }
        let facts = decisions
            .facts
            .and_then(|own| serde_json::to_string(&own).ok());
        entries.extend(facts.map(|text| format!("{FACTS_PREFIX}{text}")));
        entries.sort_unstable();
        entries.dedup();
        Route::new(entries.iter().map(String::as_str))
    }
}

/// Finds the endpoints of the routes of one shard's new records.
#[derive(Debug, Default)]
pub(crate) struct Routes {
    /// By identity. Former ones count too, because targets get their new route a moment after an
    /// endpoint has got a new identity.
    endpoints: AHashMap<Box<str>, Arc<Endpoint>>,
    known: AHashMap<Id, Addressees>,
}

impl Routes {
    pub(crate) fn new(endpoints: &[Arc<Endpoint>]) -> Self {
        let former = (endpoints.iter())
            .flat_map(|one| one.former_identities.iter().map(move |it| (it, one)));
        let all = former
            .rev()
            .chain(endpoints.iter().map(|one| (&one.identity, one)));
        Self {
            endpoints: all
                .map(|(name, one)| (name.as_str().into(), one.clone()))
                .collect(),
            known: AHashMap::new(),
        }
    }

    pub(crate) fn of(&mut self, route: &Arc<Route>) -> &mut Addressees {
        self.known.entry(route.id).or_insert_with(|| {
            let named = |name| self.endpoints.get_key_value::<Box<str>>(name);
            let endpoints = Vec::from_iter(
                route
                    .identities()
                    .filter_map(named)
                    .map(|(name, one)| (name.clone(), one.clone())),
            );
            let shapings = || endpoints.iter().filter_map(|(_, one)| one.shaping());
            let mut intervals = Vec::from_iter(shapings().map(|own| own.downsampling_ms));
            intervals.retain(|ms| *ms > 0);
            intervals.sort_unstable();
            intervals.dedup();
            intervals.truncate(u64::BITS as usize);
            Addressees {
                route: Arc::downgrade(route),
                has_rules: shapings().any(|own| !own.rules.is_empty()),
                intervals,
                endpoints,
                made: Vec::new(),
            }
        })
    }

    /// Forgets the routes that are no longer used.
    pub(crate) fn sweep(&mut self) {
        self.known.retain(|_, own| own.route.strong_count() > 0);
    }
}
