//! Turns the results of some groups into records for the WAL.
//!
//! An endpoint's queue keeps the records of each target in order. A *stripe* is a synthetic target
//! for results. A group always belongs to the same stripe, and the stripes are spread over the
//! shards.

use crate::cell::{Cell, OutputKind, bucket_range};
use crate::group::{Group, ResultSeries, SeriesState};
use crate::histogram::Histogram;
use crate::labels;
use crate::record::{new_block_run, result_target};
use ahash::AHashMap;
use ringscrape_model::labels::LabelsBuilder;
use ringscrape_model::relabel::Verdict;
use ringscrape_model::relabel::shaping::{AggregationRule, Output};
use ringscrape_model::routing::Tenants;
use ringscrape_wal::definition::{BlockEntry, Family, FamilyKind, Layout, Route, Run, Target};
use ringscrape_wal::scrape::{OptionalColumns, Scrape, SideBytes};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::mem::take;
use std::sync::Arc;

/// The running totals of a group without inputs are kept for this long.
const IDLE_MS_MAX: u64 = 15 * 60_000;
const BLOCK_SERIES_MAX: usize = 1_000;

/// The settings that determine the labels and the endpoints of a rule's results.
#[derive(Debug, Clone)]
pub struct ResultNaming {
    /// The rule.
    pub rule: Arc<AggregationRule>,
    /// The name and value of the node's label, if results have one.
    pub node: Option<(String, String)>,
    /// The endpoint's `tenant` setting.
    pub tenants: Option<Tenants>,
    /// The route of the results: the rule's endpoint, or one endpoint for each of the entry's
    /// `urls`.
    pub route: Arc<Route>,
    /// The hash seed for the stripes' target keys. A rule inherits it from a rule that it replaces,
    /// so that a series that both produce is sent in order.
    pub(crate) stripe_seed: u64,
    /// Whether results declare their metric types, which is done only for OTLP. Remote write has
    /// one metadata entry for each name, so a result that keeps its inputs' name would overwrite
    /// their metadata.
    pub(crate) declares_types: bool,
}

impl ResultNaming {
    /// Turns a group's labels into those of its result, with `AggregationRule::result`, and adds
    /// the node label.
    pub fn apply_labels(&self, output: Output, labels: &mut LabelsBuilder) -> Verdict {
        let verdict = self.rule.result(output, labels);
        if let Some((name, node)) = &self.node {
            labels.set_text(name, node);
        }
        verdict
    }
}

/// The groups of one stripe.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Stripe {
    groups: Vec<Group>,
    #[serde(skip)]
    target: Option<Arc<Target>>,
    /// The cached layout of the series that have not ended, and for each series whether
    /// `output_relabel_configs` keep it.
    #[serde(skip)]
    layout: Option<(Arc<Layout>, Vec<bool>)>,
}

impl Stripe {
    /// Builds a stripe with staleness markers for all `groups`, for the outputs of these kinds.
    pub(crate) fn with_markers(
        groups: Vec<Arc<[u8]>>,
        rule: &AggregationRule,
        kinds: &[OutputKind],
    ) -> Self {
        let ended = |labels| Group::with_markers(labels, rule, kinds);
        Self {
            groups: groups.into_iter().map(ended).collect(),
            ..Self::default()
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// Computes the results of an interval from the cells of the groups. If `is_sent` is false,
    /// only the running totals are updated.
    pub(crate) fn update(
        &mut self,
        rule: &AggregationRule,
        mut cells: AHashMap<Arc<[u8]>, Cell>,
        kinds: &[OutputKind],
        is_sent: bool,
    ) {
        let mut has_changed = false;
        self.groups.retain_mut(|group| {
            let cell = cells.remove(&group.labels);
            group.idle_ms = match cell {
                Some(_) => 0,
                None => group.idle_ms + rule.interval_ms,
            };
            has_changed |= group.update(rule, cell.unwrap_or_default(), kinds);
            !group.series.is_empty() || (group.has_totals() && group.idle_ms <= IDLE_MS_MAX)
        });
        let mut new = Vec::from_iter(cells);
        // Similar labels next to each other compress better.
        new.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        for (labels, cell) in new {
            let mut group = Group::new(labels);
            if group.update(rule, cell, kinds) {
                has_changed = true;
                self.groups.push(group);
            }
        }
        for group in self.groups.iter_mut().filter(|_| !is_sent) {
            group.series.clear();
        }
        self.layout.take_if(|_| has_changed);
    }

    pub(crate) fn len(&self) -> usize {
        self.layout
            .as_ref()
            .map_or(0, |(layout, _)| layout.len as usize)
    }

    fn series(
        &self,
        wanted: fn(SeriesState) -> bool,
    ) -> impl Iterator<Item = (&Group, &ResultSeries)> {
        let all = self.groups.iter();
        let all = all.flat_map(|group| group.series.iter().map(move |series| (group, series)));
        all.filter(move |(_, series)| wanted(series.state))
    }

    /// The previous values of the running totals that resume after a pause, to be written again.
    /// While a group is on other nodes, this node's last sample leaves the range of a query, which
    /// would then miss the next increase.
    fn resumed(&self, naming: &ResultNaming) -> impl Iterator<Item = (&Group, &ResultSeries)> {
        let groups = naming.node.iter().flat_map(|_| &self.groups);
        groups.flat_map(|group| group.resumed().iter().map(move |series| (group, series)))
    }

    /// Builds the records of the last update: one at `start_ms` with the initial values of totals
    /// that start or resume, and one at `at_ms` with the results and staleness markers.
    pub(crate) fn records(
        &mut self,
        naming: &ResultNaming,
        key: u64,
        tenant: &str,
        start_ms: i64,
        at_ms: i64,
    ) -> Vec<Scrape> {
        let label = naming.tenants.as_ref().map(|tenants| &*tenants.label);
        let target = self
            .target
            .get_or_insert_with(|| result_target(key, label, tenant));
        let target = target.clone();
        let record = |timestamp_ms, layout: Arc<Layout>| Scrape {
            target: target.clone(),
            route: naming.route.clone(),
            timestamp_ms,
            values: Vec::with_capacity(layout.len as usize),
            layout,
            stale: Box::default(),
            sides: None,
        };
        let mut records = Vec::new();
        let firsts = || {
            self.series(|state| state == SeriesState::First)
                .chain(self.resumed(naming))
        };
        let (runs, kept) = name(naming, firsts());
        if !runs.is_empty() && start_ms < at_ms {
            let mut starts = record(start_ms, Layout::new(runs));
            for ((_, series), _) in firsts().zip(kept).filter(|(_, is_kept)| *is_kept) {
                let histogram = series.histogram.as_deref();
                match series.state {
                    SeriesState::First => push(
                        &mut starts,
                        0.0,
                        histogram.map(Histogram::empty_copy).as_ref(),
                    ),
                    _ => push(&mut starts, series.value, histogram),
                }
            }
            records.push(starts);
        }
        let is_open: fn(SeriesState) -> bool = |state| state != SeriesState::Ended;
        // A reload may have switched to or from OTLP, which changes whether blocks declare types.
        let is_outdated = |run: &Run| run.block.families.is_empty() == naming.declares_types;
        self.layout
            .take_if(|(layout, _)| layout.runs.iter().any(is_outdated));
        let (layout, kept) = self.layout.take().unwrap_or_else(|| {
            let (runs, kept) = name(naming, self.series(is_open));
            (Layout::new(runs), kept)
        });
        let mut results = record(at_ms, layout.clone());
        let mut samples = 0;
        for ((_, series), _) in self
            .series(is_open)
            .zip(&kept)
            .filter(|(_, is_kept)| **is_kept)
        {
            if series.state == SeriesState::Quiet {
                let index = results.values.len() as u32;
                sides(&mut results).skipped.push(index);
            } else {
                samples += 1;
            }
            push(&mut results, series.value, series.histogram.as_deref());
        }
        results.stale = name(naming, self.series(|state| state == SeriesState::Ended)).0;
        if samples > 0 || !results.stale.is_empty() {
            records.push(results);
        }
        self.layout = Some((layout, kept));
        records
    }
}

fn sides(record: &mut Scrape) -> &mut OptionalColumns {
    record.sides.get_or_insert_default()
}

fn push(record: &mut Scrape, value: f64, histogram: Option<&Histogram>) {
    if let Some(histogram) = histogram {
        let index = record.values.len() as u32;
        let bytes = histogram.encode();
        sides(record).histograms.push(SideBytes { index, bytes });
    }
    record.values.push(value);
}

/// Computes the final labels of these series, and packs them into blocks. Also returns for each
/// series whether relabelling keeps it.
fn name<'a>(
    naming: &ResultNaming,
    all: impl Iterator<Item = (&'a Group, &'a ResultSeries)>,
) -> (Box<[Run]>, Vec<bool>) {
    let rule = &naming.rule;
    let mut runs = Vec::new();
    let mut kept = Vec::new();
    let mut bytes = Vec::new();
    let mut entries = Vec::new();
    let mut kinds = MetricTypes::new();
    let mut read = labels::SeriesLabels::default();
    let mut result = LabelsBuilder::new();
    for (group, series) in all {
        let (index, number) = series.slot;
        let output = rule.outputs.get(usize::from(index));
        let output = output.filter(|_| read.decode(&group.labels));
        read.copy_to(&mut result);
        match (output, rule.quantile(number.into())) {
            (Some(Output::Quantiles), Some((_, text))) => result.set_text("quantile", &text),
            (Some(Output::HistogramBucket), _) => result.set_text("vmrange", &bucket_range(number)),
            _ => {}
        }
        let is_kept =
            output.is_some_and(|output| naming.apply_labels(*output, &mut result) == Verdict::Keep);
        kept.push(is_kept);
        if !is_kept {
            continue;
        }
        if naming.declares_types && !kinds.contains_key(result.text("__name__")) {
            let kind = match output.copied().map(OutputKind::of) {
                Some(OutputKind::Total) => FamilyKind::Counter,
                _ => FamilyKind::Gauge,
            };
            kinds.insert(result.text("__name__").into(), kind);
        }
        labels::encode(&result, &mut bytes);
        entries.push(BlockEntry {
            bytes_end: bytes.len() as u32,
            holes_end: 0,
        });
        if entries.len() == BLOCK_SERIES_MAX {
            let bytes = take(&mut bytes);
            let entries = take(&mut entries);
            runs.push(new_block_run(bytes, entries, families(take(&mut kinds))));
        }
    }
    if !entries.is_empty() {
        runs.push(new_block_run(bytes, entries, families(kinds)));
    }
    (runs.into(), kept)
}

/// The metric type of each metric name in a block.
type MetricTypes = BTreeMap<Box<str>, FamilyKind>;

fn families(kinds: MetricTypes) -> Box<[Family]> {
    let family = |(name, kind)| Family {
        name,
        kind,
        ..Family::default()
    };
    kinds.into_iter().map(family).collect()
}
