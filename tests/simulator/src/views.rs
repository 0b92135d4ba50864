//! Interns the nodes' views (assignments of targets to nodes): each distinct view gets an ID, and
//! the owners of the checked targets are cached for it.
//!
//! Nodes that agree have equal views, so the owners need to be computed only once.

use crate::network::NodeId;
use crate::world::World;
use ringscrape_cluster::member::JobId;
use ringscrape_cluster::{TargetKey, View};
use std::cell::{OnceCell, RefCell};
use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use xxhash_rust::xxh3::Xxh3;

/// Identifies a view (an assignment of targets to nodes). Views with equal members have the same
/// ID.
pub(crate) type ViewId = u32;

/// All distinct views (assignments of targets to nodes) of a run.
#[derive(Debug)]
pub(crate) struct Views {
    nodes: BTreeMap<String, NodeId>,
    by_hash: BTreeMap<u128, ViewId>,
    all: Vec<CachedView>,
    /// The job and key of each target whose scrapes are checked.
    followed: Vec<(JobId, TargetKey)>,
}

#[derive(Debug)]
struct CachedView {
    members: Vec<NodeId>,
    /// Whether all members have the same jobs and the same weight.
    is_even: bool,
    /// The owner of each target whose scrapes are checked; `NOBODY` if no member has its job.
    /// Computed lazily, since most target assignments are replaced before they take effect.
    owners: OnceCell<Vec<u16>>,
    shared: RefCell<Weak<View>>,
}

/// Marks a target without an owner.
pub(crate) const NOBODY: u16 = u16::MAX;

impl Views {
    /// `names` lists the names of all possible nodes, indexed by `NodeId`.
    pub(crate) fn new(names: &[String]) -> Self {
        let numbered = names.iter().enumerate();
        Self {
            nodes: numbered.map(|(node, name)| (name.clone(), node)).collect(),
            by_hash: BTreeMap::new(),
            all: Vec::new(),
            followed: Vec::new(),
        }
    }

    /// The ID of a target assignment; one that has not been seen before gets a new ID.
    pub(crate) fn id(&mut self, view: &View, world: &World) -> ViewId {
        let hash = hash(view);
        if let Some(id) = self.by_hash.get(&hash) {
            return *id;
        }
        let node = |name: &str| self.nodes.get(name).map_or(NOBODY, |node| *node as u16);
        if self.followed.is_empty() {
            let followed = world.followed().iter();
            let followed = followed.map(|target| (world.jobs[target.job], target.key));
            self.followed = followed.collect();
        }
        let known = CachedView {
            owners: OnceCell::new(),
            shared: RefCell::default(),
            members: view
                .members()
                .iter()
                .map(|m| node(&m.name).into())
                .collect(),
            is_even: view.members().windows(2).all(|pair| {
                let [a, b] = [&pair[0].stage, &pair[1].stage];
                let same_jobs = a.jobs.len() == b.jobs.len()
                    && a.jobs
                        .iter()
                        .zip(b.jobs.iter())
                        .all(|(a, b)| (a.job, a.config_hash) == (b.job, b.config_hash));
                same_jobs && a.weight == b.weight && a.heavy.is_empty() && b.heavy.is_empty()
            }),
        };
        let id = self.all.len() as ViewId;
        self.all.push(known);
        self.by_hash.insert(hash, id);
        id
    }

    /// The owner of a checked target in the target assignment `id`; `None` if it has none, or the
    /// owners are not computed yet.
    pub(crate) fn owner(&self, id: ViewId, target: usize) -> Option<NodeId> {
        let owner = *self.all[id as usize].owners.get()?.get(target)?;
        (owner != NOBODY).then_some(owner.into())
    }

    /// The owner of each checked target in a target assignment, with `u16::MAX` for no owner.
    pub(crate) fn owners(&self, id: ViewId, view: &View) -> &[u16] {
        self.all[id as usize].owners.get_or_init(|| {
            let view = self.shared(id, view);
            let node = |name: &str| self.nodes.get(name).map_or(NOBODY, |node| *node as u16);
            let owner =
                |(job, key): &(JobId, TargetKey)| view.owner(*job, *key).map_or(NOBODY, node);
            self.followed.iter().map(owner).collect()
        })
    }

    /// The copy of a target assignment that all nodes share, so that its hash rings are built and
    /// kept only once.
    pub(crate) fn shared(&self, id: ViewId, view: &View) -> Arc<View> {
        let mut known = self.all[id as usize].shared.borrow_mut();
        let shared = known.upgrade().unwrap_or_else(|| Arc::new(view.fresh()));
        *known = Arc::downgrade(&shared);
        shared
    }

    /// The active members in the target assignment `id`.
    pub(crate) fn members(&self, id: ViewId) -> &[NodeId] {
        &self.all[id as usize].members
    }

    /// Whether the members in the target assignment `id` have the same jobs and weight, and report
    /// no target costs.
    pub(crate) fn is_even(&self, id: ViewId) -> bool {
        self.all[id as usize].is_even
    }

    /// The number of distinct target assignments so far.
    pub(crate) fn count(&self) -> usize {
        self.all.len()
    }
}

/// Hashes everything in a `View` (the members' states) that decides which node owns a target. That
/// excludes the time from which each member's state applies.
fn hash(view: &View) -> u128 {
    let mut hasher = Xxh3::new();
    add(view, &mut hasher);
    if let Some(former) = view.former() {
        hasher.update(b"former");
        add(former, &mut hasher);
    }
    hasher.digest128()
}

fn add(view: &View, hasher: &mut Xxh3) {
    for member in view.members() {
        hasher.update(&(member.name.len() as u32).to_le_bytes());
        hasher.update(member.name.as_bytes());
        hasher.update(&(member.zone.len() as u32).to_le_bytes());
        hasher.update(member.zone.as_bytes());
        let stage = &member.stage;
        hasher.update(&stage.weight.to_le_bytes());
        hasher.update(&(stage.jobs.len() as u64).to_le_bytes());
        for job in stage.jobs.iter() {
            for number in [job.job.0, job.config_hash, job.since_ms as u64] {
                hasher.update(&number.to_le_bytes());
            }
        }
        for heavy in stage.heavy.iter() {
            for number in [heavy.job.0, heavy.key, heavy.samples_per_s.into()] {
                hasher.update(&number.to_le_bytes());
            }
        }
    }
}
