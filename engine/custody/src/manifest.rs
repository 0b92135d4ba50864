//! Describes a log that moves between nodes, and finds the endpoints that may send it.

#[cfg(test)]
mod tests;

use crate::rules::Carried;
use ringscrape_config::{Destination, Endpoint, endpoint_hash};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Older releases send only a hash of their rules. The rules are still recognised if this node has
/// appended up to this many.
const APPENDED_MAX: usize = 8;

/// The endpoints that send a log, by the identities under which the log knows them.
type Senders = BTreeMap<String, Arc<Endpoint>>;

/// Describes a log that moves to another node. The adopter also keeps it on disk.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Manifest {
    /// The log's id: 16 hexadecimal digits.
    pub log: String,
    /// The node that wrote the log.
    pub origin: String,
    /// The endpoints for which the log has unsent records, each with the hash of its settings.
    pub endpoints: BTreeMap<String, u64>,
    /// The present and the removed endpoints in the file of the node that gives the log. Older
    /// releases leave out the latter, or all.
    #[serde(default)]
    pub(crate) destinations: Vec<Destination>,
    /// The other endpoints for which it has a backlog. Nobody has been found to continue them.
    #[serde(default)]
    pub orphans: BTreeSet<String>,
    /// The relative path and the length of each file.
    pub files: Vec<(String, u64)>,
    /// By the identities of the file's endpoints. Older releases leave this and the next out.
    #[serde(default)]
    rules: BTreeMap<String, Carried>,
    /// When its writer stopped.
    #[serde(default)]
    pub(crate) closed_ms: i64,
}

impl Manifest {
    /// The endpoints `own`, with the identities under which the log knows them. None has an
    /// identity whose records are for another tenant or user.
    fn continuing(&self, own: &[Arc<Endpoint>]) -> Vec<Arc<Endpoint>> {
        let mut own = own.to_vec();
        Destination::pass_on(&self.destinations, &mut own);
        for old in &self.destinations {
            withhold(&mut own, old.identities(), |heir| old.may_be_sent_by(heir));
        }
        // Another backlog is one of those under a new name, or only the operator knows whose it is.
        let is_heir = |one: &Endpoint| {
            let mut known = self.destinations.iter().map(Destination::identity);
            known.any(|old| one.former_identities.iter().any(|it| it == old))
        };
        for name in self.orphans.iter().filter(|name| !self.knows_owner(name)) {
            let is_listed = |heir: &Endpoint| {
                let mut listed = heir.settings().former_names.iter();
                listed.any(|it| it == name || name.starts_with(&format!("{it} http")))
            };
            withhold(&mut own, [name.as_str()].into_iter(), |it| {
                is_heir(it) || is_listed(it)
            });
        }
        own
    }

    fn knows_owner(&self, identity: &str) -> bool {
        let mut known = self.destinations.iter().flat_map(Destination::identities);
        Destination::is_stored_identity(identity) || known.any(|it| it == identity)
    }

    /// Those of `own` that continue the log's endpoints and orphans.
    ///
    /// Each node has its own history of changes, so a stored endpoint's identities say nothing
    /// about the log. Only equal settings count, and it takes the identity that the log knows.
    fn heirs(&self, own: &[Arc<Endpoint>]) -> Senders {
        let own = self.continuing(own);
        let (stored, of_file): (Vec<_>, Vec<_>) =
            own.iter().partition(|it| is_stored(&it.identity));
        let stored = BTreeMap::from_iter(stored.into_iter().map(|it| (endpoint_hash(it), it)));
        let named = |all: &[&Arc<Endpoint>], name: &String| {
            let former = || all.iter().find(|it| it.former_identities.contains(name));
            let found = all.iter().find(|it| it.identity == *name).or_else(former)?;
            Some((name.clone(), Arc::clone(found)))
        };
        let heirs = self.endpoints.iter().filter_map(|(name, hash)| {
            let Some(same) = stored.get(hash).filter(|_| is_stored(name)) else {
                return named(&of_file, name);
            };
            let mut same = Endpoint::clone(same);
            (same.identity, same.former_identities) = (name.clone(), Vec::new());
            Some((name.clone(), Arc::new(same)))
        });
        let all = Vec::from_iter(&own);
        Senders::from_iter(heirs.chain(self.orphans.iter().filter_map(|name| named(&all, name))))
    }

    /// The heirs, with the rules that the log carries.
    pub(crate) fn senders(&self, own: &[Arc<Endpoint>]) -> Senders {
        let sender = |(name, heir): (String, Arc<Endpoint>)| match self.rules.get(&name) {
            Some(rules) => Some((name, Arc::new(rules.sent_by(&heir)?))),
            None => Some((name, heir)),
        };
        self.heirs(own).into_iter().filter_map(sender).collect()
    }

    /// Whether `own` would send the log only by known rules. This adds the rules that an older
    /// release has left out.
    pub(crate) fn check(&mut self, own: &[Arc<Endpoint>]) -> bool {
        self.heirs(own).into_iter().all(|(name, heir)| {
            let Some(hash) = self.endpoints.get(&name) else {
                return true;
            };
            let is_same = endpoint_hash(&heir) == *hash;
            if self.rules.contains_key(&name) {
                return true;
            }
            let Some(theirs) = self.destinations.iter().find(|it| it.identity() == name) else {
                return is_same;
            };
            let mut rules = Carried::of(&heir);
            for _ in 0..=APPENDED_MAX.min(rules.rules.len()) {
                if (rules.clone().put_into(&heir)).is_some_and(|it| theirs.is_sent_alike_by(&it)) {
                    self.rules.insert(name, rules);
                    return true;
                }
                rules.rules.pop();
            }
            is_same
        })
    }

    /// Describes the log by the endpoints with which this node sends it, for the next adopter. A
    /// backlog that has none here moves on as an orphan.
    pub(crate) fn passed_on(&self, own: &[Arc<Endpoint>]) -> Self {
        let (mut next, mut all) = (self.clone(), self.continuing(own));
        all.retain(|one| !Destination::is_stored_identity(&one.identity));
        next.endpoints.clear();
        for (name, sender) in distinct(self.senders(own)) {
            let identity = sender.identity.clone();
            (next.endpoints).insert(identity.clone(), endpoint_hash(&sender));
            // An older release goes by the destination, and must not take looser rules for equal.
            if let Some(place) = all.iter_mut().find(|one| one.identity == identity) {
                let rules = (next.rules.remove(&name)).unwrap_or_else(|| Carried::of(&sender));
                next.rules.insert(identity, rules);
                *place = sender;
            }
        }
        next.destinations = Destination::of_all(&all);
        let mut ended = self.destinations.clone();
        ended.retain(|old| !next.knows_owner(old.identity()));
        next.destinations.extend(ended);
        next
    }
}

/// Takes the `identities` of one backlog from the endpoint that has the first, unless it `may_send`
/// that backlog.
fn withhold<'a>(
    endpoints: &mut Vec<Arc<Endpoint>>,
    identities: impl Iterator<Item = &'a str>,
    may_send: impl Fn(&Endpoint) -> bool,
) {
    let names = Vec::from_iter(identities.map(str::to_owned));
    endpoints.retain(|one| one.identity != names[0] || may_send(one));
    for one in endpoints {
        if one.former_identities.contains(&names[0]) && !may_send(one) {
            (Arc::make_mut(one).former_identities).retain(|it| !names.contains(it));
        }
    }
}

/// The size of those of a log's files that count towards retention.
pub fn segment_bytes(files: &[(String, u64)]) -> u64 {
    let segments = files.iter().filter(|(name, _)| name.ends_with(".wal"));
    segments.fold(0, |sum, (_, len)| sum.saturating_add(*len))
}

/// Each sender once. One that has taken over further backlogs sends them like its own.
pub(crate) fn distinct(senders: Senders) -> Vec<(String, Arc<Endpoint>)> {
    let mut all = Vec::from_iter(senders);
    all.sort_by_cached_key(|(name, one)| (one.identity.clone(), *name != one.identity));
    all.dedup_by(|a, b| a.1.identity == b.1.identity);
    all
}

/// Whether this is the identity of a stored configuration's endpoint with a single `url`.
fn is_stored(identity: &str) -> bool {
    let parts = identity.trim_end_matches('+').rsplit_once(" #");
    parts.is_some_and(|(_, hash)| hash.len() == 16 && u64::from_str_radix(hash, 16).is_ok())
}
