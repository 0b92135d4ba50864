//! Defines `TargetShape`: a target's label names, and the label values that relabelling rules can
//! read. Targets with the same `TargetShape` share their relabelled series.

use ringscrape_model::labels::Value;
use ringscrape_model::settings::ScrapeRules;
use ringscrape_wal::definition::Target;

/// The sorted names of a target's labels, with the values of those that a relabelling rule can
/// read. Targets with the same `TargetShape` share their relabelled series and their cached lines
/// (`Layout`).
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct TargetShape {
    /// The labels, sorted by name, with placeholders as values. A placeholder stands for both name
    /// and value, so a label that an option renames has its literal value instead.
    pub(crate) labels: Box<[(Box<str>, Value)]>,
    /// The index and value of each label that a rule can read.
    read_by_rules: Box<[(u16, Box<str>)]>,
}

impl TargetShape {
    /// The shape of `target` under `rules`.
    pub(crate) fn of(target: &Target, rules: &ScrapeRules) -> Self {
        let relabel = &rules.metric_relabel_configs;
        let options = &rules.options().series;
        let labels = target
            .series_labels()
            .iter()
            .enumerate()
            .map(|(index, (name, value))| {
                let value = match u16::try_from(index) {
                    Ok(index) if !options.renames(name) => Value::Target(index),
                    _ => Value::Text(value.as_ref().to_owned()),
                };
                (name.clone(), value)
            });
        let read = (0..=u16::MAX).zip(target.series_labels());
        let read = read.filter(|(_, (name, _))| relabel.reads(name));
        Self {
            labels: labels.collect(),
            read_by_rules: read
                .map(|(index, label)| (index, label.1.clone()))
                .collect(),
        }
    }

    /// The shape without the values that rules read. Replicas differ just in those, and mostly get
    /// the same series.
    pub(super) fn without_values(&self) -> Self {
        Self {
            labels: self.labels.clone(),
            read_by_rules: Box::default(),
        }
    }

    /// The index, name and value of each label that a rule can read.
    pub(super) fn read_by_rules(&self) -> impl Iterator<Item = (u16, &str, &str)> + Clone {
        let read = self.read_by_rules.iter();
        read.map(|(index, value)| (*index, &*self.labels[usize::from(*index)].0, &**value))
    }

    /// The indices of the labels whose values are placeholders, in ascending order.
    pub(crate) fn holes(&self) -> impl Iterator<Item = u16> + '_ {
        self.labels.iter().filter_map(|(_, value)| match value {
            Value::Target(index) => Some(*index),
            Value::Text(_) => None,
        })
    }
}
