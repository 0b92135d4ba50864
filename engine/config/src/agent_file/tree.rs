//! Edits a YAML tree. A new node has the position of the node that it was made for.

use crate::yaml::{At, Entry, Node, Value};

pub(super) fn text(at: At, text: &str) -> Node {
    let value = Value::Text(text.to_owned());
    Node { at, value }
}

pub(super) fn list(at: At, items: Vec<Node>) -> Node {
    let value = Value::List(items);
    Node { at, value }
}

pub(super) fn mapping<const N: usize>(at: At, pairs: [(&str, &str); N]) -> Node {
    let value = Value::Map(Vec::new());
    let mut node = Node { at, value };
    for (key, value) in pairs {
        set(&mut node, key, text(at, value));
    }
    node
}

/// A relabelling rule that reads the labels in `sources`.
pub(super) fn rule<const N: usize>(at: At, sources: &[&str], pairs: [(&str, &str); N]) -> Node {
    let mut rule = mapping(at, []);
    let sources = sources.iter().map(|name| text(at, name));
    set(&mut rule, "source_labels", list(at, sources.collect()));
    for (key, value) in pairs {
        set(&mut rule, key, text(at, value));
    }
    rule
}

pub(super) fn text_of<'a>(node: &'a Node, key: &str) -> Option<&'a str> {
    match &node.child(key)?.value {
        Value::Text(text) => Some(text),
        _ => None,
    }
}

pub(super) fn take(node: &mut Node, key: &str) -> Option<Node> {
    let Value::Map(entries) = &mut node.value else {
        return None;
    };
    let index = entries.iter().position(|entry| entry.key == key)?;
    Some(entries.remove(index).node)
}

/// Sets `key` in a mapping. Does nothing if `node` is not a mapping, which its parser reports
/// later.
pub(super) fn set(node: &mut Node, key: &str, value: Node) {
    let Value::Map(entries) = &mut node.value else {
        return;
    };
    match entries.iter_mut().find(|entry| entry.key == key) {
        Some(entry) => entry.node = value,
        None => entries.push(Entry {
            key: key.to_owned(),
            key_at: value.at,
            node: value,
        }),
    }
}

pub(super) fn set_default(node: &mut Node, key: &str, value: &str) {
    if node.child(key).is_none() {
        set(node, key, text(node.at, value));
    }
}

/// Adds rules `before` and `after` those under `key`.
pub(super) fn surround(node: &mut Node, key: &str, before: Vec<Node>, after: Vec<Node>) {
    let own = match node.child(key).map(|rules| &rules.value) {
        None | Some(Value::Null) => Vec::new(),
        Some(Value::List(rules)) => rules.clone(),
        Some(_) => return,
    };
    let rules = [before, own, after].concat();
    if !rules.is_empty() {
        set(node, key, list(node.at, rules));
    }
}

/// Whether two nodes are equal but for their positions and the order of keys.
pub(super) fn are_same(left: &Node, right: &Node) -> bool {
    match (&left.value, &right.value) {
        (Value::Null, Value::Null) => true,
        (Value::Text(left), Value::Text(right)) => left == right,
        (Value::List(left), Value::List(right)) => {
            left.len() == right.len() && left.iter().zip(right).all(|(a, b)| are_same(a, b))
        }
        (Value::Map(entries), Value::Map(others)) => {
            let is_there = |entry: &Entry| {
                let found = right.child(&entry.key);
                found.is_some_and(|found| are_same(&entry.node, found))
            };
            entries.len() == others.len() && entries.iter().all(is_there)
        }
        _ => false,
    }
}

/// A regular expression that matches `text`. A `${VAR}` is kept, to be replaced later.
pub(super) fn literal_regex(text: &str) -> String {
    let mut regex = String::new();
    let mut is_in_reference = false;
    for (index, c) in text.char_indices() {
        is_in_reference |= text[index..].starts_with("${");
        if !is_in_reference && r"\.+*?()|[]{}^$".contains(c) {
            regex.push('\\');
        }
        regex.push(c);
        is_in_reference &= c != '}';
    }
    regex
}
