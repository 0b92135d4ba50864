//! Applies external labels and write relabelling to the series of one block.
//!
//! The order of the steps follows `StoreSeries` in prometheus/prometheus
//! storage/remote/queue_manager.go: external labels are added before the rules run, and never
//! override a series' own labels.

use super::TargetLabels;
use super::external::ExternalLabels;
use super::oversized::OversizedSeries;
use super::translation::{Translator, label_name};
use super::wire::{Malformed, get_label, put_label};
use ringscrape_model::labels::{Labels, LabelsBuilder, Value};
use ringscrape_model::otlp::{FAMILY_LABEL, reads_family};
use ringscrape_model::relabel::{BlockRelabeller, Rules, Verdict};
use ringscrape_wal::definition::{Block, BlockEntry, BlockLabels, Hole, Target};
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// The most bytes of names and values in `Shape::added`.
const ADDED_BYTES_MAX: usize = 1 << 10;

/// What relabelling can see of a target: its label names, and the values that rules read.
#[derive(Debug)]
pub(super) struct TargetShape {
    names: Box<[Box<str>]>,
    /// The index and value of each label that a rule reads.
    read_labels: Box<[(u16, Box<str>)]>,
    /// The labels that rules compute from the target's labels alone, such as `instance` without its
    /// port. They get placeholders too, numbered after the target's.
    added: Vec<(Box<str>, Box<str>)>,
    /// As in the endpoint's `Conversion`.
    adds_suffixes: Option<bool>,
    /// Set if there are no rules.
    pub(super) external: Option<Arc<ExternalLabels>>,
}

/// `added` and `external` follow from the other fields, and are worked out only for a shape that is
/// new.
impl PartialEq for TargetShape {
    fn eq(&self, other: &Self) -> bool {
        self.names == other.names && self.read_labels == other.read_labels
    }
}

impl Eq for TargetShape {}

impl Hash for TargetShape {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.names, &self.read_labels).hash(state);
    }
}

impl TargetShape {
    pub(super) fn new(target: &Target, rules: &Rules, adds_suffixes: Option<bool>) -> Self {
        let is_renamed = |name| adds_suffixes.is_some() && label_name(name).is_some();
        let read = (0..=u16::MAX).zip(target.series_labels());
        let read = read.filter(|(_, (name, _))| rules.reads(name) || is_renamed(name));
        Self {
            names: target.labels.iter().map(|label| label.0.clone()).collect(),
            read_labels: read
                .map(|(index, label)| (index, label.1.clone()))
                .collect(),
            added: Vec::new(),
            adds_suffixes,
            external: None,
        }
    }

    /// Notes that adding these external labels is the only change to the series.
    pub(super) fn set_only_external(&mut self, labels: &Labels) {
        self.external = Some(Arc::new(ExternalLabels::new(labels, self.names.clone())));
    }

    /// Finds the labels that the rules are likely to give all series of the target. A series that
    /// gets another value keeps it as text.
    pub(super) fn find_added(&mut self, external_labels: &Labels, rules: &Rules) {
        if !self.read_labels().any(|(_, name, _)| rules.copies(name)) {
            return;
        }
        let mut before = LabelsBuilder::from(external_labels);
        for (_, name, value) in self.read_labels() {
            before.set_text(name, value);
        }
        let mut after = before.clone();
        if rules.apply_changes(&mut after).is_err() {
            return;
        }
        // Keep `__name__` as text, because a series' metadata is looked up by it.
        after.remove("__name__");
        let mut bytes = 0;
        for (name, _) in after.iter() {
            let value = after.text(name);
            if value != before.text(name) && bytes + name.len() + value.len() <= ADDED_BYTES_MAX {
                bytes += name.len() + value.len();
                self.added.push((name.into(), value.into()));
            }
        }
    }

    /// Whether the rules read any of the target's values.
    pub(super) fn has_read_labels(&self) -> bool {
        !self.read_labels.is_empty()
    }

    /// The labels that fill the placeholders of the relabelled blocks.
    pub(super) fn labels_of(&self, target: &Target) -> TargetLabels {
        TargetLabels::of(target.labels.iter().chain(&self.added))
    }

    fn read_labels(&self) -> impl Iterator<Item = (u16, &str, &str)> + Clone {
        let read = self.read_labels.iter();
        read.map(|(index, value)| (*index, &*self.names[usize::from(*index)], &**value))
    }

    /// Gives labels the names of `translation_strategy`. Those that collide are joined.
    fn rename(&self, labels: &mut LabelsBuilder) {
        let text = |value: &Value| match value {
            Value::Text(text) => Some(text.clone()),
            Value::Target(index) => Some(
                self.read_labels()
                    .find(|label| label.0 == *index)?
                    .2
                    .to_owned(),
            ),
        };
        let names = labels.iter().map(|(name, _)| name);
        for (new, old) in
            Vec::from_iter(names.filter_map(|name| Some((label_name(name)?, name.to_owned()))))
        {
            let mut values = Vec::from_iter(
                [&old, &new]
                    .iter()
                    .filter_map(|name| text(labels.get(name)?)),
            );
            values.dedup();
            labels.remove(&old);
            labels.set_text(&new, &values.join(";"));
        }
    }

    /// The number of a label's placeholder, or else its text.
    fn placeholder<'a>(&self, name: &str, value: &'a Value) -> Result<u16, &'a str> {
        let text = match value {
            Value::Target(index) => return Ok(*index),
            Value::Text(text) => text.as_str(),
        };
        let added = self
            .added
            .iter()
            .position(|label| (&*label.0, &*label.1) == (name, text));
        let index = added.and_then(|index| u16::try_from(self.names.len() + index).ok());
        index.ok_or(text)
    }
}

/// Applies external labels and write relabelling to all series of `block`. The result is valid for
/// all targets that have the label names and values listed in `shape`.
pub(super) fn relabel(
    block: &Block,
    shape: &TargetShape,
    external_labels: &Labels,
    rules: &Rules,
    oversized: &mut Option<OversizedSeries>,
) -> Result<Block, Malformed> {
    let reads_family = reads_family(rules);
    let needs_types = reads_family || shape.adds_suffixes.is_some();
    let mut translator = needs_types.then(|| Translator::new(block));
    let id = block.id;
    let stored = &block.labels;
    let block = &*block.labels.get();
    // The original id can be kept, because the caches tell the relabelled versions of a block
    // apart.
    let with = |labels| Block {
        id,
        labels,
        families: Box::default(),
    };
    if let Some(external) = shape.external.clone() {
        external.check(block)?;
        return Ok(with(
            stored.transformed(Box::new(move |labels| external.add_to(labels))),
        ));
    }
    let mut bytes = Vec::with_capacity(block.bytes.len());
    let mut holes = Vec::with_capacity(block.holes.len());
    let mut entries = Vec::with_capacity(block.entries.len());
    let mut labels = LabelsBuilder::new();
    let mut relabeller = BlockRelabeller::new(rules, shape.read_labels(), external_labels);
    for index in 0..block.entries.len() as u32 {
        read_entry(block, index, shape, &mut labels)?;
        for (name, value) in external_labels.iter() {
            if labels.get(name).is_none() {
                labels.set_text(name, value);
            }
        }
        let own = &block.bytes[block.entry(index).0];
        translator
            .iter_mut()
            .for_each(|translator| translator.begin(&mut labels, reads_family));
        let mut verdict = relabeller.apply(&mut labels, own.len());
        if let (Some(translator), Ok(Verdict::Keep)) = (&translator, verdict) {
            labels.remove(FAMILY_LABEL);
            if let Some(adds_suffixes) = shape.adds_suffixes {
                shape.rename(&mut labels);
                verdict = Ok(translator.finish(&mut labels, adds_suffixes));
            }
        }
        if let Err(excess) = verdict {
            let first = || OversizedSeries::new(own, excess);
            oversized.get_or_insert_with(first).indexes.push(index);
        }
        if verdict == Ok(Verdict::Keep) {
            // `labelmap` can produce an empty name, which no receiver accepts.
            for (name, value) in labels.iter().filter(|(name, _)| !name.is_empty()) {
                match shape.placeholder(name, value) {
                    Err(text) => put_label(&mut bytes, name, text),
                    Ok(target_label) => holes.push(Hole {
                        offset: bytes.len() as u32,
                        target_label,
                    }),
                }
            }
        }
        entries.push(BlockEntry {
            bytes_end: bytes.len() as u32,
            holes_end: holes.len() as u32,
        });
    }
    Ok(with(
        BlockLabels {
            bytes: bytes.into(),
            entries: entries.into(),
            holes: holes.into(),
        }
        .into(),
    ))
}

/// Decodes the labels of series `index` into `labels`.
fn read_entry(
    block: &BlockLabels,
    index: u32,
    shape: &TargetShape,
    labels: &mut LabelsBuilder,
) -> Result<(), Malformed> {
    labels.clear();
    let (range, holes) = block.entry(index);
    for hole in holes {
        let name = shape.names.get(usize::from(hole.target_label));
        labels.set(name.ok_or(Malformed)?, Value::Target(hole.target_label));
    }
    let bytes = block.bytes.get(range).ok_or(Malformed)?;
    let mut at = 0;
    while at < bytes.len() {
        let (name, value) = get_label(bytes, &mut at)?;
        labels.set_text(name, value);
    }
    Ok(())
}

/// Returns a block with as many series as `block`, all marked as dropped.
pub(super) fn without_series(block: &Block) -> Block {
    let dropped = BlockEntry {
        bytes_end: 0,
        holes_end: 0,
    };
    Block {
        id: block.id,
        labels: BlockLabels {
            bytes: Box::default(),
            entries: vec![dropped; block.labels.count() as usize].into(),
            holes: Box::default(),
        }
        .into(),
        families: Box::default(),
    }
}
