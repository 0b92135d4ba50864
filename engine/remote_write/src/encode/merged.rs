//! Encodes several scrapes of one target with each series' labels only once, and undoes that.

use super::labels::{TargetLabels, put_labels};
use super::stamp::Stamp;
use super::wire::{SeriesWalk, TAG_FIELD_1, TAG_SAMPLES, get_content, put_varint};
use ringscrape_wal::definition::Block;
use ringscrape_wal::scrape::Scrape;
use std::sync::Arc;

/// Whether a scrape has nothing but one float sample, with its timestamp, for each of its series.
pub(crate) fn is_mergeable(scrape: &Scrape, exemplars: bool) -> bool {
    let is_plain = scrape.sides.as_deref().is_none_or(|sides| {
        sides.timestamps.is_empty()
            && sides.histograms.is_empty()
            && sides.skipped.is_empty()
            && (sides.exemplars.is_empty() || !exemplars)
    });
    is_plain && scrape.stale.is_empty() && scrape.values.len() == scrape.layout.len as usize
}

/// Appends one `timeseries` field for each series that relabelling keeps, with a sample of each of
/// `scrapes`. These must be mergeable, in order of time, and have the same layout.
///
/// Returns the number of series. Appends nothing and returns `None` if the layout is damaged, or if
/// the fields would take more than `len_max` bytes.
pub(crate) fn encode_merged(
    out: &mut Vec<u8>,
    scrapes: &[&Scrape],
    target: &TargetLabels,
    len_max: usize,
    relabelled: &mut dyn FnMut(&Arc<Block>) -> Option<Arc<Block>>,
) -> Option<u32> {
    let start = out.len();
    let stamp = |scrape: &&Scrape| Stamp::new(scrape.timestamp_ms);
    let stamps = Vec::from_iter(scrapes.iter().map(stamp));
    let mut samples = Vec::from_iter(stamps.iter().flat_map(Stamp::bytes).copied());
    let (mut labels, mut series, mut position) = (Vec::new(), 0, 0);
    for run in &scrapes.first()?.layout.runs {
        let own = relabelled(&run.block);
        let block = own.as_ref().unwrap_or(&run.block);
        let block = block.labels.get_for(run.to - run.from);
        for entry in run.from..run.to {
            if entry as usize >= block.entries.len() || out.len() - start > len_max {
                out.truncate(start);
                return None;
            }
            let (bytes, holes) = block.entry(entry);
            position += 1;
            if bytes.is_empty() && holes.is_empty() {
                continue;
            }
            let mut at = Stamp::VALUE.start;
            for (scrape, stamp) in scrapes.iter().zip(&stamps) {
                samples[at..at + 8].copy_from_slice(&scrape.values[position - 1].to_le_bytes());
                at += stamp.len();
            }
            labels.clear();
            put_labels(&mut labels, target, &block, bytes, holes);
            put_series(out, &labels, &samples);
            series += 1;
        }
    }
    Some(series)
}

fn put_series(out: &mut Vec<u8>, labels: &[u8], rest: &[u8]) {
    out.push(TAG_FIELD_1);
    put_varint(out, (labels.len() + rest.len()) as u64);
    out.extend_from_slice(labels);
    out.extend_from_slice(rest);
}

/// Rewrites an uncompressed request as it would be without merging: scrape after scrape, with one
/// sample in each series. `lens` has the number of series of each scrape in the request.
pub(crate) fn unmerge(raw: &[u8], mut lens: impl Iterator<Item = u32>) -> Vec<u8> {
    let mut out = Vec::with_capacity(raw.len());
    let mut walk = SeriesWalk::new(raw);
    while let Some(len) = lens.next() {
        // Each series' labels, and the fields after them that are still to be written.
        let parts = walk.by_ref().take(len as usize);
        let parts =
            parts.map(|(whole, labels)| (&raw[labels.clone()], &raw[labels.end..whole.end]));
        let mut series = Vec::from_iter(parts);
        loop {
            for (labels, rest) in &mut series {
                let (own, later) = rest.split_at(first_scrape_len(rest));
                put_series(&mut out, labels, own);
                *rest = later;
            }
            if series.iter().all(|(_, rest)| rest.is_empty()) {
                break;
            }
            lens.next();
        }
    }
    out
}

/// How many bytes of the fields after a series' labels belong to its first scrape.
fn first_scrape_len(fields: &[u8]) -> usize {
    let mut end = 1;
    let is_merged = fields.first() == Some(&TAG_SAMPLES)
        && get_content(fields, &mut end).is_ok()
        && fields.get(end) == Some(&TAG_SAMPLES);
    if is_merged { end } else { fields.len() }
}
