//! Parses an endpoint's `downsampling_interval` and `aggregation`, with rules in vmagent's format.

use super::document::Document;
use super::error::ConfigError;
use super::global::Global;
use super::section::{Fields, Problems, Section, key, one_of, pick, texts};
use super::yaml::{At, Entry, Node, Value};
use super::{Features, relabel, text, variables};
use ringscrape_model::names::Validation;
use ringscrape_model::relabel::shaping::{AggregationRule, Output, Shaping};
use ringscrape_model::selector::Selector;
use serde_json::{Value as Json, json};
use std::path::Path;
use std::sync::Arc;
use xxhash_rust::xxh3::Xxh3;

/// The maximum number of aggregation rules per endpoint. Each rule looks at every scrape, and saves
/// a file per interval.
const RULES_MAX: usize = 500;
const QUANTILES_MAX: usize = 100;
const INTERVAL_MS_MAX: u64 = 7 * 24 * 3_600_000;
const NODE_LABEL: &str = "ringscrape_node";

pub(crate) const AGGREGATION: Section = Section::new(
    "aggregation",
    &[
        key("rules", "list of aggregation rules", "none").doc("Each rule sees all series."),
        key("rule_files", "list of paths", "none")
            .doc("Files with a list of more rules each, as vmagent reads them."),
        key("keep_input", "true or false", "false")
            .doc("Whether series that a rule matches are sent too."),
        key("drop_input", "true or false", "false")
            .doc("Whether series that no rule matches are left out."),
        key("node_label", "label name", "`ringscrape_node`").doc(
            "The label that holds the node's name in each result. Without a cluster, results \
             have it only if the key is set, with the value of `NODE_NAME` or the host's name.",
        ),
        key("dedup_interval", "duration", "none").doc("The default for the rules."),
        key("drop_input_labels", "list of label names", "none").doc("The default for the rules."),
        key("ignore_first_intervals", "count", "0").doc("The default for the rules."),
        key("ignore_old_samples", "true or false", "false").doc("The default for the rules."),
    ],
);

pub(crate) const RULE: Section = Section::new(
    "aggregation.rules[]",
    &[
        key("name", "text", "its number").doc("Names the rule in metrics and explanations."),
        key("match", "selector, or list of them", "all series")
            .doc("The inputs: series that match one of the selectors."),
        key("interval", "duration, 1s to 168h", "required").doc("Time between two results."),
        key("outputs", "list", "required")
            .doc("What is computed; see [the outputs](shaping.md#outputs)."),
        key("by", "list of label names", "none")
            .doc("The labels that results keep besides the name."),
        key("without", "list of label names", "none")
            .doc("The labels that results lose. With neither key, each series is a group."),
        key(
            "drop_input_labels",
            "list of label names",
            "as `aggregation`",
        )
        .doc("Removed from the inputs first."),
        key("input_relabel_configs", "list of rules", "none")
            .doc("Change or drop inputs before they are grouped."),
        key("output_relabel_configs", "list of rules", "none").doc("Change or drop results."),
        key("keep_metric_names", "true or false", "false")
            .doc("Whether results have the names of their inputs. Needs a single output."),
        key("dedup_interval", "duration", "as `aggregation`").doc(
            "Only the last sample of an input in each such period counts. Must divide `interval`.",
        ),
        key("staleness_interval", "duration", "see the effect").doc(
            "How long an input counts after its last scrape, unless it gets a staleness marker. By \
             default the longest of 5m, `interval` and two scrape intervals.",
        ),
        key("ignore_first_sample_interval", "duration", "none").doc(
            "For this long after the rule is added, `total` and `increase` do not count the first \
             value of any input. With `0s` and without a cluster, they count that of every input.",
        ),
        key("ignore_first_intervals", "count", "as `aggregation`")
            .doc("How many of a new rule's first results are not sent."),
        key("ignore_old_samples", "true or false", "as `aggregation`")
            .doc("Whether samples whose own timestamp lies before the interval are left out."),
        key("flush_on_shutdown", "true or false", "false").doc(
            "Whether the unfinished interval is sent at a stop, instead of being continued after \
             the next start. In a cluster it always is.",
        ),
        key("enable_windows", "true or false", "false")
            .doc("No effect: a scrape always falls into the interval of its timestamp."),
        key("no_align_flush_to_interval", "true or false", "false")
            .doc("No effect: results come at multiples of `interval`, on all nodes alike."),
    ],
);

/// Reads the keys of one endpoint.
pub(crate) fn read(endpoint: &Fields<'_>, global: &Global, folder: &Path) -> Shaping {
    let mut shaping = Shaping {
        downsampling_ms: endpoint.duration_ms("downsampling_interval").unwrap_or(0),
        ..Shaping::default()
    };
    if endpoint.node("aggregation").is_none() {
        return shaping;
    }
    if global.is_stored {
        let message = "`aggregation` is allowed only in the node's configuration file";
        endpoint.refuse("aggregation", message);
        return shaping;
    }
    let fields = endpoint.subsection("aggregation", &AGGREGATION);
    let keep_input = fields.flag("keep_input").unwrap_or(false);
    let mut reader = RuleReader {
        defaults: inherited(&fields, &AggregationRule::default()),
        validation: global.naming.validation,
        keep_input,
        rules: Vec::new(),
    };
    reader.add(fields.list("rules").unwrap_or_default(), fields.problems);
    for item in fields.items("rule_files") {
        for path in texts("rule_files", std::slice::from_ref(item), fields.problems) {
            match reader.add_file(&folder.join(path), global.expands_env) {
                Ok(notes) => fields.problems.notes.borrow_mut().extend(notes),
                Err(error) => error
                    .to_string()
                    .lines()
                    .for_each(|line| fields.refuse_at(item.at, line)),
            }
        }
    }
    let drop_input = fields.flag("drop_input").unwrap_or(false);
    let node_label = fields.non_empty("node_label").unwrap_or(NODE_LABEL);
    if node_label == "__name__" || !reader.validation.allows_label(node_label) {
        let message = format!("`node_label`: {node_label:?} cannot be the name of this label");
        fields.refuse("node_label", message);
    }
    // As in vmagent, an empty file of rules changes nothing, whatever `drop_input` says.
    if !reader.rules.is_empty() {
        shaping.rules = reader.rules;
        shaping.keep_input = keep_input;
        shaping.drop_input = drop_input;
        shaping.node_label = node_label.to_owned();
        shaping.is_node_label_set = fields.non_empty("node_label").is_some();
    }
    shaping
}

/// Collects the rules of one endpoint.
#[derive(Default)]
struct RuleReader {
    defaults: AggregationRule,
    validation: Validation,
    keep_input: bool,
    rules: Vec<Arc<AggregationRule>>,
}

impl RuleReader {
    /// Adds the rules in the file at `path`. Returns the notes about its variables.
    fn add_file(&mut self, path: &Path, expands_env: bool) -> Result<Vec<String>, ConfigError> {
        let text = text::read(path).map_err(|cause| {
            ConfigError::of_file(path, format!("cannot read this file of rules: {cause}"))
        })?;
        let features = Features::default().expanding_env(expands_env);
        let document = Document::parse(path, &text, features, &variables::of_process)?;
        let root = &document.root;
        let problems = &document.problems;
        match &root.value {
            Value::Null => {}
            Value::List(items) => self.add(items, problems),
            // The value is not shown: the path may lead to a secret by mistake.
            _ => problems.add(root.at, "the file must hold a list of aggregation rules"),
        }
        let notes = document.notes();
        document.finish().map(|()| notes)
    }

    fn add(&mut self, items: &[Node], problems: &Problems) {
        for item in items {
            if self.rules.len() == RULES_MAX {
                let message = format!("an endpoint may have {RULES_MAX} aggregation rules");
                return problems.add(item.at, message);
            }
            let before = problems.count();
            let mut rule = self.rule(&Fields::new(item, &RULE, problems));
            rule.fingerprint = fingerprint(item, &rule);
            rule.definition = definition(item, &rule, self.validation);
            let mut others = self.rules.iter();
            if let Some(same) = others.find(|other| other.fingerprint == rule.fingerprint)
                && problems.count() == before
            {
                let message = format!("this repeats rule {}: remove one of them", same.name);
                problems.add(item.at, message);
            }
            self.rules.push(Arc::new(rule));
        }
    }

    fn rule(&self, fields: &Fields<'_>) -> AggregationRule {
        let number = || (self.rules.len() + 1).to_string();
        let relabel = |name| relabel::rules(fields, name, self.validation);
        let mut rule = AggregationRule {
            name: fields.non_empty("name").map_or_else(number, str::to_owned),
            selectors: selectors(fields),
            by: names(fields, "by").unwrap_or_default(),
            without: names(fields, "without").unwrap_or_default(),
            input_relabel_configs: relabel("input_relabel_configs"),
            output_relabel_configs: relabel("output_relabel_configs"),
            staleness_interval_ms: duration_ms(fields, "staleness_interval"),
            ignore_first_sample_interval_ms: duration_ms(fields, "ignore_first_sample_interval"),
            flush_on_shutdown: fields.flag("flush_on_shutdown").unwrap_or(false),
            keep_metric_names: fields.flag("keep_metric_names").unwrap_or(false),
            ..inherited(fields, &self.defaults)
        };
        fields.flag("enable_windows");
        fields.flag("no_align_flush_to_interval");
        read_interval(fields, &mut rule);
        read_outputs(fields, &mut rule);
        if !rule.by.is_empty() && !rule.without.is_empty() {
            fields.refuse("without", "a rule has `by` or `without`, not both");
        }
        let has_several = rule.outputs.len() > 1
            || rule.quantiles.len() > 1
            || rule.has(&[Output::HistogramBucket]);
        if rule.keep_metric_names && (has_several || self.keep_input) {
            let message = match has_several {
                true => "`keep_metric_names` needs one output that gives one series for a group",
                false => "`keep_metric_names` with `keep_input` would mix inputs and results",
            };
            fields.refuse("keep_metric_names", message);
        }
        rule
    }
}

/// Reads the keys that both `aggregation` and a rule have.
fn inherited(fields: &Fields<'_>, defaults: &AggregationRule) -> AggregationRule {
    AggregationRule {
        dedup_interval_ms: duration_ms(fields, "dedup_interval")
            .unwrap_or(defaults.dedup_interval_ms),
        drop_input_labels: names(fields, "drop_input_labels")
            .unwrap_or_else(|| defaults.drop_input_labels.clone()),
        ignore_first_intervals: fields
            .count("ignore_first_intervals")
            .unwrap_or(defaults.ignore_first_intervals),
        ignore_old_samples: fields
            .flag("ignore_old_samples")
            .unwrap_or(defaults.ignore_old_samples),
        ..AggregationRule::default()
    }
}

fn names(fields: &Fields<'_>, key: &str) -> Option<Vec<String>> {
    let mut names = fields.texts(key)?;
    names.sort_unstable();
    names.dedup();
    Some(names)
}

/// Reads a duration in Prometheus' syntax, or a fraction with one unit as Go allows it: `1.5m`.
fn duration_ms(fields: &Fields<'_>, key: &str) -> Option<u64> {
    let fraction = || {
        let Value::Text(text) = &fields.node(key)?.value else {
            return None;
        };
        let units = [("s", 1e3), ("m", 6e4), ("h", 3.6e6)];
        let ms = units.iter().find_map(|(unit, ms)| {
            let number = text
                .strip_suffix(unit)
                .filter(|digits| digits.contains('.'))?;
            Some(number.parse::<f64>().ok()? * ms)
        })?;
        (0.0..1e15).contains(&ms).then(|| ms.round() as u64)
    };
    fraction().or_else(|| fields.duration_ms(key))
}

fn selectors(fields: &Fields<'_>) -> Vec<Selector> {
    let items = match fields.node("match") {
        Some(node) if matches!(node.value, Value::Text(_)) => std::slice::from_ref(node),
        _ => fields.list("match").unwrap_or_default(),
    };
    let parse = |item: &Node| {
        let parsed = match &item.value {
            Value::Text(text) => Selector::parse(text).map_err(|error| error.to_string()),
            _ => Err("give a selector in quotes, such as '{job=\"api\"}'".to_owned()),
        };
        let refuse = |cause| fields.refuse_at(item.at, format!("`match`: {cause}"));
        parsed.map_err(refuse).ok()
    };
    items.iter().filter_map(parse).collect()
}

fn read_interval(fields: &Fields<'_>, rule: &mut AggregationRule) {
    let before = fields.problems.count();
    let interval_ms = duration_ms(fields, "interval");
    let Some(interval_ms) = interval_ms.filter(|ms| (1_000..=INTERVAL_MS_MAX).contains(ms)) else {
        if fields.problems.count() == before {
            fields.refuse("interval", "a rule needs an `interval` from 1s to 168h");
        }
        return;
    };
    rule.interval_ms = interval_ms;
    rule.interval_text = fields.text("interval").unwrap_or_default().to_owned();
    if rule.dedup_interval_ms > 0 && !interval_ms.is_multiple_of(rule.dedup_interval_ms) {
        let message = "`interval` must be a multiple of `dedup_interval`";
        fields.refuse("dedup_interval", message);
    }
    if rule
        .staleness_interval_ms
        .is_some_and(|ms| ms < interval_ms)
    {
        let message = "`staleness_interval` must not be shorter than `interval`";
        fields.refuse("staleness_interval", message);
    }
}

fn read_outputs(fields: &Fields<'_>, rule: &mut AggregationRule) {
    let before = fields.problems.count();
    for item in fields.items("outputs") {
        for text in texts("outputs", std::slice::from_ref(item), fields.problems) {
            match output(&text) {
                Ok((output, _)) if rule.has(&[output]) => {
                    let name = output.name();
                    fields.refuse_at(item.at, format!("`outputs` has `{name}` twice"));
                }
                Ok((output, quantiles)) => {
                    rule.outputs.push(output);
                    rule.quantiles.extend(quantiles);
                }
                Err(cause) => fields.refuse_at(item.at, format!("`outputs`: {text:?} {cause}")),
            }
        }
    }
    if rule.outputs.is_empty() && fields.problems.count() == before {
        fields.refuse(
            "outputs",
            "a rule needs `outputs`, such as [sum] or [total]",
        );
    }
}

/// Parses an output, and the numbers of `quantiles(...)`.
fn output(text: &str) -> Result<(Output, Vec<u64>), String> {
    let Some(rest) = text.strip_prefix("quantiles") else {
        let allowed = || one_of(Output::ALL.map(|(_, name)| name));
        let output = pick(text, &Output::ALL);
        let output = output.ok_or_else(|| format!("is not known; give {}", allowed()))?;
        return Ok((output, Vec::new()));
    };
    let wrong = || {
        format!(
            "needs up to {QUANTILES_MAX} different numbers from 0 to 1, and quotes: \
             \"quantiles(0.5, 0.99)\""
        )
    };
    let list = rest
        .strip_prefix('(')
        .and_then(|inner| inner.strip_suffix(')'));
    let mut quantiles = Vec::new();
    for number in list.ok_or_else(wrong)?.split(',') {
        let phi = number.trim().parse::<f64>().ok();
        let phi = phi.filter(|phi| (0.0..=1.0).contains(phi));
        let bits = phi.ok_or_else(wrong)?.abs().to_bits();
        if quantiles.contains(&bits) || quantiles.len() == QUANTILES_MAX {
            return Err(wrong());
        }
        quantiles.push(bits);
    }
    Ok((Output::Quantiles, quantiles))
}

/// Serialises a rule as JSON: its own keys, the keys that it inherits, and whether names must be
/// valid legacy names.
fn definition(node: &Node, rule: &AggregationRule, validation: Validation) -> String {
    fn json_of(node: &Node) -> Json {
        match &node.value {
            Value::Null => Json::Null,
            Value::Text(text) => text.as_str().into(),
            Value::List(items) => items.iter().map(json_of).collect(),
            Value::Map(entries) => entries
                .iter()
                .map(|entry| (entry.key.as_str(), json_of(&entry.node)))
                .collect(),
        }
    }
    let mut keys = json_of(node);
    if keys.is_object() {
        keys["name"] = json!(rule.name);
        keys["dedup_interval"] = json!(format!("{}ms", rule.dedup_interval_ms));
        keys["drop_input_labels"] = json!(rule.drop_input_labels);
        keys["ignore_first_intervals"] = json!(rule.ignore_first_intervals.to_string());
        keys["ignore_old_samples"] = json!(rule.ignore_old_samples.to_string());
    }
    json!([keys, validation == Validation::Legacy]).to_string()
}

/// Rebuilds a rule from its `AggregationRule::definition`.
pub fn read_aggregation_rule(definition: &str) -> Option<AggregationRule> {
    fn node_of(json: Json) -> Node {
        let at = At::default();
        let entry = |(key, json)| Entry {
            key,
            key_at: at,
            node: node_of(json),
        };
        let value = match json {
            Json::String(text) => Value::Text(text),
            Json::Array(items) => Value::List(items.into_iter().map(node_of).collect()),
            Json::Object(entries) => Value::Map(entries.into_iter().map(entry).collect()),
            _ => Value::Null,
        };
        Node { at, value }
    }
    let (keys, is_legacy) = serde_json::from_str(definition).ok()?;
    let mut reader = RuleReader::default();
    let problems = Problems::default();
    if is_legacy {
        reader.validation = Validation::Legacy;
    }
    reader.add(&[node_of(keys)], &problems);
    problems.finish().ok()?;
    reader.rules.pop().map(Arc::unwrap_or_clone)
}

/// Hashes the keys that decide a rule's inputs and results, in any order. It must never change,
/// because the rule's state is saved under it.
fn fingerprint(node: &Node, rule: &AggregationRule) -> u64 {
    fn add(hash: &mut Xxh3, node: &Node) {
        match &node.value {
            Value::Null => {}
            Value::Text(text) => hash.update(text.as_bytes()),
            Value::List(items) => items.iter().for_each(|item| add(hash, item)),
            Value::Map(entries) => {
                let mut entries = Vec::from_iter(entries);
                entries.sort_unstable_by_key(|entry| &entry.key);
                for entry in entries {
                    hash.update(entry.key.as_bytes());
                    hash.update(&[0xfe]);
                    add(hash, &entry.node);
                }
            }
        }
        hash.update(&[0xff]);
    }
    let mut hash = Xxh3::new();
    let relabel = ["input_relabel_configs", "output_relabel_configs"];
    for key in ["match", "interval", "outputs"].into_iter().chain(relabel) {
        node.child(key)
            .into_iter()
            .for_each(|node| add(&mut hash, node));
        hash.update(&[0xfd]);
    }
    for names in [&rule.by, &rule.without, &rule.drop_input_labels] {
        hash.update(names.join("\0").as_bytes());
        hash.update(&[0xfd]);
    }
    hash.update(&[rule.keep_metric_names.into()]);
    hash.digest()
}

#[cfg(test)]
mod tests {
    use crate::Config;
    use ringscrape_model::relabel::shaping::Shaping;

    /// Loads an endpoint whose rules are in a file. The folder is removed from error messages.
    fn load(keys: &str, rules: &str) -> Result<Option<Shaping>, String> {
        let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
        let main = format!(
            "remote_write:\n- url: http://a/\n  aggregation: {{rule_files: [r.yml], {keys}}}\n"
        );
        for (name, text) in [("main.yml", &*main), ("r.yml", rules)] {
            std::fs::write(dir.path().join(name), text).map_err(|error| error.to_string())?;
        }
        let folder = format!("{}/", dir.path().display());
        let config = Config::load(dir.path().join("main.yml"));
        let config = config.map_err(|error| error.to_string().replace(&folder, ""))?;
        let shaping = config.endpoints()[0].shaping.clone();
        Ok(shaping.map(|shaping| Shaping::clone(&shaping)))
    }

    #[test]
    fn a_wrong_rule_is_refused_with_file_line_and_cause() {
        let good = "interval: 1m\n  outputs: [sum]";
        for (rule, expected) in [
            (
                "outputs: [sum]".to_owned(),
                "2:3: a rule needs an `interval`",
            ),
            ("interval: 1m".into(), "2:3: a rule needs `outputs`"),
            (
                "interval: 10ms\n  outputs: [sum]".into(),
                "2:13: a rule needs an",
            ),
            (
                "interval: 1m\n  outputs: [summ]".into(),
                "3:13: `outputs`: \"summ\" is not",
            ),
            (
                "interval: 1m\n  outputs: [max, max]".into(),
                "3:18: `outputs` has `max` twice",
            ),
            (
                "interval: 1m\n  outputs: [quantiles(2)]".into(),
                "3:13: `outputs`: \"quant",
            ),
            (
                format!("{good}\n  by: [a]\n  without: [b]"),
                "5:12: a rule has `by` or",
            ),
            (format!("{good}\n  match: 'a{{'"), "4:10: `match`: "),
            (
                format!("{good}\n  match: {{job: a}}"),
                "4:10: `match` must be a list",
            ),
            (
                format!("{good}\n  dedup_interval: 7s"),
                "4:19: `interval` must be a multiple",
            ),
            (
                format!("{good}\n  staleness_interval: 1s"),
                "4:23: `staleness_interval` must",
            ),
            (format!("{good}\n  withuot: [a]"), "4:3: "),
            (
                format!("{good}\n- {good}\n  name: b"),
                "4:3: this repeats rule 1",
            ),
        ] {
            let error = load("", &format!("# Rules\n- {rule}\n")).unwrap_err();
            let expected = format!("main.yml:3:30: r.yml:{expected}");
            assert!(error.starts_with(&expected), "{error}\n{expected}");
            assert_eq!(error.lines().count(), 1, "{error}");
        }
        let kept = format!("- {good}\n  keep_metric_names: true");
        let error = load("keep_input: true", &kept).unwrap_err();
        assert!(error.contains("would mix inputs and results"), "{error}");
    }

    #[test]
    fn variables_in_a_file_of_rules_are_replaced_or_named() {
        let dir = tempfile::tempdir().unwrap();
        let main = "remote_write: [{url: 'http://a/', aggregation: {rule_files: [r.yml]}}]";
        let rules = "- {match: '${RINGSCRAPE_UNSET:-x}', interval: 1m, outputs: [max]}";
        let load = |rules: &str, expands| {
            std::fs::write(dir.path().join("main.yml"), main).unwrap();
            std::fs::write(dir.path().join("r.yml"), rules).unwrap();
            let features = crate::Features::default().expanding_env(expands);
            Config::load_with(&dir.path().join("main.yml"), features).unwrap()
        };
        let config = load(rules, true);
        let rule = &config.endpoints()[0].shaping.clone().unwrap().rules[0];
        assert_eq!((rule.selectors[0].as_str(), config.notes().len()), ("x", 0));
        let rules = "- {match: '{job=\"${JOB}\"}', interval: 1m, outputs: [max]}";
        let notes = load(rules, false).notes().join("\n");
        assert!(
            notes.contains("r.yml:1") && notes.contains("JOB"),
            "{notes}"
        );
    }

    #[test]
    fn a_rule_is_made_again_of_its_definition() {
        let defaults = "dedup_interval: 30s, drop_input_labels: [pod], ignore_old_samples: true";
        let rules = r#"
- {interval: 1.5m, outputs: [max], by: ~}
- match: ['{a="\"é"}', b]
  interval: 1m
  outputs: [total, 'quantiles(0.5, 1)']
  input_relabel_configs: [{target_label: "null", replacement: '${1}'}]
  ignore_first_intervals: 2"#;
        for rule in load(defaults, rules).unwrap().unwrap().rules {
            let again = super::read_aggregation_rule(&rule.definition);
            assert_eq!(again.as_ref(), Some(&*rule));
        }
        assert_eq!(super::read_aggregation_rule("[{}, false]"), None);
    }

    #[test]
    fn an_empty_file_of_rules_changes_nothing() {
        for text in ["", "# none yet\n", "[]"] {
            assert_eq!(load("drop_input: true", text), Ok(None));
        }
    }

    #[test]
    fn only_keys_that_decide_the_results_change_the_fingerprint() {
        let of = |rule: &str| load("", rule).unwrap().unwrap().rules[0].fingerprint;
        let first = of("[{interval: 1.5m, outputs: [total], by: [a, b]}]");
        let same = "[{by: [b, a], name: x, outputs: [total], interval: 1.5m, \
                    staleness_interval: 1h}]";
        assert_eq!(of(same), first);
        assert_ne!(
            of("[{interval: 1.5m, outputs: [total], without: [a, b]}]"),
            first
        );
    }
}
