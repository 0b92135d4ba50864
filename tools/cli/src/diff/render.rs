//! Writes the findings of a comparison as text or as JSON.

use super::findings::{Findings, Groups};
use crate::text::Text;
use serde_json::{Map, Value, json};

/// One list of groups.
struct Section<'a> {
    title: &'static str,
    json_key: &'static str,
    groups: &'a Groups,
    /// What is counted, then the names of the parts of a group's key and of its example.
    fields: &'static [&'static str],
}

fn sections(findings: &Findings) -> [Section<'_>; 5] {
    let section = |title, json_key, groups, fields| Section {
        title,
        json_key,
        groups,
        fields,
    };
    let of_series: &[&str] = &["series", "job", "metric", "example"];
    let of_failing = &["targets", "job", "reason", "example"];
    let of_lost = &["targets", "job", "example"];
    let of_renamed = &["series", "pattern", "before", "after"];
    let failing = "Targets that would fail";
    let lost = "Targets that only the old agent has";
    [
        section("Gone", "gone", &findings.gone, of_series),
        section("Renamed", "renamed", &findings.renamed, of_renamed),
        section("New", "new", &findings.new, of_series),
        section(failing, "failingTargets", &findings.failing, of_failing),
        section(lost, "goneTargets", &findings.gone_targets, of_lost),
    ]
}

pub(super) fn json(findings: &Findings) -> Value {
    let mut all = json!({
        "isSame": findings.is_same(),
        "receiver": findings.receiver,
        "series": {
            "same": findings.unchanged_series,
            "renamed": findings.renamed.total(),
            "new": findings.new.total(),
            "gone": findings.gone.total(),
            "ofRules": findings.rule_output_series,
        },
        "targets": {
            "found": findings.targets_found,
            "scraped": findings.targets_scraped,
            "failing": findings.failing.total(),
            "downAlready": findings.targets_down_already,
            "gone": findings.gone_targets.total(),
        },
        "failingSources": findings.failing_sources,
        "notes": findings.notes,
    });
    for section in sections(findings) {
        let rows = section.groups.sorted().into_iter().map(|(key, group)| {
            let texts = key.iter().chain(&group.example).map(|text| json!(text));
            let values = std::iter::once(json!(group.count)).chain(texts);
            let names = section.fields.iter().map(|name| (*name).to_owned());
            Value::Object(Map::from_iter(names.zip(values)))
        });
        all[section.json_key] = rows.collect();
    }
    all
}

pub(super) fn text(out: &mut Text, findings: &Findings, limit: usize) {
    for section in sections(findings) {
        let groups = section.groups.sorted();
        let Some((_, largest)) = groups.first() else {
            continue;
        };
        let width = largest.count.to_string().len();
        writeln!(out, "{} ({}):", section.title, section.groups.total());
        for (key, group) in groups.iter().take(limit) {
            writeln!(out, "  {:width$}  {}", group.count, key.join(": "));
            for (word, example) in ["e.g.", "  ->"].iter().zip(&group.example) {
                writeln!(out, "  {:width$}    {word} {example}", "");
            }
        }
        if let more @ 1.. = groups.len().saturating_sub(limit) {
            writeln!(out, "  and {more} more; --limit shows them");
        }
        writeln!(out);
    }
    for source in &findings.failing_sources {
        writeln!(out, "Discovery fails: {source}");
    }
    for note in &findings.notes {
        writeln!(out, "Note: {note}");
    }
    if let count @ 1.. = findings.rule_output_series {
        writeln!(
            out,
            "Note: {count} series of the receiver's own rules are left out"
        );
    }
    writeln!(out, "Receiver: {}", findings.receiver);
    writeln!(
        out,
        "Targets:  {} of {} scraped, {} would fail, {} down already, {} gone",
        findings.targets_scraped,
        findings.targets_found,
        findings.failing.total(),
        findings.targets_down_already,
        findings.gone_targets.total(),
    );
    writeln!(
        out,
        "Series:   {} the same, {} renamed, {} new, {} gone",
        findings.unchanged_series,
        findings.renamed.total(),
        findings.new.total(),
        findings.gone.total(),
    );
    if findings.is_same() {
        writeln!(
            out,
            "Nothing would change in the targets that were scraped."
        );
    }
}
