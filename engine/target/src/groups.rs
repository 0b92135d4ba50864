//! Parses lists of target groups in JSON or YAML, as file and HTTP discovery provide them.
//!
//! Source: Prometheus discovery/targetgroup/targetgroup.go: a list of `{targets: [..], labels:
//! {..}}`; other keys are errors.

use crate::objects::ObjectList;
use ahash::AHashSet;
use ringscrape_config::yaml::{self, At, Entry, Node, Value};
use ringscrape_config::{GroupLabels, text};
use ringscrape_model::labels::Labels;
use serde::de::{Deserialize, Deserializer, Error, MapAccess, Visitor};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// Targets from one source, with their shared labels.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TargetGroup {
    /// The group's origin: the index of a static group, or else the file or URL with an index.
    pub source: String,
    /// Labels of each target; `__address__` among them.
    pub targets: Vec<Labels>,
    /// Labels for all of `targets`; a target's own labels take precedence.
    pub labels: Labels,
    /// Discovered objects (such as pods) that yield further targets, whose labels are built on
    /// demand. `labels` does not apply to them.
    pub objects: Option<Arc<ObjectList>>,
}

impl TargetGroup {
    /// How many targets the group has before relabelling.
    pub fn target_count(&self) -> usize {
        self.targets.len() + self.objects.as_ref().map_or(0, |list| list.target_count())
    }
}

/// The target groups parsed from a file or response, with a hash of that text to detect that it is
/// unchanged.
#[derive(Debug, Clone)]
pub struct ParsedGroups {
    text_hash: u128,
    /// The groups, in the order in which the file or response lists them.
    pub groups: Vec<Arc<TargetGroup>>,
}

impl ParsedGroups {
    /// Parses `text` with the function `read`, unless the previous result, `before`, came from
    /// identical text. Label sets that `before` also has are shared with it, to save memory.
    ///
    /// # Errors
    /// The error returned by `read`.
    pub fn read(
        text: &mut [u8],
        before: Option<&ParsedGroups>,
        read: impl FnOnce(&mut [u8]) -> Result<Vec<Arc<TargetGroup>>, String>,
    ) -> Result<ParsedGroups, String> {
        let text_hash = xxhash_rust::xxh3::xxh3_128(text);
        if let Some(same) = before.filter(|before| before.text_hash == text_hash) {
            return Ok(same.clone());
        }
        let mut groups = read(text)?;
        let known = before.iter().flat_map(|before| &before.groups);
        let known = known.flat_map(|group| group.targets.iter().chain([&group.labels]));
        let known: AHashSet<&Labels> = known.collect();
        for group in groups.iter_mut().filter_map(Arc::get_mut) {
            for labels in group.targets.iter_mut().chain([&mut group.labels]) {
                if let Some(same) = known.get(labels) {
                    *labels = Labels::clone(same);
                }
            }
        }
        Ok(ParsedGroups { text_hash, groups })
    }
}

/// A group as written in the input. A null address or label value means the empty string.
#[derive(Default)]
struct Group {
    targets: Option<Vec<Option<String>>>,
    labels: Option<BTreeMap<String, Option<String>>>,
}

impl<'de> Deserialize<'de> for Group {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(Self::default())
    }
}

impl<'de> Visitor<'de> for Group {
    type Value = Self;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a target group with `targets` and `labels`")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<Self, A::Error> {
        while let Some(key) = map.next_key::<String>()? {
            // Prometheus matches JSON keys case-insensitively.
            if key.eq_ignore_ascii_case("targets") {
                self.targets = map.next_value()?;
            } else if key.eq_ignore_ascii_case("labels") {
                self.labels = map.next_value()?;
            } else {
                return Err(A::Error::custom(unknown_key(&key)));
            }
        }
        Ok(self)
    }
}

fn unknown_key(key: &str) -> String {
    format!("unknown key `{key}`; allowed: targets, labels")
}

/// Parses target groups from JSON. Each group's source is `origin:index`. The label `extra` is set
/// on every group, overriding any of the same name.
///
/// # Errors
/// The text is invalid; the message says where. One error rejects the whole list.
pub fn from_json(
    body: &mut [u8],
    origin: &str,
    extra: (&str, &str),
) -> Result<Vec<Arc<TargetGroup>>, String> {
    let mut copy = text::decode(body)?.into_bytes();
    // Report an empty text clearly instead of as a JSON syntax error.
    if copy.iter().all(u8::is_ascii_whitespace) {
        return Err("not a list of target groups: empty".into());
    }
    let groups: Option<Vec<Option<Group>>> = match simd_json::serde::from_slice(&mut copy) {
        Ok(groups) => groups,
        // simd-json overwrites its input and reports no line numbers.
        Err(_) => serde_json::from_str(&text::decode(body)?).map_err(|error| json_error(&error))?,
    };
    finish(groups.unwrap_or_default(), origin, extra)
}

fn json_error(error: &serde_json::Error) -> String {
    let whole = error.to_string();
    let (cause, _) = whole.rsplit_once(" at line ").unwrap_or((&whole, ""));
    let cause = cause
        .replace("invalid type:", "found")
        .replace("EOF while parsing", "the text ends inside")
        .replace("sequence", "list")
        .replace("expected a string", "expected a text in quotation marks");
    let (line, column) = (error.line(), error.column().max(1));
    format!("not a list of target groups in JSON: line {line}, column {column}: {cause}")
}

/// Parses target groups from YAML. The arguments and errors are those of [`from_json`].
pub fn from_yaml(
    text: &str,
    origin: &str,
    extra: (&str, &str),
) -> Result<Vec<Arc<TargetGroup>>, String> {
    let groups = yaml_groups(text)
        .map_err(|(at, cause)| format!("line {}, column {}: {cause}", at.line, at.column))?;
    finish(groups, origin, extra)
}

type YamlError = (At, String);

fn yaml_groups(text: &str) -> Result<Vec<Option<Group>>, YamlError> {
    let root = yaml::parse(text)?;
    match &root.value {
        Value::Null => Ok(Vec::new()),
        Value::List(items) => items.iter().map(yaml_group).collect(),
        _ => Err(wrong_type(&root, "a list of target groups is needed")),
    }
}

fn yaml_group(item: &Node) -> Result<Option<Group>, YamlError> {
    let entries = match &item.value {
        Value::Null => return Ok(None),
        Value::Map(entries) => entries,
        _ => return Err(wrong_type(item, "a target group is needed")),
    };
    let (mut targets, mut labels) = (Vec::new(), BTreeMap::new());
    for Entry { key, node, .. } in entries {
        match (key.as_str(), &node.value) {
            ("targets" | "labels", Value::Null) => {}
            ("targets", Value::List(items)) => {
                for item in items {
                    targets.push(yaml_text(item, "an address is needed")?);
                }
            }
            ("labels", Value::Map(entries)) => {
                for Entry { key, node, .. } in entries {
                    labels.insert(key.clone(), yaml_text(node, "a string is needed")?);
                }
            }
            ("targets", _) => return Err(wrong_type(node, "`targets` must be a list")),
            ("labels", _) => return Err(wrong_type(node, "`labels` must be a mapping")),
            _ => return Err((node.at, unknown_key(key))),
        }
    }
    Ok(Some(Group {
        targets: Some(targets),
        labels: Some(labels),
    }))
}

fn yaml_text(node: &Node, expected: &str) -> Result<Option<String>, YamlError> {
    match &node.value {
        Value::Null => Ok(None),
        Value::Text(text) => Ok(Some(text.clone())),
        _ => Err(wrong_type(node, expected)),
    }
}

fn wrong_type(node: &Node, expected: &str) -> YamlError {
    (node.at, format!("{expected}, not {}", node.describe()))
}

fn finish(
    groups: Vec<Option<Group>>,
    origin: &str,
    extra: (&str, &str),
) -> Result<Vec<Arc<TargetGroup>>, String> {
    let mut copies = GroupLabels::default();
    let groups = groups.into_iter().enumerate().map(|(index, group)| {
        let group = group.ok_or_else(|| format!("target group {index} is null"))?;
        let mut labels = group.labels.unwrap_or_default();
        if labels.contains_key("") {
            return Err(format!(
                "target group {index}: \"\" is not a valid label name"
            ));
        }
        labels.insert(extra.0.to_owned(), Some(extra.1.to_owned()));
        let targets = group.targets.into_iter().flatten();
        let targets: Vec<String> = targets.map(Option::unwrap_or_default).collect();
        let labels = labels.into_iter();
        let labels =
            Labels::from_pairs(labels.map(|(name, value)| (name, value.unwrap_or_default())));
        copies
            .add(GroupLabels::kept_bytes(&labels), targets.len())
            .map_err(|error| format!("target group {index}: {error}"))?;
        Ok(Arc::new(TargetGroup {
            source: format!("{origin}:{index}"),
            targets: addresses(&targets),
            labels,
            objects: None,
        }))
    });
    groups.collect()
}

/// One target per address.
pub fn addresses(addresses: &[String]) -> Vec<Labels> {
    let target = |address: &String| Labels::from_pairs([("__address__", address.as_str())]);
    addresses.iter().map(target).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXTRA: (&str, &str) = ("__meta_x", "o");

    #[track_caller]
    fn both(json: &str, expected: Result<&str, &str>) {
        let show = |groups: Result<Vec<Arc<TargetGroup>>, String>| {
            let groups = groups?;
            let text = groups.iter().map(|group| {
                let targets: Vec<&str> =
                    group.targets.iter().map(|t| t.get("__address__")).collect();
                let labels = crate::tests::show(&group.labels);
                format!("{} [{}] {{{labels}}}", group.source, targets.join(" "))
            });
            Ok(text.collect::<Vec<_>>().join("; "))
        };
        // JSON is also YAML, so both parsers must agree.
        let results: [Result<String, String>; 2] = [
            show(from_json(&mut json.as_bytes().to_vec(), "o", EXTRA)),
            show(from_yaml(json, "o", EXTRA)),
        ];
        for result in results {
            match (&result, expected) {
                (Ok(found), Ok(expected)) => assert_eq!(found, expected, "{json}"),
                (Err(found), Err(part)) => assert!(found.contains(part), "{json}: {found}"),
                _ => panic!("{json}: {result:?}"),
            }
        }
    }

    #[test]
    fn groups_are_read_from_both_forms() {
        both(r#"[]"#, Ok(""));
        both(r#"null"#, Ok(""));
        both(r#"[{}]"#, Ok("o:0 [] {__meta_x=o}"));
        both(
            r#"[{"targets": ["a:1", "b:2"], "labels": {"x": "y", "e": ""}}, {"targets": null}]"#,
            Ok("o:0 [a:1 b:2] {__meta_x=o x=y}; o:1 [] {__meta_x=o}"),
        );
        both(
            r#"[{"targets": ["a:1"], "labels": {"x": null, "y": "z"}}]"#,
            Ok("o:0 [a:1] {__meta_x=o y=z}"),
        );
        // As in Prometheus, an empty entry becomes an invalid target without an address, and does
        // not affect the other targets.
        both(
            r#"[{"targets": [null, "a:1"]}]"#,
            Ok("o:0 [ a:1] {__meta_x=o}"),
        );
        // A group cannot override the label that the caller sets on all groups.
        both(
            r#"[{"labels": {"__meta_x": "mine"}}]"#,
            Ok("o:0 [] {__meta_x=o}"),
        );
        both(
            r#"[{"targets": ["ä\n\"\u0041"]}]"#,
            Ok("o:0 [ä\n\"A] {__meta_x=o}"),
        );
    }

    #[test]
    fn other_things_are_refused() {
        for json in [
            r#"{"targets": []}"#,
            r#"["a"]"#,
            r#"[null]"#,
            r#"[{"target": ["a"]}]"#,
            r#"[{"targets": "a"}]"#,
            r#"[{"targets": [["a"]]}]"#,
            r#"[{"labels": ["a"]}]"#,
            r#"[{"labels": {"a": ["b"]}}]"#,
            r#"[{"labels": {"": "b"}}]"#,
            r#"[{"targets": ["a"]"#,
            r#"[{}"#,
            r#"x"#,
        ] {
            both(json, Err(""));
        }
        let mut capital = br#"[{"Targets": ["a:1"], "Labels": {"x": "y"}}]"#.to_vec();
        let groups = from_json(&mut capital, "o", EXTRA).unwrap();
        assert_eq!(
            (groups[0].targets.len(), groups[0].labels.get("x")),
            (1, "y")
        );
        let mut number = b"[{},\n {\"labels\": {\"port\": 80}}]".to_vec();
        assert_eq!(
            from_json(&mut number, "o", EXTRA).unwrap_err(),
            "not a list of target groups in JSON: line 2, column 23: found integer `80`, expected \
             a text in quotation marks"
        );
        assert!(from_json(&mut [], "o", EXTRA).is_err());
        assert!(from_yaml("", "o", EXTRA).is_ok_and(|groups| groups.is_empty()));
        let error = from_yaml("- targets: [a]\n- target: [b]\n", "o", EXTRA).unwrap_err();
        assert_eq!(
            error,
            "line 2, column 11: unknown key `target`; allowed: targets, labels"
        );
    }
}
