//! Reads typed values from a YAML mapping, checking it against a table of known keys.
//!
//! Reading continues after a problem, so that all problems are reported at once.

use super::error::Problem;
pub(crate) use super::problems::Problems;
use super::suggest::unknown_key;
use super::units::{self, DURATION_FORM, SIZE_FORM};
use super::yaml::{self, At, Entry, Node, Value};
use ringscrape_model::labels::Labels;
use std::fmt::Display;

/// The schema of one kind of YAML mapping. Its keys are in the order in which they are documented.
pub(crate) struct Section {
    /// The mapping's path in the file, such as `scrape_configs[]`.
    pub(crate) path: &'static str,
    /// The keys that are accepted.
    pub(crate) keys: &'static [Key],
    /// Prometheus keys that this version does not support, and so refuses.
    pub(crate) unsupported: &'static [&'static str],
    /// Keys that are refused with advice on what to use instead, as pairs of key and advice.
    hints: &'static [(&'static str, &'static str)],
    /// Sections whose keys may appear in the same mapping.
    pub(crate) shared: &'static [&'static Section],
}

impl Section {
    pub(crate) const fn new(path: &'static str, keys: &'static [Key]) -> Self {
        Self {
            path,
            keys,
            unsupported: &[],
            hints: &[],
            shared: &[],
        }
    }

    pub(crate) const fn unsupported(mut self, names: &'static [&str]) -> Self {
        self.unsupported = names;
        self
    }

    pub(crate) const fn hints(self, hints: &'static [(&str, &str)]) -> Self {
        Self { hints, ..self }
    }

    pub(crate) const fn sharing(self, shared: &'static [&Section]) -> Self {
        Self { shared, ..self }
    }
}

/// An accepted configuration key, with its row on the reference page.
pub(crate) struct Key {
    pub(crate) name: &'static str,
    /// The type and unit of the value, as shown on the reference page.
    pub(crate) kind: &'static str,
    pub(crate) default: &'static str,
    pub(crate) effect: &'static str,
}

/// Declares a key that is accepted but ignored, such as one that only a Prometheus server uses.
pub(crate) const fn unused(name: &'static str, kind: &'static str) -> Key {
    key(name, kind, "none").doc("No effect.")
}

/// Declares a key with its type and default.
pub(crate) const fn key(name: &'static str, kind: &'static str, default: &'static str) -> Key {
    Key {
        name,
        kind,
        default,
        effect: "",
    }
}

impl Key {
    /// Sets the description on the reference page.
    pub(crate) const fn doc(self, effect: &'static str) -> Self {
        Self { effect, ..self }
    }

    /// Adapts a key of `global` for use in a job, where it defaults to the global value.
    pub(crate) const fn inherited(mut self) -> Self {
        self.default = "as `global`";
        self
    }
}

/// Keys that expect a list or mapping. A string given instead is probably a secret, so error
/// messages do not show it.
const KEYS_HOLDING_SECRETS: &[&str] = &[
    "authorization",
    "azuread",
    "basic_auth",
    "certificate",
    "endpoint_params",
    "google_iam",
    "headers",
    "http_headers",
    "oauth",
    "oauth2",
    "proxy_connect_header",
    "secrets",
    "sigv4",
    "tls_config",
    "values",
];

/// Describes the value found under `name` where a list or mapping was expected, without quoting
/// secrets.
fn describe_misplaced(name: &str, node: &Node) -> String {
    match node.value {
        Value::Text(_) if KEYS_HOLDING_SECRETS.contains(&name) => "a text".to_owned(),
        _ => node.describe(),
    }
}

/// Cuts `key` off after its first `:` or `=`, so that an error message does not reveal a value,
/// possibly a secret, that was mistakenly written as part of the key.
pub(crate) fn without_value(key: &str) -> &str {
    key.split_inclusive([':', '=']).next().unwrap_or(key)
}

pub(crate) fn parse_yaml(text: &str) -> Result<Node, Vec<Problem>> {
    yaml::parse(text).map_err(|(at, message)| {
        let message = format!("not YAML: {message}");
        vec![Problem { at, message }]
    })
}

/// Typed access to the known keys of one mapping. As in Prometheus, a key without a value reads as
/// an empty string or false; for numbers, lists and mappings it counts as not set.
pub(crate) struct Fields<'a> {
    /// Where the mapping begins.
    pub(crate) at: At,
    section: &'static Section,
    /// Extra accepted keys that are in no `Section`, such as those of the discovery kinds.
    extra_keys: Vec<&'static str>,
    entries: Vec<&'a Entry>,
    pub(crate) problems: &'a Problems,
}

impl<'a> Fields<'a> {
    /// Wraps the mapping `node`. Reports a problem for each unknown or unsupported key, or if
    /// `node` is not a mapping.
    pub(crate) fn new(node: &'a Node, section: &'static Section, problems: &'a Problems) -> Self {
        Self::with_keys(node, section, section.path, Vec::new(), problems)
    }

    /// Like `new`, but also accepts the keys in `more`. `path` names the mapping in messages.
    pub(crate) fn with_keys(
        node: &'a Node,
        section: &'static Section,
        path: &str,
        more: Vec<&'static str>,
        problems: &'a Problems,
    ) -> Self {
        let mut fields = Self::empty(node.at, section, problems);
        fields.extra_keys = more;
        for entry in fields.mapping(path, node) {
            let name = entry.key.as_str();
            if fields.known_keys().any(|key| key == name) {
                fields.entries.push(entry);
                continue;
            }
            let message = match section.hints.iter().find(|(key, _)| *key == name) {
                Some((_, hint)) => format!("`{name}` has no meaning here: {hint}"),
                None if section.unsupported.contains(&name) => not_supported(&format!("`{name}`")),
                None => {
                    let known = Vec::from_iter(fields.known_keys());
                    unknown_key(without_value(name), path, &known, section.unsupported)
                }
            };
            problems.add(entry.key_at, message);
        }
        fields
    }

    pub(crate) fn empty(at: At, section: &'static Section, problems: &'a Problems) -> Self {
        Self {
            at,
            section,
            extra_keys: Vec::new(),
            entries: Vec::new(),
            problems,
        }
    }

    /// The names of all keys that this mapping accepts.
    fn known_keys(&self) -> impl Iterator<Item = &'static str> + Clone {
        let shared = self.section.shared.iter().flat_map(|other| other.keys);
        let own = self.section.keys.iter().map(|key| key.name);
        own.chain(self.extra_keys.iter().copied())
            .chain(shared.map(|key| key.name))
    }

    /// The entries of this mapping whose keys are accepted.
    pub(crate) fn entries(&self) -> impl Iterator<Item = &'a Entry> {
        self.entries.iter().copied()
    }

    /// The value of `name`, if it is given.
    pub(crate) fn node(&self, name: &str) -> Option<&'a Node> {
        debug_assert!(
            self.known_keys().any(|key| key == name),
            "BUG: {name} is not a declared key of {}",
            self.section.path
        );
        self.entries
            .iter()
            .find(|entry| entry.key == name)
            .map(|entry| &entry.node)
    }

    /// The nested mapping under `name`. It is empty if `name` is not set.
    pub(crate) fn subsection(&self, name: &str, section: &'static Section) -> Self {
        match self.node(name) {
            Some(node) => Self::new(node, section, self.problems),
            None => Self::empty(self.at, section, self.problems),
        }
    }

    /// Like `new`, for a section that lists only some of the valid keys: unknown keys are ignored.
    pub(crate) fn partial(
        node: &'a Node,
        section: &'static Section,
        problems: &'a Problems,
    ) -> Self {
        match &node.value {
            Value::Map(entries) => Self {
                entries: entries.iter().collect(),
                ..Self::empty(node.at, section, problems)
            },
            _ => Self::new(node, section, problems),
        }
    }

    /// The position of the value of `name`, or of the mapping if `name` is not set.
    pub(crate) fn at(&self, name: &str) -> At {
        self.node(name).map_or(self.at, |node| node.at)
    }

    /// Reports a problem at the value of `name`.
    pub(crate) fn refuse(&self, name: &str, message: impl Display) {
        self.refuse_at(self.at(name), message);
    }

    pub(crate) fn refuse_at(&self, at: At, message: impl Display) {
        self.problems.add(at, message);
    }

    fn read<T>(
        &self,
        name: &str,
        form: &str,
        empty: Option<T>,
        parse: &dyn Fn(&'a str) -> Option<T>,
    ) -> Option<T> {
        let node = self.node(name)?;
        let value = match &node.value {
            Value::Null => return empty,
            Value::Text(text) => parse(text),
            _ => None,
        };
        if value.is_none() {
            let found = node.describe();
            self.refuse_at(
                node.at,
                format!("`{name}`: {found} is not allowed here; give {form}"),
            );
        }
        value
    }

    pub(crate) fn text(&self, name: &str) -> Option<&'a str> {
        self.read(name, "a text", Some(""), &Some)
    }

    /// Like `text`, but an empty string counts as not set.
    pub(crate) fn non_empty(&self, name: &str) -> Option<&'a str> {
        self.text(name).filter(|text| !text.is_empty())
    }

    pub(crate) fn flag(&self, name: &str) -> Option<bool> {
        self.read(name, "true or false", Some(false), &|text| match text
            .to_ascii_lowercase()
            .as_str()
        {
            "true" | "yes" | "on" | "y" => Some(true),
            "false" | "no" | "off" | "n" => Some(false),
            _ => None,
        })
    }

    /// Reads the value of `name` as a finite number.
    pub(crate) fn number(&self, name: &str) -> Option<f64> {
        self.read(name, "a number", None, &|text| {
            let number = text.replace('_', "").parse().ok();
            number.filter(|number: &f64| number.is_finite())
        })
    }

    pub(crate) fn duration_ms(&self, name: &str) -> Option<u64> {
        self.read(name, DURATION_FORM, None, &units::parse_duration_ms)
    }

    /// Like `duration_ms`, but 0 counts as not given.
    pub(crate) fn positive_ms(&self, name: &str) -> Option<u64> {
        self.duration_ms(name).filter(|ms| *ms > 0)
    }

    pub(crate) fn size_bytes(&self, name: &str) -> Option<u64> {
        self.read(name, SIZE_FORM, None, &units::parse_size_bytes)
    }

    pub(crate) fn count(&self, name: &str) -> Option<u64> {
        self.read(name, "a whole number, 0 or more", None, &units::parse_count)
    }

    /// Reads the value of `name` as a whole number from 1 to 2^32 - 1.
    pub(crate) fn count_from_1(&self, name: &str) -> Option<u32> {
        self.read(name, "a whole number, 1 or more", None, &|text| {
            let number = u32::try_from(units::parse_count(text)?).ok();
            number.filter(|number| *number > 0)
        })
    }

    /// Like `choice`, but an empty string counts as not set.
    pub(crate) fn choice_or_empty<T: Copy>(&self, name: &str, choices: &[(T, &str)]) -> Option<T> {
        self.non_empty(name)?;
        self.choice(name, choices)
    }

    /// Reads a value that must be the name of one of `choices`.
    pub(crate) fn choice<T: Copy>(&self, name: &str, choices: &[(T, &str)]) -> Option<T> {
        let form = one_of(choices.iter().map(|(_, name)| *name));
        self.read(name, &form, None, &|text| pick(text, choices))
    }

    /// The items of a list; `None` if the key is not given.
    pub(crate) fn list(&self, name: &str) -> Option<&'a [Node]> {
        let node = self.node(name)?;
        match &node.value {
            Value::Null => None,
            Value::List(items) => Some(items),
            _ => {
                let found = describe_misplaced(name, node);
                self.refuse_at(node.at, format!("`{name}` must be a list, not {found}"));
                None
            }
        }
    }

    /// The items of a list. Null items are refused and left out.
    pub(crate) fn items(&self, name: &str) -> Vec<&'a Node> {
        let mut items = Vec::new();
        for item in self.list(name).unwrap_or_default() {
            match item.value {
                Value::Null => self.refuse_at(item.at, format!("empty entry in `{name}`")),
                _ => items.push(item),
            }
        }
        items
    }

    /// The value of `key`, which must be an http or https URL.
    pub(crate) fn http_url(&self, key: &str) -> String {
        let text = self.text(key).unwrap_or_default();
        // Keep the parts before an `@` and after a `?` out of the message, since they may be
        // secrets.
        let shown = text
            .rsplit('@')
            .next()
            .and_then(|rest| rest.split('?').next())
            .unwrap_or_default();
        let problem = match url::Url::parse(text) {
            Ok(url) if ["http", "https"].contains(&url.scheme()) => return text.to_owned(),
            Ok(_) => format!("`{key}`: {shown:?} must begin with http:// or https://"),
            Err(_) if text.is_empty() => format!("`{key}` is missing or empty"),
            Err(cause) => format!("`{key}`: {shown:?} is not a URL: {cause}"),
        };
        self.refuse(key, problem);
        text.to_owned()
    }

    /// Reads the value of `name` as a list of strings.
    pub(crate) fn texts(&self, name: &str) -> Option<Vec<String>> {
        self.list(name)
            .map(|items| texts(name, items, self.problems))
    }

    /// The entries of a mapping whose keys the user chooses.
    pub(crate) fn map(&self, name: &str) -> &'a [Entry] {
        self.node(name).map_or(&[], |node| self.mapping(name, node))
    }

    fn mapping(&self, name: &str, node: &'a Node) -> &'a [Entry] {
        match &node.value {
            Value::Null => &[],
            Value::Map(entries) => entries,
            _ => {
                let found = describe_misplaced(name, node);
                self.refuse_at(node.at, format!("`{name}` must be a mapping, not {found}"));
                &[]
            }
        }
    }

    /// Reads a mapping of names to strings, with the position of each name.
    pub(crate) fn text_map(&self, name: &str) -> Vec<(&'a str, &'a str, At)> {
        let entries = self
            .map(name)
            .iter()
            .filter_map(|entry| match &entry.node.value {
                Value::Text(text) => Some((entry.key.as_str(), text.as_str(), entry.key_at)),
                Value::Null => Some((entry.key.as_str(), "", entry.key_at)),
                _ => {
                    let found = entry.node.describe();
                    let message = format!("`{name}`: {:?} must be a text, not {found}", entry.key);
                    self.refuse_at(entry.node.at, message);
                    None
                }
            });
        entries.collect()
    }

    /// Reads the mapping under `name` as a label set, applying `change` to each value.
    pub(crate) fn labels(&self, name: &str, change: impl Fn(&str) -> String) -> Labels {
        let mut pairs = Vec::new();
        for (label, value, at) in self.text_map(name) {
            if label.is_empty() {
                self.refuse_at(at, format!("`{name}`: \"\" is not a valid label name"));
            }
            pairs.push((label, change(value)));
        }
        Labels::from_pairs(pairs)
    }
}

/// Returns the strings in `items`, and reports any other item as a problem with `name`.
pub(crate) fn texts(name: &str, items: &[Node], problems: &Problems) -> Vec<String> {
    let texts = items.iter().filter_map(|item| match &item.value {
        Value::Text(text) => Some(text.clone()),
        _ => {
            problems.add(
                item.at,
                format!("`{name}` must contain strings, not {}", item.describe()),
            );
            None
        }
    });
    texts.collect()
}

/// Returns the value in `choices` whose name is `text`.
pub(crate) fn pick<T: Copy>(text: &str, choices: &[(T, &str)]) -> Option<T> {
    choices
        .iter()
        .find(|(_, name)| *name == text)
        .map(|(choice, _)| *choice)
}

/// Formats `names` as "one of a, b, c".
pub(crate) fn one_of<'n>(names: impl IntoIterator<Item = &'n str>) -> String {
    format!("one of {}", Vec::from_iter(names).join(", "))
}

/// The message for a Prometheus feature that this version does not support.
pub(crate) fn not_supported(what: &str) -> String {
    format!("{what} is known to Prometheus but not supported by this version of ringscrape")
}
