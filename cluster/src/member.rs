//! Defines the entry that each node publishes about itself in the membership table.
//!
//! Only the node itself writes its entry. Between two entries with the same name, the higher
//! incarnation wins, then the higher version.

use crate::key::TargetKey;
pub use crate::placement_key::ZoneId;
use crate::placement_key::{PlacementKey, Replica};
use core::net::SocketAddr;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

/// A node's entry in the membership table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The node's name, unique in the cluster. Its ring tokens are derived from it.
    pub name: Arc<str>,
    /// Increases at each start, and whenever the other members have declared the node dead.
    pub incarnation: u64,
    /// Rises with each change of this entry, within an incarnation.
    pub version: u64,
    /// Identifies the cluster that the node belongs to.
    pub founder: Founder,
    /// The address on which the node accepts gossip datagrams and streams.
    pub gossip_address: SocketAddr,
    /// The address of the node's HTTP API, as `host:port`.
    pub http_address: Arc<str>,
    /// The node's zone; empty if it has none.
    pub zone: Arc<str>,
    /// The version of ringscrape that the node runs; for display only.
    pub software: Arc<str>,
    /// The node's current placement state: whether it scrapes, its weight, its jobs and its
    /// reported costs.
    pub now: Stage,
    /// The next change of the node's placement state, proposed or already agreed.
    pub next: Option<Planned>,
}

/// The identity of a cluster: created by the node that found no cluster to join, and copied by the
/// nodes that join it. When two clusters of similar size meet, the younger joins the older.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Founder {
    /// The bootstrap time, in ms since the Unix epoch.
    pub founded_ms: i64,
    /// A random number that tells clusters of the same age apart.
    pub id: u64,
}

/// The properties of a node that decide target placement, valid from a given time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stage {
    /// This state applies to scrapes scheduled at or after this time, in ms since the Unix epoch.
    pub from_ms: i64,
    /// Whether the node scrapes.
    pub is_active: bool,
    /// The node's capacity, relative to the other nodes.
    pub weight: u32,
    /// The jobs that the node can scrape, sorted by job.
    pub jobs: Arc<[JobVersion]>,
    /// The node's load reports, sorted: the costs of its expensive targets, its load limit, and its
    /// estimates of the load from all other targets.
    pub heavy: Arc<[HeavyTarget]>,
}

/// An active member, which owns and scrapes targets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Active {
    /// The member's node name.
    pub name: Arc<str>,
    /// The member's zone; empty if it has none.
    pub zone: Arc<str>,
    /// The member's weight, jobs and reported costs.
    pub stage: Stage,
}

/// A change of a node's placement state that is scheduled for a given time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Planned {
    /// The placement state that applies from `stage.from_ms` on, if the change is agreed.
    pub stage: Stage,
    /// Whether all active members confirmed the proposal in time.
    pub is_agreed: bool,
    /// When the change was proposed, by the proposer's clock. The other members derive their
    /// deadline for confirming from this time.
    pub proposed_ms: i64,
}

/// The fields of a `Member` that affect which node owns a target, now or later.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct PlacementFields<'a> {
    incarnation: u64,
    zone: &'a str,
    now: &'a Stage,
    agreed: Option<&'a Stage>,
}

impl PlacementFields<'_> {
    /// Whether the node scrapes, either in its current state or after an agreed change.
    pub(crate) fn is_ever_active(&self) -> bool {
        self.now.is_active || self.agreed.is_some_and(|stage| stage.is_active)
    }
}

/// A job of a node's configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct JobVersion {
    /// The hash of the job's name.
    pub job: JobId,
    /// Stable hash of the job's settings.
    pub config_hash: u64,
    /// When the node adopted these settings, in ms since the Unix epoch.
    pub since_ms: i64,
}

/// Stable hash of a job's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct JobId(pub u64);

impl JobId {
    /// XXH3-64, seed 0, of the name.
    pub fn new(job_name: &str) -> Self {
        Self(xxh3_64(job_name.as_bytes()))
    }
}

/// An expensive ("heavy") target, whose cost is reported individually and affects which node gets
/// it. If `job` is the reserved value `REST`, this is instead an estimate of the load from all
/// other targets. If it is `BUDGET`, this is a node's load limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct HeavyTarget {
    /// The target's position on the ring, which differs for each replica.
    pub key: u64,
    /// The target's job, or a reserved value that marks a load estimate (`REST`) or a load limit
    /// (`BUDGET`).
    pub job: JobId,
    /// The zone that the target prefers.
    pub zone: ZoneId,
    /// The replica that the cost was measured for.
    pub replica: Replica,
    /// The cost, in samples per second.
    pub samples_per_s: u32,
}

impl HeavyTarget {
    /// The reserved job ID that marks an estimate of the total cost of a zone's targets that are
    /// not reported individually.
    pub const REST: JobId = JobId(0);
    /// The reserved job ID that marks the node's budget: the most samples per second that it
    /// accepts.
    pub const BUDGET: JobId = JobId(u64::MAX);
    /// The `key` of a `BUDGET` entry whose node refuses the heaviest targets first when the budgets
    /// are too small. Releases up to `66294411` write 0, and ignore the key.
    pub(crate) const SHEDS_HEAVIEST: u64 = 1;
    /// The reserved job ID that marks the node's *layout*: the entry's `key` is a hash of the
    /// settings that decide which targets the node's jobs have. Releases up to `66294411` treat the
    /// entry as a target without cost. A `DesiredState` passes the hash as its last job.
    #[doc(hidden)]
    pub const LAYOUT: JobId = JobId(u64::MAX - 1);

    /// An estimate of the total cost of a zone's targets that are not reported individually, for
    /// one replica index. Those targets are balanced by cost only once some node reports such an
    /// estimate.
    pub fn rest(zone: ZoneId, index: u8, samples_per_s: u32) -> Self {
        Self {
            key: 0,
            job: Self::REST,
            zone,
            replica: Replica { index, count: 0 },
            samples_per_s,
        }
    }

    /// A node's budget: the most samples per second that it accepts. Targets that fit no node's
    /// budget are not scraped.
    pub fn budget(samples_per_s: u32) -> Self {
        Self {
            key: Self::SHEDS_HEAVIEST,
            job: Self::BUDGET,
            zone: ZoneId::NONE,
            replica: Replica::ONLY,
            samples_per_s,
        }
    }

    /// The key by which the target is placed.
    pub fn placement_key(&self) -> PlacementKey {
        PlacementKey {
            key: TargetKey(self.key),
            zone: self.zone,
            replica: self.replica,
        }
    }

    /// Whether this describes a real target rather than a load estimate or a load limit.
    pub fn is_target(&self) -> bool {
        ![Self::REST, Self::BUDGET, Self::LAYOUT].contains(&self.job)
    }
}

impl Member {
    /// The node's latest settings for target placement, whether proposed, agreed or in force. Only
    /// a new proposal changes them. `None` if the node has never scraped nor proposed to.
    pub(crate) fn latest_stage(&self) -> Option<&Stage> {
        let next = self.next.as_ref().map(|next| &next.stage);
        let is_idle = !self.now.is_active && self.now.weight == 0;
        next.or_else(|| (!is_idle).then_some(&self.now))
    }

    pub(crate) fn placement_fields(&self) -> PlacementFields<'_> {
        let agreed = self.next.as_ref().filter(|next| next.is_agreed);
        PlacementFields {
            incarnation: self.incarnation,
            zone: &self.zone,
            now: &self.now,
            agreed: agreed.map(|next| &next.stage),
        }
    }

    /// The member's state for a scrape scheduled at `slot_ms`.
    pub fn stage_at(&self, slot_ms: i64) -> &Stage {
        match &self.next {
            Some(next) if next.is_agreed && next.stage.from_ms <= slot_ms => &next.stage,
            _ => &self.now,
        }
    }
}

impl Stage {
    /// Which version of the job's settings the node has; `None` if it does not have the job.
    pub fn job(&self, job: JobId) -> Option<&JobVersion> {
        let index = self.jobs.binary_search_by_key(&job, |version| version.job);
        index.ok().map(|index| &self.jobs[index])
    }
}
