//! Generates a sample of 0 at the start timestamp of each series that has just started.
//!
//! Source: Prometheus tsdb/agent, `bestEffortAppendSTZeroSample`: the start timestamp must lie
//! after the last sample or marker of the series, and before the new sample.

use crate::matcher::push_run;
use crate::matcher::template::write_identity;
use crate::outcome::{NEVER_MS, Outcome, Stats};
use crate::protobuf::native::encode_empty;
use ahash::AHashMap;
use ringscrape_wal::definition::{Block, Layout, Run, Target, next_id};
use ringscrape_wal::scrape::{OptionalColumns, Scrape, SideBytes, SideTimestamp};
use std::sync::Arc;

/// A series that has disappeared is remembered for between one and two times this period.
const REMEMBERED_MS: i64 = 30 * 60 * 1000;

/// When each series of a target was last written.
#[derive(Debug, Default)]
pub(crate) struct LastWriteTimes {
    /// Maps a hash of the labels to the newest timestamp, and whether the series was seen since old
    /// series were last purged.
    series: AHashMap<u64, (i64, bool)>,
    swept_ms: i64,
    labels: Vec<u8>,
}

impl LastWriteTimes {
    /// Remembers the series of a record from before a restart, or from the target's previous owner.
    pub(crate) fn restore(&mut self, scrape: &Scrape) {
        for (block, entry) in entries(&scrape.layout.runs).chain(entries(&scrape.stale)) {
            self.record_write(&scrape.target, block, entry, scrape.timestamp_ms);
        }
    }

    /// Records a sample's timestamp and returns the series' previous newest timestamp.
    fn record_write(
        &mut self,
        target: &Target,
        block: &Block,
        entry: u32,
        timestamp_ms: i64,
    ) -> i64 {
        self.labels.clear();
        write_identity(block, entry, Some(target), &mut self.labels);
        let hash = self.series.hasher().hash_one(&self.labels);
        let known = self.series.entry(hash).or_insert((NEVER_MS, true));
        let before_ms = known.0;
        *known = (before_ms.max(timestamp_ms), true);
        before_ms
    }

    fn sweep(&mut self, now_ms: i64) {
        if now_ms.saturating_sub(self.swept_ms) >= REMEMBERED_MS {
            self.series.retain(|_, (_, seen)| std::mem::take(seen));
            self.swept_ms = now_ms;
        }
    }

    pub(crate) fn zeros(&mut self, target: &Target, outcome: &Outcome) -> Option<Outcome> {
        let no_sides = OptionalColumns::default();
        let sides = outcome.sides.as_deref().unwrap_or(&no_sides);
        let mut runs = Vec::new();
        let mut zeros = OptionalColumns::default();
        for ((block, entry), position) in entries(&outcome.layout.runs).zip(0..) {
            let timestamp_ms = match sides.skipped.binary_search(&position) {
                Ok(_) => NEVER_MS,
                Err(_) => at(&sides.timestamps, position).unwrap_or(outcome.timestamp_ms),
            };
            let last_ms = self.record_write(target, block, entry, timestamp_ms);
            let start_ms = at(&sides.start_timestamps, position);
            let Some(start_ms) = start_ms.filter(|&ms| last_ms < ms && ms < timestamp_ms) else {
                continue;
            };
            let index = zeros.timestamps.len() as u32;
            push_run(&mut runs, block, entry, entry + 1);
            zeros.timestamps.push(SideTimestamp {
                index,
                timestamp_ms: start_ms,
            });
            if let Ok(found) = sides
                .histograms
                .binary_search_by_key(&position, |side| side.index)
            {
                let bytes = encode_empty(&sides.histograms[found].bytes);
                zeros.histograms.push(SideBytes { index, bytes });
            }
        }
        for (block, entry) in entries(&outcome.stale) {
            self.record_write(target, block, entry, outcome.timestamp_ms);
        }
        // Forget no series while the target is down, because they may come back unchanged.
        if outcome.error.is_none() {
            self.sweep(outcome.timestamp_ms);
        }
        let len = zeros.timestamps.len();
        (len > 0).then(|| Outcome {
            timestamp_ms: outcome.timestamp_ms,
            layout: Arc::new(Layout {
                id: next_id(),
                runs: runs.into(),
                len: len as u32,
            }),
            values: vec![0.0; len],
            stale: Box::default(),
            sides: Some(Box::new(zeros)),
            error: None,
            stats: Stats::default(),
        })
    }
}

fn entries(runs: &[Run]) -> impl Iterator<Item = (&Arc<Block>, u32)> {
    runs.iter()
        .flat_map(|run| (run.from..run.to).map(|entry| (&run.block, entry)))
}

fn at(column: &[SideTimestamp], position: u32) -> Option<i64> {
    let found = column.binary_search_by_key(&position, |side| side.index);
    Some(column[found.ok()?].timestamp_ms)
}
