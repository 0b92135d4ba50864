//! Describes a WAL that moves between nodes, and finds the adopter's endpoints that may send it.
//!
//! The *successor* of one of the WAL's endpoints is the local endpoint that takes over its backlog.
//! An *orphan* is a backlog for which the previous node had no endpoint any more.

#[cfg(test)]
mod tests;

use crate::rules::CarriedRules;
use ringscrape_config::{Destination, EndpointConfig, hash_endpoint};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Older releases send only a hash of their relabelling rules. This node still recognises those
/// rules if its own are the same, with up to this many appended.
const APPENDED_RULES_MAX: usize = 8;

/// The endpoints that send a WAL, by the identities under which the WAL knows them.
type EndpointsByIdentity = BTreeMap<String, Arc<EndpointConfig>>;

/// Describes a WAL that moves to another node. The adopter also keeps the manifest on disk.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct WalManifest {
    /// The WAL's id: 16 hexadecimal digits.
    pub log: String,
    /// The node that wrote the WAL.
    pub origin: String,
    /// The endpoints for which the WAL has unsent records, each with the hash of its settings.
    pub endpoints: BTreeMap<String, u64>,
    /// The current and the removed endpoints in the configuration file of the node that gives the
    /// WAL away. Older releases leave out the removed ones, or all.
    #[serde(default)]
    pub(crate) destinations: Vec<Destination>,
    /// The identities of further endpoints for which the WAL has a backlog, but which no configured
    /// endpoint has taken over.
    #[serde(default)]
    pub orphans: BTreeSet<String>,
    /// The relative path and the length of each file.
    pub files: Vec<(String, u64)>,
    /// The writer's relabelling rules for each endpoint of its configuration file, by identity.
    /// Older releases leave out this field and the next.
    #[serde(default)]
    rules: BTreeMap<String, CarriedRules>,
    /// When the node that wrote the WAL stopped.
    #[serde(default)]
    pub(crate) closed_ms: i64,
}

impl WalManifest {
    /// Copies of the local endpoints, with the identities added under which the WAL knows them. No
    /// endpoint keeps an identity whose records are for another tenant or user.
    fn with_wal_identities(&self, local: &[Arc<EndpointConfig>]) -> Vec<Arc<EndpointConfig>> {
        let mut local = local.to_vec();
        Destination::assign_identities(&self.destinations, &mut local);
        for old in &self.destinations {
            remove_identities_unless(&mut local, old.identities(), |successor| {
                old.may_be_sent_by(successor)
            });
        }
        // An orphaned backlog of unknown origin either belongs to one of the manifest's endpoints
        // under a new name, or needs the operator to claim it with `former_names`.
        let is_successor = |endpoint: &EndpointConfig| {
            let mut known = self.destinations.iter().map(Destination::identity);
            known.any(|old| {
                endpoint
                    .former_identities
                    .iter()
                    .any(|former_identity| former_identity == old)
            })
        };
        for name in self
            .orphans
            .iter()
            .filter(|name| !self.knows_destination(name))
        {
            let is_listed = |successor: &EndpointConfig| {
                let mut listed = successor.former_names.iter();
                listed.any(|former| former == name || name.starts_with(&format!("{former} http")))
            };
            remove_identities_unless(&mut local, [name.as_str()].into_iter(), |endpoint| {
                is_successor(endpoint) || is_listed(endpoint)
            });
        }
        local
    }

    fn knows_destination(&self, identity: &str) -> bool {
        let mut known = self.destinations.iter().flat_map(Destination::identities);
        Destination::is_stored_identity(identity) || known.any(|name| name == identity)
    }

    /// The local endpoints that take over the backlogs of the WAL's endpoints and orphans.
    ///
    /// The identity of a stored configuration's endpoint depends on each node's own history of
    /// changes, so it cannot be compared between nodes. Such an endpoint matches only if its
    /// settings are equal, and then takes the identity that the WAL knows.
    fn successors(&self, local: &[Arc<EndpointConfig>]) -> EndpointsByIdentity {
        let local = self.with_wal_identities(local);
        let (stored, of_file): (Vec<_>, Vec<_>) = local
            .iter()
            .partition(|endpoint| is_stored_with_single_url(&endpoint.identity));
        let stored = BTreeMap::from_iter(
            stored
                .into_iter()
                .map(|endpoint| (hash_endpoint(endpoint), endpoint)),
        );
        let named = |all: &[&Arc<EndpointConfig>], name: &String| {
            let former = || {
                all.iter()
                    .find(|endpoint| endpoint.former_identities.contains(name))
            };
            let found = all
                .iter()
                .find(|endpoint| endpoint.identity == *name)
                .or_else(former)?;
            Some((name.clone(), Arc::clone(found)))
        };
        let successors = self.endpoints.iter().filter_map(|(name, hash)| {
            let Some(same) = stored.get(hash).filter(|_| is_stored_with_single_url(name)) else {
                return named(&of_file, name);
            };
            let mut same = EndpointConfig::clone(same);
            same.identity = name.clone();
            same.former_identities = Vec::new();
            Some((name.clone(), Arc::new(same)))
        });
        let all = Vec::from_iter(&local);
        EndpointsByIdentity::from_iter(
            successors.chain(self.orphans.iter().filter_map(|name| named(&all, name))),
        )
    }

    /// The local endpoints that take over the WAL's backlogs, with the WAL's own relabelling rules
    /// applied.
    pub(crate) fn sending_endpoints(&self, local: &[Arc<EndpointConfig>]) -> EndpointsByIdentity {
        let sender = |(name, successor): (String, Arc<EndpointConfig>)| match self.rules.get(&name)
        {
            Some(rules) => Some((name, Arc::new(rules.sending_endpoint(&successor)?))),
            None => Some((name, successor)),
        };
        self.successors(local)
            .into_iter()
            .filter_map(sender)
            .collect()
    }

    /// Whether the writer's relabelling rules are known for each backlog that the local endpoints
    /// would send. If an older release has left the rules out, this tries to recover them from
    /// their hash, and adds them.
    pub(crate) fn verify_rules(&mut self, local: &[Arc<EndpointConfig>]) -> bool {
        self.successors(local).into_iter().all(|(name, successor)| {
            let Some(hash) = self.endpoints.get(&name) else {
                return true;
            };
            let is_same = hash_endpoint(&successor) == *hash;
            if self.rules.contains_key(&name) {
                return true;
            }
            let Some(theirs) = self
                .destinations
                .iter()
                .find(|destination| destination.identity() == name)
            else {
                return is_same;
            };
            let mut rules = CarriedRules::from_endpoint(&successor);
            for _ in 0..=APPENDED_RULES_MAX.min(rules.rules.len()) {
                if rules
                    .clone()
                    .apply_to_endpoint(&successor)
                    .is_some_and(|endpoint| theirs.sends_same_series_as(&endpoint))
                {
                    self.rules.insert(name, rules);
                    return true;
                }
                rules.rules.pop();
            }
            is_same
        })
    }

    /// The manifest for the WAL's next adopter, which describes the WAL by the endpoints that send
    /// it on this node. A backlog that has no endpoint here moves on as an orphan.
    pub(crate) fn for_next_adopter(&self, local: &[Arc<EndpointConfig>]) -> Self {
        let mut next = self.clone();
        let mut all = self.with_wal_identities(local);
        all.retain(|endpoint| !Destination::is_stored_identity(&endpoint.identity));
        next.endpoints.clear();
        for (name, sender) in distinct_senders(self.sending_endpoints(local)) {
            let identity = sender.identity.clone();
            next.endpoints
                .insert(identity.clone(), hash_endpoint(&sender));
            // Older releases compare only the destinations. These must therefore reflect the rules
            // that the WAL is sent with, or such a release would accept looser rules as equal.

            if let Some(place) = all
                .iter_mut()
                .find(|endpoint| endpoint.identity == identity)
            {
                let rules = next
                    .rules
                    .remove(&name)
                    .unwrap_or_else(|| CarriedRules::from_endpoint(&sender));
                next.rules.insert(identity, rules);
                *place = sender;
            }
        }
        next.destinations = Destination::of_all(&all);
        let mut ended = self.destinations.clone();
        ended.retain(|old| !next.knows_destination(old.identity()));
        next.destinations.extend(ended);
        next
    }
}

/// Keeps endpoints from claiming a backlog unless `may_send` accepts them. `identities` are the
/// backlog's names, starting with the current one. An endpoint with that identity is removed, and
/// an endpoint that has it as a former identity loses all of the names.
fn remove_identities_unless<'a>(
    endpoints: &mut Vec<Arc<EndpointConfig>>,
    identities: impl Iterator<Item = &'a str>,
    may_send: impl Fn(&EndpointConfig) -> bool,
) {
    let names = Vec::from_iter(identities.map(str::to_owned));
    endpoints.retain(|endpoint| endpoint.identity != names[0] || may_send(endpoint));
    for endpoint in endpoints {
        if endpoint.former_identities.contains(&names[0]) && !may_send(endpoint) {
            Arc::make_mut(endpoint)
                .former_identities
                .retain(|former_identity| !names.contains(former_identity));
        }
    }
}

/// The size of those of a WAL's files that count towards retention.
pub fn segment_bytes(files: &[(String, u64)]) -> u64 {
    let segments = files.iter().filter(|(name, _)| name.ends_with(".wal"));
    segments.fold(0, |sum, (_, len)| sum.saturating_add(*len))
}

/// Lists each sending endpoint once. An endpoint that has taken over several backlogs sends them
/// all with the settings for its own.
pub(crate) fn distinct_senders(senders: EndpointsByIdentity) -> Vec<(String, Arc<EndpointConfig>)> {
    let mut all = Vec::from_iter(senders);
    all.sort_by_cached_key(|(name, endpoint)| {
        (endpoint.identity.clone(), *name != endpoint.identity)
    });
    all.dedup_by(|(_, later), (_, earlier)| later.identity == earlier.identity);
    all
}

/// Whether this is the identity of a stored configuration's endpoint with a single `url`.
fn is_stored_with_single_url(identity: &str) -> bool {
    let parts = identity.trim_end_matches('+').rsplit_once(" #");
    parts.is_some_and(|(_, hash)| hash.len() == 16 && u64::from_str_radix(hash, 16).is_ok())
}
