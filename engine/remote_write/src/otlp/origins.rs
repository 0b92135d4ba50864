//! Converts between labels and a point's *origin*, which is its resource and its scope.

use super::wire::{Open, attribute, part, parts, put_attribute, tag, text};
use crate::encode::wire::{put_bytes, put_label};

/// The labels that identify a resource, each with its attribute.
const IDENTITY: [(&str, &str); 2] = [("job", "service.name"), ("instance", "service.instance.id")];
const SCOPE_PREFIX: &str = "otel_scope_";
/// It has no version, which some receivers would make a label of every series.
const OWN_SCOPE: &str = "ringscrape";

type Labels<'a, 'b> = &'b [(&'a str, &'a str)];

/// Whether a label leaves the point for its resource or scope.
pub(super) fn is_of_origin(name: &str) -> bool {
    let is_of_scope = name.starts_with(SCOPE_PREFIX) && name != SCOPE_PREFIX;
    is_of_scope || IDENTITY.iter().any(|(label, _)| *label == name)
}

fn value_of<'a>(labels: Labels<'a, '_>, name: &str) -> Option<&'a str> {
    Some(labels.iter().find(|label| label.0 == name)?.1)
}

/// The values that identify a resource.
pub(super) type Identity<'a> = [Option<&'a str>; 2];

pub(super) fn identity<'a>(labels: Labels<'a, '_>) -> Identity<'a> {
    IDENTITY.map(|(label, _)| value_of(labels, label))
}

/// The fields of a `ResourceMetrics` that precede its scopes. `info` is from `target_info`.
pub(super) fn resource_head(identity: Identity<'_>, info: Labels<'_, '_>) -> Vec<u8> {
    let own = IDENTITY.iter().zip(identity);
    let own = Vec::from_iter(own.filter_map(|((_, name), value)| Some((*name, value?))));
    let more = info
        .iter()
        .filter(|label| value_of(&own, label.0).is_none());
    let mut out = Vec::new();
    let resource = Open::new(&mut out, 1, 1);
    (own.iter().chain(more)).for_each(|(name, value)| put_attribute(&mut out, 1, name, value));
    resource.close(&mut out);
    out
}

/// The fields of a `ScopeMetrics` that precede its metrics.
pub(super) fn scope_head(labels: Labels<'_, '_>) -> Vec<u8> {
    let mut out = Vec::new();
    let scope = Open::new(&mut out, 1, 1);
    let name = value_of(labels, "otel_scope_name").unwrap_or(OWN_SCOPE);
    put_bytes(&mut out, tag(1), name.as_bytes());
    for (name, value) in labels {
        match name.strip_prefix(SCOPE_PREFIX) {
            None | Some("name" | "schema_url") => {}
            Some("version") => put_bytes(&mut out, tag(2), value.as_bytes()),
            Some(name) => put_attribute(&mut out, 3, name, value),
        }
    }
    scope.close(&mut out);
    if let Some(url) = value_of(labels, "otel_scope_schema_url") {
        put_bytes(&mut out, tag(3), url.as_bytes());
    }
    out
}

/// Appends the labels of which these two heads were made, in the encoding of remote write 1.0.
pub(super) fn put_labels(resource: &[u8], scope: &[u8], out: &mut Vec<u8>) {
    let attributes = parts(part(resource, 1), 1);
    for (name, value) in attributes.take(IDENTITY.len()).map(attribute) {
        if let Some((label, _)) = IDENTITY.iter().find(|(_, own)| *own == name) {
            put_label(out, label, value);
        }
    }
    let (url, scope) = (text(scope, 3), part(scope, 1));
    let fixed = [
        ("name", text(scope, 1)),
        ("version", text(scope, 2)),
        ("schema_url", url),
    ];
    for (name, value) in fixed.into_iter().chain(parts(scope, 3).map(attribute)) {
        if !value.is_empty() && (name, value) != ("name", OWN_SCOPE) {
            put_label(out, &format!("{SCOPE_PREFIX}{name}"), value);
        }
    }
}
