//! Gives series the names that they would have after the OpenTelemetry Collector has converted them
//! to OTLP and back to remote write.
//!
//! Source: prometheus/otlptranslator, metric_namer.go and label_namer.go.

use super::families::{Families, Role};
use ringscrape_model::labels::{LabelsBuilder, Value};
use ringscrape_model::otlp::FAMILY_LABEL;
use ringscrape_model::relabel::Verdict;
use ringscrape_wal::definition::{Block, FamilyKind};

/// Translates the series of one block, which has to declare all their families.
pub(super) struct Translator<'a>(Families<'a>, Option<(FamilyKind, Role)>);

impl<'a> Translator<'a> {
    pub(super) fn new(block: &'a Block) -> Self {
        Self(Families::of(vec![block]), None)
    }

    /// Looks up a series' family before the rules run, and sets it as a label if a rule reads that.
    pub(super) fn begin(&mut self, labels: &mut LabelsBuilder, reads_family: bool) {
        let name = labels.text("__name__").to_owned();
        let found = self.0.find(&name);
        if let Some((family, _, _)) = found.filter(|entry| reads_family && entry.1 != Role::Value) {
            let is_counter = family.kind == FamilyKind::Counter;
            let ending = if is_counter { "_total" } else { "" };
            labels.set_text(FAMILY_LABEL, &format!("{}{ending}", family.name));
        }
        self.1 = found.map(|(family, role, _)| (family.kind, role));
    }

    /// Translates the series' name and bound after the rules have run.
    pub(super) fn finish(&self, labels: &mut LabelsBuilder, adds_suffixes: bool) -> Verdict {
        let (kind, role) = self.1.unwrap_or((FamilyKind::Unknown, Role::Value));
        if let Some(name) = role.bound_name()
            && let Some(Value::Text(text)) = labels.get(name)
            && let Some(bound) = text.parse::<f64>().ok().filter(|bound| bound.is_finite())
        {
            labels.set_text(name, &bound.to_string());
        }
        let is_kept = |c: char| c.is_ascii_alphanumeric() || c == ':' || c == '_' && !adds_suffixes;
        let gets_total = adds_suffixes && kind == FamilyKind::Counter;
        let words = labels.text("__name__").split(|c| !is_kept(c));
        let words = words.filter(|word| !(word.is_empty() || gets_total && *word == "total"));
        let name = Vec::from_iter(words.chain(gets_total.then_some("total"))).join("_");
        labels.set_text("__name__", &name);
        [Verdict::Keep, Verdict::Drop][usize::from(role == Role::Created || name.is_empty())]
    }
}

/// The new name of a label, if it gets one.
pub(super) fn label_name(name: &str) -> Option<String> {
    let prefix = match name.as_bytes() {
        [b'_', b'_', ..] => return None,
        [b'0'..=b'9', ..] => "key_",
        [b'_', ..] => "key",
        _ => "",
    };
    let new = prefix.to_owned() + &name.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
    Some(new).filter(|new| new != name)
}
