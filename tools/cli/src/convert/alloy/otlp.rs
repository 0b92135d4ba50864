//! Follows scrapes through `otelcol.receiver.prometheus` to the exporters of OTLP, and converts
//! those.

use super::settings::Components;
use super::value::{Component, Value};
use crate::convert::otel_parts::{self, Exporter};
use crate::convert::tree::{Mapping, list};
use std::collections::BTreeSet;

pub(super) const RECEIVER: &str = "otelcol.receiver.prometheus";

fn kind(block: &Component) -> &str {
    block.name.rsplit('.').next().unwrap_or_default()
}

/// The attribute `name` of the block `inner`.
fn nested<'a>(block: &'a Component, inner: &str, name: &str) -> Option<&'a Value> {
    block
        .blocks
        .iter()
        .find(|component| component.name == inner)?
        .attribute(name)
}

/// The OTLP exporters to which a receiver's metrics flow. Any other consumer is reported.
pub(super) fn exporters<'a>(
    components: &mut Components<'a>,
    receiver: &'a Component,
) -> Vec<&'a Component> {
    components.used.insert(&receiver.id);
    let mut open = Vec::from_iter(nested(receiver, "output", "metrics"));
    if open.iter().all(|value| value.is_zero()) {
        components
            .report
            .not_needed(&format!("{}, which forwards nowhere", receiver.place));
    }
    let mut found = Vec::new();
    let mut seen = BTreeSet::new();
    while let Some(value) = open.pop() {
        match (value, components.referenced(value)) {
            (Value::List(items), _) => open.extend(items.iter().rev()),
            (_, None) => components
                .report
                .not_converted(&receiver.place, "an `output` on its way is not known"),
            (_, Some(block)) if seen.insert(&block.id) => {
                components.used.insert(&block.id);
                if block.name.starts_with("otelcol.processor.") {
                    otel_parts::report_processor(kind(block), &block.place, components.report);
                    open.extend(nested(block, "output", "metrics"));
                } else if otel_parts::check_exporter(kind(block), &block.place, components.report) {
                    found.push(block);
                }
            }
            _ => {}
        }
    }
    found
}

/// The settings of a `prometheus.remote_write` that would do what this exporter does.
pub(super) fn as_remote_write<'a>(
    components: &mut Components<'a>,
    block: &'a Component,
) -> Mapping {
    let mut settings = components.settings(block);
    settings.flatten("client");
    let auth =
        nested(block, "client", "auth").map(|handler| match components.referenced(handler) {
            Some(auth) => (kind(auth), components.settings(auth)),
            None => ("unknown", Mapping::default()),
        });
    // Carry over the `unconverted_` keys, so that the new file is rejected instead of running
    // without some of its credentials or headers.
    let all = [&settings]
        .into_iter()
        .chain(auth.as_ref().map(|auth| &auth.1));
    let marks = all
        .flat_map(Mapping::entries)
        .filter(|entry| entry.key.starts_with("unconverted_"));
    let marks = marks.fold(Mapping::default(), |all, entry| {
        all.with(&entry.key, entry.node.clone())
    });
    let exporter = Exporter {
        kind: kind(block),
        place: &block.place,
        settings,
    };
    marks.with(
        "endpoints",
        list(vec![exporter.convert(auth, components.report).into_node()]),
    )
}
