//! Converts vmagent's `-promscrape.*` flags and scrape file to `global` and `scrape_configs`.

use super::flags::{Flags, is_true, size};
use super::{files, relabel};
use crate::convert::report::Report;
use crate::convert::tree::{Mapping, as_text, items, text, without_expansion};
use ringscrape_engine::api::configs::yaml_text;
use ringscrape_engine::config::yaml::Node;
use ringscrape_engine::config::{files_matching, parse_duration_ms};
use std::path::Path;

/// The keys that hold relabelling rules. vmagent allows them in `global` too, and applies those
/// rules before a job's own.
const RULE_KEYS: [&str; 2] = ["relabel_configs", "metric_relabel_configs"];

/// The keys of a scrape job that cannot be converted and are removed, each with the reason shown to
/// the user.
const LOST_KEYS: [(&str, &str); 4] = [
    ("no_stale_markers", "staleness markers are always sent"),
    ("disable_keepalive", "connections are always kept alive"),
    (
        "scrape_align_interval",
        "scrapes are always spread over the interval",
    ),
    (
        "scrape_offset",
        "scrapes are always spread over the interval",
    ),
];

/// Target labels that only vmagent acts on.
const LOST_LABELS: [&str; 3] = ["__label_limit__", "__sample_limit__", "__tenant_id__"];

/// The service discovery kinds for which vmagent's flag `-promscrape.<kind>SDCheckInterval`
/// converts to `refresh_interval`.
const POLLED_KINDS: &str = "azure consul digitalocean dns docker dockerswarm ec2 eureka file gce \
    hetzner http kuma marathon nomad openstack ovhcloud puppetdb vultr";

pub(super) fn convert(flags: &mut Flags, report: &mut Report) -> Result<Mapping, String> {
    let path = flags.take("promscrape.config").ok_or(
        "-promscrape.config is missing: without it vmagent only receives pushed metrics, which ringscrape does not support",
    )?;
    let not_mapping = |what: &str| format!("{path}: {what} must be a mapping");
    let root = files::read(Path::new(&path), report)?;
    let mut file = Mapping::of(&root).ok_or_else(|| not_mapping("the file"))?;
    let mut global = match file.take("global") {
        Some(node) => Mapping::of(&node).ok_or_else(|| not_mapping("`global`"))?,
        None => Mapping::default(),
    };
    let folder = Path::new(&path).parent().unwrap_or(Path::new(""));
    let mut nodes = file.take_list("scrape_configs");
    // vmagent's included files hold a bare list of jobs, which Prometheus' format does not allow,
    // so inline them.
    for pattern in file.take_list("scrape_config_files") {
        let found = as_text(&pattern).map(|pattern| files_matching(&folder.join(pattern)));
        let what = format!("`scrape_config_files` in line {}", pattern.at.line);
        match found.as_deref() {
            None | Some([]) => report.lost(&what, "no file matches"),
            Some(_) => report.note(&what, "its jobs are copied into this file"),
        }
        for included in found.unwrap_or_default() {
            nodes.extend(items(files::read(&included, report)?));
        }
    }
    for entry in file.entries() {
        report.lost(
            &format!("{path}:{}: `{}`", entry.key_at.line, entry.key),
            "this key is ignored, as it is by vmagent",
        );
    }
    if !folder.as_os_str().is_empty() {
        report.note(
            &path,
            "save the new file in the same directory, so that relative paths still work",
        );
    }
    if nodes.is_empty() {
        report.lost(&path, "it has no jobs");
    }
    let mut jobs = Vec::new();
    for node in &nodes {
        let job = Mapping::of(node)
            .ok_or_else(|| not_mapping(&format!("the job in line {}", node.at.line)))?;
        jobs.push(convert_job(job, &global, report));
    }
    apply_flags(&mut jobs, flags);
    convert_global(&mut global, flags, report);
    let mut config = Mapping::default().with("global", global.into_node());
    config.append(
        "scrape_configs",
        jobs.into_iter().map(Mapping::into_node).collect(),
    );
    Ok(config)
}

fn convert_global(global: &mut Mapping, flags: &mut Flags, report: &mut Report) {
    for key in RULE_KEYS {
        global.take(key);
    }
    let labels = global.get("external_labels").and_then(Mapping::of);
    for label in labels.unwrap_or_default().entries() {
        if let Some(value) = as_text(&label.node) {
            global.set_path(&["external_labels", &label.key], without_expansion(value));
        }
    }
    let limit = flags.take("promscrape.maxScrapeSize");
    global.set_default(
        "body_size_limit",
        &size(limit.as_deref().unwrap_or("16MiB")),
    );
    if let Some(count) = flags.take("promscrape.maxDroppedTargets") {
        global.set_default("keep_dropped_targets", &count);
    }
    if let Some(limit) = flags.take("promscrape.seriesLimitPerTarget") {
        global.set_default("series_limit", &limit);
    }
    convert_series_limit(global, "-promscrape.seriesLimitPerTarget", report);
    cap_timeout(global, &Mapping::default());
}

fn convert_job(mut job: Mapping, global: &Mapping, report: &mut Report) -> Mapping {
    let name = job.text("job_name").unwrap_or_default().to_owned();
    let place = |key: &str| format!("`{key}` of job {name:?}");
    job.set_default("honor_timestamps", "false");
    // vmagent ignores the `Content-Type` of a response, so set a fallback protocol to accept the
    // same targets.
    job.set_default("fallback_scrape_protocol", "PrometheusText0.0.4");
    cap_timeout(&mut job, global);
    for (key, reason) in LOST_KEYS {
        if job
            .take(key)
            .is_some_and(|node| !matches!(as_text(&node), Some("false" | "0")))
        {
            report.lost(&place(key), reason);
        }
    }
    convert_series_limit(&mut job, &place("series_limit"), report);
    if job.take("stream_parse").is_some() {
        report.not_needed(&place("stream_parse"));
    }
    if let Some(limit) = job.text("max_scrape_size").map(size) {
        job.take("max_scrape_size");
        job.set("body_size_limit", text(&limit));
    }
    if let Some(is_disabled) = job.text("disable_compression").map(is_true) {
        job.take("disable_compression");
        job.set("enable_compression", text(&(!is_disabled).to_string()));
    }
    let mut headers = Mapping::default();
    for header in job.take_list("headers") {
        match as_text(&header).and_then(|header| header.split_once(':')) {
            Some((name, value)) => headers.append(name.trim(), vec![text(value.trim())]),
            None => report.lost(&place("headers"), "a header is not `Name: value`"),
        }
    }
    for header in headers.entries() {
        job.set_path(
            &["http_headers", &header.key, "secrets"],
            header.node.clone(),
        );
    }
    for key in RULE_KEYS {
        let rules = [global.list(key), job.take_list(key)].concat();
        job.append(key, relabel::convert(rules, report));
    }
    for source in job.take_list("kubernetes_sd_configs") {
        job.append("kubernetes_sd_configs", vec![convert_roles(source)]);
    }
    let written = yaml_text(&job.clone().into_node());
    for label in LOST_LABELS.iter().filter(|label| written.contains(**label)) {
        report.lost(&place(label), "this target label has no effect");
    }
    job
}

/// Renames `role: endpointslices`, which only vmagent accepts, in a `kubernetes_sd_configs` entry
/// and in its selectors.
fn convert_roles(node: Node) -> Node {
    let Some(mut entry) = Mapping::of(&node) else {
        return node;
    };
    if entry.text("role") == Some("endpointslices") {
        entry.set("role", text("endpointslice"));
    }
    let selectors = entry.take_list("selectors").into_iter();
    entry.append("selectors", selectors.map(convert_roles).collect());
    entry.into_node()
}

/// A negative limit turns it off in vmagent, as 0 does here.
fn convert_series_limit(section: &mut Mapping, place: &str, report: &mut Report) {
    match section
        .text("series_limit")
        .and_then(|limit| limit.parse::<i64>().ok())
    {
        Some(..=0) => section.set("series_limit", text("0")),
        Some(1..) => report.note(
            place,
            "a series that ends frees its place at once, not after a day, so churn is not limited",
        ),
        _ => {}
    }
}

/// Caps the timeout at the interval. vmagent does this silently, whereas Prometheus rejects the
/// file.
fn cap_timeout(section: &mut Mapping, global: &Mapping) {
    let interval = section
        .text("scrape_interval")
        .or(global.text("scrape_interval"))
        .unwrap_or("1m");
    if section.text("scrape_timeout").and_then(parse_duration_ms) > parse_duration_ms(interval) {
        section.set("scrape_timeout", text(interval));
    }
}

fn apply_flags(jobs: &mut [Mapping], flags: &mut Flags) {
    if flags.take_switch("promscrape.disableCompression") {
        for job in &mut *jobs {
            job.set("enable_compression", text("false"));
        }
    }
    for kind in POLLED_KINDS.split(' ') {
        let Some(interval) = flags.take(&format!("promscrape.{kind}SDCheckInterval")) else {
            continue;
        };
        let key = format!("{kind}_sd_configs");
        for job in &mut *jobs {
            for node in job.take_list(&key) {
                let source = Mapping::of(&node)
                    .map(|source| source.with("refresh_interval", text(&interval)));
                job.append(&key, vec![source.map_or(node, Mapping::into_node)]);
            }
        }
    }
}
