//! Helpers for building the YAML tree of a configuration file.

use ringscrape_config::yaml::{At, Entry, Node, Value};

/// A YAML mapping that keeps the order of its keys.
#[derive(Clone, Default)]
pub(super) struct Mapping(Vec<Entry>);

fn node(value: Value) -> Node {
    Node {
        at: At::default(),
        value,
    }
}

pub(super) fn text(text: &str) -> Node {
    node(Value::Text(text.to_owned()))
}

pub(super) fn list(items: Vec<Node>) -> Node {
    node(Value::List(items))
}

pub(super) fn as_text(node: &Node) -> Option<&str> {
    match &node.value {
        Value::Text(text) => Some(text),
        _ => None,
    }
}

/// Whether a node is this truth value, in any of its spellings.
pub(super) fn is_boolean(node: Option<&Node>, value: bool) -> bool {
    let text = node.and_then(as_text).unwrap_or_default();
    let words = [["false", "no", "off"], ["true", "yes", "on"]][usize::from(value)];
    words.contains(&&*text.to_lowercase())
}

/// The items of a list. Any other value counts as a list of one, so that it is not lost.
pub(super) fn items(node: Node) -> Vec<Node> {
    match node.value {
        Value::List(items) => items,
        Value::Null => Vec::new(),
        _ => vec![node],
    }
}

impl Mapping {
    /// Copies a node as a mapping. Returns `None` if it is a scalar or a list.
    pub(super) fn of(node: &Node) -> Option<Self> {
        match &node.value {
            Value::Map(entries) => Some(Self(entries.clone())),
            Value::Null => Some(Self::default()),
            _ => None,
        }
    }

    pub(super) fn into_node(self) -> Node {
        node(Value::Map(self.0))
    }

    pub(super) fn entries(&self) -> &[Entry] {
        &self.0
    }

    pub(super) fn get(&self, key: &str) -> Option<&Node> {
        Some(&self.0.iter().find(|entry| entry.key == key)?.node)
    }

    pub(super) fn text(&self, key: &str) -> Option<&str> {
        as_text(self.get(key)?)
    }

    pub(super) fn list(&self, key: &str) -> Vec<Node> {
        self.get(key).cloned().map(items).unwrap_or_default()
    }

    pub(super) fn texts(&self, key: &str) -> Vec<String> {
        Vec::from_iter(self.list(key).iter().filter_map(as_text).map(String::from))
    }

    pub(super) fn take(&mut self, key: &str) -> Option<Node> {
        let index = self.0.iter().position(|entry| entry.key == key)?;
        Some(self.0.remove(index).node)
    }

    /// The mapping under `key`, which is empty if there is none.
    pub(super) fn mapping(&self, key: &str) -> Self {
        self.get(key).and_then(Self::of).unwrap_or_default()
    }

    /// Like `mapping`, but also removes the key. A value that is not a mapping is left in place.
    pub(super) fn take_mapping(&mut self, key: &str) -> Self {
        let inner = self.get(key).and_then(Self::of);
        inner.inspect(|_| drop(self.take(key))).unwrap_or_default()
    }

    pub(super) fn take_text(&mut self, key: &str) -> Option<String> {
        let text = self.text(key).map(str::to_owned);
        text.inspect(|_| drop(self.take(key)))
    }

    /// Replaces the mapping under `key` with its entries.
    pub(super) fn flatten(&mut self, key: &str) {
        for entry in self.take_mapping(key).0 {
            self.set(&entry.key, entry.node);
        }
    }

    pub(super) fn take_list(&mut self, key: &str) -> Vec<Node> {
        self.take(key).map(items).unwrap_or_default()
    }

    pub(super) fn set(&mut self, key: &str, node: Node) {
        match self.0.iter_mut().find(|entry| entry.key == key) {
            Some(entry) => entry.node = node,
            None => self.0.push(Entry {
                key: key.to_owned(),
                key_at: At::default(),
                node,
            }),
        }
    }

    pub(super) fn with(mut self, key: &str, node: Node) -> Self {
        self.set(key, node);
        self
    }

    /// Sets a key of nested mappings, which are created as needed.
    pub(super) fn set_path(&mut self, path: &[&str], node: Node) {
        match path {
            [] => {}
            [key] => self.set(key, node),
            [key, rest @ ..] => {
                let mut inner = self.get(key).and_then(Self::of).unwrap_or_default();
                inner.set_path(rest, node);
                self.set(key, inner.into_node());
            }
        }
    }

    pub(super) fn set_default(&mut self, key: &str, value: &str) {
        if self.get(key).is_none() {
            self.set(key, text(value));
        }
    }

    /// Appends `more` to the list under `key`. If `more` is empty, a missing key is not created.
    pub(super) fn append(&mut self, key: &str, more: Vec<Node>) {
        let mut all = self.take_list(key);
        all.extend(more);
        if !all.is_empty() {
            self.set(key, list(all));
        }
    }

    /// Changes each mapping in the list under `key`.
    pub(super) fn change_each(&mut self, key: &str, change: impl Fn(&mut Self)) {
        let changed = |node: Node| match Self::of(&node) {
            Some(mut item) => {
                change(&mut item);
                item.into_node()
            }
            None => node,
        };
        let items = Vec::from_iter(self.list(key).into_iter().map(changed));
        if !items.is_empty() {
            self.set(key, list(items));
        }
    }

    /// Renames `key` to `unconverted_KEY`, so that the configuration parser rejects the file.
    /// Dropping the key instead would select its default, which might send samples without their
    /// tenant, or apply half a relabelling rule.
    pub(super) fn mark_unconverted(&mut self, key: &str, placeholder: Node) {
        self.take(key);
        self.set(&format!("unconverted_{key}"), placeholder);
    }
}

/// The beginning of a relabelling rule for series whose `label` matches `regex`.
pub(super) fn rule_matching(label: &str, regex: &str) -> Mapping {
    Mapping::default()
        .with("source_labels", list(vec![text(label)]))
        .with("regex", text(regex))
}

/// Completes a relabelling rule so that it sets `label` to the literal `value`.
pub(super) fn set_label(rule: Mapping, label: &str, value: &str) -> Node {
    rule.with("target_label", text(label))
        .with("replacement", without_expansion(value))
        .into_node()
}

/// Escapes `$` in a value for `replacement` or `external_labels`, where it would be expanded.
pub(super) fn without_expansion(value: &str) -> Node {
    text(&value.replace('$', "$$"))
}

/// Makes a path absolute. A relative path would be resolved against the new file's directory
/// instead of the working directory.
pub(super) fn absolute(path: Node) -> Node {
    let anchored = as_text(&path).and_then(|path| std::path::absolute(path).ok());
    anchored.map_or(path, |path| text(&path.to_string_lossy()))
}
