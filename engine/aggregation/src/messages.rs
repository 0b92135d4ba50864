//! Defines the messages between the shards and the aggregator, and classifies the records in them.

use crate::Takeovers;
use crate::collector::StateSnapshot;
use crate::record::{self, Note};
use crate::rules::Settings;
use ahash::AHashSet;
use ringscrape_wal::definition::Route;
use ringscrape_wal::scrape::{Position, Scrape};
use ringscrape_wal::tail::Entry;
use std::sync::Arc;

/// A message for the aggregator.
#[derive(Debug)]
pub enum AggregatorMessage {
    /// New settings. They must reach the aggregator before they reach the shards.
    Settings(Arc<Settings>),
    /// The latest information about crashes and restarts in the cluster.
    Takeovers(Takeovers),
    /// A shard is ready to feed a rule. Holds the shard's number, the rule's serial number, and
    /// where the rule may start reading.
    RuleReady(usize, u64, StartPositions),
    /// The response to a `Read`.
    Batch(Batch),
}

/// The positions in a shard's WAL from which a rule chooses where to start reading.
#[derive(Debug, Clone, Copy, Default)]
pub struct StartPositions {
    /// The first record of this run.
    pub run_start: Position,
    /// The end of the WAL when the shard got the rule.
    pub rule_added: Position,
    /// The oldest record that any of the rule's endpoints has not acknowledged.
    pub cursor: Position,
    /// Before this position, the rule's endpoints also get the records of other endpoints.
    pub backfill_until: Position,
    /// Before this position, records may be copies that an earlier run wrote after a disk failure.
    pub copies_until: Position,
}

/// Records of one shard's WAL.
#[derive(Debug, Default)]
pub struct Batch {
    /// The shard's number.
    pub shard: usize,
    /// The generation of the shard's settings.
    pub generation: u64,
    /// The position at which reading began.
    pub from: Position,
    /// The position at which the next batch begins.
    pub next: Position,
    /// The records between the two positions.
    pub records: Vec<Entry>,
    /// The keys of the records' targets that are second or later replicas.
    pub replicas: AHashSet<u64>,
    /// Set if the batch reaches the end of the WAL.
    pub end: Option<End>,
}

/// The state of a shard's scraping, which accompanies a batch that reaches the end of the WAL.
#[derive(Debug, Default)]
pub struct End {
    /// A time up to which all due scrapes have started, and the target key and timestamp of each
    /// scrape that is still running. `None` until `Read::awaited_ms` has passed.
    pub scrapes: Option<(i64, Vec<(u64, i64)>)>,
    /// The targets whose handovers wait for snapshots; see `Intake::leaving`.
    pub leaving: Vec<(u64, Option<u64>)>,
    /// Whether scraping is paused, because other nodes may have taken the targets.
    pub is_paused: bool,
    /// Whether the shard has stopped scraping for good.
    pub is_last: bool,
}

/// Asks a shard for a batch.
#[derive(Debug, Clone, Copy)]
pub struct Read {
    /// The position at which the batch begins; `None` for the end of the WAL.
    pub from: Option<Position>,
    /// The end of the next interval to be closed. After this time, the shard sends a batch even if
    /// it has no new records.
    pub awaited_ms: i64,
}

/// A message for a shard.
#[derive(Debug, Default)]
pub struct Reply {
    /// The generation of the settings that the aggregator has.
    pub generation: u64,
    /// The records to append.
    pub results: Vec<Scrape>,
    /// The encoded snapshots of leaving targets, by key, to be passed to `Intake::attach`.
    pub snapshots: Vec<(u64, Option<Vec<u8>>)>,
    /// The position from which the shard must keep its WAL; `None` if there are no rules.
    pub keep_from: Option<Position>,
    /// The next read request, unless an earlier one is still pending.
    pub read: Option<Read>,
    /// Whether these are the last results of the process.
    pub is_last: bool,
}

/// The kind of a record. It is determined once and shared by all rules.
#[derive(Debug)]
pub(crate) enum RecordKind {
    Scrape {
        is_replica: bool,
    },
    Results,
    /// A target's key, the note, and the note's snapshots, each with its `Rule::snapshot_id`.
    Note(u64, Note, Vec<(u64, StateSnapshot)>),
    Other,
}

impl RecordKind {
    pub(crate) fn of(scrape: &Scrape, replicas: &AHashSet<u64>) -> Self {
        if record::is_note(scrape) {
            Note::of(scrape).map_or(Self::Other, |(key, note)| {
                let mut snapshots = match &note {
                    Note::Arrived(bytes) => StateSnapshot::decode_all(bytes),
                    _ => Vec::new(),
                };
                // During an upgrade, the old and the new owner may compute different keys for a
                // target.
                snapshots
                    .iter_mut()
                    .for_each(|(_, snapshot)| snapshot.source.key = key);
                Self::Note(key, note, snapshots)
            })
        } else if record::is_result_or_note(scrape) {
            Self::Results
        } else if record::is_start_zeros(scrape)
            || scrape.route.has(Route::PUSHED)
            || scrape.values.len() != scrape.layout.len as usize
        {
            Self::Other
        } else {
            let is_replica = replicas.contains(&scrape.target.key);
            Self::Scrape { is_replica }
        }
    }
}
