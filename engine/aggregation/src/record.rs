//! Tells the kinds of records apart: scrapes, results, and notes about targets.
//!
//! A note is in the log so that it is read again after a restart, in order with the scrapes. It is
//! for no endpoint, and its only sample is marked as not to be sent.

use crate::baseline::Baseline;
use crate::labels;
use ringscrape_model::labels::LabelsBuilder;
use ringscrape_wal::definition::{
    Block, BlockEntry, BlockLabels, Family, Layout, Route, Run, Target,
};
use ringscrape_wal::scrape::{OptionalColumns, Scrape, SideBytes};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The name that notes are routed to.
pub const NOTES_ROUTE: &str = Route::NOTES;
/// The targets of results and notes have `MARK` in these bits of their keys. The other bits choose
/// the shard. They have no labels, or else `OWN_LABEL`, which no scraped target can have.
const MARK_BITS: u64 = 0xfffe;
const MARK: u64 = 0xa66e;
const OWN_LABEL: &str = "__aggregation__";
const NOTE_KEY: u64 = MARK;
/// The first byte of a note, and of the values in a handover of `f3ba5ddf`.
const VERSION: u8 = 1;
/// The first byte of the parcels in a handover.
const PARCELS_VERSION: u8 = 3;
/// Larger parcels do not travel with a handover, which must fit into one message.
const HANDED_BYTES_MAX: usize = 32 << 20;

/// The target key of one stripe of results, by `Naming::stripes`.
pub(crate) fn result_key(stripes: u64, stripe: u8) -> u64 {
    xxh3_64_with_seed(&[stripe], stripes) & !MARK_BITS | MARK
}

/// The target of results. Its queue finds the tenant by its label, as for any target.
pub(crate) fn result_target(key: u64, tenant_label: Option<&str>, tenant: &str) -> Arc<Target> {
    let label = tenant_label.filter(|_| !tenant.is_empty());
    let labels = label
        .into_iter()
        .flat_map(|label| [(OWN_LABEL, "1"), (label, tenant)]);
    let mut labels = Vec::from_iter(labels.map(|(name, value)| (name.into(), value.into())));
    labels.sort_unstable();
    Target::new(key, labels.into())
}

/// Whether a record holds results or a note.
pub fn is_own(scrape: &Scrape) -> bool {
    let labels = &scrape.target.labels;
    scrape.target.key & MARK_BITS == MARK
        && (labels.is_empty() || labels.iter().any(|(name, _)| **name == *OWN_LABEL))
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

/// The last values of a target's inputs, as `f3ba5ddf` hands them over.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct LastValues {
    /// Each value with its timestamp.
    pub(crate) floats: BTreeMap<u64, (f64, i64)>,
    pub(crate) histograms: BTreeMap<u64, Box<[u8]>>,
    /// The fingerprints of the rules whose inputs are all here.
    pub(crate) rules: Vec<u64>,
}

/// Puts parcels into a handover, in the place of a histogram. A handover has no other histograms,
/// and nodes without aggregation do not look at them.
pub(crate) fn attach(handover: &mut Scrape, parcels: &[u8]) {
    if parcels.len() <= HANDED_BYTES_MAX && handover.layout.len > 0 {
        let bytes = [&[PARCELS_VERSION][..], parcels].concat().into();
        handover.sides.get_or_insert_default().histograms = vec![SideBytes { index: 0, bytes }];
    }
}

/// The note of what came with a handover.
pub(crate) fn attached(handover: &Scrape) -> Option<Note> {
    let side = handover.sides.as_ref()?.histograms.first()?;
    match side.bytes.strip_prefix(&[PARCELS_VERSION]) {
        Some(parcels) => Some(Note::Arrived(parcels.to_vec())),
        None => decode(handover).map(Note::HandedOver),
    }
}

/// What aggregation must know about a target beyond its scrapes. The order is part of the format.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) enum Note {
    /// It has been handed over without its inputs.
    Moved,
    /// A node of `f3ba5ddf` has counted it up to these values.
    HandedOver(LastValues),
    /// It is handed over, and counts on its next owner in the intervals that end from `at_ms` on.
    Left { at_ms: i64 },
    /// It is a second or later replica. Only `f3ba5ddf` has logged this.
    Replica,
    /// It has come with these parcels.
    Arrived(Vec<u8>),
    /// It is no longer scraped here, but has neither a handover nor staleness markers.
    Dropped,
    /// Its series are going to get markers at `at_ms`. Those with timestamps of their own do only
    /// if it `ends_all`.
    Removed { at_ms: i64, ends_all: bool },
    /// It has neither left nor been removed after all.
    Stays,
    /// Its assignment has ended, and it has no next owner. All rules have seen the `baseline`.
    Unowned {
        interval_ms: i64,
        baseline: Baseline,
    },
    /// Its successful scrapes have these `Scraped::settings` from the next record on.
    Settings(u64),
}

impl Note {
    /// The target's key and the note in a record for which `is_note` holds.
    pub(crate) fn of(record: &Scrape) -> Option<(u64, Self)> {
        decode(record)
    }
}

/// Makes the records of notes.
#[derive(Debug)]
pub(crate) struct Notes(Scrape);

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
            layout: Layout::new([run_of(bytes, vec![entry], Box::default())].into()),
            values: vec![0.0],
            stale: Box::default(),
            sides: None,
        })
    }
}

impl Notes {
    /// The record of a note about the target `key`.
    pub(crate) fn record(&self, key: u64, note: &Note, timestamp_ms: i64) -> Arc<Scrape> {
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
pub(crate) fn run_of(bytes: Vec<u8>, entries: Vec<BlockEntry>, families: Box<[Family]>) -> Run {
    let to = entries.len() as u32;
    let labels = BlockLabels {
        bytes: bytes.into(),
        entries: entries.into(),
        holes: Box::default(),
    };
    let block = Block::new(labels, families);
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
