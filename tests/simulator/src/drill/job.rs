//! Turns one job's targets and the cluster's timeline into a shard's assignments. The engine's
//! `Ownership` decides; the bookkeeping around it is modelled after `control/jobs/job.rs`.

use super::Ms;
use super::targets::{Target, job_id};
use ringscrape_assignment::{Ending, JobVersions, OwnSlots, Ownership, SettingsVersion};
use ringscrape_cluster::fitness::unclaimed::BorrowState;
use ringscrape_cluster::{PlacementKey, Timeline};
use std::collections::BTreeMap;

/// A job's settings and its targets. A process has one version, since none is reloaded.
#[derive(Debug)]
pub(super) struct Version {
    pub(super) hash: u64,
    /// Sorted by key.
    pub(super) found: Vec<Target>,
    placements: Vec<PlacementKey>,
    /// The targets that previous owners have lent, by key.
    pub(super) borrowed: BTreeMap<u64, (Target, PlacementKey)>,
}

impl Version {
    fn index_of(&self, key: u64) -> Option<usize> {
        self.found
            .binary_search_by_key(&key, |target| target.key)
            .ok()
    }

    pub(super) fn has(&self, key: u64) -> bool {
        self.index_of(key).is_some()
    }

    /// Whether the target is found or borrowed.
    pub(super) fn knows(&self, key: u64) -> bool {
        self.placement(key).is_some()
    }

    pub(super) fn digest(&self) -> u64 {
        let keys = self.found.iter().map(|target| target.key ^ target.url);
        keys.fold(0, u64::wrapping_add)
    }
}

impl SettingsVersion for Version {
    fn hash(&self) -> u64 {
        self.hash
    }

    fn is_clustered(&self) -> bool {
        true
    }

    fn placement(&self, key: u64) -> Option<&PlacementKey> {
        let found = self.index_of(key).map(|index| &self.placements[index]);
        found.or_else(|| Some(&self.borrowed.get(&key)?.1))
    }

    fn continues_series(&self, _: &Self, key: u64) -> bool {
        self.knows(key)
    }
}

/// One job of a process.
#[derive(Debug)]
pub(super) struct Job {
    index: usize,
    pub(super) version: Version,
    pub(super) has_responded: bool,
    /// The assignments that the shard has, by key.
    pub(super) sent: BTreeMap<u64, (Target, OwnSlots)>,
}

/// What the shard has to remove and to add.
#[derive(Debug, Default)]
pub(super) struct Change {
    pub(super) removed: Vec<(u64, Ending)>,
    pub(super) added: Vec<(Target, OwnSlots)>,
}

impl Job {
    pub(super) fn new(index: usize, hash: u64) -> Self {
        let version = Version {
            hash,
            found: Vec::new(),
            placements: Vec::new(),
            borrowed: BTreeMap::new(),
        };
        Self {
            index,
            version,
            has_responded: false,
            sent: BTreeMap::new(),
        }
    }

    /// Applies a discovery update.
    pub(super) fn find(&mut self, targets: Vec<Target>) {
        self.has_responded = true;
        self.version.placements = targets.iter().map(Target::placement).collect();
        self.version.found = targets;
    }

    pub(super) fn loan(&self, key: u64) -> Option<BorrowState> {
        let loan = self
            .sent
            .get(&key)
            .map_or(BorrowState::Idle, |_| BorrowState::Assigned);
        self.version.borrowed.contains_key(&key).then_some(loan)
    }

    /// Appends to `change` what the shard needs to match `timeline`, which may just have replaced
    /// `before`.
    pub(super) fn reconcile(
        &mut self,
        timeline: &Timeline,
        before: Option<&Timeline>,
        now_ms: Ms,
        change: &mut Change,
    ) {
        let id = job_id(self.index);
        let of_job = timeline.of_job(id);
        let of_before = before.map(|timeline| timeline.of_job(id));
        let ownership = Ownership {
            timeline: Some(timeline),
            before,
            now_ms,
        };
        let job = JobVersions {
            id,
            versions: std::slice::from_ref(&self.version),
            is_removed: false,
            timeline: Some(&of_job),
            before: of_before.as_ref(),
        };
        let mut known = std::mem::take(&mut self.sent);
        known.retain(|_, (_, slots)| {
            slots
                .until
                .as_ref()
                .is_none_or(|until| until.at_ms > now_ms)
        });
        let borrowed = self.version.borrowed.values().map(|(target, _)| target);
        let borrowed = borrowed.filter(|target| !self.version.has(target.key));
        for target in self.version.found.iter().chain(borrowed) {
            let from_ms = known.get(&target.key).map(|(_, slots)| slots.from_ms);
            let (Some(wanted), _) = ownership.own_slots(job, target.key, from_ms) else {
                continue;
            };
            if known
                .remove(&target.key)
                .is_none_or(|(_, slots)| slots != wanted.slots)
            {
                change.added.push((*target, wanted.slots.clone()));
            }
            let own = OwnSlots {
                after_crash: false,
                ..wanted.slots
            };
            self.sent.insert(target.key, (*target, own));
        }
        for (key, (target, own)) in known {
            let series = match self.version.knows(key) {
                true => ownership.unplanned_ending(id, &target.placement(), own.from_ms),
                false => Ending::Stale,
            };
            change.removed.push((key, series));
        }
    }
}
