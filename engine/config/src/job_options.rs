//! Reads the keys with which a job behaves like one of vmagent.

use super::section::{Fields, Key, key};
use ringscrape_model::job_options::{JobOptions, SeriesOptions};
use ringscrape_model::labels::Labels;

const fn switch(name: &'static str, effect: &'static str) -> Key {
    key(name, "true or false", "false").doc(effect)
}

pub(crate) const BOUNDS_AS_EXPOSED: Key = switch(
    "bounds_as_exposed",
    "Whether `le` and `quantile` keep their spelling in text: `1` does not become `1.0`.",
);
pub(crate) const LENIENT_PARSING: Key = switch(
    "lenient_parsing",
    "Whether text is [read as by vmagent](vmagent.md#lenient-parsing): a malformed line is skipped \
     and counted, and the scrape succeeds.",
);
pub(crate) const LENIENT_TARGETS: Key = switch(
    "lenient_targets",
    "Whether an address may be a URL or have a path, a path may have a query, and a target's \
     timeout is cut to its interval.",
);
pub(crate) const INSTANCE_DEFAULT_PORT: Key = switch(
    "instance_default_port",
    "Whether `instance` gets `:80` or `:443` if it is taken from an address without a port.",
);
pub(crate) const DROP_RESERVED_LABELS: Key = switch(
    "drop_reserved_labels",
    "Whether labels that begin with `__`, except `__name__`, are removed after \
     `metric_relabel_configs`.",
);
pub(crate) const RENAME_CONFLICTS: Key = switch(
    "rename_conflicts",
    "Without `honor_labels`: whether a label with an external label's name, and an exposed `up` or \
     `scrape_*` without labels, [get the prefix `exported_`](vmagent.md#keys-of-a-job).",
);
pub(crate) const VMAGENT_SCRAPE_METRICS: Key = switch(
    "vmagent_scrape_metrics",
    "Writes `scrape_timeout_seconds` and `scrape_response_size_bytes` for each target, and \
     `scrape_samples_limit` and `scrape_labels_limit` if it has that limit.",
);
pub(crate) const NO_STALE_MARKERS: Key = switch(
    "no_stale_markers",
    "Whether series end without a staleness marker.",
);
pub(crate) const NO_KEEPALIVE: Key = switch(
    "disable_keepalive",
    "Whether each scrape has a connection of its own.",
);
pub(crate) const ALIGN_INTERVAL: Key = key("scrape_align_interval", "duration", "0 = none").doc(
    "If above 0, all targets are scraped together, at multiples of `scrape_interval` since 1970.",
);
pub(crate) const OFFSET: Key = key("scrape_offset", "duration", "0 = none").doc(
    "If above 0, all targets are scraped together, this long after multiples of `scrape_interval`.",
);

/// Applies the keys that `global` and a job have in common.
pub(crate) fn overridden(given: &JobOptions, fields: &Fields<'_>) -> JobOptions {
    let flag = |key: Key, inherited: bool| fields.flag(key.name).unwrap_or(inherited);
    let series = &given.series;
    JobOptions {
        series: SeriesOptions {
            bounds_as_exposed: flag(BOUNDS_AS_EXPOSED, series.bounds_as_exposed),
            lenient_parsing: flag(LENIENT_PARSING, series.lenient_parsing),
            drop_reserved_labels: flag(DROP_RESERVED_LABELS, series.drop_reserved_labels),
            rename_conflicts: flag(RENAME_CONFLICTS, series.rename_conflicts),
            vmagent_scrape_metrics: flag(VMAGENT_SCRAPE_METRICS, series.vmagent_scrape_metrics),
            external_names: Vec::new(),
        },
        lenient_targets: flag(LENIENT_TARGETS, given.lenient_targets),
        instance_default_port: flag(INSTANCE_DEFAULT_PORT, given.instance_default_port),
        no_stale_markers: flag(NO_STALE_MARKERS, given.no_stale_markers),
        disable_keepalive: flag(NO_KEEPALIVE, given.disable_keepalive),
        offset_ms: None,
    }
}

/// Reads the options of a job whose series are sent with the `external` labels.
pub(crate) fn of_job(global: &JobOptions, external: &Labels, job: &Fields<'_>) -> JobOptions {
    let mut options = overridden(global, job);
    let aligned = job.positive_ms(ALIGN_INTERVAL.name).map(|_| 0);
    options.offset_ms = job.positive_ms(OFFSET.name).or(aligned);
    let series = &mut options.series;
    series.rename_conflicts &= job.flag("honor_labels") != Some(true);
    if series.rename_conflicts {
        let set = external.iter().filter(|(_, value)| !value.is_empty());
        series.external_names = set.map(|(name, _)| name.to_owned()).collect();
    }
    options
}
