//! Remembers, in bounded space, how the series of jobs, metrics and targets have changed in the
//! last hour. The work is in proportion to what changes.

use super::request::{GroupBy, Question};
use super::tally::Tally;
use ahash::{AHashMap, AHashSet};
use ringscrape_scrape::Outcome;
use ringscrape_scrape::listing::SeriesReader;
use ringscrape_target::CompactTarget;
use ringscrape_wal::definition::{self as wal, Block, Run};
use std::ops::Range;
use std::sync::Arc;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The hour is kept in steps, so changes are forgotten after 50 to 60 minutes.
const STEPS: usize = 6;
const STEP_MS: u64 = 600_000;
/// With this many metrics, or targets, the half that has changed least is forgotten.
const ENTRIES_MAX: usize = 8_192;
/// Metrics with longer names are counted only for their job and target.
const NAME_BYTES_MAX: usize = 512;
/// For this long plus one scrape interval after a shard's first scrape, the series of new targets
/// do not count as growth.
const STARTUP_MS: u64 = 60_000;
/// How far ahead the old runs are searched for a new run.
const LOOK_AHEAD: usize = 32;

/// The job and target whose series have changed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Origin<'a> {
    pub(crate) job: &'a str,
    pub(crate) key: u64,
    /// Whether the names of its metrics are shown only to an administrator.
    pub(crate) is_stored: bool,
}

impl<'a> From<&'a CompactTarget> for Origin<'a> {
    fn from(target: &'a CompactTarget) -> Self {
        Self {
            job: &target.scrape_config.job_name,
            key: target.key.0,
            is_stored: target.scrape_config.rules.is_stored(),
        }
    }
}

/// The series of a target's last two scrapes.
pub(crate) struct SeriesChange<'a> {
    pub(crate) old: &'a [Run],
    pub(crate) new: &'a [Run],
    pub(crate) ended: EndedSeries<'a>,
}

/// Which series of a change are gone for good.
#[derive(Clone, Copy)]
pub(crate) enum EndedSeries<'a> {
    /// The listed series have ended.
    Listed(&'a [Run]),
    /// All series that are missing from the new scrape have ended. Finding them requires reading
    /// all their labels.
    Missing,
}

impl<'a> SeriesChange<'a> {
    /// The change from `old` to the series of a scrape.
    pub(crate) fn to(old: &'a wal::Layout, outcome: &'a Outcome) -> Self {
        let new = &outcome.layout;
        let stats = &outcome.stats;
        let [before, added, marked, after] =
            [old.len, stats.series_added, stats.stale_markers, new.len].map(u64::from);
        let ended = match outcome.error {
            // The series of a failed scrape are expected back.
            Some(_) => EndedSeries::Listed(&[]),
            None if before + added == after + marked => EndedSeries::Listed(&outcome.stale),
            // Series with timestamps of their own, for example, get no staleness marker.
            None => EndedSeries::Missing,
        };
        let old = &old.runs;
        let new = &new.runs;
        Self { old, new, ended }
    }
}

#[derive(Debug, Default)]
struct ChangeCounts {
    job: Box<str>,
    /// Empty in the entries of jobs and targets.
    metric: Box<[u8]>,
    is_stored: bool,
    /// The growth and the ended series of each step.
    steps: [(i32, u32); STEPS],
}

impl ChangeCounts {
    fn sums(&self) -> (i64, u64) {
        let steps = self.steps.iter();
        steps.fold((0, 0), |(grown, ended), step| {
            (grown + i64::from(step.0), ended + u64::from(step.1))
        })
    }
}

#[derive(Debug, Default)]
struct ChangeTable {
    entries: AHashMap<u64, ChangeCounts>,
    /// The last step in which entries were forgotten early.
    pruned_in_step: Option<u64>,
}

impl ChangeTable {
    fn add(&mut self, id: u64, origin: Origin<'_>, metric: &[u8], step: u64, change: (i32, u32)) {
        if change == (0, 0) {
            return;
        }
        let entry = self.entries.entry(id).or_insert_with(|| ChangeCounts {
            job: origin.job.into(),
            metric: metric.into(),
            ..ChangeCounts::default()
        });
        entry.is_stored |= origin.is_stored;
        let (grown, ended) = &mut entry.steps[step as usize % STEPS];
        *grown = grown.saturating_add(change.0);
        *ended = ended.saturating_add(change.1);
        if entry.steps == [(0, 0); STEPS] {
            self.entries.remove(&id);
        }
    }

    fn prune_if_full(&mut self, step: u64) {
        if self.entries.len() >= ENTRIES_MAX {
            let size = |(id, entry): (&u64, &ChangeCounts)| {
                let (grown, ended) = entry.sums();
                (grown.unsigned_abs().max(ended), *id)
            };
            let mut sizes = Vec::from_iter(self.entries.iter().map(size));
            let bound = *sizes.select_nth_unstable(self.entries.len() / 2).1;
            self.entries.retain(|id, entry| size((id, entry)) >= bound);
            self.pruned_in_step = Some(step);
        }
    }
}

/// The changes of one shard.
#[derive(Debug, Default)]
pub(crate) struct SeriesChanges {
    jobs: ChangeTable,
    metrics: ChangeTable,
    targets: ChangeTable,
    /// The number of the current step.
    step: u64,
    first_scrape_ms: Option<u64>,
}

impl SeriesChanges {
    /// Whether the shard has only just begun to scrape. The first call marks the beginning.
    pub(crate) fn is_starting(&mut self, now_ms: u64, interval_ms: u64) -> bool {
        let first_ms = *self.first_scrape_ms.get_or_insert(now_ms);
        now_ms < first_ms + STARTUP_MS.saturating_add(interval_ms).min(u64::MAX / 2)
    }

    /// Forgets what is older than an hour.
    pub(crate) fn advance(&mut self, now_ms: u64) {
        let step = now_ms / STEP_MS;
        if step <= self.step {
            return;
        }
        let begun = (self.step + 1..=step).take(STEPS);
        for table in [&mut self.jobs, &mut self.metrics, &mut self.targets] {
            table.entries.retain(|_, entry| {
                for step in begun.clone() {
                    entry.steps[step as usize % STEPS] = (0, 0);
                }
                entry.steps != [(0, 0); STEPS]
            });
            table.entries.shrink_to_fit();
            table
                .pruned_in_step
                .take_if(|then| *then + STEPS as u64 <= step);
        }
        self.step = step;
    }

    pub(crate) fn record(&mut self, origin: Origin<'_>, change: &SeriesChange<'_>, now_ms: u64) {
        self.advance(now_ms);
        let mut added = Vec::new();
        let mut removed = Vec::new();
        differences(change.old, change.new, &mut added, &mut removed);
        let job_id = xxh3_64(origin.job.as_bytes());
        let step = self.step;
        let mut total = (0, 0);
        let mut add = |name: &[u8], sum: (i32, u32)| {
            total = (total.0 + sum.0, total.1 + sum.1);
            if name.len() <= NAME_BYTES_MAX {
                let id = xxh3_64_with_seed(name, job_id);
                self.metrics.add(id, origin, name, step, sum);
                self.metrics.prune_if_full(step);
            }
        };
        // Neighbouring series mostly have the same name, so they are added together.
        let mut name = Vec::new();
        let mut sum = (0, 0);
        let mut count = |metric: &[u8], grown: i32, has_ended: bool| {
            if metric != name {
                add(&name, std::mem::take(&mut sum));
                metric.clone_into(&mut name);
            }
            sum = (sum.0 + grown, sum.1 + u32::from(has_ended));
        };
        let mut reader = SeriesReader::default();
        if let EndedSeries::Listed(ended) = change.ended {
            let ended = Vec::from_iter(ended.iter().map(|run| (&*run.block, run.from..run.to)));
            let series = |all: &Ranges<'_>| all.iter().map(|range| range.1.len()).sum::<usize>();
            // Unless series have moved, those that were removed are those that have ended.
            let is_same = series(&ended) == series(&removed);
            let ended = if is_same { Vec::new() } else { ended };
            for (ranges, grown, has_ended) in
                [(added, 1, false), (removed, -1, is_same), (ended, 0, true)]
            {
                for (block, range) in ranges {
                    reader
                        .read_block_names(block, range, &mut |name| count(name, grown, has_ended));
                }
            }
        } else {
            // A series that is both added and removed has only moved.
            let mut kept = AHashSet::new();
            let may_end = !removed.is_empty();
            for (block, range) in added {
                reader.read_block(block, range, &mut |series| {
                    kept.extend(may_end.then(|| xxh3_64(series.encoded())));
                    count(series.metric(), 1, false);
                });
            }
            for (block, range) in removed {
                reader.read_block(block, range, &mut |series| {
                    let has_ended = !kept.contains(&xxh3_64(series.encoded()));
                    count(series.metric(), -1, has_ended);
                });
            }
        }
        add(&name, sum);
        self.jobs.add(job_id, origin, b"", step, total);
        self.targets.add(origin.key, origin, b"", step, total);
        self.targets.prune_if_full(step);
    }

    /// Forgets the changes of a target that is gone. Those of its job and metrics stay.
    pub(crate) fn forget_target(&mut self, key: u64) {
        self.targets.entries.remove(&key);
    }

    /// Adds growth and churn to the rows of a response.
    pub(crate) fn fill(&self, request: &Question, tally: &mut Tally) {
        if !request.has_changes() {
            return;
        }
        let table = match request.by {
            GroupBy::Target => &self.targets,
            _ if request.reads_labels() => &self.metrics,
            _ => &self.jobs,
        };
        tally.lacks_changes = table.pruned_in_step.is_some();
        for (&id, entry) in &table.entries {
            let (id, shown) = match entry.is_stored && !request.shows_stored {
                // All metrics of the job make one row without a name.
                true if !entry.metric.is_empty() => (
                    xxh3_64_with_seed(b"", xxh3_64(entry.job.as_bytes())),
                    &[][..],
                ),
                _ => (id, &*entry.metric),
            };
            let is_of_job = request.job.as_deref().is_none_or(|job| *job == *entry.job);
            let metric = request.metric.as_ref();
            let fits = is_of_job && metric.is_none_or(|name| name.as_bytes() == shown);
            let (id, name): (u64, &[u8]) = match request.by {
                GroupBy::Target if fits && request.target.is_none_or(|key| key == id) => (id, b""),
                GroupBy::Job if fits => (xxh3_64(entry.job.as_bytes()), entry.job.as_bytes()),
                GroupBy::Metric if fits && !shown.is_empty() => (xxh3_64(shown), shown),
                GroupBy::Change if fits => (id, shown),
                _ => continue,
            };
            let (grown, ended) = entry.sums();
            if request.wants(id) && (grown, ended) != (0, 0) {
                let place = tally.row_index(id, name);
                let row = tally.row(place);
                row.grown += grown;
                row.churned += ended;
                if request.by == GroupBy::Change {
                    row.job = entry.job.to_string();
                }
            }
        }
    }
}

type Ranges<'a> = Vec<(&'a Block, Range<u32>)>;

/// Lists the series that only `new` has, and those that only `old` has. A series that has changed
/// its place may be in both lists.
fn differences<'a>(
    mut old: &'a [Run],
    new: &'a [Run],
    added: &mut Ranges<'a>,
    removed: &mut Ranges<'a>,
) {
    // The series of `old[0]` before this index have been dealt with.
    let mut old_from = 0;
    for run in new {
        let mut from = run.from;
        while from < run.to {
            let left = |at: usize| old[at].from.max(if at == 0 { old_from } else { 0 });
            let overlaps = |at: &usize| {
                let same = Arc::ptr_eq(&old[*at].block, &run.block);
                same && left(*at).max(from) < old[*at].to.min(run.to)
            };
            let Some(at) = (0..old.len().min(LOOK_AHEAD)).find(overlaps) else {
                added.push((&*run.block, from..run.to));
                break;
            };
            let start = left(at).max(from);
            let end = old[at].to.min(run.to);
            for (place, passed) in old[..=at].iter().enumerate() {
                let to = if place == at { start } else { passed.to };
                if left(place) < to {
                    removed.push((&*passed.block, left(place)..to));
                }
            }
            if from < start {
                added.push((&*run.block, from..start));
            }
            old = &old[at..];
            old_from = end;
            from = end;
        }
    }
    for run in old {
        let from = run.from.max(std::mem::take(&mut old_from));
        if from < run.to {
            removed.push((&*run.block, from..run.to));
        }
    }
}
