//! Takes the logs of stopping nodes, and follows each from its offer until it is deleted.

use super::Custody;
use crate::effects::{Effect, Note};
use crate::fences::SavedFences;
use crate::manifest::{Manifest, distinct, segment_bytes};
use ringscrape_cluster::Now;
use ringscrape_config::{Destination, Endpoint, endpoint_hash};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The refusal of a node that could only keep a backlog. Releases compare it, so it must stay.
pub const LACKS_ENDPOINT: &str = "it lacks one of the WAL's endpoints";
/// The refusal of a node that is about to give its own logs away.
pub const STOPPING: &str = "it is stopping";

/// An incomplete log is deleted if no part has arrived for this long.
const PART_MS_MAX: u64 = 60_000;
/// How long a backlog is kept for an endpoint that is not configured. The log's shards have counted
/// it as lost after a day, as in any log.
const MISSING_MS_MAX: u64 = (24 * 60 + 1) * 60_000;

/// Where an adopted log is on its way. The times are monotonic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// Its files are arriving.
    Receiving {
        until_ms: u64,
    },
    /// It is on the disk. Its shards lack their endpoints, and would report nothing as unsent.
    Opening,
    Sending,
    /// Nothing waits for it any more, however long the disk takes to delete it.
    Sent,
}

/// A log of another node.
#[derive(Debug)]
pub(super) struct Adoption {
    pub(super) stage: Stage,
    manifest: Arc<Manifest>,
    /// The size of its segments.
    bytes: u64,
    /// Since when this node lacks an endpoint for which the log has a backlog.
    missing_since_ms: Option<u64>,
}

impl Adoption {
    pub(super) fn due_ms(&self) -> Option<u64> {
        match self.stage {
            Stage::Receiving { until_ms } => Some(until_ms),
            _ => None,
        }
    }
}

impl Custody {
    /// Takes the offer of a log. `room` is what retention leaves for all adopted logs, in bytes.
    /// Returns the endpoints whose backlogs this node can only keep, which needs `may_keep`.
    ///
    /// # Errors
    /// Why this node does not take the log.
    pub fn consider(
        &mut self,
        mut manifest: Manifest,
        may_keep: bool,
        room: u64,
        now: Now,
    ) -> Result<Vec<String>, &'static str> {
        let left = (self.adoptions.values()).fold(room, |left, it| left.saturating_sub(it.bytes));
        if !self.is_adopting {
            return Err(STOPPING);
        } else if self.adoptions.contains_key(&manifest.log) {
            return Err("the node has this WAL already");
        } else if segment_bytes(&manifest.files) > left {
            return Err("the WAL does not fit into its --storage.retention-bytes");
        } else if !manifest.check(&self.endpoints) {
            return Err("its remote_write settings differ");
        }
        let senders = manifest.senders(&self.endpoints);
        let mut kept = Vec::from_iter(manifest.endpoints.keys().cloned());
        kept.retain(|name| !senders.contains_key(name));
        if !kept.is_empty() && !may_keep {
            return Err(LACKS_ENDPOINT);
        }
        let until_ms = now.monotonic_ms + PART_MS_MAX;
        self.enter(manifest, Stage::Receiving { until_ms });
        Ok(kept)
    }

    fn enter(&mut self, manifest: Manifest, stage: Stage) {
        let adoption = Adoption {
            stage,
            bytes: segment_bytes(&manifest.files),
            manifest: Arc::new(manifest),
            missing_since_ms: None,
        };
        (self.adoptions).insert(adoption.manifest.log.clone(), adoption);
    }

    /// Records that the copying of a log goes on, and returns the manifest to store with it.
    ///
    /// # Errors
    /// Why this node no longer takes the log.
    pub fn receiving(&mut self, id: &str, now: Now) -> Result<Arc<Manifest>, &'static str> {
        let found = (self.adoptions.get_mut(id)).filter(|one| one.due_ms().is_some());
        let one = found.ok_or("the node is not receiving a WAL with this id")?;
        let until_ms = now.monotonic_ms + PART_MS_MAX;
        one.stage = Stage::Receiving { until_ms };
        (self.is_adopting.then(|| one.manifest.clone())).ok_or(STOPPING)
    }

    pub(super) fn abandon_if_due(&mut self) {
        let is_due = |one: &Adoption| one.due_ms().is_some_and(|at| at <= self.now.monotonic_ms);
        let due = self.adoptions.extract_if(.., |_, one| is_due(one));
        self.effects.extend(due.map(|(id, _)| Effect::Abandon(id)));
    }

    /// Adds a log that is on the disk. The effects must reach its shards before their endpoints do.
    pub fn adopt(&mut self, manifest: Manifest, fences: SavedFences, now: Now) {
        self.now = now;
        let log = Some(manifest.log.clone());
        self.enter(manifest, Stage::Opening);
        self.add_log(log.clone(), fences);
        // The logs that it waits for may have moved while it was being copied.
        for (at_ms, notice) in Vec::from_iter(self.whereabouts.heard().cloned()) {
            self.apply_to(&log, &notice, at_ms);
        }
    }

    /// The endpoints for the shards of an adopted log. Call it again after `set_endpoints`.
    pub fn senders(&mut self, id: &str, now: Now) -> Vec<Arc<Endpoint>> {
        let Some(one) = self.adoptions.get_mut(id) else {
            return Vec::new();
        };
        let senders = one.manifest.senders(&self.endpoints);
        let has_all = senders.len() == one.manifest.endpoints.len() + one.manifest.orphans.len();
        let since_ms = one.missing_since_ms.unwrap_or(now.monotonic_ms);
        one.missing_since_ms = (!has_all).then_some(since_ms);
        distinct(senders).into_iter().map(|(_, it)| it).collect()
    }

    /// Takes the figures of an adopted log whose shards have their endpoints. Returns whether it is
    /// sent. Then stop its shards, delete it, and call `remove_log`.
    pub fn note_sending(&mut self, id: &str, has_backlog: bool, bytes: u64, now: Now) -> bool {
        let key = Some(id.to_owned());
        let (Some(one), Some(log)) = (self.adoptions.get_mut(id), self.logs.get(&key)) else {
            return false;
        };
        (one.stage, one.bytes) = (Stage::Sending, bytes);
        let is_kept = |since_ms| now.monotonic_ms < since_ms + MISSING_MS_MAX;
        // Later owners of its targets wait only for this log, and not for those that it waits for.
        if has_backlog || !log.waits.is_empty() || one.missing_since_ms.is_some_and(is_kept) {
            return false;
        }
        if one.missing_since_ms.is_some() {
            let node = one.manifest.origin.clone();
            self.effects.push(Effect::Note(Note::Expired { node }));
        }
        one.stage = Stage::Sent;
        self.logs.remove(&key);
        true
    }

    /// How many bytes of the `room` for all adopted logs this one may take. Newer ones come first.
    pub fn room_for(&self, id: &str, room: u64) -> u64 {
        let closed_ms = self.adoptions.get(id).map_or(0, |it| it.manifest.closed_ms);
        let newer = (self.unsent())
            .filter(|it| (it.manifest.closed_ms, &*it.manifest.log) > (closed_ms, id));
        // The manifest of a log that is only just opened may be far out of date.
        let measured = newer.filter(|one| one.stage == Stage::Sending);
        measured.fold(room, |left, one| left.saturating_sub(one.bytes))
    }

    /// Whether an adopted log is sent, but not yet deleted.
    pub fn is_sent(&self, id: &str) -> bool {
        (self.adoptions.get(id)).is_some_and(|one| one.stage == Stage::Sent)
    }

    /// Forgets a log that is deleted, or could not be stored.
    pub fn remove_log(&mut self, id: &str) {
        self.adoptions.remove(id);
        self.logs.remove(&Some(id.to_owned()));
    }

    /// Refuses further logs, because nobody would pass them on.
    pub fn stop_adopting(&mut self) {
        self.is_adopting = false;
    }

    /// Whether the node still takes logs and sends them.
    pub fn is_adopting(&self) -> bool {
        self.is_adopting
    }

    fn unsent(&self) -> impl Iterator<Item = &Adoption> {
        (self.adoptions.values()).filter(|one| matches!(one.stage, Stage::Opening | Stage::Sending))
    }

    /// The names of the nodes that wrote the unsent adopted logs.
    pub fn origins(&self) -> Vec<String> {
        Vec::from_iter(self.unsent().map(|one| one.manifest.origin.clone()))
    }

    /// Describes all unsent logs for their next adopters, by id. The node's own gets `id`, and is
    /// for the endpoints that `lacks` accepts. `known` are those that its storage directory
    /// remembers. The caller fills in the orphans and the files.
    pub fn manifests(
        &self,
        id: &str,
        lacks: impl Fn(&str) -> bool,
        mut known: Vec<Destination>,
        now: Now,
    ) -> BTreeMap<String, Manifest> {
        let mut own = Manifest::default();
        (own.log, own.origin, own.closed_ms) = (id.to_owned(), self.me.clone(), now.unix_ms);
        known.retain(|old| {
            self.endpoints
                .iter()
                .all(|it| it.identity != old.identity())
        });
        own.destinations = [&self.destinations[..], &known].concat();
        own.destinations.retain(|one| !one.is_stored());
        let is_needed = |identity: &str| lacks(identity) || self.is_link_for(identity);
        let lacking = self.endpoints.iter().filter(|one| is_needed(&one.identity));
        (own.endpoints).extend(lacking.map(|one| (one.identity.clone(), endpoint_hash(one))));
        let all = self.unsent().map(|one| &*one.manifest).chain([&own]);
        BTreeMap::from_iter(all.map(|one| (one.log.clone(), one.passed_on(&self.endpoints))))
    }
}
