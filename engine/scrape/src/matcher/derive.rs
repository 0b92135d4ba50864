//! Turns a block of exposed lines into relabelled series. The result is shared by all targets that
//! have the same scrape rules, the same label names, and the same values in the labels that rules
//! read (the same `TargetShape`), and by others for which it turns out equal (`block_cache`).
//!
//! Source of the semantics: Prometheus scrape/scrape.go `mutateSampleLabels`,
//! `resolveConflictingExposedLabels`, `verifyLabelLimits`.

use super::block_cache::BlockCache;
use super::derived_block::{DerivedBlock, PlaceholderPattern, RejectReason};
use super::families::{self, SharedFamilies};
use super::inherit::add_inherited;
use super::lines::Lines;
use super::run::BlockPair;
use super::series_hash::sum_labels;
use super::shape::TargetShape;
use super::template::BlockBuilder;
use super::text_block::TextBlock;
use super::usage::Usage;
use ahash::RandomState;
use ringscrape_base::series::AUTOMATIC_NAMES;
use ringscrape_exposition::{self as exposition, Dialect, Exposed};
use ringscrape_model::job_options::{self, SeriesOptions};
use ringscrape_model::labels::{Labels, LabelsBuilder, Value};
use ringscrape_model::names::{Validation, not_legacy};
use ringscrape_model::relabel::{BlockRelabeller, Rules, Verdict};
use ringscrape_model::settings::ScrapeRules;
use ringscrape_wal::definition::{self as wal, Family, FamilyKind, Id, next_id};
use std::rc::Rc;
use std::sync::Arc;

/// The subset of the scrape rules that determines the series of a sample line.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct SeriesRules {
    pub(crate) honor_labels: bool,
    pub(crate) metric_relabel_configs: Rules,
    pub(crate) options: SeriesOptions,
    pub(crate) validation: Validation,
    pub(crate) label_limit: u64,
    pub(crate) label_name_length_limit: u64,
    pub(crate) label_value_length_limit: u64,
    pub(crate) extra_series: [bool; 6],
    pub(crate) has_series_limit: bool,
    pub(crate) feeds_otlp: bool,
    pub(crate) types_each_block: bool,
}

/// Which of the six `AUTOMATIC_NAMES` after the first five a target has.
pub(crate) fn extra_series(rules: &ScrapeRules) -> [bool; 6] {
    let prometheus = rules.extra_scrape_metrics;
    let vmagent = rules.options().series.vmagent_scrape_metrics;
    [
        prometheus || vmagent,
        prometheus,
        prometheus,
        vmagent,
        vmagent && rules.sample_limit > 0,
        vmagent && rules.label_limit > 0,
    ]
}

impl SeriesRules {
    pub(crate) fn of(rules: &ScrapeRules) -> Self {
        Self {
            honor_labels: rules.honor_labels,
            metric_relabel_configs: rules.metric_relabel_configs.alone(),
            options: rules.options().series.clone(),
            validation: rules.validation,
            label_limit: rules.label_limit,
            label_name_length_limit: rules.label_name_length_limit,
            label_value_length_limit: rules.label_value_length_limit,
            extra_series: extra_series(rules),
            has_series_limit: rules.series_limits().any(),
            feeds_otlp: rules.settings().feeds_otlp,
            types_each_block: rules.settings().types_each_block,
        }
    }

    /// The metric type under which the labels of line `index` are read.
    pub(crate) fn kind(&self, block: &TextBlock, index: u32) -> FamilyKind {
        let used = block.kinds[index as usize].parsed_as;
        used.filter(|_| !self.options.bounds_as_exposed)
            .unwrap_or_default()
    }

    /// Whether there are no relabelling rules, label limits or legacy name checks.
    fn is_plain(&self) -> bool {
        self.metric_relabel_configs.is_empty()
            && self.validation == Validation::Utf8
            && self.label_limit == 0
            && self.label_name_length_limit == 0
            && self.label_value_length_limit == 0
    }
}

/// Relabels blocks of exposed lines and caches the results. Shared by all targets that have the
/// same scrape rules, the same label names, and the same values in the labels that rules read (the
/// same `TargetShape`).
#[derive(Debug)]
pub(crate) struct Derivation {
    /// Unique in this process; never reused.
    pub(crate) id: Id,
    pub(crate) rules: SeriesRules,
    pub(crate) shape: TargetShape,
    /// The automatic series (`up`, `scrape_*`), which have only a name and the target's labels.
    pub(crate) automatic: Arc<wal::Block>,
    /// The list of series for a WAL record that holds only the automatic series (`up`, `scrape_*`).
    pub(crate) automatic_layout: Arc<wal::Layout>,
    /// An empty list of series, for a WAL record that holds nothing but staleness markers.
    pub(crate) empty_layout: Arc<wal::Layout>,
    pub(super) blocks: BlockCache,
    families: Option<Rc<SharedFamilies>>,
}

impl Derivation {
    pub(super) fn new(
        rules: SeriesRules,
        shape: TargetShape,
        blocks: BlockCache,
        families: Option<Rc<SharedFamilies>>,
    ) -> Self {
        let mut builder = BlockBuilder::default();
        let has = [
            &[true; 5][..],
            &rules.extra_series,
            &[rules.has_series_limit; 3],
        ]
        .concat();
        let names = AUTOMATIC_NAMES.iter().zip(has).filter(|(_, has)| *has);
        let count = names.clone().count();
        for (name, _) in names {
            let mut labels = LabelsBuilder::new();
            labels.set_text("__name__", name);
            for (name, value) in &shape.labels {
                labels.set(name, value.clone());
            }
            rules.options.finish(&mut labels);
            builder.push(&labels);
        }
        let automatic = Arc::new(builder.finish());
        let run = wal::Run {
            block: automatic.clone(),
            from: 0,
            to: count as u32,
        };
        Self {
            id: next_id(),
            automatic,
            automatic_layout: Arc::new(wal::Layout {
                id: next_id(),
                runs: Box::new([run]),
                len: count as u32,
            }),
            empty_layout: Arc::new(wal::Layout {
                id: next_id(),
                runs: Box::default(),
                len: 0,
            }),
            rules,
            shape,
            blocks,
            families,
        }
    }

    /// Returns `block` with its relabelled form, which is computed and cached on first use.
    pub(super) fn block_pair(
        &self,
        block: &Rc<TextBlock>,
        inherited: &[Family],
        hasher: &RandomState,
    ) -> Rc<BlockPair> {
        let source = self.blocks.source_hash(block.id, inherited);
        self.blocks.get(source).unwrap_or_else(|| {
            let derived = self.relabel_block(block, inherited, hasher);
            let key = self.blocks.share_block(source, &derived);
            self.blocks.add(key, block, derived)
        })
    }

    pub(super) fn relabel_block(
        &self,
        block: &TextBlock,
        inherited: &[Family],
        hasher: &RandomState,
    ) -> DerivedBlock {
        if let Some(sealed) = block.sealed() {
            let derived = DerivedBlock {
                sealed_by: None,
                ..DerivedBlock::clone(&sealed)
            };
            let has = |family| {
                sealed.blocks[0]
                    .all_families()
                    .any(|other_family| other_family == family)
            };
            if sealed.sealed_by == Some(self.id) && inherited.iter().all(has) {
                return derived;
            }
            // Keep the series from sealing as the source of the block's text, which cannot be
            // rebuilt from the series that the current rules produce.
            block.rebind_sealed(&Rc::new(derived));
        }
        let mut labels = LabelsBuilder::new();
        let lines = &*block.temporary_lines();
        let mut builder = BlockBuilder::with_capacity(lines, self.shape.labels.len());
        let mut before = Vec::with_capacity(block.len() as usize + 1);
        let mut rejects = Vec::new();
        let mut automatic_like = Vec::new();
        let mut exposed = Vec::new();
        let mut declared = families::declared_families(block.dialect, lines, self.rules.feeds_otlp);
        add_inherited(&mut declared, inherited, block.dialect, lines);
        let mut renamed = Vec::new();
        let mut own = self.shape.labels.iter();
        let plain = self.rules.is_plain() && !own.any(|(name, _)| self.rules.options.changes(name));
        let rules = &self.rules.metric_relabel_configs;
        let mut relabeller =
            BlockRelabeller::new(rules, self.shape.read_by_rules(), &Labels::default());
        for index in 0..block.len() {
            before.push(builder.entries.len() as u16);
            if plain
                && let Some(name) = self.push_plain(block, lines, index, &mut exposed, &mut builder)
            {
                if AUTOMATIC_NAMES.contains(&name) {
                    automatic_like.push(builder.entries.len() as u32 - 1);
                }
                continue;
            }
            match self.series(
                block,
                lines.series(index),
                index,
                &mut labels,
                &mut relabeller,
            ) {
                Ok(false) => {}
                Err(reject) => rejects.push((index, reject)),
                Ok(true) => {
                    if self.rules.types_each_block {
                        let series = lines.series(index);
                        let name = labels.text("__name__");
                        families::follow_renaming(
                            &declared,
                            &mut renamed,
                            block.dialect,
                            series,
                            name,
                        );
                    }
                    if AUTOMATIC_NAMES.contains(&labels.text("__name__")) {
                        automatic_like.push(builder.entries.len() as u32);
                    }
                    builder.push(&labels);
                }
            }
        }
        before.push(builder.entries.len() as u16);
        declared.append(&mut renamed);
        let all_kept = builder.entries.len() == block.hashes.len();
        let mut wal = wal::Block {
            families: declared.into(),
            ..builder.finish()
        };
        if let Some(shared) = &self.families {
            shared.share(&mut wal);
        }
        let series = wal.labels.get();
        let ids = (0..wal.labels.count())
            .map(|index| sum_labels(hasher, &series.bytes[series.entry(index).0]));
        DerivedBlock {
            label_hashes: ids.collect(),
            kept_before: (!all_kept).then(|| before.into()),
            pattern: PlaceholderPattern::of(&series),
            automatic_name_indices: automatic_like.into(),
            rejects: rejects.into(),
            blocks: Box::new([Arc::new(wal)]),
            locations: Box::default(),
            is_rarely_read: false,
            usage: Usage::default(),
            sealed_by: None,
        }
    }

    /// The fast path without rules: adds the series of line `index` and returns its metric name.
    /// Returns `None` if its labels are invalid, conflict with the target's or are changed by
    /// an option.
    fn push_plain<'a, 'b>(
        &self,
        block: &TextBlock,
        lines: &'a Lines,
        index: u32,
        exposed: &'b mut Vec<Exposed<'a>>,
        builder: &mut BlockBuilder,
    ) -> Option<&'b str> {
        let kind = self.rules.kind(block, index);
        exposition::sorted_labels(block.dialect, lines.series(index), kind, exposed).ok()?;
        let options = &self.rules.options;
        if (options.changes_any() && exposed.iter().any(|label| options.changes(&label.name)))
            || (options.rename_conflicts && exposed.len() == 1 && is_automatic(&exposed[0].value))
        {
            return None;
        }
        if !builder.push_plain(exposed, &self.shape.labels) {
            return None;
        }
        let name = exposed.iter().find(|label| label.name == "__name__");
        name.map(|label| &*label.value)
    }

    /// Parses one sample line's labels, merges in the target's and relabels them. Returns
    /// `Ok(false)` if a rule dropped the series.
    fn series(
        &self,
        block: &TextBlock,
        series: &[u8],
        index: u32,
        labels: &mut LabelsBuilder,
        relabeller: &mut BlockRelabeller<'_>,
    ) -> Result<bool, RejectReason> {
        let kind = self.rules.kind(block, index);
        let options = &self.rules.options;
        match exposition::series_labels(block.dialect, series, kind, labels) {
            Ok(()) => {}
            Err(_) if options.lenient_parsing => read_first_values(block.dialect, series, labels),
            Err(error) => return Err(RejectReason::Series(error.to_string())),
        }
        if self.rules.honor_labels {
            // An exposed label with an empty value suppresses the target's label. The Pushgateway
            // relies on this.
            let empty = exposition::empty_labels(block.dialect, series);
            for (name, value) in &self.shape.labels {
                if labels.get(name).is_none() && !empty.iter().any(|have| **have == **name) {
                    labels.set(name, value.clone());
                }
            }
        } else if options.rename_conflicts {
            self.merge_like_vmagent(labels);
        } else {
            self.merge(labels);
        }
        let verdict = relabeller.apply(labels, series.len()).map_err(|excess| {
            RejectReason::LabelLimit(format!("`metric_relabel_configs`: {excess}"))
        })?;
        if verdict == Verdict::Drop || labels.is_empty() {
            return Ok(false);
        }
        options.finish(labels);
        if labels.get("__name__").is_none() {
            if options.lenient_parsing {
                return Ok(false);
            }
            let series = String::from_utf8_lossy(series).into_owned();
            let reason =
                format!("missing metric name (__name__ label) after relabelling: {series}");
            return Err(RejectReason::Series(reason));
        }
        if self.rules.validation == Validation::Legacy {
            check_legacy_names(labels)?;
        }
        self.check_limits(labels)?;
        Ok(true)
    }

    /// Adds the target's labels. Conflicting exposed labels get the prefix `exported_`, shortest
    /// name first.
    fn merge(&self, labels: &mut LabelsBuilder) {
        let mut conflicts = Vec::new();
        for (name, value) in &self.shape.labels {
            if let Some(exposed) = labels.get(name) {
                conflicts.push((name, exposed.clone()));
            }
            labels.set(name, value.clone());
        }
        conflicts.sort_by_key(|(name, _)| name.len());
        for (name, exposed) in conflicts {
            let mut renamed = format!("exported_{name}");
            while labels.get(&renamed).is_some() {
                renamed.insert_str(0, "exported_");
            }
            labels.set(&renamed, exposed);
        }
    }

    /// Like `merge`, but also renames a series that could be mistaken for an automatic one.
    fn merge_like_vmagent(&self, labels: &mut LabelsBuilder) {
        let metric = labels.text("__name__");
        if labels.len() == 1 && is_automatic(metric) {
            labels.set_text("__name__", &format!("exported_{metric}"));
        }
        let own = self.shape.labels.iter();
        for (name, _) in own.clone() {
            job_options::export(labels, name);
        }
        for (name, value) in own {
            labels.set(name, value.clone());
        }
    }

    /// Checks the label limits, except for the length of target label values, which is checked per
    /// target.
    fn check_limits(&self, labels: &LabelsBuilder) -> Result<(), RejectReason> {
        let rules = &self.rules;
        let metric = || labels.text("__name__").chars().take(50).collect::<String>();
        if rules.label_limit > 0 && labels.len() as u64 > rules.label_limit {
            return Err(RejectReason::LabelLimit(format!(
                "label_limit exceeded (metric: {}, number of labels: {}, limit: {})",
                metric(),
                labels.len(),
                rules.label_limit
            )));
        }
        for (name, value) in labels.iter() {
            let limit = rules.label_name_length_limit;
            if limit > 0 && name.len() as u64 > limit {
                return Err(RejectReason::LabelLimit(format!(
                    "label_name_length_limit exceeded (metric: {}, label name: {:.50}, \
                     length: {}, limit: {limit})",
                    metric(),
                    name,
                    name.len()
                )));
            }
            let limit = rules.label_value_length_limit;
            if let Value::Text(text) = value
                && limit > 0
                && text.len() as u64 > limit
            {
                return Err(RejectReason::LabelLimit(format!(
                    "label_value_length_limit exceeded (metric: {}, label name: {:.50}, \
                     value: {:?}, length: {}, limit: {limit})",
                    metric(),
                    name,
                    text.chars().take(50).collect::<String>(),
                    text.len()
                )));
            }
        }
        Ok(())
    }
}

/// Whether vmagent has an automatic series of this name.
fn is_automatic(metric: &str) -> bool {
    let only_here = ["scrape_sample_limit", "scrape_body_size_bytes"];
    AUTOMATIC_NAMES.contains(&metric) && !only_here.contains(&metric)
}

/// Reads the labels of a series that has an empty or a repeated name. The first value counts.
fn read_first_values(dialect: Dialect, series: &[u8], labels: &mut LabelsBuilder) {
    let mut exposed = exposition::exposed_labels(dialect, series);
    exposed.sort_by(|a, b| a.name.cmp(&b.name));
    exposed.dedup_by(|later, first| later.name == first.name);
    labels.clear();
    for label in exposed.iter().filter(|label| !label.name.is_empty()) {
        labels.set_text(&label.name, &label.value);
    }
}

fn check_legacy_names(labels: &LabelsBuilder) -> Result<(), RejectReason> {
    let metric = labels.text("__name__");
    if !Validation::Legacy.allows_metric(metric) {
        return Err(RejectReason::Series(format!(
            "metric {}",
            not_legacy(metric)
        )));
    }
    match labels
        .iter()
        .find(|(name, _)| !Validation::Legacy.allows_label(name))
    {
        Some((name, _)) => Err(RejectReason::Series(format!(
            "metric {metric:.100}: label {}",
            not_legacy(name)
        ))),
        None => Ok(()),
    }
}
