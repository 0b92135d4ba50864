//! Adds the flags that come from the environment (`-envflag.enable`), and decides which variable
//! references in flags are kept and which are resolved now.
//!
//! Source: VictoriaMetrics lib/envflag/envflag.go.

use super::flags::{Flags, split_array};
use super::variables::{self, may_be_secret, reference, referenced_names, value_of};
use crate::convert::report::Report;

/// The prefixes of vmagent's flag names. Other environment variables are not flags.
const FLAG_PREFIXES: &str = "promscrape. remoteWrite. streamAggr. pushmetrics. httpAuth. \
    httpListenAddr http.pathPrefix logger memory. enableM maxIngestionRate maxLabel graphiteListen \
    influxListen opentsdbListen opentsdbHTTPListen kafka. gcp. usePromCompatibleNaming tls";

/// The flags whose values are written into the file as strings, and whose names do not suggest a
/// secret.
const TEXT_FLAGS: [&str; 10] = [
    "remoteWrite.url",
    "remoteWrite.proxyURL",
    "remoteWrite.label",
    "remoteWrite.basicAuth.username",
    "remoteWrite.oauth2.clientID",
    "remoteWrite.aws.region",
    "remoteWrite.aws.roleARN",
    "remoteWrite.tlsServerName",
    "promscrape.cluster.memberNum",
    "pushmetrics.url",
];

pub(super) fn apply(flags: &mut Flags, report: &mut Report) {
    let prefix = flags.take("envflag.prefix").unwrap_or_default();
    if flags.take_switch("envflag.enable") {
        add_flags(flags, &variables::resolve(&prefix, report), report);
    }
    for (name, value) in flags.values_mut() {
        if referenced_names(value).next().is_some() {
            *value = keep_or_resolve_references(name, value, report);
        }
    }
}

/// Adds the flags that are set by environment variables. The command line takes precedence.
fn add_flags(flags: &mut Flags, prefix: &str, report: &mut Report) {
    let text = |text: std::ffi::OsString| text.into_string().ok();
    let all = std::env::vars_os().filter_map(|(name, value)| text(name).zip(text(value)));
    let mut all = Vec::from_iter(all);
    all.sort();
    for (variable, value) in all {
        let name = variable.strip_prefix(prefix).unwrap_or_default();
        let name = name.replace('_', ".");
        let is_flag = FLAG_PREFIXES
            .split(' ')
            .any(|start| name.starts_with(start));
        if !is_flag || flags.remaining().any(|given| given == name) {
            continue;
        }
        if !value.is_empty() && is_secret(&name, &value) {
            flags.push(name, reference(&variable));
        } else {
            let what = format!("environment variable {variable}");
            report.note(&what, &format!("its current value is taken for -{name}"));
            flags.push(name, variables::mark_references(&value));
        }
    }
}

fn is_secret(flag: &str, value: &str) -> bool {
    let ends = |ends: &[&str]| ends.iter().any(|end| flag.ends_with(end));
    (may_be_secret(flag) && !ends(&["File", "Size"]))
        || ends(&["endpointParams"])
        || (ends(&[".url", "proxyURL"]) && value.contains(['@', '?']))
}

/// Keeps the variable references in a flag's value if each lies within one string of the new file.
/// Otherwise resolves them or, for secrets, splits them into one variable per string.
fn keep_or_resolve_references(name: &str, marked: &str, report: &mut Report) -> String {
    let current = variables::replace(marked, value_of);
    let is_secret = is_secret(name, &current);
    if !is_secret && !TEXT_FLAGS.contains(&name) {
        return variables::resolve(marked, report);
    }
    let shape =
        |value: &str| Vec::from_iter(split_value(name, value).into_iter().map(|(start, _)| start));
    let is_label = name == "remoteWrite.label";
    // A label is set by a relabelling rule, which would read a `$` as a capture group.
    let has_dollar = is_label && current.matches('$').count() > marked.matches('$').count();
    if shape(marked) == shape(&current) && !has_dollar {
        return marked.to_owned();
    }
    if !is_secret || is_label {
        return variables::resolve(marked, report);
    }
    let variable = referenced_names(marked).next().unwrap_or_default();
    let mut value = String::new();
    let mut count = 0;
    for (start, secret) in split_value(name, &current) {
        value += &start;
        if !secret.is_empty() {
            count += 1;
            value += &reference(&format!("{variable}_{count}"));
        }
    }
    let advice = format!(
        "its variable holds more than one secret text: set {variable}_1 to the first, and so on, \
         as the file has them"
    );
    report.not_converted(&format!("-{name}"), &advice);
    value
}

/// Splits a flag's value into pairs of a prefix that the conversion has to interpret (separators,
/// and the name of a label or header) and a string that is copied to the new file.
fn split_value(name: &str, value: &str) -> Vec<(String, String)> {
    let mut found = Vec::new();
    for (index, item) in split_array(value).iter().enumerate() {
        let mut separator = if index == 0 { "" } else { "," };
        let parts = match name {
            "remoteWrite.headers" => Vec::from_iter(item.split("^^")),
            _ => vec![item.as_str()],
        };
        for part in parts {
            let after = |sign| part.find(sign).map_or(0, |at| at + 1);
            let start = match name {
                "remoteWrite.label" => after('='),
                "remoteWrite.headers" if part.to_ascii_lowercase().starts_with("authorization") => {
                    part.trim_end().rfind([' ', ':']).map_or(0, |at| at + 1)
                }
                "remoteWrite.headers" => after(':'),
                _ => 0,
            };
            let (start, text) = part.split_at(start);
            found.push((separator.to_owned() + start, text.to_owned()));
            separator = "^^";
        }
    }
    found
}
