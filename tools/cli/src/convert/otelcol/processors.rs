//! Converts the processors that set attributes or select metrics to settings of an endpoint.
//!
//! Each function returns `None` if the result would not be the same as in the collector.

use crate::convert::tree::{Mapping, is_boolean, list, rule_matching, text};
use regex_automata::meta::Regex;
use ringscrape_config::yaml::Node;
use ringscrape_model::otlp::FAMILY_LABEL;

/// Selects all series but `target_info`, which the collector turns into the resource before any
/// processor runs.
const DATA_POINTS_SELECTOR: &str = r#"{__name__!="target_info"}"#;
/// Labels that are not attributes of a data point in the collector.
const NON_ATTRIBUTE_LABELS: [&str; 4] = ["job", "instance", "le", "quantile"];

/// What the processors of a pipeline do.
#[derive(Clone, Default)]
pub(super) struct ProcessorEffects {
    pub(super) rules: Vec<Node>,
    pub(super) resource: Mapping,
    /// Whether the changes that are being added are to the resource.
    is_resource: bool,
}

impl ProcessorEffects {
    pub(super) fn with_processor(mut self, kind: &str, own: &Mapping) -> Option<Self> {
        self.is_resource = kind.starts_with("resource");
        match kind {
            "resource" | "attributes" if own.entries().len() == 1 => {
                for node in [own.list("attributes"), own.list("actions")].concat() {
                    let operation =
                        Mapping::of(&node).filter(|mapping| mapping.get("pattern").is_none())?;
                    let action = operation.text("action")?.to_lowercase();
                    let key = operation.text("key")?;
                    match operation
                        .text("value")
                        .or((action == "delete").then_some(""))
                    {
                        Some(value) => self.set(&action, key, value)?,
                        None => self.copy(&action, key, operation.text("from_attribute")?)?,
                    }
                }
            }
            "resourcedetection" | "resource_detection" => self.convert_detectors(own)?,
            "transform" => {
                for group in own.list("metric_statements") {
                    let alone = Mapping::default().with("statements", group.clone());
                    let group = Mapping::of(&group).unwrap_or(alone);
                    group.get("conditions").is_none().then_some(())?;
                    for statement in group.texts("statements") {
                        self.statement(group.text("context").unwrap_or(""), &statement)?;
                    }
                }
            }
            "filter" if own.get("metric_conditions").is_none() => {
                for entry in own.mapping("metrics").entries() {
                    self.convert_filter(entry.key == "include", &Mapping::of(&entry.node)?)?;
                }
            }
            _ => return None,
        }
        Some(self)
    }

    fn add(&mut self, rule: Mapping, key: &str, replacement: &str) -> Option<()> {
        let rule = rule.with("target_label", text(key));
        let rule = rule.with("replacement", text(replacement));
        let sources = rule.texts("source_labels");
        match self.is_resource {
            true => self
                .resource
                .append("relabel_configs", vec![rule.into_node()]),
            _ if sources
                .iter()
                .any(|source| NON_ATTRIBUTE_LABELS.contains(&&**source)) =>
            {
                return None;
            }
            _ => self
                .rules
                .push(rule.with("if", text(DATA_POINTS_SELECTOR)).into_node()),
        }
        Some(())
    }

    fn set(&mut self, action: &str, key: &str, value: &str) -> Option<()> {
        // An endpoint applies `attributes` before its other resource settings, so they can be used
        // only while there are no others.
        let is_first = self
            .resource
            .entries()
            .iter()
            .all(|entry| entry.key == "attributes");
        if self.is_resource && action == "upsert" && is_first {
            self.resource.set_path(&["attributes", key], text(value));
            return Some(());
        }
        let value = value.replace("$$", "$$$$");
        self.add(
            rule_matching(key, affected_values_regex(action)?),
            key,
            &value,
        )
    }

    fn copy(&mut self, action: &str, key: &str, from: &str) -> Option<()> {
        let rule = rule_matching(key, &format!("{};;;(.+)", affected_values_regex(action)?));
        let rule = rule.with("source_labels", list(vec![text(key), text(from)]));
        self.add(rule.with("separator", text(";;;")), key, "$1")
    }

    fn convert_detectors(&mut self, own: &Mapping) -> Option<()> {
        let action = ["upsert", "insert"][usize::from(is_boolean(own.get("override"), false))];
        // The first detector that has an attribute decides it.
        for detector in own.texts("detectors").iter().rev() {
            match (detector.as_str(), action) {
                ("system", _) if own.mapping("system").get("resource_attributes").is_none() => {
                    self.set(action, "host.name", "${env:HOSTNAME}")?;
                    self.set(action, "os.type", "linux")?;
                }
                ("env", "upsert") if self.resource.get("relabel_configs").is_none() => {
                    let variable = text("${env:OTEL_RESOURCE_ATTRIBUTES:-}");
                    self.resource.set("attribute_list", variable);
                }
                _ => return None,
            }
        }
        own.get("attributes").is_none().then_some(())
    }

    /// Converts an OTTL statement. It is recognised by its form, without spaces and with `?` for
    /// each quoted string.
    fn statement(&mut self, context: &str, statement: &str) -> Option<()> {
        let pieces = statement.split('"');
        let form = Vec::from_iter(pieces.clone().step_by(2)).join("?");
        let form = form
            .replace(char::is_whitespace, "")
            .replace("(attributes", &format!("({context}.attributes"))
            .replace(",attributes", &format!(",{context}.attributes"));
        self.is_resource = form.contains("(resource.");
        let own = ["datapoint.attributes", "resource.attributes"][usize::from(self.is_resource)];
        let texts = Vec::from_iter(pieces.skip(1).step_by(2));
        match (&*form.replace(own, "A"), &texts[..]) {
            _ if statement.contains('\\') => None,
            ("set(A[?],?)", [key, value]) => self.set("upsert", key, value),
            ("set(A[?],A[?])", [key, from]) => self.copy("upsert", key, from),
            ("delete_key(A,?)", [key]) => self.set("delete", key, ""),
            ("replace_pattern(A[?],?,?)", [key, regex, value]) => {
                // A relabelling rule sees a missing label as an empty string, whereas the collector
                // leaves it alone.
                Regex::new(regex).ok().filter(|regex| !regex.is_match(""))?;
                let rule = rule_matching(key, regex).with("action", text("replace_all"));
                self.add(rule, key, value)
            }
            _ => None,
        }
    }

    /// Converts the `include` or `exclude` of a filter, if that only has names.
    fn convert_filter(&mut self, keeps: bool, own: &Mapping) -> Option<()> {
        let names = own.texts("metric_names").into_iter();
        let mut names = match own.text("match_type")? {
            _ if names.len() == 0 || own.entries().len() != 2 => return None,
            "regexp" => Vec::from_iter(names.map(|name| format!(".*(?:{name}).*"))),
            _ => Vec::from_iter(names.map(|name| regex_syntax::escape(&name))),
        };
        names.extend(keeps.then(String::new));
        // This leaves the label empty only for `target_info`, which stays.
        self.copy("insert", FAMILY_LABEL, "__name__")?;
        let action = text(if keeps { "keep" } else { "drop" });
        let rule = rule_matching(FAMILY_LABEL, &names.join("|")).with("action", action);
        self.rules.push(rule.into_node());
        Some(())
    }
}

/// The values of an attribute that an action changes, as a regular expression.
fn affected_values_regex(action: &str) -> Option<&'static str> {
    match action {
        "insert" => Some(""),
        "update" => Some(".+"),
        "upsert" | "delete" => Some(".*"),
        _ => None,
    }
}
