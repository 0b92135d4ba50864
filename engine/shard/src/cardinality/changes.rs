//! Remembers, in bounded space, how the series of jobs, metrics and targets have changed in the
//! last hour. The work is in proportion to what changes.

use super::question::{By, Question};
use super::tally::Tally;
use ahash::AHashMap;
use ringscrape_scrape::listing::SeriesReader;
use ringscrape_target::Target;
use ringscrape_wal::definition::{Block, Run};
use std::ops::Range;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The hour is kept in steps, so changes are forgotten after 50 to 60 minutes.
const STEPS: usize = 6;
const STEP_MS: u64 = 600_000;
/// With this many metrics, or targets, the half that has changed least is forgotten.
const ENTRIES_MAX: usize = 8_192;
/// Metrics with longer names are counted only for their job and target.
const NAME_BYTES_MAX: usize = 512;
/// For this long, and one scrape interval, a shard's new targets count as having been there before.
const START_MS: u64 = 60_000;
/// How far ahead the old runs are searched for a new run.
const LOOK_AHEAD: usize = 32;

/// Whose series have changed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Origin<'a> {
    pub(crate) job: &'a str,
    pub(crate) key: u64,
    /// Whether the names of its metrics must not be kept.
    pub(crate) is_stored: bool,
}

impl<'a> From<&'a Target> for Origin<'a> {
    fn from(target: &'a Target) -> Self {
        Self {
            job: &target.scrape_config.job_name,
            key: target.key.0,
            is_stored: target.scrape_config.rules.is_stored(),
        }
    }
}

/// The series of a target's last two scrapes, and those of `old` that are gone for good.
pub(crate) struct Change<'a> {
    pub(crate) old: &'a [Run],
    pub(crate) new: &'a [Run],
    pub(crate) ended: &'a [Run],
}

#[derive(Debug, Default)]
struct Entry {
    job: Box<str>,
    /// Empty in the entries of jobs and targets, and for all metrics of a stored configuration.
    metric: Box<[u8]>,
    /// The growth and the ended series of each step.
    steps: [(i32, u32); STEPS],
}

impl Entry {
    fn sums(&self) -> (i64, u64) {
        let steps = self.steps.iter();
        steps.fold((0, 0), |(grown, ended), step| {
            (grown + i64::from(step.0), ended + u64::from(step.1))
        })
    }
}

#[derive(Debug, Default)]
struct Table {
    entries: AHashMap<u64, Entry>,
    /// The last step in which entries were forgotten early.
    pruned_in: Option<u64>,
}

impl Table {
    fn add(&mut self, id: u64, (job, metric): (&str, &[u8]), step: u64, change: (i32, u32)) {
        if change == (0, 0) {
            return;
        }
        let entry = self.entries.entry(id).or_insert_with(|| Entry {
            job: job.into(),
            metric: metric.into(),
            ..Entry::default()
        });
        let (grown, ended) = &mut entry.steps[step as usize % STEPS];
        (*grown, *ended) = (
            grown.saturating_add(change.0),
            ended.saturating_add(change.1),
        );
    }

    fn prune_if_full(&mut self, step: u64) {
        if self.entries.len() >= ENTRIES_MAX {
            let size = |(id, entry): (&u64, &Entry)| {
                let (grown, ended) = entry.sums();
                (grown.unsigned_abs().max(ended), *id)
            };
            let mut sizes = Vec::from_iter(self.entries.iter().map(size));
            let bound = *sizes.select_nth_unstable(self.entries.len() / 2).1;
            self.entries.retain(|id, entry| size((id, entry)) >= bound);
            self.pruned_in = Some(step);
        }
    }
}

/// The changes of one shard.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    jobs: Table,
    metrics: Table,
    targets: Table,
    /// The number of the current step.
    step: u64,
    first_scrape_ms: Option<u64>,
}

impl Changes {
    /// Whether the shard has only just begun to scrape. The first call marks the beginning.
    pub(crate) fn is_starting(&mut self, now_ms: u64, interval_ms: u64) -> bool {
        let first_ms = *self.first_scrape_ms.get_or_insert(now_ms);
        now_ms < first_ms + START_MS.saturating_add(interval_ms).min(u64::MAX / 2)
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
            table.pruned_in.take_if(|then| *then + STEPS as u64 <= step);
        }
        self.step = step;
    }

    pub(crate) fn note(&mut self, origin: Origin<'_>, change: &Change<'_>, now_ms: u64) {
        self.advance(now_ms);
        let series = |runs: &[Run]| runs.iter().map(|run| run.to - run.from).sum::<u32>();
        let grown = series(change.new).wrapping_sub(series(change.old)) as i32;
        let (total, step) = ((grown, series(change.ended)), self.step);
        let (job, job_id) = (origin.job, xxh3_64(origin.job.as_bytes()));
        self.jobs.add(job_id, (job, b""), step, total);
        self.targets.add(origin.key, ("", b""), step, total);
        self.targets.prune_if_full(step);
        if origin.is_stored {
            self.metrics.add(job_id, (job, b""), step, total);
            return self.metrics.prune_if_full(step);
        }
        // Neighbouring series mostly have the same name, so they are added together.
        let (mut name, mut sum) = (Vec::new(), (0, 0));
        let mut add = |name: &[u8], sum| {
            if name.len() <= NAME_BYTES_MAX {
                let id = xxh3_64_with_seed(name, job_id);
                self.metrics.add(id, (job, name), step, sum);
                self.metrics.prune_if_full(step);
            }
        };
        let mut reader = SeriesReader::default();
        let mut read = |block: &Block, range: Range<u32>, (grown, ended): (i32, u32)| {
            reader.read_block(block, range, &mut |series| {
                let metric = series.metric();
                if metric != name {
                    add(&name, std::mem::take(&mut sum));
                    metric.clone_into(&mut name);
                }
                sum = (sum.0 + grown, sum.1 + ended);
            });
        };
        differences(change.old, change.new, &mut |block, range, sign| {
            read(block, range, (sign, 0));
        });
        for run in change.ended {
            read(&run.block, run.from..run.to, (0, 1));
        }
        add(&name, sum);
    }

    /// Adds growth and churn to the rows of an answer. `is_selected` judges a target by its key.
    pub(crate) fn fill(
        &self,
        question: &Question,
        tally: &mut Tally,
        is_selected: impl Fn(u64) -> bool,
    ) {
        if !question.has_changes() {
            return;
        }
        let table = match question.by {
            By::Target => &self.targets,
            _ if question.reads_labels() => &self.metrics,
            _ => &self.jobs,
        };
        tally.lacks_changes = table.pruned_in.is_some();
        for (&id, entry) in &table.entries {
            let is_of_job = (question.job.as_deref()).is_none_or(|job| *job == *entry.job);
            let metric = question.metric.as_ref();
            let fits = is_of_job && metric.is_none_or(|name| *name.as_bytes() == *entry.metric);
            let (id, name): (u64, &[u8]) = match question.by {
                By::Target if is_selected(id) => (id, b""),
                By::Job if fits => (xxh3_64(entry.job.as_bytes()), entry.job.as_bytes()),
                By::Metric if fits && !entry.metric.is_empty() => {
                    (xxh3_64(&entry.metric), &entry.metric)
                }
                By::Change if fits => (id, &entry.metric),
                _ => continue,
            };
            let (grown, ended) = entry.sums();
            if question.wants(id) && (grown, ended) != (0, 0) {
                let place = tally.place(id, name);
                let row = tally.row(place);
                (row.grown, row.churned) = (row.grown + grown, row.churned + ended);
                if question.by == By::Change {
                    row.job = entry.job.to_string();
                }
            }
        }
    }
}

/// Calls `visit` with 1 for the series that only `new` has, and with -1 for those that only `old`
/// has. A series that has changed its place may be visited with both.
fn differences(mut old: &[Run], new: &[Run], visit: &mut dyn FnMut(&Block, Range<u32>, i32)) {
    // The series of `old[0]` before this one have been dealt with.
    let mut old_from = 0;
    for run in new {
        let mut from = run.from;
        while from < run.to {
            let left = |at: usize| old[at].from.max(if at == 0 { old_from } else { 0 });
            let overlaps = |at: &usize| {
                let same = old[*at].block.id == run.block.id;
                same && left(*at).max(from) < old[*at].to.min(run.to)
            };
            let Some(at) = (0..old.len().min(LOOK_AHEAD)).find(overlaps) else {
                visit(&run.block, from..run.to, 1);
                break;
            };
            let (start, end) = (left(at).max(from), old[at].to.min(run.to));
            for (place, passed) in old[..=at].iter().enumerate() {
                let to = if place == at { start } else { passed.to };
                if left(place) < to {
                    visit(&passed.block, left(place)..to, -1);
                }
            }
            if from < start {
                visit(&run.block, from..start, 1);
            }
            (old, old_from, from) = (&old[at..], end, end);
        }
    }
    for run in old {
        let from = run.from.max(std::mem::take(&mut old_from));
        if from < run.to {
            visit(&run.block, from..run.to, -1);
        }
    }
}
