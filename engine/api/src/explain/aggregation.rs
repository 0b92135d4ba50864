//! Explains what an endpoint's aggregation and downsampling rules do to a series.

use super::selector;
use ringscrape_config::format_duration;
use ringscrape_model::labels::{Labels, LabelsBuilder};
use ringscrape_model::relabel::Verdict;
use ringscrape_model::relabel::shaping::ANY_RANGE;
use ringscrape_shard::internal::aggregating::Rule;
use ringscrape_shard::internal::requests::Receiver;

/// What one aggregation rule does with one input series.
pub(super) struct RuleEffect {
    /// A description, which includes the number of series that the rule saves.
    pub(super) text: String,
    /// The labels of the rule's output series, before the endpoint's external labels and write
    /// relabelling.
    pub(super) results: Vec<Labels>,
}

/// The effect of each aggregation rule that matches a series in the WAL. `replica` is the number of
/// the target's replica.
pub(super) fn aggregate(labels: &Labels, replica: u8, receiver: &Receiver) -> Vec<RuleEffect> {
    let rules = receiver.rules.iter();
    let rules = rules.filter(|view| view.naming.rule.matches(|name| labels.get(name)));
    let of_rule = |view: &Rule| {
        let name = &view.naming.rule.name;
        let mut group = LabelsBuilder::from(labels);
        let (fate, results) = match view.naming.rule.group(&mut group) {
            _ if replica > 0 => ("leaves it out, since only replica 0 counts".into(), vec![]),
            Verdict::Drop => ("drops it in `input_relabel_configs`".into(), vec![]),
            Verdict::Keep => (
                savings_text(view),
                view.naming.rule.results(&group, view.naming.node.as_ref()),
            ),
        };
        let text = format!("aggregation rule {name} {fate}");
        RuleEffect { text, results }
    };
    rules.map(of_rule).collect()
}

fn savings_text(view: &Rule) -> String {
    let every = &view.naming.rule.interval_text;
    let stats = view.stats();
    match (stats.inputs, stats.series) {
        (0, _) => format!("takes it, and sends results every {every}"),
        (inputs, series) => {
            format!("takes it, and makes {series} series of {inputs} on this node, every {every}")
        }
    }
}

/// Whether the label `name` may have a different value in a rule's output than in its input. Name
/// suffixes and labels that are aggregated away do not count.
pub(super) fn may_change(view: &Rule, name: &str) -> bool {
    let rule = &view.naming.rule;
    let node = view.naming.node.as_ref();
    ["quantile", ANY_RANGE.0].contains(&name)
        || node.is_some_and(|(label, _)| label == name)
        || selector::may_change(&rule.input_relabel_configs, name)
        || selector::may_change(&rule.output_relabel_configs, name)
}

/// The suffix that a rule adds to the input's metric name, for each of its outputs.
pub(super) fn suffixes(view: &Rule) -> impl Iterator<Item = String> {
    let rule = &view.naming.rule;
    rule.outputs
        .iter()
        .map(|output| rule.result_name("", *output))
}

/// The state and reason to show if the endpoint is not sent the raw series; `None` if it is.
pub(super) fn withheld_reason(
    receiver: &Receiver,
    is_matched: bool,
) -> Option<(&'static str, String)> {
    let shaping = receiver.endpoint.shaping.as_ref()?;
    let (state, reason) = match is_matched {
        true => ("aggregated", "only its results are sent"),
        false => (
            "dropped",
            "dropped by `drop_input`: no aggregation rule matches it",
        ),
    };
    (!shaping.sends_raw(is_matched)).then(|| (state, reason.to_owned()))
}

/// The note on downsampling that is appended to the explanation of a series that is sent.
pub(super) fn downsampling_note(receiver: &Receiver) -> String {
    match receiver.endpoint.shaping.as_ref() {
        Some(shaping) if shaping.downsampling_ms > 0 => {
            let interval = format_duration(shaping.downsampling_ms);
            format!("; one sample per {interval}, by `downsampling_interval`")
        }
        _ => String::new(),
    }
}
