//! Reads a list of relabelling rules by itself, for trying rules without applying them.

use super::error::Problem;
use super::relabel;
use super::section::{Fields, Problems, Section, key, parse_yaml};
use super::yaml::{Entry, Node, Value};
use ringscrape_model::names::Validation;
use ringscrape_model::relabel::{Rules, with_regex_bytes_max, with_regex_total_max};

const RULES_MAX: usize = 500;
/// The limits for each compiled regular expression, and for all.
const REGEX_BYTES_MAX: usize = 2 << 20;
const REGEX_TOTAL_BYTES_MAX: usize = 16 << 20;

const LIST: Section = Section::new("rules", &[key("rules", "list of rules", "none")]);

/// Reads a YAML list of rules. An empty text has none.
///
/// # Errors
/// All problems found, sorted by position.
pub fn read_rules(text: &str, validation: Validation) -> Result<Rules, Vec<Problem>> {
    let node = parse_yaml(text)?;
    let at = node.at;
    if matches!(&node.value, Value::List(items) if items.len() > RULES_MAX) {
        let message = format!("at most {RULES_MAX} rules can be tried");
        return Err(vec![Problem { at, message }]);
    }
    let entry = Entry {
        key: "rules".to_owned(),
        key_at: at,
        node,
    };
    let value = Value::Map(vec![entry]);
    let root = Node { at, value };
    let problems = Problems::default();
    let read = || relabel::rules(&Fields::new(&root, &LIST, &problems), "rules", validation);
    let rules = with_regex_total_max(REGEX_TOTAL_BYTES_MAX, || {
        with_regex_bytes_max(REGEX_BYTES_MAX, read)
    });
    problems.finish().map(|()| rules)
}

#[cfg(test)]
mod tests;
