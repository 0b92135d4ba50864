//! Restricts an endpoint's relabelling rules to the series of some scrape components.
//!
//! Each series carries the *routing label*, whose value, its *mark*, names its scrape component.

use crate::convert::tree::{Mapping, as_text, rule_matching, set_label, text};
use regex_automata::meta::Regex;
use ringscrape_config::yaml::Node;

/// The routing label, which names the scrape component of a series. It is never sent.
pub(crate) const ROUTE_LABEL: &str = "_scrape_component";
/// Set on the series that a `keep` rule matches.
const KEPT_LABEL: &str = "__tmp_kept";

fn any_of(marks: &[&str]) -> String {
    Vec::from_iter(marks.iter().map(|mark| regex_syntax::escape(mark))).join("|")
}

/// The rule that keeps only the series with one of `marks`.
pub(crate) fn keep_rule(marks: &[&str]) -> Node {
    let rule = rule_matching(ROUTE_LABEL, &any_of(marks));
    rule.with("action", text("keep")).into_node()
}

/// Rewrites `rule` so that it does not touch the routing label and, if `only` is given, applies
/// only to series with one of those marks.
pub(super) fn restrict_rule(rule: &Node, only: Option<&[&str]>) -> Result<Vec<Node>, String> {
    let mut rule = Mapping::of(rule).unwrap_or_default();
    let action = rule.text("action").unwrap_or("replace").to_lowercase();
    let regex = rule.text("regex").unwrap_or("(.*)").to_owned();
    let takes_label =
        || Regex::new(&format!("^(?:{regex})$")).is_ok_and(|r| r.is_match(ROUTE_LABEL));
    match action.as_str() {
        "labelkeep" => rule.set("regex", text(&format!("(?:{regex})|{ROUTE_LABEL}"))),
        "labeldrop" | "labelmap" if takes_label() => {
            return Err(format!("a `{action}` also matches the label {ROUTE_LABEL}"));
        }
        _ => {}
    }
    let quoted = |text: &str| serde_json::Value::from(text).to_string();
    let guard = match only {
        None => return Ok(vec![rule.into_node()]),
        Some([mark]) => format!("{ROUTE_LABEL}={}", quoted(mark)),
        Some(marks) => format!("{ROUTE_LABEL}=~{}", quoted(&any_of(marks))),
    };
    let when = |more: &str| Mapping::default().with("if", text(&format!("{{{guard}{more}}}")));
    let drop_when = |more: &str| when(more).with("action", text("drop")).into_node();
    let mut restrict_rule = when("");
    for entry in rule.entries() {
        restrict_rule.set(&entry.key, entry.node.clone());
    }
    if action != "keep" {
        return Ok(vec![restrict_rule.into_node()]);
    }
    // `keep` would also drop the series that `if` does not match.
    let sources = rule.list("source_labels");
    let is_plain = |entry: &ringscrape_config::yaml::Entry| {
        matches!(entry.key.as_str(), "action" | "regex" | "source_labels")
    };
    if let [source] = &sources[..]
        && as_text(source) == Some("__name__")
        && rule.entries().iter().all(is_plain)
        && regex.is_ascii()
    {
        return Ok(vec![drop_when(&format!(",__name__!~{}", quoted(&regex)))]);
    }
    restrict_rule.take("action");
    Ok(vec![
        set_label(restrict_rule, KEPT_LABEL, "true"),
        drop_when(&format!(",{KEPT_LABEL}=\"\"")),
        set_label(Mapping::default(), KEPT_LABEL, ""),
    ])
}
