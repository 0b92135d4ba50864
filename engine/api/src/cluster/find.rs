//! Parses user-supplied target queries and label selectors, and matches targets against them.

use ringscrape_model::labels::{Labels, LabelsBuilder};
use ringscrape_model::relabel::{
    Action, RuleConfig, Rules, Verdict, with_regex_bytes_max, with_regex_total_max,
};
use ringscrape_target::CompactTarget;

/// Identifies targets by URL, `instance` label, hexadecimal key or a set of labels.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum TargetQuery {
    /// A scrape URL, or the value of a target's `instance` label.
    Text(String),
    /// A target's key.
    Key(u64),
    /// Label pairs that must all match.
    Labels(Vec<(String, String)>),
}

impl TargetQuery {
    /// Parses `http://host:1/metrics`, `host:1`, `00ff…` (16 digits) or `{job="a", instance="b"}`.
    /// Braces and quotes are optional.
    ///
    /// # Errors
    /// The text is malformed; the message says why.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim();
        if text.is_empty() {
            return Err(format!("the target is empty; expected {EXPECTED_FORMS}"));
        }
        let digits = text.strip_prefix("0x").unwrap_or(text);
        if digits.len() == 16
            && let Ok(key) = u64::from_str_radix(digits, 16)
        {
            return Ok(Self::Key(key));
        }
        // A URL's query may contain `=`, and a label's value may be a URL.
        let is_labels = text
            .split_once('=')
            .is_some_and(|(name, _)| !name.contains("://"));
        if !is_labels {
            return Ok(Self::Text(text.to_owned()));
        }
        let inner = match text.strip_prefix('{') {
            Some(rest) => rest
                .strip_suffix('}')
                .ok_or_else(|| "the labels have no closing brace".to_owned())?,
            None => text,
        };
        let labels =
            matchers(inner, TARGET_LABELS_MAX)?
                .into_iter()
                .map(|(name, operator, value)| match operator {
                    "=" => Ok((name, value)),
                    _ => Err(format!(
                        "{operator} is not supported; expected {EXPECTED_FORMS}"
                    )),
                });
        labels.collect::<Result<_, _>>().map(Self::Labels)
    }

    /// Whether `target` matches the query.
    pub(crate) fn matches_target(&self, target: &CompactTarget) -> bool {
        match self {
            Self::Text(text) => target.has_url(text) || target.labels.get("instance") == text,
            Self::Key(key) => target.key.0 == *key,
            Self::Labels(labels) => labels
                .iter()
                .all(|(name, value)| target.labels.get(name) == value),
        }
    }

    /// Whether the query matches a target's labels before relabelling. `__address__` stands in for
    /// the URL and the `instance` label, which are not set yet.
    pub(crate) fn matches_discovered(&self, labels: &dyn Fn() -> Labels) -> bool {
        let has = |labels: &Labels, name: &str, value: &str| {
            labels.get(name) == value || name == "instance" && labels.get("__address__") == value
        };
        match self {
            Self::Key(_) => false,
            Self::Text(text) => {
                let labels = labels();
                let authority = text.split('/').nth(2).unwrap_or(text);
                has(&labels, "instance", text) || has(&labels, "__address__", authority)
            }
            Self::Labels(wanted) => {
                let labels = labels();
                wanted.iter().all(|(name, value)| has(&labels, name, value))
            }
        }
    }
}

/// Whether any label value contains `text`, ignoring case. `text` must be in lower case.
pub(crate) fn labels_contain(labels: &Labels, text: &str) -> bool {
    labels.iter().any(|(_, value)| contains(value, text))
}

fn contains(value: &str, text: &str) -> bool {
    let may_be_upper = |byte: u8| byte.is_ascii_uppercase() | !byte.is_ascii();
    // Unlike `any`, this does not stop early, so the compiler can check many bytes at once.
    match value
        .bytes()
        .fold(false, |found, byte| found | may_be_upper(byte))
    {
        true => value.to_lowercase().contains(text),
        false => value.contains(text),
    }
}

/// Whether the target's URL or a final label value contains the lower-case `text`, ignoring case.
pub(crate) fn target_contains(target: &CompactTarget, text: &str) -> bool {
    contains(&target.scrape_url(), text) || labels_contain(&target.labels, text)
}

/// Limits on a selector: the length of its text, the number of its matchers, and the compiled size
/// of each regular expression and of all together.
const SELECTOR_BYTES_MAX: usize = 64 << 10;
const MATCHERS_MAX: usize = 32;
const REGEX_BYTES_MAX: usize = 1 << 20;
const REGEX_TOTAL_BYTES_MAX: usize = 16 << 20;
/// The maximum number of label pairs in a [`TargetQuery`].
const TARGET_LABELS_MAX: usize = 256;

/// A PromQL label selector such as `{job=~"a.*", env!="test"}`, stored as `keep` and `drop`
/// relabelling rules.
#[derive(Clone)]
pub(crate) struct Selector(Rules);

impl Selector {
    /// Parses a selector. Call this and [`Selector::matches`] only in the `SEARCH_POOL`,
    /// because a caller's regular expressions can be slow.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        if text.len() > SELECTOR_BYTES_MAX {
            return Err(format!(
                "the selector is longer than {SELECTOR_BYTES_MAX} bytes"
            ));
        }
        let inner = text
            .trim()
            .strip_prefix('{')
            .and_then(|rest| rest.strip_suffix('}'));
        let matchers = matchers(
            inner.ok_or("expected a selector like {job=\"node\"}")?,
            MATCHERS_MAX,
        )?;
        let rules = matchers
            .into_iter()
            .map(|(name, operator, value)| RuleConfig {
                source_labels: Some(vec![name]),
                action: if operator.starts_with('!') {
                    Action::Drop
                } else {
                    Action::Keep
                },
                regex: Some(match operator.ends_with('~') {
                    true => value,
                    false => value
                        .chars()
                        .map(|c| format!("\\x{{{:x}}}", u32::from(c)))
                        .collect(),
                }),
                ..RuleConfig::default()
            });
        let compile = || with_regex_bytes_max(REGEX_BYTES_MAX, || Rules::new(rules.collect()));
        let rules = with_regex_total_max(REGEX_TOTAL_BYTES_MAX, compile);
        rules.map(Self).map_err(|error| error.cause)
    }

    /// Splits the selector into one selector per matcher, each with the name of its label.
    pub(crate) fn split_matchers(&self) -> Vec<(String, Self)> {
        let names = self
            .0
            .configs()
            .flat_map(|rule| rule.source_labels.iter().flatten());
        names.cloned().zip(self.0.each().map(Self)).collect()
    }

    pub(crate) fn matches(&self, labels: &Labels) -> bool {
        self.0.apply(&mut LabelsBuilder::from(labels)) == Verdict::Keep
    }
}

const EXPECTED_FORMS: &str = "a scrape URL, the value of an instance label, a key of 16 hexadecimal digits, \
                    or labels such as job=node,instance=10.0.0.1:9100";

/// Parses comma-separated matchers into label name, operator and value.
fn matchers(text: &str, count_max: usize) -> Result<Vec<(String, &'static str, String)>, String> {
    let mut found = Vec::new();
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        if found.len() == count_max {
            return Err(format!("more than {count_max} labels: name fewer"));
        }
        let (name, after) = rest.split_at(rest.find(['=', '!']).unwrap_or(rest.len()));
        let (operator, after) = ["=~", "!~", "!=", "="]
            .into_iter()
            .find_map(|operator| Some((operator, after.strip_prefix(operator)?)))
            .ok_or_else(|| format!("{rest:?} is not a label; expected {EXPECTED_FORMS}"))?;
        let after = after.trim_start();
        let (value, after) = match after.strip_prefix('"') {
            Some(quoted) => unquote(quoted)
                .ok_or_else(|| format!("label {:?} has no closing quote", name.trim()))?,
            None => {
                let end = after.find(',').unwrap_or(after.len());
                (after[..end].trim().to_owned(), &after[end..])
            }
        };
        found.push((name.trim().to_owned(), operator, value));
        let after = after.trim_start();
        rest = match after.strip_prefix(',') {
            Some(more) => more.trim_start(),
            None if after.is_empty() => after,
            None => return Err(format!("a comma is missing before {after:?}")),
        };
    }
    Ok(found)
}

/// Unescapes a value up to its closing quote, and returns it with the remaining text.
fn unquote(text: &str) -> Option<(String, &str)> {
    let mut value = String::new();
    let mut characters = text.char_indices();
    while let Some((at, character)) = characters.next() {
        match character {
            '"' => return Some((value, &text[at + 1..])),
            '\\' => match characters.next()?.1 {
                'n' => value.push('\n'),
                other => value.push(other),
            },
            other => value.push(other),
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn labels_of(text: &str) -> Vec<(String, String)> {
        match TargetQuery::parse(text) {
            Ok(TargetQuery::Labels(labels)) => labels,
            other => panic!("{text}: {other:?}"),
        }
    }

    #[test]
    fn forms() {
        let text = |text: &str| TargetQuery::Text(text.to_owned());
        for url in ["http://a:1/metrics?x=y", "10.0.0.1:9100", "[::1]:80"] {
            assert_eq!(TargetQuery::parse(url), Ok(text(url)));
        }
        for key in ["00000000000000ff", "0x00000000000000FF"] {
            assert_eq!(TargetQuery::parse(key), Ok(TargetQuery::Key(255)));
        }
        assert_eq!(TargetQuery::parse("ff"), Ok(text("ff")));
        let expected = [("job", "a b"), ("instance", "c:1")].map(|(n, v)| (n.into(), v.into()));
        for labels in [
            "{job=\"a b\", instance=\"c:1\"}",
            "job=a b,instance=c:1",
            " {job=a b , instance=\"c:1\",} ",
        ] {
            assert_eq!(labels_of(labels), expected, "{labels}");
        }
        assert_eq!(labels_of("a=\"\\\"\\\\\\n\"")[0].1, "\"\\\n");
        for labels in ["url=http://a/?x=y", "{url=\"http://a/?x=y\"}"] {
            assert_eq!(labels_of(labels), [("url".into(), "http://a/?x=y".into())]);
        }
    }

    #[test]
    fn selectors_match_whole_values() {
        let labels = Labels::from_pairs([("job", "a.b")]);
        for (text, matches) in [
            (r#"{job="a.b", env=""}"#, true),
            (r#"{job="..."}"#, false),
            (r#"{job=~"...", job!~"a"}"#, true),
            (r#"{job!="a.b"}"#, false),
        ] {
            assert_eq!(
                Selector::parse(text).unwrap().matches(&labels),
                matches,
                "{text}"
            );
        }
    }

    #[test]
    fn what_is_wrong_is_said() {
        for (text, part) in [
            ("", "empty"),
            ("{a=b", "closing brace"),
            ("a=\"b", "no closing quote"),
            ("a=\"b\"c=d", "comma"),
            ("a=b,c", "not a label"),
        ] {
            let error = TargetQuery::parse(text).unwrap_err();
            assert!(error.contains(part), "{text}: {error}");
        }
    }

    proptest! {
        #[test]
        fn any_text_has_a_response(text in ".{0,40}") {
            let _ = TargetQuery::parse(&text);
        }

        #[test]
        fn quoted_values_come_back(value in ".{0,20}") {
            let quoted: String = value
                .chars()
                .flat_map(|c| match c {
                    '"' | '\\' => vec!['\\', c],
                    '\n' => vec!['\\', 'n'],
                    other => vec![other],
                })
                .collect();
            let labels = labels_of(&format!("{{a=\"{quoted}\",b=\"x\"}}"));
            prop_assert_eq!(&labels[0].1, &value);
            prop_assert_eq!(&labels[1].1, "x");
        }
    }
}
