//! Tells the kinds of records apart: scrapes, results, and notes about targets.
//!
//! A note is in the log so that it is read again after a restart, in order with the scrapes. It is
//! for no endpoint, and its only sample is marked as not to be sent.

use crate::labels;
use ringscrape_model::labels::LabelsBuilder;
use ringscrape_wal::definition::{Block, BlockEntry, BlockLabels, Layout, Route, Run, Target};
use ringscrape_wal::scrape::{OptionalColumns, Scrape, SideBytes};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The name that notes are routed to.
pub const NOTES_ROUTE: &str = "(aggregation)";
/// The targets of results and notes have no labels, and `MARK` in these bits of their keys. The
/// other bits choose the shard.
const MARK_BITS: u64 = 0xfffe;
const MARK: u64 = 0xa66e;
const NOTE_KEY: u64 = MARK;
/// The first byte of a note, and of the values in a handover.
const VERSION: u8 = 1;
/// Larger values do not travel with a handover, which must fit into one message.
const HANDED_BYTES_MAX: usize = 32 << 20;

/// The target key of one lane of the results of the rule with this fingerprint.
pub(crate) fn result_key(rule: u64, lane: u8) -> u64 {
    xxh3_64_with_seed(&[lane], rule) & !MARK_BITS | MARK
}

/// Whether a record holds results or a note.
pub fn is_own(scrape: &Scrape) -> bool {
    scrape.target.labels.is_empty() && scrape.target.key & MARK_BITS == MARK
}

pub(crate) fn is_note(scrape: &Scrape) -> bool {
    is_own(scrape) && scrape.target.key == NOTE_KEY
}

/// Whether a record only has the zeros at start timestamps. Unlike a scrape it has no `up`, so all
/// its samples have timestamps of their own.
pub(crate) fn is_zeros(scrape: &Scrape) -> bool {
    let stamped = scrape.sides.as_ref().map(|sides| sides.timestamps.len());
    scrape.layout.len > 0 && stamped == Some(scrape.layout.len as usize)
}

/// The automatic series, which come last and begin with `up`, and their values.
fn automatic(scrape: &Scrape) -> Option<(&Run, &[f64])> {
    let run = scrape.layout.runs.last()?;
    let first = scrape.layout.len.checked_sub(run.to - run.from)?;
    Some((run, scrape.values.get(first as usize..)?))
}

pub(crate) fn is_up(scrape: &Scrape) -> bool {
    automatic(scrape).is_some_and(|(_, values)| values.first() == Some(&1.0))
}

/// A failed scrape without the series that it lists only for the sake of a limit, if it has any.
pub(crate) fn without_unsent(scrape: &Scrape) -> Option<Scrape> {
    if scrape.layout.runs.len() < 2 || is_up(scrape) {
        return None;
    }
    let (run, values) = automatic(scrape)?;
    Some(Scrape {
        target: scrape.target.clone(),
        route: scrape.route.clone(),
        timestamp_ms: scrape.timestamp_ms,
        layout: Layout::new([run.clone()].into()),
        values: values.to_vec(),
        stale: Box::default(),
        sides: None,
    })
}

/// The last values of a target's inputs, by the hash of their labels.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct LastValues {
    /// Each value with its timestamp.
    pub(crate) floats: BTreeMap<u64, (f64, i64)>,
    pub(crate) histograms: BTreeMap<u64, Box<[u8]>>,
    /// The fingerprints of the rules whose inputs are all here.
    pub(crate) rules: Vec<u64>,
}

impl LastValues {
    /// Puts the values into a handover, in the place of a histogram. A handover has no other
    /// histograms, and nodes without aggregation do not look at them.
    pub fn attach(&self, handover: &mut Scrape) {
        let bytes = encode(self);
        // A target that was never scraped here is passed on with the values that it came with.
        let is_wanted = !self.rules.is_empty() && Self::of(handover).rules.is_empty();
        if is_wanted && bytes.len() <= HANDED_BYTES_MAX && handover.layout.len > 0 {
            handover.sides.get_or_insert_default().histograms = vec![SideBytes { index: 0, bytes }];
        }
    }

    /// The values that came with a handover; none from a node that does not aggregate them.
    pub fn of(handover: &Scrape) -> Self {
        decode(handover).unwrap_or_default()
    }
}

/// What aggregation must know about a target beyond its scrapes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Note {
    /// Another node has scraped it and may have counted its values, but has not said how far.
    Moved,
    /// Another node has counted it up to these values.
    HandedOver(LastValues),
    /// Its series go on elsewhere from this time, without staleness markers.
    Left {
        /// The time of the first scrape that is not this node's.
        at_ms: i64,
    },
    /// It is a second or later replica, and does not count.
    Replica,
}

impl Note {
    /// The target's key and the note in a record for which `is_note` holds.
    pub(crate) fn of(record: &Scrape) -> Option<(u64, Self)> {
        decode(record)
    }
}

/// Makes the records of notes.
#[derive(Debug)]
pub struct Notes(Scrape);

impl Default for Notes {
    fn default() -> Self {
        let (mut name, mut bytes) = (LabelsBuilder::new(), Vec::new());
        name.set_text("__name__", "ringscrape_aggregation_note");
        labels::encode(&name, &mut bytes);
        let entry = BlockEntry {
            bytes_end: bytes.len() as u32,
            holes_end: 0,
        };
        Self(Scrape {
            target: Target::new(NOTE_KEY, Box::default()),
            route: Route::new([NOTES_ROUTE]),
            timestamp_ms: 0,
            layout: Layout::new([run_of(bytes, vec![entry])].into()),
            values: vec![0.0],
            stale: Box::default(),
            sides: None,
        })
    }
}

impl Notes {
    /// The record of a note about the target `key`.
    pub fn record(&self, key: u64, note: &Note, timestamp_ms: i64) -> Arc<Scrape> {
        let bytes = encode(&(key, note));
        Arc::new(Scrape {
            timestamp_ms,
            sides: Some(Box::new(OptionalColumns {
                histograms: vec![SideBytes { index: 0, bytes }],
                skipped: vec![0],
                ..OptionalColumns::default()
            })),
            ..self.0.clone()
        })
    }
}

/// All series of a new block that takes no labels from its target.
pub(crate) fn run_of(bytes: Vec<u8>, entries: Vec<BlockEntry>) -> Run {
    let to = entries.len() as u32;
    let labels = BlockLabels {
        bytes: bytes.into(),
        entries: entries.into(),
        holes: Box::default(),
    };
    let block = Block::new(labels, Box::default());
    Run { block, from: 0, to }
}

fn encode(value: &impl Serialize) -> Box<[u8]> {
    let bytes = postcard::to_extend(value, vec![VERSION]);
    bytes.expect("BUG: a note cannot be encoded").into()
}

fn decode<'a, T: Deserialize<'a>>(record: &'a Scrape) -> Option<T> {
    let side = record.sides.as_ref()?.histograms.first()?;
    postcard::from_bytes(side.bytes.strip_prefix(&[VERSION])?).ok()
}
