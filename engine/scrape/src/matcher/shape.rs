//! Defines `Shape`: a target's label names, and the label values that relabelling rules can read.
//! Targets with the same `Shape` share their relabelled series.

use ringscrape_model::labels::Value;
use ringscrape_model::settings::ScrapeRules;
use ringscrape_wal::definition::Target;

/// The sorted names of a target's labels, with the values of those that a relabelling rule can
/// read. Targets with the same `Shape` share their relabelled series and their cached lines
/// (`Layout`).
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Shape {
    /// The labels, sorted by name. A value is text if a metric relabelling rule can read or copy
    /// it, and a placeholder otherwise.
    pub(crate) labels: Box<[(Box<str>, Value)]>,
}

impl Shape {
    /// The shape of `target` under `rules`.
    pub(crate) fn of(target: &Target, rules: &ScrapeRules) -> Self {
        let (relabel, options) = (&rules.metric_relabel_configs, &rules.options().series);
        // A placeholder stands for the name too, so a label that is renamed cannot be one.
        let is_read = |name| relabel.reads(name) || options.renames(name);
        let labels = target
            .labels
            .iter()
            .enumerate()
            .map(|(index, (name, value))| {
                let value = match u16::try_from(index) {
                    Ok(index) if !is_read(name) => Value::Target(index),
                    _ => Value::Text(value.as_ref().to_owned()),
                };
                (name.clone(), value)
            });
        Self {
            labels: labels.collect(),
        }
    }

    /// The index, name and value of each label that is text.
    pub(crate) fn texts(&self) -> impl Iterator<Item = (u16, &str, &str)> + Clone {
        let labels = (0..=u16::MAX).zip(&self.labels);
        labels.filter_map(|(index, (name, value))| match value {
            Value::Text(text) => Some((index, &**name, &**text)),
            Value::Target(_) => None,
        })
    }

    /// The indices of the labels whose values are placeholders, in ascending order.
    pub(crate) fn holes(&self) -> impl Iterator<Item = u16> + '_ {
        self.labels.iter().filter_map(|(_, value)| match value {
            Value::Target(index) => Some(*index),
            Value::Text(_) => None,
        })
    }
}
