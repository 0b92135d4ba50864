//! Converts vmagent's `-streamAggr.*` and `-remoteWrite.streamAggr.*` flags to each endpoint's
//! `aggregation` or `downsampling_interval`.

use super::files;
use super::flags::{Flags, is_true};
use crate::convert::report::Report;
use crate::convert::tree::{Mapping, items, list, text};
use std::collections::BTreeMap;
use std::path::Path;

/// The flags without their prefix, each with its key in `aggregation`.
const KEYS: [(&str, &str); 8] = [
    ("config", "rules"),
    ("keepInput", "keep_input"),
    ("dropInput", "drop_input"),
    ("dedupInterval", "dedup_interval"),
    ("dropInputLabels", "drop_input_labels"),
    ("ignoreFirstIntervals", "ignore_first_intervals"),
    ("ignoreOldSamples", "ignore_old_samples"),
    ("enableWindows", ""),
];
/// What separates the labels of `-remoteWrite.streamAggr.dropInputLabels` for one URL.
const SEPARATOR: &str = "^^";

/// The values of the common flags, or of the flags for one URL, by key.
type FlagValues = BTreeMap<&'static str, String>;

/// Converts the aggregation flags. Call this before the relabelling flags are removed from `flags`.
pub(super) fn convert(
    endpoints: &mut [Mapping],
    flags: &mut Flags,
    report: &mut Report,
) -> Result<(), String> {
    let mut common = FlagValues::new();
    let mut own = vec![FlagValues::new(); endpoints.len()];
    for (flag, key) in KEYS {
        let name = format!("streamAggr.{flag}");
        let value = match key {
            "drop_input_labels" => Some(flags.take_array(&name).join(SEPARATOR)),
            _ => flags.take(&name),
        };
        common.extend(
            value
                .filter(|value| is_set(value))
                .map(|value| (key, value)),
        );
        for (index, value) in flags.take_per_url(&name, endpoints.len()) {
            own[index].extend(is_set(&value).then_some((key, value)));
        }
    }
    let has = |name: &str| flags.remaining().any(|given| given == name);
    let common = keys(
        &common,
        "-streamAggr.",
        has("remoteWrite.relabelConfig"),
        report,
    )?;
    let is_relabelled = has("remoteWrite.relabelConfig") || has("remoteWrite.urlRelabelConfig");
    for (endpoint, own) in endpoints.iter_mut().zip(own) {
        let own = keys(&own, "-remoteWrite.streamAggr.", is_relabelled, report)?;
        for entry in common.entries().iter().chain(own.entries()) {
            match endpoint.get(&entry.key) {
                None => endpoint.set(&entry.key, entry.node.clone()),
                Some(_) => report.not_converted(
                    "-remoteWrite.streamAggr.* beside -streamAggr.*",
                    "results are not aggregated a second time: write one list of rules",
                ),
            }
        }
    }
    Ok(())
}

fn is_set(value: &str) -> bool {
    !["", "0", "0s", "false"].contains(&value)
}

/// The keys of an endpoint for one set of flags. `is_relabelled` says that vmagent applies
/// relabelling rules before them.
fn keys(
    values: &FlagValues,
    prefix: &str,
    is_relabelled: bool,
    report: &mut Report,
) -> Result<Mapping, String> {
    let rules = match values.get("rules") {
        Some(path) => items(files::read(Path::new(path), report)?),
        None => Vec::new(),
    };
    if rules.is_empty() {
        return Ok(convert_deduplication(values, prefix, report));
    }
    let flag = format!("{prefix}config");
    match is_relabelled {
        true => report.not_converted(
            &flag,
            "`write_relabel_configs` apply after aggregation, to results too: move the rules that \
             must come first to `metric_relabel_configs` or `input_relabel_configs`",
        ),
        false => report.note(
            &flag,
            "results get staleness markers, and totals outlast a restart; \
             shaping.md in the manual lists all differences",
        ),
    }
    let mut aggregation = Mapping::default();
    for (key, value) in values {
        let node = match *key {
            "" | "rules" => continue,
            "drop_input_labels" => list(value.split(SEPARATOR).map(text).collect()),
            "dedup_interval" | "ignore_first_intervals" => text(value),
            _ => text(&is_true(value).to_string()),
        };
        aggregation.set(key, node);
    }
    aggregation.set("rules", list(rules));
    let is_on = |key| values.get(key).is_some_and(|value| is_true(value));
    let raw = match is_on("drop_input") && !is_on("keep_input") {
        true => Mapping::default(),
        false => convert_deduplication(values, prefix, report),
    };
    Ok(raw.with("aggregation", aggregation.into_node()))
}

/// Converts vmagent's deduplication, which keeps one sample per interval of each series that is
/// sent unaggregated.
fn convert_deduplication(values: &FlagValues, prefix: &str, report: &mut Report) -> Mapping {
    let Some(interval) = values.get("dedup_interval") else {
        return Mapping::default();
    };
    report.note(
        &format!("{prefix}dedupInterval"),
        "the first scrape of each interval is sent, where vmagent sends the last",
    );
    if values.contains_key("drop_input_labels") {
        report.not_converted(
            &format!("{prefix}dropInputLabels"),
            "the series of several targets are not merged: scrape each target once",
        );
    }
    Mapping::default().with("downsampling_interval", text(interval))
}
