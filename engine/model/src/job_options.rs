//! Defines the settings with which a job behaves like one of vmagent. All are off by default.

use crate::labels::LabelsBuilder;

/// The settings of a job that Prometheus does not have.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct JobOptions {
    /// The options that decide the labels of a series.
    pub series: SeriesOptions,
    /// `lenient_targets`: an address may be a URL, and a timeout may exceed the interval.
    pub lenient_targets: bool,
    /// `instance_default_port`: `instance` gets the scheme's port if the address has none.
    pub instance_default_port: bool,
    /// `no_stale_markers`.
    pub no_stale_markers: bool,
    /// `disable_keepalive`.
    pub disable_keepalive: bool,
    /// The offset of all targets' scrapes from multiples of their interval, from `scrape_offset` or
    /// `scrape_align_interval`. `None` spreads them.
    pub offset_ms: Option<u64>,
}

/// The part of [`JobOptions`] that decides the labels of a series.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct SeriesOptions {
    /// `bounds_as_exposed`: `le` and `quantile` are not normalised.
    pub bounds_as_exposed: bool,
    /// `lenient_parsing`: text is read with vmagent's grammar, and malformed lines are skipped.
    pub lenient_parsing: bool,
    /// `drop_reserved_labels`.
    pub drop_reserved_labels: bool,
    /// `rename_conflicts`, unless the job has `honor_labels`.
    pub rename_conflicts: bool,
    /// `vmagent_scrape_metrics`.
    pub vmagent_scrape_metrics: bool,
    /// With `rename_conflicts`, the names of the external labels.
    pub external_names: Vec<String>,
}

impl JobOptions {
    /// The options of a job that sets none.
    pub const NONE: &Self = &Self {
        series: SeriesOptions {
            bounds_as_exposed: false,
            lenient_parsing: false,
            drop_reserved_labels: false,
            rename_conflicts: false,
            vmagent_scrape_metrics: false,
            external_names: Vec::new(),
        },
        lenient_targets: false,
        instance_default_port: false,
        no_stale_markers: false,
        disable_keepalive: false,
        offset_ms: None,
    };
}

impl SeriesOptions {
    /// Whether [`SeriesOptions::finish`] removes or renames a label with this name.
    pub fn changes(&self, name: &str) -> bool {
        (self.drop_reserved_labels && is_reserved(name))
            || self
                .external_names
                .iter()
                .any(|external_name| external_name == name)
    }

    /// Whether [`SeriesOptions::finish`] may move the value of this label to another name.
    pub fn renames(&self, name: &str) -> bool {
        let displacing = name.strip_prefix("exported_");
        let mut names = self.external_names.iter();
        names.any(|other_name| other_name == name || Some(other_name.as_str()) == displacing)
    }

    /// Whether [`SeriesOptions::finish`] may change any label.
    pub fn changes_any(&self) -> bool {
        self.drop_reserved_labels || !self.external_names.is_empty()
    }

    /// Applies the label changes that come after `metric_relabel_configs`. The labels that it
    /// [renames](SeriesOptions::renames) must not be placeholders.
    pub fn finish(&self, labels: &mut LabelsBuilder) {
        if self.drop_reserved_labels {
            labels.retain(|name| !is_reserved(name));
        }
        for name in &self.external_names {
            export(labels, name);
        }
    }
}

/// Renames the label `name`, if there is one, to `exported_NAME`. A label that has that name gets a
/// second prefix, whereas in Prometheus it keeps its name.
///
/// Source: VictoriaMetrics lib/promscrape/scrapework.go, `appendExtraLabels`.
pub fn export(labels: &mut LabelsBuilder, name: &str) {
    let Some(value) = labels.get(name).cloned() else {
        return;
    };
    let exported = format!("exported_{name}");
    if let Some(displaced) = labels.get(&exported).cloned() {
        labels.set(&format!("exported_{exported}"), displaced);
    }
    labels.set(&exported, value);
    labels.remove(name);
}

fn is_reserved(name: &str) -> bool {
    name.starts_with("__") && name != "__name__"
}
