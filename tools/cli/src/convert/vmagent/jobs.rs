//! Converts vmagent's `-promscrape.*` flags and scrape file to `global` and `scrape_configs`.

use super::flags::{Flags, duration, is_true, size};
use super::{files, relabel, variables};
use crate::convert::report::Report;
use crate::convert::tree::{Mapping, as_text, items, list, text, without_expansion};
use ringscrape_api::configs::yaml_text;
use ringscrape_config::yaml::Node;
use ringscrape_config::{files_matching, parse_duration_ms};
use std::path::Path;

/// The keys that hold relabelling rules. vmagent allows them in `global` too, and applies those
/// rules before a job's own.
const RULE_KEYS: [&str; 2] = ["relabel_configs", "metric_relabel_configs"];

/// The keys of `global` that make targets and series the same as in vmagent.
const VMAGENT_COMPATIBILITY_KEYS: [&str; 7] = [
    "bounds_as_exposed",
    "lenient_parsing",
    "lenient_targets",
    "instance_default_port",
    "drop_reserved_labels",
    "rename_conflicts",
    "vmagent_scrape_metrics",
];

const DURATION_KEYS: [&str; 4] = [
    "scrape_interval",
    "scrape_timeout",
    "scrape_align_interval",
    "scrape_offset",
];

/// The only format that vmagent asks for. Client libraries expose other series in OpenMetrics.
const TEXT_FORMAT: &str = "PrometheusText0.0.4";

/// Target labels that only vmagent acts on.
const VMAGENT_ONLY_LABELS: [&str; 4] = [
    "__label_limit__",
    "__max_scrape_size__",
    "__sample_limit__",
    "__tenant_id__",
];

/// The service discovery kinds for which vmagent's flag `-promscrape.<kind>SDCheckInterval`
/// converts to `refresh_interval`.
const POLLED_KINDS: &str = "azure consul digitalocean dns docker dockerswarm ec2 eureka file gce \
    hetzner http kuma marathon nomad openstack ovhcloud puppetdb vultr";

pub(super) fn convert(flags: &mut Flags, report: &mut Report) -> Result<Mapping, String> {
    let Some(path) = flags.take("promscrape.config") else {
        report.note(
            "-promscrape.config",
            "it is not given, so nothing is scraped",
        );
        return Ok(Mapping::default());
    };
    let not_mapping = |what: &str| format!("{path}: {what} must be a mapping");
    let root = files::read(Path::new(&path), report)?;
    let mut file = Mapping::of(&root).ok_or_else(|| not_mapping("the file"))?;
    let mut global = match file.take("global") {
        Some(node) => Mapping::of(&node).ok_or_else(|| not_mapping("`global`"))?,
        None => Mapping::default(),
    };
    convert_durations(&mut global);
    let folder = Path::new(&path).parent().unwrap_or(Path::new(""));
    let mut nodes = file.take_list("scrape_configs");
    // vmagent's included files hold a bare list of jobs, which Prometheus' format does not allow,
    // so inline them.
    for pattern in file.take_list("scrape_config_files") {
        let found = as_text(&pattern).map(|pattern| files_matching(&folder.join(pattern)));
        let what = format!("`scrape_config_files` in line {}", pattern.at.line);
        match found.as_deref() {
            None | Some([]) => report.not_converted(&what, "no file matches"),
            Some(_) => report.note(&what, "its jobs are copied into this file"),
        }
        for included in found.unwrap_or_default() {
            nodes.extend(items(files::read(&included, report)?));
        }
    }
    for entry in file.entries() {
        let line = entry.key_at.line;
        report.not_needed(&format!(
            "{path}:{line}: `{}`, which vmagent ignores",
            entry.key
        ));
    }
    if !folder.as_os_str().is_empty() {
        report.note(
            &path,
            "save the new file in the same directory, so that relative paths still work",
        );
    }
    if nodes.is_empty() {
        report.not_converted(&path, "it has no jobs");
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
    global.set("scrape_protocols", list(vec![text(TEXT_FORMAT)]));
    for key in VMAGENT_COMPATIBILITY_KEYS {
        global.set(key, text("true"));
    }
    if flags.take_switch("promscrape.noStaleMarkers") {
        global.set("no_stale_markers", text("true"));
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
    let name = variables::as_written(job.text("job_name").unwrap_or_default());
    let place = |key: &str| format!("`{key}` of job {name:?}");
    job.set_default("honor_timestamps", "false");
    // vmagent ignores the `Content-Type` of a response, so set a fallback protocol to accept the
    // same targets.
    job.set_default("fallback_scrape_protocol", TEXT_FORMAT);
    convert_durations(&mut job);
    inherit_timeout(&mut job, global);
    cap_timeout(&mut job, global);
    if let Some(scheme) = job.text("scheme").map(str::to_ascii_lowercase) {
        job.set("scheme", text(&scheme));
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
        job.set_default("enable_compression", &(!is_disabled).to_string());
    }
    let mut headers = Mapping::default();
    for header in job.take_list("headers") {
        match as_text(&header).and_then(|header| header.split_once(':')) {
            Some((name, value)) if name.trim().eq_ignore_ascii_case("authorization") => {
                convert_authorization(&mut job, value.trim(), &mut headers);
            }
            Some((name, value)) => headers.append(name.trim(), vec![text(value.trim())]),
            None => report.not_converted(&place("headers"), "a header is not `Name: value`"),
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
        job.append(key, relabel::convert(rules));
    }
    for source in job.take_list("kubernetes_sd_configs") {
        job.append("kubernetes_sd_configs", vec![convert_roles(source)]);
    }
    let written = yaml_text(&job.clone().into_node());
    for label in VMAGENT_ONLY_LABELS
        .iter()
        .filter(|label| written.contains(**label))
    {
        report.not_converted(&place(label), "this target label has no effect");
    }
    if written.contains("__meta_filepath") {
        report.note(
            &place("__meta_filepath"),
            "the path is not cut to the file's folder",
        );
    }
    job
}

/// Converts an `Authorization` header. The job's other credentials take precedence over it. A
/// header without a scheme stays in `headers`, where the configuration parser rejects it.
fn convert_authorization(job: &mut Mapping, value: &str, headers: &mut Mapping) {
    let keys = [
        "authorization",
        "basic_auth",
        "bearer_token",
        "bearer_token_file",
        "oauth2",
    ];
    match value.split_once(' ') {
        _ if keys.iter().any(|key| job.get(key).is_some()) => {}
        Some((kind, credentials)) => {
            job.set_path(&["authorization", "type"], text(kind));
            job.set_path(&["authorization", "credentials"], text(credentials));
        }
        None => headers.append("Authorization", vec![text(value)]),
    }
}

fn convert_durations(section: &mut Mapping) {
    for key in DURATION_KEYS {
        if let Some(converted) = section.text(key).map(duration) {
            section.set(key, text(&converted));
        }
    }
}

/// In vmagent the global timeout is not capped at the global interval, only at that of a job.
fn inherit_timeout(job: &mut Mapping, global: &Mapping) {
    let timeout = global.text("scrape_timeout").unwrap_or("10s");
    let interval = global.text("scrape_interval").unwrap_or("1m");
    if is_longer(timeout, interval)
        && job
            .text("scrape_interval")
            .and_then(parse_duration_ms)
            .is_some()
    {
        job.set_default("scrape_timeout", timeout);
    }
}

fn is_longer(duration: &str, other: &str) -> bool {
    let both = parse_duration_ms(duration).zip(parse_duration_ms(other));
    both.is_some_and(|(ms, other_ms)| ms > other_ms)
}

/// Renames `role: endpointslices`, which Prometheus does not accept, in a `kubernetes_sd_configs`
/// entry and in its selectors.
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

/// Converts the series limit. A negative value disables it in vmagent, as 0 does in ringscrape.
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
    if section
        .text("scrape_timeout")
        .is_some_and(|timeout| is_longer(timeout, interval))
    {
        section.set("scrape_timeout", text(interval));
    }
}

fn apply_flags(jobs: &mut [Mapping], flags: &mut Flags) {
    if flags.take_switch("promscrape.disableCompression") {
        for job in &mut *jobs {
            job.set("enable_compression", text("false"));
        }
    }
    if flags.take_switch("promscrape.disableKeepAlive") {
        for job in &mut *jobs {
            job.set("disable_keepalive", text("true"));
        }
    }
    for (flag, key, roles) in [("Node", "node", 3), ("Namespace", "namespace", 5)] {
        if flags.take_switch(&format!("promscrape.kubernetes.attach{flag}MetadataAll")) {
            let roles = &["pod", "endpoints", "endpointslice", "service", "ingress"][..roles];
            change_sources(jobs, "kubernetes", |source| {
                let has_role = roles.contains(&source.text("role").unwrap_or_default());
                if has_role
                    && source
                        .get("attach_metadata")
                        .and_then(|node| node.child(key))
                        .is_none()
                {
                    source.set_path(&["attach_metadata", key], text("true"));
                }
            });
        }
    }
    for kind in POLLED_KINDS.split(' ') {
        let Some(interval) = flags.take(&format!("promscrape.{kind}SDCheckInterval")) else {
            continue;
        };
        let interval = text(&duration(&interval));
        change_sources(jobs, kind, |source| {
            source.set("refresh_interval", interval.clone())
        });
    }
}

fn change_sources(jobs: &mut [Mapping], kind: &str, change: impl Fn(&mut Mapping)) {
    for job in jobs {
        job.change_each(&format!("{kind}_sd_configs"), &change);
    }
}
