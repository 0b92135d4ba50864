//! Turns the results of some groups into records for the log.
//!
//! A queue keeps the records of one target in order. A stripe is such a target for results: a group
//! is always in the same stripe, and the stripes are spread over the shards.

use crate::cell::{Cell, Kind, bucket_range};
use crate::group::{Group, Series, State};
use crate::histogram::Histogram;
use crate::labels;
use crate::record::{result_target, run_of};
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

/// What the labels and the addressee of a rule's results depend on.
#[derive(Debug, Clone)]
pub struct Naming {
    /// The rule.
    pub rule: Arc<AggregationRule>,
    /// The name and value of the node's label, if results have one.
    pub node: Option<(String, String)>,
    /// The endpoint's `tenant`.
    pub tenants: Option<Tenants>,
    /// The endpoint alone, or all of its `urls`.
    pub route: Arc<Route>,
    /// Decides the target keys of the stripes. A rule takes it from one that it replaces, so that a
    /// series that both have is sent in order.
    pub(crate) stripes: u64,
    /// Whether results declare their types, for OTLP. Remote write has one metadata for each name,
    /// so that of a result would replace that of the inputs whose name it keeps.
    pub(crate) is_typed: bool,
}

impl Naming {
    /// As `AggregationRule::result`, and adds the node's label.
    pub fn finish(&self, output: Output, labels: &mut LabelsBuilder) -> Verdict {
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
    /// The series that have not ended, and whether `output_relabel_configs` keep each.
    #[serde(skip)]
    layout: Option<(Arc<Layout>, Vec<bool>)>,
}

impl Stripe {
    /// A stripe in which the results of these kinds end for all `groups`.
    pub(crate) fn ended(groups: Vec<Arc<[u8]>>, rule: &AggregationRule, kinds: &[Kind]) -> Self {
        let ended = |labels| Group::ended(labels, rule, kinds);
        Self {
            groups: groups.into_iter().map(ended).collect(),
            ..Self::default()
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// Works out the results of an interval from the cells of its groups. `is_sent` is false
    /// if only the running totals are wanted.
    pub(crate) fn update(
        &mut self,
        rule: &AggregationRule,
        mut cells: AHashMap<Arc<[u8]>, Cell>,
        kinds: &[Kind],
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
        (self.layout.as_ref()).map_or(0, |(layout, _)| layout.len as usize)
    }

    fn series(&self, wanted: fn(State) -> bool) -> impl Iterator<Item = (&Group, &Series)> {
        let all = self.groups.iter();
        let all = all.flat_map(|group| group.series.iter().map(move |series| (group, series)));
        all.filter(move |(_, series)| wanted(series.state))
    }

    /// The former values of the totals that go on after a pause. While a group is on other nodes,
    /// this node's last sample leaves the range of a query, which would then miss an increase.
    fn resumed(&self, naming: &Naming) -> impl Iterator<Item = (&Group, &Series)> {
        let groups = naming.node.iter().flat_map(|_| &self.groups);
        groups.flat_map(|group| group.resumed().iter().map(move |series| (group, series)))
    }

    /// The records of the last update: the values from which totals start at `start_ms`, results
    /// and markers at `at_ms`.
    pub(crate) fn records(
        &mut self,
        naming: &Naming,
        (key, tenant): (u64, &str),
        (start_ms, at_ms): (i64, i64),
    ) -> Vec<Scrape> {
        let label = naming.tenants.as_ref().map(|tenants| &*tenants.label);
        let target = (self.target).get_or_insert_with(|| result_target(key, label, tenant));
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
        let firsts = || (self.series(|state| state == State::First)).chain(self.resumed(naming));
        let (runs, kept) = name(naming, firsts());
        if !runs.is_empty() && start_ms < at_ms {
            let mut starts = record(start_ms, Layout::new(runs));
            for ((_, series), _) in firsts().zip(kept).filter(|(_, is_kept)| *is_kept) {
                let histogram = series.histogram.as_deref();
                match series.state {
                    State::First => {
                        push(&mut starts, 0.0, histogram.map(Histogram::emptied).as_ref())
                    }
                    _ => push(&mut starts, series.value, histogram),
                }
            }
            records.push(starts);
        }
        let is_open: fn(State) -> bool = |state| state != State::Ended;
        // A reload may have changed the protocol.
        let is_outdated = |run: &Run| run.block.families.is_empty() == naming.is_typed;
        (self.layout).take_if(|(layout, _)| layout.runs.iter().any(is_outdated));
        let (layout, kept) = self.layout.take().unwrap_or_else(|| {
            let (runs, kept) = name(naming, self.series(is_open));
            (Layout::new(runs), kept)
        });
        let mut results = record(at_ms, layout.clone());
        let mut samples = 0;
        for ((_, series), _) in self.series(is_open).zip(&kept).filter(|(_, own)| **own) {
            if series.state == State::Quiet {
                let index = results.values.len() as u32;
                sides(&mut results).skipped.push(index);
            } else {
                samples += 1;
            }
            push(&mut results, series.value, series.histogram.as_deref());
        }
        results.stale = name(naming, self.series(|state| state == State::Ended)).0;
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
        let (index, bytes) = (record.values.len() as u32, histogram.encode());
        sides(record).histograms.push(SideBytes { index, bytes });
    }
    record.values.push(value);
}

/// Puts the final labels of these series into blocks. Also returns which series are kept.
fn name<'a>(
    naming: &Naming,
    all: impl Iterator<Item = (&'a Group, &'a Series)>,
) -> (Box<[Run]>, Vec<bool>) {
    let rule = &naming.rule;
    let (mut runs, mut kept) = (Vec::new(), Vec::new());
    let (mut bytes, mut entries, mut kinds) = (Vec::new(), Vec::new(), Kinds::new());
    let (mut read, mut result) = (labels::Series::default(), LabelsBuilder::new());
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
        let is_kept = output.is_some_and(|own| naming.finish(*own, &mut result) == Verdict::Keep);
        kept.push(is_kept);
        if !is_kept {
            continue;
        }
        if naming.is_typed && !kinds.contains_key(result.text("__name__")) {
            let kind = match output.copied().map(Kind::of) {
                Some(Kind::Total) => FamilyKind::Counter,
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
            let (bytes, entries) = (take(&mut bytes), take(&mut entries));
            runs.push(run_of(bytes, entries, families(take(&mut kinds))));
        }
    }
    if !entries.is_empty() {
        runs.push(run_of(bytes, entries, families(kinds)));
    }
    (runs.into(), kept)
}

/// The type of each name in a block.
type Kinds = BTreeMap<Box<str>, FamilyKind>;

fn families(kinds: Kinds) -> Box<[Family]> {
    let family = |(name, kind)| Family {
        name,
        kind,
        ..Family::default()
    };
    kinds.into_iter().map(family).collect()
}
