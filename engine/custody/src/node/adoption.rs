//! Adopts the WALs of stopping nodes, and tracks each from its offer until it is deleted.

use super::Custody;
use crate::effects::{Effect, LogEvent};
use crate::fences::SavedFences;
use crate::manifest::{WalManifest, distinct_senders, segment_bytes};
use ringscrape_cluster::Now;
use ringscrape_config::{Destination, EndpointConfig, hash_endpoint};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The reason for refusing a WAL that has a backlog for an endpoint that is not configured here.
/// Other releases compare this text, so it must not change.
pub const REFUSAL_MISSING_ENDPOINT: &str = "it lacks one of the WAL's endpoints";
/// The reason for refusing a WAL while this node is about to give its own WALs away.
pub const REFUSAL_STOPPING: &str = "it is stopping";

/// A partly received WAL is deleted if no further part has arrived for this long.
const PART_TIMEOUT_MS: u64 = 60_000;
/// How long a backlog is kept for an endpoint that is not configured. This is just over a day,
/// after which the WAL's shards have counted the backlog as lost, as in any WAL.
const MISSING_ENDPOINT_MS_MAX: u64 = (24 * 60 + 1) * 60_000;

/// The stage in the life of an adopted WAL. The times are monotonic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AdoptionStage {
    /// The WAL's files are arriving.
    Receiving {
        until_ms: u64,
    },
    /// The WAL is on disk, but its shards have no endpoints yet, and would wrongly report that
    /// nothing is unsent.
    Opening,
    Sending,
    /// The WAL is fully sent. No fence waits for it any more, however long the disk takes to delete
    /// it.
    Sent,
}

/// A WAL that this node has adopted from another node, or is receiving.
#[derive(Debug)]
pub(super) struct Adoption {
    pub(super) stage: AdoptionStage,
    manifest: Arc<WalManifest>,
    /// The size of its segments.
    segment_bytes: u64,
    /// Since when the WAL has had a backlog for an endpoint that is not configured on this node.
    endpoint_missing_since_ms: Option<u64>,
}

impl Adoption {
    pub(super) fn due_ms(&self) -> Option<u64> {
        match self.stage {
            AdoptionStage::Receiving { until_ms } => Some(until_ms),
            _ => None,
        }
    }
}

impl Custody {
    /// Decides whether to adopt an offered WAL. `capacity` is the number of bytes that retention
    /// allows for all adopted WALs together. Returns the endpoints whose backlogs this node can
    /// store but not send, which it accepts only if `allows_missing_endpoints` is set.
    ///
    /// # Errors
    ///
    /// Returns the reason why this node refuses the WAL.
    pub fn accept_offer(
        &mut self,
        mut manifest: WalManifest,
        allows_missing_endpoints: bool,
        capacity: u64,
        now: Now,
    ) -> Result<Vec<String>, &'static str> {
        let left = self.adoptions.values().fold(capacity, |left, adoption| {
            left.saturating_sub(adoption.segment_bytes)
        });
        if !self.is_adopting {
            return Err(REFUSAL_STOPPING);
        } else if self.adoptions.contains_key(&manifest.log) {
            return Err("the node has this WAL already");
        } else if segment_bytes(&manifest.files) > left {
            return Err("the WAL does not fit into its --storage.retention-bytes");
        } else if !manifest.verify_rules(&self.endpoints) {
            return Err("its remote_write settings differ");
        }
        let senders = manifest.sending_endpoints(&self.endpoints);
        let mut missing_endpoints = Vec::from_iter(manifest.endpoints.keys().cloned());
        missing_endpoints.retain(|name| !senders.contains_key(name));
        if !missing_endpoints.is_empty() && !allows_missing_endpoints {
            return Err(REFUSAL_MISSING_ENDPOINT);
        }
        let until_ms = now.monotonic_ms + PART_TIMEOUT_MS;
        self.insert_adoption(manifest, AdoptionStage::Receiving { until_ms });
        Ok(missing_endpoints)
    }

    fn insert_adoption(&mut self, manifest: WalManifest, stage: AdoptionStage) {
        let adoption = Adoption {
            stage,
            segment_bytes: segment_bytes(&manifest.files),
            manifest: Arc::new(manifest),
            endpoint_missing_since_ms: None,
        };
        self.adoptions
            .insert(adoption.manifest.log.clone(), adoption);
    }

    /// Records that another part of a WAL has arrived, and returns the manifest to store with it.
    ///
    /// # Errors
    ///
    /// Returns the reason why this node no longer accepts the WAL.
    pub fn continue_receiving(
        &mut self,
        id: &str,
        now: Now,
    ) -> Result<Arc<WalManifest>, &'static str> {
        let found = self
            .adoptions
            .get_mut(id)
            .filter(|adoption| adoption.due_ms().is_some());
        let adoption = found.ok_or("the node is not receiving a WAL with this id")?;
        let until_ms = now.monotonic_ms + PART_TIMEOUT_MS;
        adoption.stage = AdoptionStage::Receiving { until_ms };
        self.is_adopting
            .then(|| adoption.manifest.clone())
            .ok_or(REFUSAL_STOPPING)
    }

    pub(super) fn expire_partial_wals(&mut self) {
        let is_due = |adoption: &Adoption| {
            adoption
                .due_ms()
                .is_some_and(|at| at <= self.now.monotonic_ms)
        };
        let due = self
            .adoptions
            .extract_if(.., |_, adoption| is_due(adoption));
        self.effects
            .extend(due.map(|(id, _)| Effect::DeletePartialWal(id)));
    }

    /// Adds an adopted WAL that is completely on disk. The effects must reach its shards before
    /// those are given their endpoints.
    pub fn adopt(&mut self, manifest: WalManifest, fences: SavedFences, now: Now) {
        self.now = now;
        let wal = Some(manifest.log.clone());
        self.insert_adoption(manifest, AdoptionStage::Opening);
        self.add_wal(wal.clone(), fences);
        // The WALs that its fences wait for may have moved while it was being copied.
        for (at_ms, notice) in Vec::from_iter(self.notice_history.notices().cloned()) {
            self.apply_notice_to_wal(&wal, &notice, at_ms);
        }
    }

    /// The endpoints for the shards of an adopted WAL. Call it again after `set_endpoints`.
    pub fn sending_endpoints(&mut self, id: &str, now: Now) -> Vec<Arc<EndpointConfig>> {
        let Some(adoption) = self.adoptions.get_mut(id) else {
            return Vec::new();
        };
        let senders = adoption.manifest.sending_endpoints(&self.endpoints);
        let has_all =
            senders.len() == adoption.manifest.endpoints.len() + adoption.manifest.orphans.len();
        let since_ms = adoption
            .endpoint_missing_since_ms
            .unwrap_or(now.monotonic_ms);
        adoption.endpoint_missing_since_ms = (!has_all).then_some(since_ms);
        distinct_senders(senders)
            .into_iter()
            .map(|(_, endpoint)| endpoint)
            .collect()
    }

    /// Records the stats of an adopted WAL whose shards have their endpoints. Returns whether the
    /// WAL is fully sent. If so, stop its shards, delete it, and call `remove_wal`.
    pub fn record_adopted_stats(
        &mut self,
        id: &str,
        has_backlog: bool,
        bytes: u64,
        now: Now,
    ) -> bool {
        let key = Some(id.to_owned());
        let (Some(adoption), Some(wal)) = (self.adoptions.get_mut(id), self.wals.get(&key)) else {
            return false;
        };
        adoption.stage = AdoptionStage::Sending;
        adoption.segment_bytes = bytes;
        let is_kept = |since_ms| now.monotonic_ms < since_ms + MISSING_ENDPOINT_MS_MAX;
        // A WAL that still has a fence is not finished, because later owners of its targets wait
        // only for this WAL, and not for the WALs that it waits for.
        if has_backlog
            || !wal.waits.is_empty()
            || adoption.endpoint_missing_since_ms.is_some_and(is_kept)
        {
            return false;
        }
        if adoption.endpoint_missing_since_ms.is_some() {
            let node = adoption.manifest.origin.clone();
            self.effects
                .push(Effect::Log(LogEvent::BacklogExpired { node }));
        }
        adoption.stage = AdoptionStage::Sent;
        self.wals.remove(&key);
        true
    }

    /// How many bytes the WAL `id` may use, out of the `capacity` for all adopted WALs. Newer WALs
    /// get their share first.
    pub fn capacity_for(&self, id: &str, capacity: u64) -> u64 {
        let closed_ms = self
            .adoptions
            .get(id)
            .map_or(0, |adoption| adoption.manifest.closed_ms);
        let newer = self.unsent_adoptions().filter(|adoption| {
            (adoption.manifest.closed_ms, &*adoption.manifest.log) > (closed_ms, id)
        });
        // WALs that are still opening are left out, because the sizes in their manifests may be far
        // out of date.
        let measured = newer.filter(|adoption| adoption.stage == AdoptionStage::Sending);
        measured.fold(capacity, |left, adoption| {
            left.saturating_sub(adoption.segment_bytes)
        })
    }

    /// Whether an adopted WAL is sent, but not yet deleted.
    pub fn is_sent(&self, id: &str) -> bool {
        self.adoptions
            .get(id)
            .is_some_and(|adoption| adoption.stage == AdoptionStage::Sent)
    }

    /// Forgets an adopted WAL that has been deleted, or could not be stored.
    pub fn remove_wal(&mut self, id: &str) {
        self.adoptions.remove(id);
        self.wals.remove(&Some(id.to_owned()));
    }

    /// Refuses further WALs, because this node is stopping and would not pass them on.
    pub fn stop_adopting(&mut self) {
        self.is_adopting = false;
    }

    /// Whether the node still adopts WALs and sends them.
    pub fn is_adopting(&self) -> bool {
        self.is_adopting
    }

    fn unsent_adoptions(&self) -> impl Iterator<Item = &Adoption> {
        self.adoptions.values().filter(|adoption| {
            matches!(
                adoption.stage,
                AdoptionStage::Opening | AdoptionStage::Sending
            )
        })
    }

    /// The names of the nodes that wrote the unsent adopted WALs.
    pub fn adopted_wal_origins(&self) -> Vec<String> {
        Vec::from_iter(
            self.unsent_adoptions()
                .map(|adoption| adoption.manifest.origin.clone()),
        )
    }

    /// The manifests of all unsent WALs for their next adopters, by WAL id. The node's own WAL gets
    /// `id`, and lists the endpoints for which `has_unacknowledged` is true. `known` has the
    /// endpoints that the storage directory remembers. The caller fills in the orphans and the
    /// files.
    pub fn manifests(
        &self,
        id: &str,
        has_unacknowledged: impl Fn(&str) -> bool,
        mut known: Vec<Destination>,
        now: Now,
    ) -> BTreeMap<String, WalManifest> {
        let mut own = WalManifest::default();
        own.log = id.to_owned();
        own.origin = self.node_name.clone();
        own.closed_ms = now.unix_ms;
        known.retain(|old| {
            self.endpoints
                .iter()
                .all(|endpoint| endpoint.identity != old.identity())
        });
        own.destinations = [&self.destinations[..], &known].concat();
        own.destinations
            .retain(|destination| !destination.is_stored());
        let is_needed =
            |identity: &str| has_unacknowledged(identity) || self.is_in_wait_chain(identity);
        let unacknowledged = self
            .endpoints
            .iter()
            .filter(|endpoint| is_needed(&endpoint.identity));
        own.endpoints.extend(
            unacknowledged.map(|endpoint| (endpoint.identity.clone(), hash_endpoint(endpoint))),
        );
        let all = self
            .unsent_adoptions()
            .map(|adoption| &*adoption.manifest)
            .chain([&own]);
        BTreeMap::from_iter(all.map(|manifest| {
            (
                manifest.log.clone(),
                manifest.for_next_adopter(&self.endpoints),
            )
        }))
    }
}
