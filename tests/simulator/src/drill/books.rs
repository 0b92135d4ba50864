//! Records every scrape, what may have kept it from the receiver, and what the nodes have counted.

use super::Ms;
use super::limits::Limit;
use super::plan::Fault;
use super::receiver::{Sample, SeriesId};
use super::shard::Last;
use super::targets::{SERIES_NAMES, Series, Target};
use crate::network::NodeId;
use ringscrape_wal::scrape::{STALE_NAN_BITS, Scrape};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// An index into [`Books::records`].
pub(super) type RecordId = usize;

/// One scrape, or the staleness markers of a target that is gone.
#[derive(Debug, Clone, Copy)]
pub(super) struct Record {
    pub(super) target: Target,
    pub(super) node: NodeId,
    pub(super) logged_ms: Ms,
    pub(super) timestamp_ms: Ms,
    /// The series that have a sample; none if the target is gone.
    pub(super) samples: Series,
    pub(super) markers: Series,
    /// The timestamp of the target's last successful scrape by the same process.
    pub(super) succeeded_ms: Option<Ms>,
    /// Whether its process has scraped the target last, or has had its handover.
    pub(super) continues: bool,
    /// Whether the target has just been discovered.
    pub(super) is_new: bool,
    /// What destroyed it, which matters only if the receiver did not have it by then.
    pub(super) end: Option<End>,
}

/// How a record can be destroyed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    /// Its process ended at this time, before the record was in a file.
    Unwritten(Ms),
    /// Its node was killed, and the disk was lost.
    DiskLost,
    /// Its node stopped and warned that no peer had taken the WAL, and the disk was thrown away.
    NotAdopted,
}

impl Record {
    /// Its samples and staleness markers, if it has this `id`.
    pub(super) fn all_samples(&self, id: RecordId) -> impl Iterator<Item = Sample> {
        let names = 0..SERIES_NAMES.len();
        let names = names.filter(|name| (self.samples | self.markers) >> name & 1 == 1);
        names.map(move |name| {
            let series = SeriesId {
                instance: self.target.instance,
                is_relabelled: self.target.is_relabelled,
                name,
            };
            let bits = match self.markers >> name & 1 {
                0 => (id as f64).to_bits(),
                _ => STALE_NAN_BITS,
            };
            (series, self.timestamp_ms, bits)
        })
    }
}

/// The records of a run, and what the nodes made of them.
#[derive(Debug, Default)]
pub(super) struct Books {
    pub(super) records: Vec<Record>,
    pub(super) pushes: Vec<super::pushes::Attempt>,
    /// By instance.
    pub(super) accounts: Vec<Account>,
    /// By store.
    pub(super) counters: [Counters; 2],
    /// The last scrapes that were handed over, by key and timestamp.
    pub(super) handed: BTreeMap<(u64, Ms), Last>,
    /// The samples that the WALs have counted as deleted for their age.
    pub(super) expired: u64,
    /// The faults that have taken a disk out of reach, each with the records that it had then.
    pub(super) absences: Vec<(Fault, BTreeSet<RecordId>)>,
    /// When a node asked about a target while the cluster had agreed on other labels for it, by
    /// instance and whether it is the relabelled one.
    pub(super) replaced: BTreeSet<(usize, bool, Ms)>,
    /// The handovers that have snapshots for aggregation.
    pub(super) handovers: Vec<Arc<Scrape>>,
    /// When each process learned that its cluster has owners, by its node and its start.
    pub(super) starts: BTreeMap<(NodeId, Ms), Ms>,
    /// The times of the records that have gone unsent with a disk, or with a process on a full one.
    pub(super) results_lost: Vec<(Ms, Ms)>,
    /// The nodes whose own staleness markers may be among those, or whose next run has no
    /// checkpoint to write them from, and when they were lost.
    pub(super) markers_lost: Vec<(NodeId, Ms)>,
    /// From the end of a node's oldest interval without results, until it was killed or paused.
    pub(super) results_delayed: Vec<(Ms, Ms)>,
    /// When each node started with an empty disk, under a name that it has had before.
    pub(super) empty_starts: Vec<(NodeId, Ms)>,
    /// The nodes that were killed together with all others after they had given their targets up.
    pub(super) idle_kills: Vec<(NodeId, Ms)>,
    /// Those of the `stops` whose disks were full, or were thrown away while no node could take
    /// their targets.
    pub(super) inputs_lost: Vec<(NodeId, Ms)>,
    /// When a node with a new disk gave up looking for peers, because none was running.
    pub(super) bootstrapped_again_ms: Option<Ms>,
    /// The nodes that have stopped as planned, and when.
    pub(super) stops: Vec<(NodeId, Ms)>,
    /// The WALs that a peer has adopted, and that their nodes have not given up yet.
    pub(super) moving: BTreeMap<(NodeId, Option<String>), Contents>,
    /// Those that both nodes send, and why.
    pub(super) sent_twice: Vec<(Limit, Contents)>,
    /// When processes have ended with a `runs.json` that a full disk had left out of date.
    pub(super) ends_on_full_disk_ms: Vec<Ms>,
}

/// What a WAL holds.
#[derive(Debug)]
pub(super) struct Contents {
    pub(super) records: Vec<RecordId>,
    /// Indexes into [`Books::pushes`].
    pub(super) pushes: Vec<usize>,
}

/// What is known about one instance.
#[derive(Debug, Default, Clone)]
pub(super) struct Account {
    /// The slots that the nodes have counted as missed.
    pub(super) missed: u64,
    /// The known limits of the product that the nodes have run into with this instance, and when.
    pub(super) limits: Vec<(Limit, Ms)>,
}

/// The sums of the product's own counters of samples, over all WALs that have been closed.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct Counters {
    pub(super) sent: u64,
    pub(super) resent: u64,
    pub(super) lost: u64,
    pub(super) doubtful: u64,
}

impl Books {
    pub(super) fn last_of(&self, handover: &Scrape) -> Last {
        self.handed[&(handover.target.key, handover.timestamp_ms)]
    }

    pub(super) fn handed_target(&self, key: u64) -> Target {
        let latest = self.handed.range((key, 0)..(key, Ms::MAX)).next_back();
        latest.expect("the target was not handed over").1.target
    }

    pub(super) fn add(&mut self, record: Record) -> RecordId {
        self.records.push(record);
        self.records.len() - 1
    }

    pub(super) fn count_missed(&mut self, target: &Target, slots: i64) {
        self.accounts[target.instance].missed += slots.max(0).unsigned_abs();
    }

    pub(super) fn note_limit(&mut self, target: &Target, limit: Limit, at_ms: Ms) {
        self.accounts[target.instance].limits.push((limit, at_ms));
    }

    /// Notes that a node keeps the WALs which its peers have just adopted.
    pub(super) fn keep_moving_wals(&mut self, id: NodeId, cause: Limit) {
        let logs = self.moving.extract_if(.., |(node, _), _| *node == id);
        self.sent_twice
            .extend(logs.map(|(_, contents)| (cause, contents)));
    }

    pub(super) fn samples_of(&self, wal: &Contents) -> impl Iterator<Item = Sample> {
        let records = wal.records.iter();
        let pushes = wal.pushes.iter();
        let scraped = records.flat_map(|id| self.records[*id].all_samples(*id));
        scraped.chain(pushes.flat_map(|index| self.pushes[*index].samples()))
    }

    pub(super) fn destroy(&mut self, records: impl IntoIterator<Item = RecordId>, end: End) {
        for id in records {
            self.records[id].end.get_or_insert(end);
        }
    }
}
