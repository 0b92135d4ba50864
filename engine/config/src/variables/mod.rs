//! Replaces `${VAR}`, `${VAR:-default}` and `${VAR:?}` in a file's values (`--config.expand-env`),
//! and reports the references that are not replaced.
//!
//! The file is parsed first, so a variable's value is always one text and never YAML. The forms are
//! those of Grafana Agent's documentation of static mode, "Variable substitution".

mod endpoints;

use super::error::Problem;
use super::section::Problems;
use super::yaml::{self, At, Node, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// The most bytes that all references of one file may stand for.
const INSERTED_BYTES_MAX: usize = 16 << 20;
/// The longest reference, with its default. It also bounds how deeply defaults can nest.
const REFERENCE_BYTES_MAX: usize = 2 << 10;
/// The most notes about one file.
const NOTES_MAX: usize = 20;
/// Values of at least this length are redacted anywhere in a message. Shorter ones also occur by
/// chance, so they are redacted only in messages about them.
const REDACTED_BYTES_MIN: usize = 8;
/// Private-use characters that stand for the braces of a reference while a file is parsed.
const BRACE_PLACEHOLDERS: [char; 2] = ['\u{f8f0}', '\u{f8f1}'];

/// The end of the note about a variable that is not set.
pub(crate) const UNSET_NOTE: &str = "is empty, as it is not set";

pub(crate) type Lookup<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Reads an environment variable. Shells and systemd do not export `HOSTNAME`, so the kernel's host
/// name is its fallback.
pub fn of_process(name: &str) -> Option<String> {
    let of_kernel = || std::fs::read_to_string("/proc/sys/kernel/hostname").ok();
    match std::env::var(name) {
        Ok(value) => Some(value),
        Err(_) if name == "HOSTNAME" => Some(of_kernel()?.trim().to_owned()),
        Err(_) => None,
    }
}

/// A parsed `${...}` reference.
struct Reference<'a> {
    /// The variable's name; empty for a capture group of a relabelling rule, such as `${1}`.
    name: &'a str,
    /// What follows the name, such as `:-default`.
    rest: &'a str,
    /// The length with `${` and `}`.
    bytes: usize,
}

impl<'a> Reference<'a> {
    /// The reference with which `text` begins.
    fn at(text: &'a str) -> Option<Self> {
        let inner = text.strip_prefix("${")?;
        let mut depth = 1;
        let line = inner.bytes().take(REFERENCE_BYTES_MAX);
        let end = line.take_while(|byte| *byte != b'\n').position(|byte| {
            depth += i32::from(byte == b'{') - i32::from(byte == b'}');
            depth == 0
        })?;
        let inner = &inner[..end];
        let is_name = |c: char| c.is_ascii_alphanumeric() || c == '_';
        let name_bytes = match inner.starts_with(|c: char| c.is_ascii_digit()) {
            true => 0,
            false => inner.find(|c| !is_name(c)).unwrap_or(end),
        };
        let (name, rest) = inner.split_at(name_bytes);
        let bytes = end + "${}".len();
        Some(Self { name, rest, bytes })
    }

    /// Whether it names a variable, and not a group of the rule's `regex`.
    fn is_variable(&self, regex: &str) -> bool {
        !self.name.is_empty() && !regex.contains(&format!("<{}>", self.name))
    }
}

/// Parses YAML in which a reference may stand unquoted inside `[]` or `{}`.
///
/// # Errors
/// As [`yaml::parse`].
pub fn parse_with_references(text: &str) -> Result<Node, (At, String)> {
    yaml::parse(text).or_else(|problem| {
        if !text.contains("${") || text.contains(BRACE_PLACEHOLDERS) {
            return Err(problem);
        }
        let mut masked = String::new();
        let mut rest = text;
        while let Some(start) = rest.find("${") {
            let bytes = Reference::at(&rest[start..]).map_or(0, |found| found.bytes);
            let (before, after) = rest.split_at(start + bytes.max(1));
            masked.push_str(&before[..start]);
            masked.extend(before[start..].chars().map(|c| match c {
                '{' => BRACE_PLACEHOLDERS[0],
                '}' => BRACE_PLACEHOLDERS[1],
                other => other,
            }));
            rest = after;
        }
        let mut root = yaml::parse(&(masked + rest))?;
        unmask(&mut root);
        Ok(root)
    })
}

fn unmask(node: &mut Node) {
    let unmasked = |text: &str| {
        text.replace(BRACE_PLACEHOLDERS[0], "{")
            .replace(BRACE_PLACEHOLDERS[1], "}")
    };
    match &mut node.value {
        Value::Null => {}
        Value::Text(text) => *text = unmasked(text),
        Value::List(items) => items.iter_mut().for_each(unmask),
        Value::Map(entries) => {
            for entry in entries {
                entry.key = unmasked(&entry.key);
                unmask(&mut entry.node);
            }
        }
    }
}

/// Where a text stands in its file.
#[derive(Clone, Copy, Default)]
struct Context<'a> {
    key: &'a str,
    /// The `regex` of the same rule.
    regex: &'a str,
    is_external_label: bool,
}

/// Calls `visit` for each text below `node` that may hold a reference.
fn walk(node: &mut Node, context: Context<'_>, visit: &mut dyn FnMut(&mut Node, Context<'_>)) {
    let regex = match node.child("regex").map(|regex| &regex.value) {
        Some(Value::Text(regex)) => regex.clone(),
        Some(Value::List(items)) => items.iter().filter_map(endpoints::text).collect(),
        _ => String::new(),
    };
    match &mut node.value {
        Value::Text(text) if text.contains(['$', '%']) => visit(node, context),
        Value::Null | Value::Text(_) => {}
        Value::List(items) => items.iter_mut().for_each(|item| walk(item, context, visit)),
        Value::Map(entries) => {
            for entry in entries {
                let inner = Context {
                    key: &entry.key,
                    regex: &regex,
                    is_external_label: context.key == "external_labels",
                };
                walk(&mut entry.node, inner, visit);
            }
        }
    }
}

/// The references in a text that begin with `sign` and `{`, each with its name.
fn referenced_names<'a>(text: &'a str, sign: &'a str, context: Context<'a>) -> Vec<&'a str> {
    let found = text.match_indices(sign).filter_map(|(start, _)| {
        if sign == "${" {
            let reference = Reference::at(&text[start..])?;
            let is_escaped = text[..start].ends_with('$');
            return (!is_escaped && reference.is_variable(context.regex)).then_some(reference.name);
        }
        let inner = &text[start + sign.len()..];
        let end = inner.find(|c: char| !c.is_ascii_alphanumeric() && !"_-.".contains(c))?;
        let is_name = inner.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_');
        (is_name && inner[end..].starts_with('}')).then(|| &inner[..end])
    });
    // What looks like a reference inside a password may be a part of that password.
    let secret_words = ["password", "secret", "token", "credentials", "key"];
    let key = context.key.to_ascii_lowercase();
    let is_secret = secret_words.iter().any(|word| key.contains(word));
    let is_shown = |name: &&str| !is_secret || name.len() + "${}".len() == text.len();
    found.take(NOTES_MAX).filter(is_shown).collect()
}

/// Whether a value below `root` refers to a variable.
pub fn has_references(root: &Node) -> bool {
    let mut found = false;
    walk(&mut root.clone(), Context::default(), &mut |node, at| {
        if let Value::Text(text) = &node.value {
            found |= !referenced_names(text, "${", Context { key: "", ..at }).is_empty();
        }
    });
    found
}

/// The references of one file.
#[derive(Default)]
pub(crate) struct Variables {
    /// The names of the variables that were replaced, by the position of the value.
    replaced: BTreeMap<At, BTreeSet<String>>,
    /// The values of those that are set.
    values: BTreeMap<String, String>,
    /// The positions of values with a reference that was not replaced.
    unreplaced: BTreeSet<At>,
    /// Each `url` as it was before its references were replaced.
    written_urls: BTreeMap<At, String>,
    inserted_bytes: usize,
    notes: Vec<(String, At)>,
}

/// How references are replaced.
#[derive(Clone, Copy)]
pub(crate) struct Expansion<'a> {
    pub(crate) lookup: Lookup<'a>,
    /// Whether `$$` is always `$`, as in Grafana Agent. Otherwise only `$${` is special.
    pub(crate) halves_dollars: bool,
}

impl Variables {
    /// Replaces the references below `root`. Without an `expansion`, they are only reported in
    /// notes.
    pub(crate) fn read(
        root: &mut Node,
        expansion: Option<Expansion<'_>>,
        problems: &Problems,
    ) -> Self {
        let mut variables = Self::default();
        walk(root, Context::default(), &mut |node, context| {
            let Value::Text(text) = &node.value else {
                return;
            };
            for name in referenced_names(text, "%{", context) {
                let note = format!(
                    "`%{{{name}}}` is vmagent's way to name a variable, and is not replaced: run \
                     `ringscrape convert vmagent`, or write `${{{name}}}` and give \
                     --config.expand-env"
                );
                variables.note(node.at, note);
            }
            if let Some(expansion) = expansion {
                if context.key == "url" {
                    variables.written_urls.insert(node.at, text.clone());
                }
                node.value = match variables.expand(text, node.at, context, expansion, problems) {
                    empty if empty.is_empty() => Value::Null,
                    text => Value::Text(text),
                };
            } else if !context.is_external_label {
                for name in referenced_names(text, "${", context) {
                    let note = format!("`${{{name}}}` is not replaced without --config.expand-env");
                    variables.note(node.at, note);
                    variables.unreplaced.insert(node.at);
                }
            }
        });
        if !variables.written_urls.is_empty() {
            variables.name_endpoints(root);
        }
        variables
    }

    fn note(&mut self, at: At, note: String) {
        if self.notes.len() < NOTES_MAX && self.notes.iter().all(|(have, _)| *have != note) {
            self.notes.push((note, at));
        }
    }

    fn expand(
        &mut self,
        mut text: &str,
        at: At,
        context: Context<'_>,
        expansion: Expansion<'_>,
        problems: &Problems,
    ) -> String {
        let mut out = String::new();
        while let Some(start) = text.find('$') {
            out.push_str(&text[..start]);
            text = &text[start..];
            if let Some(after) = text.strip_prefix("$$") {
                // External labels are expanded once more, which halves `$$`.
                let halves = expansion.halves_dollars || after.starts_with('{');
                let is_halved = halves && !context.is_external_label;
                out.push_str(if is_halved { "$" } else { "$$" });
                text = after;
                continue;
            }
            let reference =
                Reference::at(text).filter(|reference| reference.is_variable(context.regex));
            let Some(Reference { name, rest, bytes }) = reference else {
                out.push('$');
                text = &text[1..];
                continue;
            };
            text = &text[bytes..];
            if self.inserted_bytes > INSERTED_BYTES_MAX {
                continue;
            }
            let value = (expansion.lookup)(name);
            let form = rest.strip_prefix(':').unwrap_or(rest);
            let default = form.strip_prefix(['-', '=']);
            let required = form.strip_prefix('?');
            if default.or(required).is_none() && !rest.is_empty() {
                let key = context.key;
                let message = format!(
                    "`{key}`: a variable is written `${{VAR}}` or `${{VAR:-default}}` or \
                     `${{VAR:?message}}`; write `$${{` for a `${{` that is to stay"
                );
                problems.add(at, message);
                continue;
            }
            let is_missing = value
                .as_ref()
                .is_none_or(|value| value.is_empty() && rest.starts_with(':'));
            if let Some(advice) = required.filter(|_| is_missing) {
                let state = value.map_or("is not set", |_| "is empty");
                let advice = if advice.is_empty() { "set it" } else { advice };
                let key = context.key;
                problems.add(
                    at,
                    format!("`{key}`: the variable {name} {state}: {advice}"),
                );
                continue;
            }
            if let Some(default) = default.filter(|_| is_missing) {
                out += &self.expand(default, at, context, expansion, problems);
                continue;
            }
            match &value {
                None => self.note(at, format!("`${{{name}}}` {UNSET_NOTE}")),
                Some(value) if context.is_external_label => out += &value.replace('$', "$$"),
                Some(value) => out += value,
            }
            self.inserted_bytes += value.as_ref().map_or(0, String::len);
            if self.inserted_bytes > INSERTED_BYTES_MAX {
                let most = INSERTED_BYTES_MAX;
                problems.add(at, format!("variables expand to more than {most} bytes"));
            }
            self.replaced.entry(at).or_default().insert(name.to_owned());
            self.values
                .extend(value.map(|value| (name.to_owned(), value)));
        }
        out + text
    }

    /// Whether the value at `at` came from a variable.
    pub(crate) fn is_replaced(&self, at: At) -> bool {
        self.replaced.contains_key(&at)
    }

    /// Adds to `problems` the names of the variables that caused them, and redacts those variables'
    /// values, because the API shows the messages after a failed reload.
    pub(crate) fn explain(&self, mut problems: Vec<Problem>) -> Vec<Problem> {
        let mut distinct = Vec::new();
        for (name, value) in self
            .values
            .iter()
            .filter(|value| value.1.len() >= REDACTED_BYTES_MIN)
        {
            let quoted = format!("{value:?}");
            distinct.push((quoted[1..quoted.len() - 1].to_owned(), name));
            distinct.push((value.clone(), name));
        }
        distinct.sort_by_key(|(value, _)| std::cmp::Reverse(value.len()));
        for Problem { at, message } in &mut problems {
            for (value, name) in &distinct {
                *message = message.replace(value, &format!("${{{name}}}"));
            }
            if self.unreplaced.contains(at) && !message.contains("--config.expand-env") {
                message.push_str("; variables are replaced only with --config.expand-env");
            }
            for name in self.replaced.get(at).into_iter().flatten() {
                *message = match self.values.get(name) {
                    Some(value) => {
                        message.replace(&format!("{value:?}"), &format!("\"${{{name}}}\""))
                    }
                    None => format!("{message}; `${{{name}}}` is not set"),
                };
            }
        }
        problems
    }

    /// What the user should know about the references of the file at `path`.
    pub(crate) fn notes(&self, path: &Path) -> impl Iterator<Item = String> {
        let path = path.display();
        let notes = self.notes.iter();
        notes.map(move |(note, At { line, column })| format!("{note} ({path}:{line}:{column})"))
    }
}

#[cfg(test)]
mod tests;
