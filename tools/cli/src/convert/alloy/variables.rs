//! Keeps values that are only known at run time as references to environment variables.
//!
//! Until the file is written, each variable is represented by a *placeholder*: one private-use
//! character. Texts can thus be joined and escaped without harming the references, and no
//! variable's value is ever written.

use crate::convert::EXPAND_ENV;
use crate::convert::report::Report;
use ringscrape_config::yaml::{Node, Value};
use std::collections::BTreeSet;

/// The code point of the first placeholder, and the maximum number of placeholders.
const FIRST_PLACEHOLDER: u32 = 0xf_0000;
const COUNT_MAX: usize = 10_000;
/// The longest reference that `--config.expand-env` reads.
const REFERENCE_BYTES_MAX: usize = 2 << 10;

#[derive(Clone, Default, PartialEq)]
pub(super) struct Variable {
    pub(super) name: String,
    /// Used if the variable is empty. It may hold placeholders.
    pub(super) default: String,
    /// Where Alloy gets the value, if not from the environment.
    pub(super) origin: Option<String>,
    /// The file whose whole content is the value.
    pub(super) file: Option<String>,
}

#[derive(Default)]
pub(super) struct Variables(Vec<Variable>);

pub(super) fn has_placeholder(text: &str) -> bool {
    text.contains(|c| index(c).is_some())
}

fn index(placeholder: char) -> Option<usize> {
    let index = u32::from(placeholder).checked_sub(FIRST_PLACEHOLDER)? as usize;
    (index < COUNT_MAX).then_some(index)
}

impl Variables {
    /// The placeholder of the environment variable `name`.
    pub(super) fn add_environment(&mut self, name: &str) -> Result<String, String> {
        let is_name = name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        if !is_name || !name.starts_with(|c: char| !c.is_ascii_digit()) {
            return Err("a variable's name may have only letters, digits and `_`".to_owned());
        }
        self.add(Variable {
            name: name.to_owned(),
            ..Variable::default()
        })
    }

    /// The placeholder of a new variable for a value that Alloy gets from `origin`. Its name is
    /// made of `words`.
    pub(super) fn add_external(
        &mut self,
        words: &str,
        origin: String,
        file: Option<String>,
    ) -> Result<String, String> {
        let words = words.split(|c: char| !c.is_ascii_alphanumeric());
        let mut stem = Vec::from_iter(words.filter(|word| !word.is_empty())).join("_");
        if !stem.starts_with(|c: char| c.is_ascii_alphabetic()) {
            stem.insert(0, '_');
        }
        let stem = stem.to_ascii_uppercase();
        let origin = Some(origin);
        let others = self.0.iter().filter(|other| other.origin != origin);
        let taken = BTreeSet::from_iter(others.map(|other| other.name.as_str()));
        let mut name = stem.clone();
        let mut number = 1;
        while taken.contains(name.as_str()) {
            number += 1;
            name = format!("{stem}_{number}");
        }
        self.add(Variable {
            name,
            default: String::new(),
            origin,
            file,
        })
    }

    /// The placeholder of `variable`.
    pub(super) fn add(&mut self, variable: Variable) -> Result<String, String> {
        let default = self.with_references(&variable.default, &mut BTreeSet::new());
        let depth = |depth: usize, c| match c {
            '{' => Some(depth + 1),
            '}' => depth.checked_sub(1),
            '\n' => None,
            _ => Some(depth),
        };
        let is_short = default.len() + variable.name.len() + "${:-}".len() <= REFERENCE_BYTES_MAX;
        if !is_short || default.chars().try_fold(0, depth) != Some(0) {
            return Err("this default cannot be written as ${VAR:-default}".to_owned());
        }
        let known = self.0.iter().position(|known| *known == variable);
        let index = known.unwrap_or(self.0.len());
        let placeholder =
            char::from_u32(FIRST_PLACEHOLDER + index as u32).filter(|_| index < COUNT_MAX);
        let placeholder = placeholder.ok_or("there are too many variables")?;
        if known.is_none() {
            self.0.push(variable);
        }
        Ok(placeholder.to_string())
    }

    /// The variable, if `text` consists of nothing but its placeholder.
    pub(super) fn as_single_variable(&self, text: &str) -> Option<&Variable> {
        self.0.get(index(text.parse().ok()?)?)
    }

    /// `text` with the values that its variables have now. Only for finding modules.
    pub(super) fn with_current_values(&self, text: &str) -> Option<String> {
        let parts = text
            .chars()
            .map(|c| match index(c).and_then(|at| self.0.get(at)) {
                None => Some(c.to_string()),
                Some(variable) if variable.origin.is_some() => None,
                Some(variable) => match std::env::var(&variable.name).unwrap_or_default() {
                    empty if empty.is_empty() => self.with_current_values(&variable.default),
                    value => Some(value),
                },
            });
        parts.collect()
    }

    /// `text` with references in place of its placeholders, whose indexes are added to `used`.
    pub(super) fn with_references(&self, text: &str, used: &mut BTreeSet<usize>) -> String {
        let mut with_references = String::new();
        for c in text.chars() {
            let Some((index, variable)) = index(c).and_then(|at| Some((at, self.0.get(at)?)))
            else {
                with_references.push(c);
                continue;
            };
            used.insert(index);
            with_references += &match self.with_references(&variable.default, used).as_str() {
                "" => format!("${{{}}}", variable.name),
                default => format!("${{{}:-{default}}}", variable.name),
            };
        }
        with_references
    }

    /// Writes the references into a finished configuration, and tells the user what to set.
    pub(super) fn write_into(&self, config: &mut Node, report: &mut Report) {
        let mut used = BTreeSet::new();
        each_text(config, &mut |text| {
            drop(self.with_references(text, &mut used))
        });
        if used.is_empty() {
            return;
        }
        each_text(config, &mut |text| {
            *text = self.with_references(&escaped(text), &mut used);
        });
        report.run_flag(EXPAND_ENV);
        let mut names = BTreeSet::new();
        for variable in used.into_iter().map(|index| &self.0[index]) {
            match &variable.origin {
                Some(origin) => report.note(
                    &format!("environment variable {}", variable.name),
                    &format!(
                        "set it to {}",
                        self.with_references(origin, &mut BTreeSet::new())
                    ),
                ),
                None => drop(names.insert(variable.name.as_str())),
            }
        }
        if names.remove("HOSTNAME") {
            let note = "it is the name of the host on which ringscrape runs, unless it is set";
            report.note("${HOSTNAME}", note);
        }
        if !names.is_empty() {
            let names = Vec::from_iter(names).join(", ");
            report.note("environment", &format!("the file refers to {names}"));
        }
    }
}

fn each_text(node: &mut Node, visit: &mut dyn FnMut(&mut String)) {
    match &mut node.value {
        Value::Null => {}
        Value::Text(text) => visit(text),
        Value::List(items) => items.iter_mut().for_each(|item| each_text(item, visit)),
        Value::Map(entries) => entries
            .iter_mut()
            .for_each(|entry| each_text(&mut entry.node, visit)),
    }
}

/// Keeps a `${name}` of the input from being taken for a variable.
fn escaped(text: &str) -> String {
    let mut escaped = String::new();
    for (at, c) in text.char_indices() {
        let name = text[at..].strip_prefix("${");
        let is_reference = name.is_some_and(|name| !name.starts_with(|c: char| c.is_ascii_digit()));
        if is_reference && !escaped.ends_with('$') {
            escaped.push('$');
        }
        escaped.push(c);
    }
    escaped
}
