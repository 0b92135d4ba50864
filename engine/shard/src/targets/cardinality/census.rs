//! Counts the series of many targets in short steps.
//!
//! Targets are taken in batches. Those with the same layout form a group, and a run of series that
//! several groups have is read once. Only the values of the targets' own labels are looked at for
//! each target.

use super::request::{GroupBy, Question, Stage};
use super::tally::{Counts, Tally};
use crate::targets::recent::RecentScrapes;
use ahash::AHashMap;
use ringscrape_scrape::TargetState;
use ringscrape_scrape::listing::{Label, RunKey, SeriesReader, SeriesRun, SeriesStatus};
use ringscrape_target::CompactTarget;
use ringscrape_wal::definition::{self as wal, Id};
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64;

/// A batch is full with this many targets, or with this many runs in its groups.
const BATCH_TARGETS: usize = 4_096;
const BATCH_RUNS: usize = 16_384;
/// How many runs, series or targets one step deals with.
const STEP_ITEMS: usize = 256;
/// With more rows than this, only the highest-ranking half is kept.
const ROWS_MAX: usize = 16_384;

/// A target with its last scrape.
#[derive(Clone, Copy)]
pub(crate) struct ScrapedTarget<'a> {
    pub(crate) target: &'a Arc<CompactTarget>,
    /// The target's labels, which its series refer to. A placeholder if they were freed; see
    /// `wal_target`.
    pub(crate) labels: &'a Arc<wal::Target>,
    pub(crate) layout: &'a wal::Layout,
    /// What is known of the body; `None` if another node has scraped it.
    pub(crate) body: Option<(&'a TargetState, &'a RecentScrapes)>,
}

/// Equal for targets with the same series, apart from the values of their own labels.
type LayoutKey = (Id, Option<Id>, u32);

impl ScrapedTarget<'_> {
    /// The target as stored in the WAL. It is rebuilt for a small target, which frees it between
    /// scrapes.
    pub(crate) fn wal_target(&self) -> Arc<wal::Target> {
        let key = self.target.key.0;
        match self.labels.key == key {
            true => self.labels.clone(),
            false => wal::Target::new(key, self.target.labels.to_pairs()),
        }
    }

    /// The body, if it has to be read for `stage` because the record may differ from it.
    fn body_for(&self, stage: Stage) -> Option<(&TargetState, &RecentScrapes)> {
        self.body.filter(|(_, recent)| {
            let automatic = || self.layout.runs.last().map_or(0, |run| run.to - run.from);
            let rules = &self.target.scrape_config.rules.metric_relabel_configs;
            stage == Stage::Before
                && (!rules.is_empty() || self.layout.len - automatic() != recent.samples)
        })
    }

    /// Whether the series at `stage` are known. A record from another node has only the series that
    /// are left after metric relabelling.
    pub(crate) fn has_series_at(&self, stage: Stage) -> bool {
        let rules = &self.target.scrape_config.rules.metric_relabel_configs;
        stage == Stage::After || self.body.is_some() || rules.is_empty()
    }

    fn layout_key(&self, stage: Stage) -> LayoutKey {
        match self.body_for(stage) {
            Some((state, recent)) => (self.layout.id, state.exposed_id(), recent.samples),
            None => (self.layout.id, None, 0),
        }
    }

    /// The series of the last scrape, including the automatic ones.
    pub(crate) fn runs(&self, stage: Stage) -> Vec<SeriesRun> {
        match self.body_for(stage) {
            Some((state, recent)) => {
                state.exposed_runs(self.layout, recent.samples, recent.is_up())
            }
            None => SeriesRun::of_record(self.layout, self.body.map(|(state, _)| state)),
        }
    }
}

/// The selected series of a run or a layout.
#[derive(Default)]
struct SelectedSeries {
    counts: Counts,
    /// For each of the target's labels, how many of the series have it. Empty if the request does
    /// not count labels.
    with_label: Vec<Counts>,
}

/// A run of series, with the number of the batch's targets that have it.
struct SharedRun {
    run: SeriesRun,
    targets: u64,
    /// One of the targets that have the run.
    example: Arc<wal::Target>,
    selected: SelectedSeries,
}

/// The targets that have one layout.
struct LayoutGroup {
    /// The targets, each with its labels if the request counts labels.
    members: Vec<(Arc<CompactTarget>, Option<Arc<wal::Target>>)>,
    /// One of the targets. They all have labels of the same names.
    example: Arc<wal::Target>,
    /// The runs that are not yet in `SeriesCounter::shared_runs`, and the indexes there of those
    /// that are.
    runs: Vec<SeriesRun>,
    run_indexes: Vec<usize>,
    selected: SelectedSeries,
}

/// Counts the series of one shard for one request.
#[derive(Default)]
pub(crate) struct SeriesCounter {
    request: Question,
    pub(crate) tally: Tally,
    reader: SeriesReader,
    groups: Vec<LayoutGroup>,
    group_of: AHashMap<LayoutKey, usize>,
    shared_runs: Vec<SharedRun>,
    run_index_of: AHashMap<RunKey, usize>,
    batch_targets: usize,
    batch_runs: usize,
    /// How many groups have moved their runs to `shared_runs`, and how many of those runs have been
    /// read.
    groups_split: usize,
    runs_read: usize,
}

impl SeriesCounter {
    pub(crate) fn new(request: Question) -> Self {
        Self {
            request,
            ..Self::default()
        }
    }

    /// Whether `step` must be called until it returns `false`, before more targets are added.
    pub(crate) fn is_full(&self) -> bool {
        self.batch_targets >= BATCH_TARGETS || self.batch_runs >= BATCH_RUNS
    }

    pub(crate) fn add(&mut self, scraped: ScrapedTarget<'_>) {
        let job = &scraped.target.scrape_config.job_name;
        if self
            .request
            .job
            .as_ref()
            .is_some_and(|wanted| wanted != job)
        {
            return;
        }
        let is_hidden =
            scraped.target.scrape_config.rules.is_stored() && !self.request.shows_stored;
        if is_hidden && self.request.reads_labels() {
            self.tally.hidden += u64::from(scraped.layout.len);
            return;
        }
        let stage = self.request.stage;
        let index = self.group_of.entry(scraped.layout_key(stage));
        let index = *index.or_insert_with(|| {
            let runs = scraped.runs(stage);
            self.batch_runs += runs.len();
            self.groups.push(LayoutGroup {
                members: Vec::new(),
                example: scraped.wal_target(),
                run_indexes: Vec::with_capacity(runs.len()),
                runs,
                selected: SelectedSeries::default(),
            });
            self.groups.len() - 1
        });
        let counts_labels = matches!(self.request.by, GroupBy::Label | GroupBy::Value);
        let own = counts_labels.then(|| scraped.wal_target());
        self.groups[index]
            .members
            .push((scraped.target.clone(), own));
        self.batch_targets += 1;
    }

    /// Does a part of the work on the targets that were added. Returns whether any is left.
    pub(crate) fn step(&mut self) -> bool {
        if self.tally.rows().len() > ROWS_MAX {
            self.tally.prune(self.request.sort, ROWS_MAX / 2);
            self.tally.may_lack = true;
        } else if self.groups_split < self.groups.len() {
            self.split_group();
        } else if self.runs_read < self.shared_runs.len() {
            self.read_runs();
        } else if !self.groups.is_empty() {
            self.sum_group();
        } else {
            self.group_of.clear();
            self.shared_runs.clear();
            self.run_index_of.clear();
            self.batch_targets = 0;
            self.batch_runs = 0;
            self.groups_split = 0;
            self.runs_read = 0;
            return false;
        }
        true
    }

    fn split_group(&mut self) {
        let group = &mut self.groups[self.groups_split];
        for run in group
            .runs
            .drain(group.runs.len().saturating_sub(STEP_ITEMS)..)
        {
            if !self.request.reads_labels() {
                for (fate, series) in run.status_counts() {
                    group.selected.counts.count(fate, series.into());
                }
                continue;
            }
            let index = *self.run_index_of.entry(run.key()).or_insert_with(|| {
                self.shared_runs.push(SharedRun {
                    run,
                    targets: 0,
                    example: group.example.clone(),
                    selected: SelectedSeries::default(),
                });
                self.shared_runs.len() - 1
            });
            self.shared_runs[index].targets += group.members.len() as u64;
            group.run_indexes.push(index);
        }
        self.groups_split += usize::from(group.runs.is_empty());
    }

    fn read_runs(&mut self) {
        let request = &self.request;
        let mut rows = RowWriter::new(request, &mut self.tally);
        let mut left = STEP_ITEMS;
        while left > 0
            && let Some(shared) = self.shared_runs.get_mut(self.runs_read)
        {
            self.runs_read += 1;
            let [(_, some), (_, others)] = shared.run.status_counts();
            left = left.saturating_sub(1 + (some + others) as usize);
            let found = &mut shared.selected;
            let own = &shared.example.labels;
            let metric = request.metric.as_deref();
            let label = request.label.as_deref();
            let needs_labels = label.is_some() || request.by == GroupBy::Label;
            if !needs_labels || metric.is_some() && !shared.run.is_text() {
                let mut counts = Counts::default();
                self.reader.read_names(&shared.run, &mut |name, fate| {
                    if metric.is_none_or(|wanted| wanted.as_bytes() == name) {
                        counts.count(fate, 1);
                        if !needs_labels && request.by == GroupBy::Metric {
                            rows.count(0, name, None, fate, shared.targets);
                        }
                    }
                });
                if !needs_labels || counts.all() == 0 {
                    found.counts = counts;
                    continue;
                }
            }
            if matches!(request.by, GroupBy::Label | GroupBy::Value) {
                found.with_label = vec![Counts::default(); own.len()];
            }
            let is_named = |label: Label<'_>, wanted: &str| match label {
                Label::Own(name, _) => name == wanted.as_bytes(),
                Label::OfTarget(at) => own
                    .get(usize::from(at))
                    .is_some_and(|pair| *pair.0 == *wanted),
            };
            self.reader.read(&shared.run, &mut |series, fate| {
                if metric.is_some_and(|name| name.as_bytes() != series.metric())
                    || label.is_some_and(|name| !series.clone().any(|label| is_named(label, name)))
                {
                    return;
                }
                found.counts.count(fate, 1);
                match request.by {
                    GroupBy::Metric => rows.count(0, series.metric(), None, fate, shared.targets),
                    GroupBy::Label | GroupBy::Value => {
                        series.enumerate().for_each(|(at, label)| match label {
                            Label::Own(name, value) => {
                                rows.label(at, name, value, fate, shared.targets)
                            }
                            Label::OfTarget(index) => {
                                if let Some(counts) = found.with_label.get_mut(usize::from(index)) {
                                    counts.count(fate, 1);
                                }
                            }
                        })
                    }
                    GroupBy::Job | GroupBy::Target | GroupBy::Change => {}
                }
            });
        }
    }

    fn sum_group(&mut self) {
        let Some(group) = self.groups.last_mut() else {
            return;
        };
        let sum = &mut group.selected;
        for index in group.run_indexes.drain(..) {
            let found = &self.shared_runs[index].selected;
            sum.counts.add(found.counts);
            let len = found.with_label.len().max(sum.with_label.len());
            sum.with_label.resize(len, Counts::default());
            let pairs = sum.with_label.iter_mut().zip(&found.with_label);
            pairs.for_each(|(sum, counts)| sum.add(*counts));
        }
        if sum.counts.all() == 0 {
            group.members.clear();
        }
        let mut rows = RowWriter::new(&self.request, &mut self.tally);
        for (target, own) in group
            .members
            .drain(group.members.len().saturating_sub(STEP_ITEMS)..)
        {
            rows.tally.total.add(sum.counts);
            rows.tally.targets += 1;
            let job = target.scrape_config.job_name.as_bytes();
            match self.request.by {
                GroupBy::Job => rows.add(xxh3_64(job), job, sum.counts),
                GroupBy::Target => rows.add(target.key.0, b"", sum.counts),
                _ => {}
            }
            let labels = own.iter().flat_map(|target| &target.labels);
            for (at, ((name, value), counts)) in labels.zip(&sum.with_label).enumerate() {
                let fates = [
                    SeriesStatus::Kept,
                    SeriesStatus::Automatic,
                    SeriesStatus::Dropped,
                ]
                .into_iter();
                let fates = fates.zip([counts.kept, counts.automatic, counts.dropped]);
                for (fate, series) in fates.filter(|(_, series)| *series > 0) {
                    rows.label(at, name.as_bytes(), value.as_bytes(), fate, series);
                }
            }
        }
        if group.members.is_empty() {
            self.groups.pop();
            self.groups_split -= 1;
        }
    }
}

/// Adds to the rows of a tally. A series mostly has the labels of the one before it, so the row of
/// each position is remembered.
struct RowWriter<'a> {
    request: &'a Question,
    tally: &'a mut Tally,
    last: Vec<Option<CachedRow>>,
}

#[derive(Clone, Copy)]
struct CachedRow {
    id: u64,
    /// `None` if the row is not wanted.
    row_index: Option<usize>,
    value: Option<u64>,
}

impl<'a> RowWriter<'a> {
    fn new(request: &'a Question, tally: &'a mut Tally) -> Self {
        Self {
            request,
            tally,
            last: Vec::new(),
        }
    }

    fn add(&mut self, id: u64, name: &[u8], counts: Counts) {
        if self.request.wants(id) {
            let index = self.tally.row_index(id, name);
            self.tally.row_with_series(index).counts.add(counts);
        }
    }

    /// Counts `series` that have a label at the position `at`.
    #[inline]
    fn label(&mut self, at: usize, name: &[u8], value: &[u8], fate: SeriesStatus, series: u64) {
        match (self.request.by, &self.request.label) {
            (GroupBy::Label, _) if name != b"__name__" => {
                self.count(at, name, Some(value), fate, series)
            }
            (GroupBy::Value, Some(label)) if name == label.as_bytes() => {
                self.count(0, value, None, fate, series);
            }
            _ => {}
        }
    }

    #[inline]
    fn count(
        &mut self,
        at: usize,
        name: &[u8],
        value: Option<&[u8]>,
        fate: SeriesStatus,
        series: u64,
    ) {
        if self.last.len() <= at {
            self.last.resize(at + 1, None);
        }
        let id = xxh3_64(name);
        let last = match &mut self.last[at] {
            Some(last) if last.id == id => last,
            other => other.insert(CachedRow {
                id,
                row_index: self
                    .request
                    .wants(id)
                    .then(|| self.tally.row_index(id, name)),
                value: None,
            }),
        };
        let Some(index) = last.row_index else { return };
        let row = self.tally.row_with_series(index);
        row.counts.count(fate, series);
        if let Some(value) = value.map(xxh3_64)
            && last.value.replace(value) != Some(value)
        {
            row.values.get_or_insert_default().insert(value);
        }
    }
}
