//! Encodes several scrapes of one target with each series' labels only once, and undoes that.
//!
//! The scrapes need not have the same series. A `timeseries` field has the samples of consecutive
//! scrapes, and the fields are in the order of their first samples. So samples stay in order even
//! if the same labels come from two blocks, and `unmerge` needs only each scrape's sample count.
//!
//! A staleness marker has a field of its own, after the values of its scrape. Relabelling may give
//! a new series the labels of one that has ended. The new series' first sample then has a field of
//! its own too, so that the marker comes between it and the later samples, as it does without
//! merging.

use super::labels::{TargetLabels, put_labels};
use super::positions;
use super::stamp::SampleStamp;
use super::wire::{SeriesWalk, TAG_FIELD_1, TAG_SAMPLES, get_content, put_varint};
use ringscrape_wal::definition::{Block, Layout, Run};
use ringscrape_wal::scrape::{STALE_NAN_BITS, Scrape};
use std::sync::Arc;

/// The position of a series in a scrape that does not have it.
const ABSENT: u32 = u32::MAX;

/// What `encode_merged` has written.
#[derive(Debug)]
pub(crate) struct MergeStats {
    /// The number of samples of each scrape.
    pub(crate) samples: Vec<u32>,
    /// An upper bound on the bytes that merging has saved.
    pub(crate) saved_bytes: usize,
}

/// Appends `timeseries` fields with those samples of `scrapes` that relabelling keeps. The scrapes
/// must be in order of time. Their optional columns are ignored.
///
/// Appends nothing and returns `None` if a scrape is damaged, or if the fields would take more than
/// `len_max` bytes once they are unmerged.
pub(crate) fn encode_merged(
    out: &mut Vec<u8>,
    scrapes: &[&Scrape],
    target: &TargetLabels,
    len_max: usize,
    relabelled: &mut dyn FnMut(&Arc<Block>) -> Option<Arc<Block>>,
) -> Option<MergeStats> {
    let start = out.len();
    let merged = put_scrapes(
        out,
        scrapes,
        target,
        start.saturating_add(len_max),
        relabelled,
    );
    if merged.is_none() {
        out.truncate(start);
    }
    merged
}

fn put_scrapes(
    out: &mut Vec<u8>,
    scrapes: &[&Scrape],
    target: &TargetLabels,
    len_end: usize,
    relabelled: &mut dyn FnMut(&Arc<Block>) -> Option<Arc<Block>>,
) -> Option<MergeStats> {
    let mut columns = SeriesTracker::new(scrapes)?;
    // Backwards, because ending fields makes the next scrape's series look new.
    for (index, scrape) in scrapes.iter().enumerate().rev() {
        if scrape
            .stale
            .iter()
            .any(|run| relabelled(&run.block).is_some())
        {
            columns.end_new_in(index);
        }
    }
    let mut merged = MergeStats {
        samples: vec![0; scrapes.len()],
        saved_bytes: 0,
    };
    let mut labels = Vec::new();
    for (first, scrape) in scrapes.iter().enumerate() {
        let is_new = columns.new_in(first);
        for (run, start) in with_positions(scrape.layout.runs.iter().chain(&scrape.stale)) {
            let is_new = &is_new[start as usize..][..(run.to - run.from) as usize];
            if !is_new.contains(&true) {
                continue;
            }
            let own = relabelled(&run.block);
            let block = own.as_ref().unwrap_or(&run.block);
            let block = block.labels.get_for(run.to - run.from);
            if run.to as usize > block.entries.len() {
                return None;
            }
            for (offset, _) in (0..).zip(is_new).filter(|(_, is_new)| **is_new) {
                let (bytes, holes) = block.entry(run.from + offset);
                if bytes.is_empty() && holes.is_empty() {
                    continue;
                }
                labels.clear();
                put_labels(&mut labels, target, &block, bytes, holes);
                let (samples, count) = columns.samples_from(first, start + offset);
                let before = out.len();
                put_series(out, &labels, samples);
                merged.saved_bytes += (count - 1) * (out.len() - before - samples.len());
                for samples in &mut merged.samples[first..first + count] {
                    *samples += 1;
                }
                if out.len() + merged.saved_bytes > len_end {
                    return None;
                }
            }
        }
    }
    Some(merged)
}

/// Follows series from scrape to scrape, and encodes their samples.
struct SeriesTracker<'a> {
    scrapes: &'a [&'a Scrape],
    /// For each scrape but the last, the position in the next one of each of its values' series.
    /// `None` if both have the same layout.
    next: Vec<Option<Vec<u32>>>,
    /// One `samples` field for each scrape, into which the values are written.
    fields: Vec<u8>,
    /// Where each of these fields begins, and where the last one ends.
    starts: Vec<usize>,
}

impl<'a> SeriesTracker<'a> {
    fn new(scrapes: &'a [&'a Scrape]) -> Option<Self> {
        let mut fields = Vec::new();
        let mut starts = vec![0];
        for scrape in scrapes {
            let lens = scrape.layout.runs.iter().map(|run| run.to - run.from);
            let len = scrape.layout.len;
            if scrape.values.len() != len as usize || lens.sum::<u32>() != len {
                return None;
            }
            fields.extend_from_slice(SampleStamp::new(scrape.timestamp_ms).bytes());
            starts.push(fields.len());
        }
        let pairs = scrapes.windows(2);
        Some(Self {
            scrapes,
            next: Vec::from_iter(pairs.map(|pair| position_map(&pair[0].layout, &pair[1].layout))),
            fields,
            starts,
        })
    }

    /// For each position in a scrape, whether a `timeseries` field begins with its sample.
    fn new_in(&self, index: usize) -> Vec<bool> {
        let scrape = self.scrapes[index];
        let mut is_new = vec![true; positions(scrape) as usize];
        match index.checked_sub(1).map(|before| &self.next[before]) {
            None => {}
            Some(None) => is_new[..scrape.values.len()].fill(false),
            Some(Some(position_map)) => {
                for position in position_map.iter().filter(|position| **position != ABSENT) {
                    is_new[*position as usize] = false;
                }
            }
        }
        is_new
    }

    /// Makes the `timeseries` fields that begin in this scrape also end there.
    fn end_new_in(&mut self, index: usize) {
        let is_new = self.new_in(index);
        let len = self.scrapes[index].layout.len;
        if let Some(next) = self.next.get_mut(index) {
            let next = next.get_or_insert_with(|| Vec::from_iter(0..len));
            for (position, _) in next.iter_mut().zip(is_new).filter(|(_, is_new)| *is_new) {
                *position = ABSENT;
            }
        }
    }

    /// The `samples` fields of the series at `position` of scrape `first`, up to the first scrape
    /// without that series, and the number of these fields.
    fn samples_from(&mut self, first: usize, mut position: u32) -> (&[u8], usize) {
        let mut end = first;
        while position != ABSENT {
            let value = self.scrapes[end].values.get(position as usize);
            let bits = value.map_or(STALE_NAN_BITS, |value| value.to_bits());
            self.fields[self.starts[end]..][SampleStamp::VALUE]
                .copy_from_slice(&bits.to_le_bytes());
            position = match value.and(self.next.get(end)) {
                Some(Some(next)) => next[position as usize],
                Some(None) => position,
                None => ABSENT,
            };
            end += 1;
        }
        (
            &self.fields[self.starts[first]..self.starts[end]],
            end - first,
        )
    }
}

/// Each run with the position of its first series.
fn with_positions<'a>(runs: impl Iterator<Item = &'a Run>) -> impl Iterator<Item = (&'a Run, u32)> {
    runs.scan(0, |end, run| {
        Some((run, std::mem::replace(end, *end + (run.to - run.from))))
    })
}

/// The position in `next` of each series of `last`, or `None` if they are the same layout.
fn position_map(last: &Layout, next: &Layout) -> Option<Vec<u32>> {
    if last.id == next.id {
        return None;
    }
    let sorted = |layout: &Layout| {
        let span = |(run, start): (&Run, u32)| (run.block.id, run.from, run.to, start);
        let mut spans = Vec::from_iter(with_positions(layout.runs.iter()).map(span));
        spans.sort_unstable();
        spans
    };
    let old = sorted(last);
    let new = sorted(next);
    let mut old = &old[..];
    let mut new = &new[..];
    let mut position_map = vec![ABSENT; last.len as usize];
    while let ([(block, from, to, start), ..], [(new_block, new_from, new_to, new_start), ..]) =
        (old, new)
    {
        if block == new_block {
            for series in *from.max(new_from)..*to.min(new_to) {
                position_map[(start + (series - from)) as usize] = new_start + (series - new_from);
            }
        }
        match (block, to) <= (new_block, new_to) {
            true => old = &old[1..],
            false => new = &new[1..],
        }
    }
    Some(position_map)
}

fn put_series(out: &mut Vec<u8>, labels: &[u8], rest: &[u8]) {
    out.push(TAG_FIELD_1);
    put_varint(out, (labels.len() + rest.len()) as u64);
    out.extend_from_slice(labels);
    out.extend_from_slice(rest);
}

/// Rewrites an uncompressed request as it would be without merging: scrape after scrape, with one
/// sample in each series. `lens` has the number of samples of each scrape in the request.
pub(crate) fn unmerge(raw: &[u8], lens: impl Iterator<Item = u32>) -> Vec<u8> {
    let mut out = Vec::with_capacity(raw.len());
    let mut walk = SeriesWalk::new(raw)
        .map(|(whole, labels)| (&raw[labels.clone()], &raw[labels.end..whole.end]));
    // The labels of each series that has begun, and its fields that are still to be written.
    let mut begun = Vec::new();
    for len in lens {
        let new = (len as usize).saturating_sub(begun.len());
        begun.extend(walk.by_ref().take(new));
        begun.retain_mut(|(labels, rest)| {
            let (own, later) = rest.split_at(first_scrape_len(rest));
            put_series(&mut out, labels, own);
            *rest = later;
            !later.is_empty()
        });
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
