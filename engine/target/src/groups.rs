//! Parses lists of target groups in JSON or YAML, as file and HTTP discovery provide them.
//!
//! Source: Prometheus discovery/targetgroup/targetgroup.go: a list of `{targets: [..], labels:
//! {..}}`; other keys are errors.

use crate::objects::ObjectList;
use ahash::AHashSet;
use ringscrape_config::yaml::{self, At, Entry, Node, Value};
use ringscrape_config::{GroupLabels, text};
use ringscrape_model::labels::{Labels, LabelsBuilder, Value as LabelValue};
use serde::de::{Deserialize, DeserializeSeed, Deserializer, Error, MapAccess, SeqAccess, Visitor};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

/// Larger lists are read as a stream, because simd-json needs several times a text's size.
const SIMD_BYTES_MAX: usize = 4 << 20;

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
    /// identical text. Groups and label sets that `before` also has are shared with it, so that
    /// they need no memory and no relabelling.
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
        let before = before.map_or(&[][..], |before| &before.groups);
        let mut changed = Vec::new();
        for (index, known) in before.iter().enumerate() {
            match groups.get_mut(index) {
                Some(group) if group == known => *group = known.clone(),
                _ => changed.push(known),
            }
        }
        let mut known = AHashSet::new();
        for group in changed {
            known.extend(group.targets.iter().chain([&group.labels]));
        }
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
    targets: Vec<Labels>,
    labels: Labels,
    has_empty_name: bool,
}

impl Group {
    fn set_labels(&mut self, labels: BTreeMap<String, Option<String>>, extra: (&str, &str)) {
        self.has_empty_name = labels.contains_key("");
        let mut builder = LabelsBuilder::new();
        for (name, value) in labels {
            builder.set(&name, LabelValue::Text(value.unwrap_or_default()));
        }
        builder.set_text(extra.0, extra.1);
        self.labels = builder.to_labels();
    }
}

/// Reads JSON straight into label sets, because a JSON tree of a million targets would take several
/// times their memory. The fields are the extra label that every group gets, and the previously
/// parsed list.
#[derive(Clone, Copy)]
struct ListReader<'a>((&'a str, &'a str), Option<&'a ParsedGroups>);

#[derive(Clone, Copy)]
struct GroupReader<'a>((&'a str, &'a str));

struct Address(Labels);

impl<'de> Deserialize<'de> for Address {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = Option::<String>::deserialize(deserializer)?;
        Ok(Self(address(text.as_deref().unwrap_or_default())))
    }
}

impl<'de> Visitor<'de> for ListReader<'_> {
    type Value = Vec<Option<Group>>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a list")
    }

    fn visit_unit<E>(self) -> Result<Self::Value, E> {
        Ok(Vec::new())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Self::Value, A::Error> {
        let mut groups = Vec::new();
        while let Some(mut group) = list.next_element_seed(GroupReader(self.0))? {
            // Free duplicates of known groups immediately. Freed later, they would leave holes in
            // the heap between the new targets.
            if let Some(known) = self.1.and_then(|before| before.groups.get(groups.len()))
                && let Some(group) = &mut group
                && (&group.targets, &group.labels) == (&known.targets, &known.labels)
            {
                group.targets.clone_from(&known.targets);
                group.labels = known.labels.clone();
            }
            groups.push(group);
        }
        Ok(groups)
    }
}

impl<'de> DeserializeSeed<'de> for GroupReader<'_> {
    type Value = Option<Group>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        deserializer.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for GroupReader<'_> {
    type Value = Option<Group>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a target group with `targets` and `labels`")
    }

    fn visit_unit<E>(self) -> Result<Self::Value, E> {
        Ok(None)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Self::Value, A::Error> {
        let mut group = Group::default();
        let mut labels = None;
        while let Some(key) = map.next_key::<String>()? {
            // Prometheus matches JSON keys case-insensitively.
            if key.eq_ignore_ascii_case("targets") {
                let addresses = map
                    .next_value::<Option<Vec<Address>>>()?
                    .unwrap_or_default();
                group.targets = addresses.into_iter().map(|address| address.0).collect();
            } else if key.eq_ignore_ascii_case("labels") {
                labels = map.next_value()?;
            } else {
                return Err(A::Error::custom(unknown_key(&key)));
            }
        }
        group.set_labels(labels.unwrap_or_default(), self.0);
        Ok(Some(group))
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
    from_json_after(None, body, origin, extra)
}

/// Like [`from_json`], but needs no memory for the groups that `before` has at the same position.
#[doc(hidden)]
pub fn from_json_after(
    before: Option<&ParsedGroups>,
    body: &[u8],
    origin: &str,
    extra: (&str, &str),
) -> Result<Vec<Arc<TargetGroup>>, String> {
    let text = text::decode(body)?;
    // Report an empty text clearly instead of as a JSON syntax error.
    if text.trim_ascii().is_empty() {
        return Err("not a list of target groups: empty".into());
    }
    let reader = ListReader(extra, before);
    if let Some(groups) = read_with_simd(&text, reader) {
        return finish(groups, origin);
    }
    let mut json = serde_json::Deserializer::from_str(&text);
    let groups = json.deserialize_any(reader);
    let groups = groups.and_then(|groups| json.end().map(|()| groups));
    finish(groups.map_err(|error| json_error(&error))?, origin)
}

/// `None` if the text is too large, or invalid: simd-json reports no line numbers.
fn read_with_simd(text: &str, reader: ListReader<'_>) -> Option<Vec<Option<Group>>> {
    let mut copy = (text.len() <= SIMD_BYTES_MAX).then(|| text.as_bytes().to_vec())?;
    let mut json = simd_json::Deserializer::from_slice(&mut copy).ok()?;
    json.deserialize_any(reader).ok()
}

fn json_error(error: &serde_json::Error) -> String {
    let whole = error.to_string();
    let (cause, _) = whole.rsplit_once(" at line ").unwrap_or((&whole, ""));
    let cause = cause
        .replace("invalid type:", "found")
        .replace("EOF while parsing", "the text ends inside")
        .replace("sequence", "list")
        .replace("expected a string", "expected a text in quotation marks");
    let line = error.line();
    let column = error.column().max(1);
    format!("not a list of target groups in JSON: line {line}, column {column}: {cause}")
}

/// Parses target groups from YAML. The arguments and errors are those of [`from_json`].
pub fn from_yaml(
    text: &str,
    origin: &str,
    extra: (&str, &str),
) -> Result<Vec<Arc<TargetGroup>>, String> {
    let groups = yaml_groups(text, extra)
        .map_err(|(at, cause)| format!("line {}, column {}: {cause}", at.line, at.column))?;
    finish(groups, origin)
}

type YamlError = (At, String);

fn yaml_groups(text: &str, extra: (&str, &str)) -> Result<Vec<Option<Group>>, YamlError> {
    let root = yaml::parse(text)?;
    match &root.value {
        Value::Null => Ok(Vec::new()),
        Value::List(items) => items.iter().map(|item| yaml_group(item, extra)).collect(),
        _ => Err(wrong_type(&root, "a list of target groups is needed")),
    }
}

fn yaml_group(item: &Node, extra: (&str, &str)) -> Result<Option<Group>, YamlError> {
    let entries = match &item.value {
        Value::Null => return Ok(None),
        Value::Map(entries) => entries,
        _ => return Err(wrong_type(item, "a target group is needed")),
    };
    let mut group = Group::default();
    let mut labels = BTreeMap::new();
    for Entry { key, node, .. } in entries {
        match (key.as_str(), &node.value) {
            ("targets" | "labels", Value::Null) => {}
            ("targets", Value::List(items)) => {
                for item in items {
                    let text = yaml_text(item, "an address is needed")?;
                    group.targets.push(address(&text.unwrap_or_default()));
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
    group.set_labels(labels, extra);
    Ok(Some(group))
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

fn finish(groups: Vec<Option<Group>>, origin: &str) -> Result<Vec<Arc<TargetGroup>>, String> {
    let mut copies = GroupLabels::default();
    let mut finished = Vec::with_capacity(groups.len());
    for (index, group) in groups.into_iter().enumerate() {
        let mut group = group.ok_or_else(|| format!("target group {index} is null"))?;
        if group.has_empty_name {
            return Err(format!(
                "target group {index}: \"\" is not a valid label name"
            ));
        }
        copies
            .add(GroupLabels::kept_bytes(&group.labels), group.targets.len())
            .map_err(|error| format!("target group {index}: {error}"))?;
        group.targets.shrink_to_fit();
        finished.push(Arc::new(TargetGroup {
            source: [origin, ":", &index.to_string()].concat(),
            targets: group.targets,
            labels: group.labels,
            objects: None,
        }));
    }
    Ok(finished)
}

/// One target per address.
pub fn addresses(addresses: &[String]) -> Vec<Labels> {
    addresses.iter().map(|text| address(text)).collect()
}

fn address(text: &str) -> Labels {
    Labels::single(crate::ADDRESS, text)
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
    fn what_is_unchanged_is_shared_with_the_previous_list() {
        let read = |json: &str, before| {
            let parse = |body: &mut [u8]| from_json_after(before, body, "o", EXTRA);
            ParsedGroups::read(&mut json.as_bytes().to_vec(), before, parse).unwrap()
        };
        let before = read(r#"[{"targets": ["a"]}, {"targets": ["b", "c"]}]"#, None);
        let after = read(r#"[{"targets": ["a"]}, {"targets": ["c"]}]"#, Some(&before));
        assert!(Arc::ptr_eq(&before.groups[0], &after.groups[0]));
        let text = |parsed: &ParsedGroups, at: usize| {
            parsed.groups[1].targets[at].get(crate::ADDRESS).as_ptr()
        };
        assert_eq!(text(&before, 1), text(&after, 0));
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

    #[test]
    fn both_json_parsers_give_the_same_groups() {
        let text = r#"[{"Targets": ["a:1", null], "labels": {"k": "\u00e4", "n": null}}, {}]"#;
        assert!(read_with_simd(text, ListReader(("e", "x"), None)).is_some());
        let large = format!("{text}{}", " ".repeat(SIMD_BYTES_MAX));
        let read = |text: &str| from_json_after(None, text.as_bytes(), "o", ("e", "x")).unwrap();
        assert_eq!(read(text), read(&large));
    }
}
