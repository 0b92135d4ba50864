//! Defines the messages between the shards and the aggregator, and sorts the records in them.

use crate::Takeovers;
use crate::collector::Parcel;
use crate::record::{self, Note};
use crate::rules::Settings;
use ahash::AHashSet;
use ringscrape_wal::definition::Route;
use ringscrape_wal::scrape::{Position, Scrape};
use ringscrape_wal::tail::Entry;
use std::sync::Arc;

/// A message for the aggregator.
#[derive(Debug)]
pub enum Input {
    /// The settings from now on. They must come before the shards have them.
    Settings(Arc<Settings>),
    /// What the cluster knows by now.
    Takeovers(Takeovers),
    /// This shard has the rule with this serial number.
    Began(usize, u64, Beginning),
    /// The answer to a `Read`.
    Batch(Batch),
}

/// Where a rule may begin in a shard's log.
#[derive(Debug, Clone, Copy, Default)]
pub struct Beginning {
    /// The first record of this run.
    pub run_start: Position,
    /// The end of the log when the shard got the rule.
    pub added: Position,
    /// The oldest record that the rule's endpoints lack.
    pub cursor: Position,
    /// Before this position, the rule's endpoints also get the records of other endpoints.
    pub backfill_until: Position,
}

/// Records of one shard's log.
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
    /// The keys of those targets among them that are second or later replicas.
    pub replicas: AHashSet<u64>,
    /// Set if the batch reaches the end of the log.
    pub end: Option<End>,
}

/// What a shard knows beyond its log.
#[derive(Debug, Default)]
pub struct End {
    /// Once `Read::awaited_ms` has passed: a time until which all scrapes have begun, and the key
    /// and the timestamp of each that is still running.
    pub scrapes: Option<(i64, Vec<(u64, i64)>)>,
    /// `Intake::leaving`.
    pub leaving: Vec<(u64, Option<u64>)>,
    /// Whether scraping is paused, because other nodes may have taken the targets.
    pub is_paused: bool,
    /// Whether the shard has stopped scraping for good.
    pub is_last: bool,
}

/// Asks a shard for a batch.
#[derive(Debug, Clone, Copy)]
pub struct Read {
    /// Where it begins; `None` for the end of the log.
    pub from: Option<Position>,
    /// The end of the next interval.
    pub awaited_ms: i64,
}

/// A message for a shard.
#[derive(Debug, Default)]
pub struct Reply {
    /// The generation of the settings that the aggregator has.
    pub generation: u64,
    /// The records to append.
    pub results: Vec<Scrape>,
    /// For `Intake::attach`.
    pub parcels: Vec<(u64, Option<Vec<u8>>)>,
    /// From where the log must be kept, if there is any rule.
    pub keep_from: Option<Position>,
    /// The next request, unless one is open.
    pub read: Option<Read>,
    /// Whether these are the last results of the process.
    pub is_last: bool,
}

/// What a record is, worked out once for all rules.
#[derive(Debug)]
pub(crate) enum Item {
    Scrape {
        is_replica: bool,
    },
    Results,
    /// A target's key, the note, and its parcels by `Rule::parcel_id`.
    Note(u64, Note, Vec<(u64, Parcel)>),
    Other,
}

impl Item {
    pub(crate) fn of(scrape: &Scrape, replicas: &AHashSet<u64>) -> Self {
        if record::is_note(scrape) {
            Note::of(scrape).map_or(Self::Other, |(key, note)| {
                let mut parcels = match &note {
                    Note::Arrived(bytes) => Parcel::decode_all(bytes),
                    _ => Vec::new(),
                };
                // During an upgrade, a target may get another key on its way.
                parcels.iter_mut().for_each(|(_, own)| own.source.key = key);
                Self::Note(key, note, parcels)
            })
        } else if record::is_own(scrape) {
            Self::Results
        } else if record::is_zeros(scrape)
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
