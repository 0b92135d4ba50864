//! Converts between labels and a point's *origin*, which is its resource and its scope.

use super::wire::{OpenMessage, attribute, part, parts, put_attribute, put_number, tag, text};
use crate::encode::wire::{put_bytes, put_label};
use ringscrape_exposition::protobuf::Fields;
use ringscrape_model::labels::LabelsBuilder;
use ringscrape_model::otlp::Resource;
use ringscrape_wal::definition::Target;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The labels that identify a resource, each with its attribute.
const IDENTITY: [(&str, &str); 2] = [("job", "service.name"), ("instance", "service.instance.id")];
/// Receivers that store series put this attribute before the job's name.
pub(super) const NAMESPACE: &str = "service.namespace";
/// `dropped_attributes_count`. A 0 there means nothing to a receiver, so it marks the end of the
/// attributes that were a series' labels.
const END_OF_LABELS: u8 = 2;
const SCOPE_PREFIX: &str = "otel_scope_";
/// The default scope name. It has no version, which some receivers would add as a label to every
/// series.
const DEFAULT_SCOPE: &str = "ringscrape";

type Labels<'a, 'b> = &'b [(&'a str, &'a str)];

/// Whether a label goes to the point's resource or scope instead of its attributes.
pub(super) fn is_origin_label(name: &str) -> bool {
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

/// The identity of an encoded `ResourceMetrics`.
pub(super) fn identity_of(resource: &[u8]) -> Identity<'_> {
    let first = || parts(part(resource, 1), 1).take(IDENTITY.len());
    IDENTITY.map(|(_, name)| Some(first().map(attribute).find(|pair| pair.0 == name)?.1))
}

pub(super) fn hash(identity: Identity<'_>, seed: u64) -> u64 {
    let values = identity.iter().flatten();
    values.fold(seed, |hash, value| {
        xxh3_64_with_seed(value.as_bytes(), hash)
    })
}

/// Whether an attribute gives a resource's series another job or instance.
pub(super) fn changes_identity(identity: Identity<'_>, name: &str, value: &str) -> bool {
    let mut own = IDENTITY.iter().zip(identity);
    name == NAMESPACE || own.any(|(names, current)| names.1 == name && current != Some(value))
}

/// The resource attributes for an endpoint with `resource`. `moved` has the labels that
/// `resource.labels` names.
pub(super) fn configured_attributes(
    identity: Identity<'_>,
    moved: Labels<'_, '_>,
    target: &Target,
    info: Labels<'_, '_>,
    settings: &Resource,
) -> LabelsBuilder {
    let mut all = LabelsBuilder::new();
    for (name, value) in &target.labels[target.series_labels().len()..] {
        all.set_text(name.trim_start_matches(Target::ATTRIBUTE_PREFIX), value);
    }
    let [job, instance] = identity.map(Option::unwrap_or_default);
    let (host, port) = match instance.rsplit_once(':') {
        Some((host, port)) if host.ends_with(']') => (host.trim_matches(['[', ']']), port),
        Some((host, port)) if !host.contains(':') => (host, port),
        _ => (instance, ""),
    };
    let own = [(IDENTITY[0].1, job), (IDENTITY[1].1, instance)];
    let server = [("server.address", host), ("server.port", port)];
    let given = [&own, &server, info, moved].concat();
    for (name, value) in given.into_iter().chain(settings.attributes.iter()) {
        all.set_text(name, value);
    }
    // Rules that outgrow the limit on labels stop there, which is no reason to lose the points.
    let _ = settings.rules.apply_changes(&mut all);
    all
}

/// Removes the identity from these attributes, and returns the labels that Prometheus makes of it.
pub(super) fn take_identity(all: &mut LabelsBuilder) -> Vec<(&'static str, String)> {
    let mut labels = IDENTITY.map(|(label, name)| (label, all.text(name).to_owned()));
    if all.get(NAMESPACE).is_some() && !labels[0].1.is_empty() {
        labels[0].1 = format!("{}/{}", all.text(NAMESPACE), labels[0].1);
    }
    for (_, name) in IDENTITY {
        all.remove(name);
    }
    Vec::from_iter(labels.into_iter().filter(|label| !label.1.is_empty()))
}

/// Like `resource_head`, for `configured_attributes`.
pub(super) fn configured_head(mut all: LabelsBuilder, moved: Labels<'_, '_>) -> Vec<u8> {
    let mut out = Vec::new();
    let resource = OpenMessage::new(&mut out, 1, 2);
    for name in IDENTITY
        .iter()
        .map(|names| names.1)
        .chain(moved.iter().map(|label| label.0))
    {
        if all.get(name).is_some() {
            put_attribute(&mut out, 1, name, all.text(name));
            all.remove(name);
        }
    }
    put_number(&mut out, END_OF_LABELS, 0);
    all.iter()
        .for_each(|(name, _)| put_attribute(&mut out, 1, name, all.text(name)));
    resource.close(&mut out);
    out
}

/// The fields of a `ResourceMetrics` that precede its scopes. `info` is from `target_info`.
pub(super) fn resource_head(identity: Identity<'_>, info: Labels<'_, '_>) -> Vec<u8> {
    let own = IDENTITY.iter().zip(identity);
    let own = Vec::from_iter(own.filter_map(|((_, name), value)| Some((*name, value?))));
    let more = info
        .iter()
        .filter(|label| value_of(&own, label.0).is_none());
    let mut out = Vec::new();
    let resource = OpenMessage::new(&mut out, 1, 1);
    own.iter()
        .chain(more)
        .for_each(|(name, value)| put_attribute(&mut out, 1, name, value));
    resource.close(&mut out);
    out
}

/// The fields of a `ScopeMetrics` that precede its metrics.
pub(super) fn scope_head(labels: Labels<'_, '_>) -> Vec<u8> {
    let mut out = Vec::new();
    let scope = OpenMessage::new(&mut out, 1, 1);
    let name = value_of(labels, "otel_scope_name").unwrap_or(DEFAULT_SCOPE);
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

/// Appends the labels from which this resource and scope were built, in the encoding of remote
/// write 1.0.
pub(super) fn put_labels(resource: &[u8], scope: &[u8], out: &mut Vec<u8>) {
    let mut fields = Fields::new(part(resource, 1)).map_while(Result::ok);
    let end = fields.position(|(field, _)| field == u64::from(END_OF_LABELS));
    let attributes = parts(part(resource, 1), 1).take(end.unwrap_or(IDENTITY.len()));
    for (name, value) in attributes.map(attribute) {
        let own = IDENTITY
            .iter()
            .find(|(_, attribute_name)| *attribute_name == name);
        if let Some(label) = own.map(|names| names.0).or(end.map(|_| name)) {
            put_label(out, label, value);
        }
    }
    let url = text(scope, 3);
    let scope = part(scope, 1);
    let fixed = [
        ("name", text(scope, 1)),
        ("version", text(scope, 2)),
        ("schema_url", url),
    ];
    for (name, value) in fixed.into_iter().chain(parts(scope, 3).map(attribute)) {
        if !value.is_empty() && (name, value) != ("name", DEFAULT_SCOPE) {
            put_label(out, &format!("{SCOPE_PREFIX}{name}"), value);
        }
    }
}
