//! Validates the sections that only a Prometheus server uses, and lists the ignored features.
//!
//! The sections are accepted because a scraper often shares its configuration file with a
//! Prometheus server. They cause warnings so that someone who replaces that server notices which
//! features are missing.

use super::http_client::headers::RESERVED_HEADERS;
use super::relabel;
use super::section::{Fields, Section, unused};
use ringscrape_model::names::Validation;
use std::collections::HashSet;

const FLAG: &str = "true or false";

pub(crate) const ALERTING_KEYS: Section = Section::new(
    "alerting",
    &[
        unused("alertmanagers", "list"),
        unused("alert_relabel_configs", "list"),
    ],
);

/// The Alertmanager keys that are validated; its discovery and HTTP client keys are not.
const ALERTMANAGER_KEYS: Section = Section::new(
    "alerting.alertmanagers[]",
    &[
        unused("timeout", "duration"),
        unused("relabel_configs", "list"),
        unused("alert_relabel_configs", "list"),
    ],
);

/// The `remote_read` keys that are validated; others are ignored.
const REMOTE_READ_KEYS: Section = Section::new(
    "remote_read[]",
    &[
        unused("url", "URL"),
        unused("name", "text"),
        unused("remote_timeout", "duration"),
        unused("headers", "mapping"),
    ],
);

pub(crate) const OTLP_KEYS: Section = Section::new(
    "otlp",
    &[
        unused("promote_all_resource_attributes", FLAG),
        unused("promote_resource_attributes", "list"),
        unused("ignore_resource_attributes", "list"),
        unused("translation_strategy", "text"),
        unused("keep_identifying_resource_attributes", FLAG),
        unused("convert_histograms_to_nhcb", FLAG),
        unused("promote_scope_metadata", FLAG),
        unused("label_name_underscore_sanitization", FLAG),
        unused("label_name_preserve_multiple_underscores", FLAG),
    ],
);

pub(crate) const TRACING_KEYS: Section = Section::new(
    "tracing",
    &[
        unused("client_type", "text"),
        unused("endpoint", "text"),
        unused("sampling_fraction", "number"),
        unused("insecure", FLAG),
        unused("tls_config", "mapping"),
        unused("headers", "mapping"),
        unused("compression", "text"),
        unused("timeout", "duration"),
    ],
);

/// Validates the server-only sections, and returns a warning for each that is not empty.
pub(super) fn ignored_features(file: &Fields<'_>, validation: Validation) -> Vec<String> {
    file.map("runtime");
    let notes = [
        rule_files(file),
        alerting(file, validation),
        remote_read(file),
        otlp(file, validation),
        tracing(file),
    ];
    notes.into_iter().flatten().collect()
}

fn rule_files(file: &Fields<'_>) -> Option<String> {
    let paths = file.texts("rule_files").filter(|paths| !paths.is_empty())?;
    for path in &paths {
        let folder = path.rsplit_once('/').map_or("", |(folder, _)| folder);
        if folder.contains('*') {
            let message =
                format!("`rule_files`: path {path:?} may have a `*` in its last element only");
            file.refuse("rule_files", message);
        }
    }
    let entries = count_entries(paths.len());
    Some(format!(
        "rules are not evaluated (`rule_files` has {entries})"
    ))
}

fn alerting(file: &Fields<'_>, validation: Validation) -> Option<String> {
    let alerting = file.subsection("alerting", &ALERTING_KEYS);
    relabel::rules(&alerting, "alert_relabel_configs", validation);
    let alertmanagers = alerting.list("alertmanagers")?;
    for node in alertmanagers {
        let fields = Fields::partial(node, &ALERTMANAGER_KEYS, file.problems);
        fields.duration_ms("timeout");
        relabel::rules(&fields, "relabel_configs", validation);
        relabel::rules(&fields, "alert_relabel_configs", validation);
    }
    (!alertmanagers.is_empty()).then(|| "alerts are not sent (`alerting`)".to_owned())
}

fn remote_read(file: &Fields<'_>) -> Option<String> {
    let sources = file.list("remote_read").filter(|all| !all.is_empty())?;
    let mut names = HashSet::new();
    for node in file.items("remote_read") {
        let fields = Fields::partial(node, &REMOTE_READ_KEYS, file.problems);
        if fields.text("url").is_none_or(str::is_empty) {
            fields.refuse("url", "`remote_read`: `url` is missing or empty");
        }
        let name = fields.text("name").unwrap_or_default();
        if !name.is_empty() && !names.insert(name) {
            fields.refuse(
                "name",
                format!("`remote_read`: name {name:?} is there twice"),
            );
        }
        fields.duration_ms("remote_timeout");
        check_headers(&fields);
    }
    let entries = count_entries(sources.len());
    Some(format!(
        "queries are not answered (`remote_read` has {entries})"
    ))
}

fn otlp(file: &Fields<'_>, validation: Validation) -> Option<String> {
    file.map("otlp").first()?;
    let fields = file.subsection("otlp", &OTLP_KEYS);
    for key in OTLP_KEYS.keys.iter().filter(|key| key.kind == FLAG) {
        fields.flag(key.name);
    }
    let promotes_all = fields.flag("promote_all_resource_attributes") == Some(true);
    for (key, needed) in [
        ("promote_resource_attributes", false),
        ("ignore_resource_attributes", true),
    ] {
        let attributes = fields.texts(key).unwrap_or_default();
        if !attributes.is_empty() && promotes_all != needed {
            fields.refuse(
                key,
                format!("`{key}` needs `promote_all_resource_attributes: {needed}`"),
            );
        }
        let mut seen = HashSet::new();
        for name in attributes.iter().map(|name| name.trim()) {
            if name.is_empty() {
                fields.refuse(key, format!("empty entry in `{key}`"));
            } else if !seen.insert(name) {
                fields.refuse(key, format!("`{key}`: {name:?} is there twice"));
            }
        }
    }
    let strategies = [
        (false, "UnderscoreEscapingWithSuffixes"),
        (false, "UnderscoreEscapingWithoutSuffixes"),
        (true, "NoUTF8EscapingWithSuffixes"),
        (true, "NoTranslation"),
    ];
    let needs_utf8 = fields.choice_or_empty("translation_strategy", &strategies);
    if needs_utf8 == Some(true) && validation == Validation::Legacy {
        let message = "this `translation_strategy` needs `metric_name_validation_scheme: utf8`";
        fields.refuse("translation_strategy", message);
    }
    Some("no metrics are received (`otlp`)".to_owned())
}

fn tracing(file: &Fields<'_>) -> Option<String> {
    file.map("tracing").first()?;
    let fields = file.subsection("tracing", &TRACING_KEYS);
    if fields.text("endpoint").is_none_or(str::is_empty) {
        fields.refuse("endpoint", "`tracing`: `endpoint` is missing or empty");
    }
    fields.choice("client_type", &[((), "grpc"), ((), "http")]);
    fields.choice_or_empty("compression", &[((), "gzip")]);
    fields.number("sampling_fraction");
    fields.flag("insecure");
    fields.map("tls_config");
    fields.duration_ms("timeout");
    check_headers(&fields);
    Some("no traces are sent (`tracing`)".to_owned())
}

fn check_headers(fields: &Fields<'_>) {
    for (name, _, at) in fields.text_map("headers") {
        let lower = name.to_ascii_lowercase();
        if RESERVED_HEADERS.contains(&lower.as_str()) {
            fields.refuse_at(at, format!("`headers`: {name:?} is reserved; leave it out"));
        }
    }
}

fn count_entries(count: usize) -> String {
    format!("{count} {}", if count == 1 { "entry" } else { "entries" })
}
