//! A discovered target, and its label set before relabelling.

use super::{Histograms, INTERVAL, METRICS_PATH, PARAM_PREFIX, SCHEME, TIMEOUT};
use crate::objects::{LabelWriter, Object, ObjectTarget, Wanted};
use ringscrape_config::{ScrapeConfig, format_duration};
use ringscrape_model::labels::{Labels, LabelsBuilder};
use std::sync::Arc;

/// A target before relabelling. Its full label set is built on demand, since it is rarely needed
/// and mostly the same for all targets of a job.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Discovered {
    /// The target's own labels.
    pub own: Labels,
    /// The group's labels; the target's own labels take precedence.
    pub group: Labels,
    /// Set if the target comes from a discovered object (such as a pod) that builds its labels on
    /// demand; `own` and `group` are then empty.
    pub object: Option<Arc<ObjectTarget>>,
}

impl Discovered {
    pub(crate) fn of_group(own: &Labels, group: &Labels) -> Self {
        Self {
            own: own.clone(),
            group: group.clone(),
            object: None,
        }
    }

    pub(crate) fn of_object(object: &Arc<dyn Object>, index: usize) -> Self {
        // One for each thread, or they would contend for its reference count.
        thread_local!(static EMPTY: Labels = Labels::default());
        let object = object.clone();
        Self {
            object: Some(Arc::new(ObjectTarget { object, index })),
            ..EMPTY.with(|empty| Self::of_group(empty, empty))
        }
    }

    /// All labels before `relabel_configs`.
    pub fn labels(&self, config: &ScrapeConfig) -> Labels {
        self.builder(config).to_labels()
    }

    /// The discovered labels, and the job's defaults for those that are missing.
    pub(super) fn builder(&self, config: &ScrapeConfig) -> LabelsBuilder {
        let mut labels = LabelsBuilder::new();
        self.write_labels(&Defaults::of(config), Wanted::All, &mut labels);
        labels
    }

    /// Like `builder`, but replaces the contents of `labels`. An object leaves out those that are
    /// not `wanted`.
    pub(super) fn write_labels(
        &self,
        defaults: &Defaults,
        wanted: Wanted<'_>,
        labels: &mut LabelsBuilder,
    ) {
        labels.clear();
        let defaults = || defaults.0.iter().map(|(name, value)| (&**name, &**value));
        for (name, value) in defaults().chain(self.group.iter()).chain(self.own.iter()) {
            labels.set_text(name, value);
        }
        if let Some(ObjectTarget { object, index }) = self.object.as_deref() {
            let mut out = LabelWriter::new(labels, wanted);
            object.write_labels(*index, &mut out);
            if out.may_have_removed_default() {
                for (name, value) in defaults() {
                    if labels.get(name).is_none() {
                        labels.set_text(name, value);
                    }
                }
            }
        }
    }
}

/// A job's default labels, which apply to targets that do not set them.
pub(super) struct Defaults(Vec<(String, String)>);

impl Defaults {
    pub(super) fn of(config: &ScrapeConfig) -> Self {
        let mut labels = Vec::new();
        let mut add = |name: &str, value: &str| labels.push((name.to_owned(), value.to_owned()));
        add("job", &config.job_name);
        add(INTERVAL, &format_duration(config.scrape_interval_ms));
        add(TIMEOUT, &format_duration(config.scrape_timeout_ms));
        add(METRICS_PATH, &config.metrics_path);
        add(SCHEME, &config.scheme);
        for (name, value) in Histograms::of_job(&config.rules).labels() {
            add(name, value);
        }
        for (name, values) in &config.params {
            if let Some(first) = values.first() {
                add(&format!("{PARAM_PREFIX}{name}"), first);
            }
        }
        // The first value of a name wins. Sorted by name, each label can later be appended instead
        // of inserted.
        labels.retain(|(_, value)| !value.is_empty());
        labels.sort_by(|a, b| a.0.cmp(&b.0));
        labels.dedup_by(|a, b| a.0 == b.0);
        Self(labels)
    }
}
