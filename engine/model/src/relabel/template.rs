//! Compiles and expands a replacement such as `${1}_$name`, as Go's `Regexp.Expand` does.
//!
//! Source: Go package `regexp`, documentation of `Expand`. `$name` takes the longest run of
//! letters, digits and underscores, so `$1x` means `${1x}`. An unknown group expands to nothing.
//! `$$` is a literal `$`, and so is a `$` that starts no reference.

use super::limit::{LimitExceeded, RemainingBudget};
use regex_automata::meta::Regex;

/// A compiled replacement.
#[derive(Debug, Clone)]
pub(super) struct Template {
    parts: Vec<Part>,
}

#[derive(Debug, Clone, PartialEq)]
enum Part {
    Text(String),
    Group(usize),
}

impl Template {
    /// Compiles `source`. `group_names[k]` is the name of capture group k, if it has one.
    pub(super) fn new(source: &str, group_names: &[Option<String>]) -> Self {
        let mut parts = Vec::new();
        let mut text = String::new();
        let mut rest = source;
        while let Some((before, after)) = rest.split_once('$') {
            text.push_str(before);
            rest = after;
            if let Some(after) = rest.strip_prefix('$') {
                text.push('$');
                rest = after;
                continue;
            }
            let Some((name, after)) = reference(rest) else {
                text.push('$');
                continue;
            };
            rest = after;
            if let Some(group) = resolve(name, group_names) {
                if !text.is_empty() {
                    parts.push(Part::Text(std::mem::take(&mut text)));
                }
                parts.push(Part::Group(group));
            }
        }
        text.push_str(rest);
        if !text.is_empty() {
            parts.push(Part::Text(text));
        }
        Self { parts }
    }

    /// Whether it refers to no group.
    pub(super) fn is_constant(&self) -> bool {
        self.parts.iter().all(|part| matches!(part, Part::Text(_)))
    }

    /// Expands the template. `group` returns the text of a capture group, or `""` if the group did
    /// not take part in the match.
    pub(super) fn expand<'a>(
        &'a self,
        group: impl Fn(usize) -> &'a str + Copy,
        allowance: &mut RemainingBudget,
    ) -> Result<String, LimitExceeded> {
        allowance.join(self.parts.iter().map(move |part| match part {
            Part::Text(text) => text,
            Part::Group(index) => group(*index),
        }))
    }
}

/// Parses the group name after a `$`. Returns the name and the remaining text.
fn reference(text: &str) -> Option<(&str, &str)> {
    let (text, brace) = match text.strip_prefix('{') {
        Some(text) => (text, true),
        None => (text, false),
    };
    let end = text
        .find(|next| !is_name_character(next))
        .unwrap_or(text.len());
    let (name, rest) = text.split_at(end);
    if name.is_empty() {
        return None;
    }
    let rest = if brace { rest.strip_prefix('}')? } else { rest };
    Some((name, rest))
}

/// Resolves `name` to a group index. A number without leading zeros is the index itself.
fn resolve(name: &str, group_names: &[Option<String>]) -> Option<usize> {
    let is_number = name.bytes().all(|b| b.is_ascii_digit());
    if is_number && (name.len() == 1 || !name.starts_with('0')) {
        return name.parse().ok().filter(|index| *index < group_names.len());
    }
    group_names
        .iter()
        .position(|have| have.as_deref() == Some(name))
}

/// Whether the character may occur in a group name: `_`, or a letter or digit as defined by Go's
/// `unicode.IsLetter` and `unicode.IsDigit` (categories L and Nd).
fn is_name_character(next: char) -> bool {
    if next.is_ascii() {
        return next.is_ascii_alphanumeric() || next == '_';
    }
    static NAME: std::sync::LazyLock<Regex> = std::sync::LazyLock::new(|| {
        Regex::new(r"^[\pL\p{Nd}]$").expect("BUG: a constant regex is invalid")
    });
    NAME.is_match(&*next.encode_utf8(&mut [0; 4]))
}
