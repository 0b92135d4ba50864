//! Says what an endpoint's aggregation and downsampling make of a series.

use super::selector;
use ringscrape_config::format_duration;
use ringscrape_model::labels::{Labels, LabelsBuilder};
use ringscrape_model::relabel::Verdict;
use ringscrape_model::relabel::shaping::ANY_RANGE;
use ringscrape_shard::internal::aggregating::Rule;
use ringscrape_shard::internal::questions::Receiver;

/// What one rule does with one of its inputs.
pub(super) struct Aggregated {
    /// In words, with the number of series that the rule saves.
    pub(super) text: String,
    /// The labels of its results, before the endpoint's external labels and rules.
    pub(super) results: Vec<Labels>,
}

/// The rules that match a series of the log. `replica` is the number of its target's replica.
pub(super) fn aggregate(labels: &Labels, replica: u8, receiver: &Receiver) -> Vec<Aggregated> {
    let rules = receiver.rules.iter();
    let rules = rules.filter(|view| view.naming.rule.matches(|name| labels.get(name)));
    let of_rule = |view: &Rule| {
        let (name, mut group) = (&view.naming.rule.name, LabelsBuilder::from(labels));
        let (fate, results) = match view.naming.rule.group(&mut group) {
            _ if replica > 0 => ("leaves it out, since only replica 0 counts".into(), vec![]),
            Verdict::Drop => ("drops it in `input_relabel_configs`".into(), vec![]),
            Verdict::Keep => (
                saving(view),
                view.naming.rule.results(&group, view.naming.node.as_ref()),
            ),
        };
        let text = format!("aggregation rule {name} {fate}");
        Aggregated { text, results }
    };
    rules.map(of_rule).collect()
}

fn saving(view: &Rule) -> String {
    let every = &view.naming.rule.interval_text;
    let figures = view.figures();
    match (figures.inputs, figures.series) {
        (0, _) => format!("takes it, and sends results every {every}"),
        (inputs, series) => {
            format!("takes it, and makes {series} series of {inputs} on this node, every {every}")
        }
    }
}

/// Whether a rule's results may have another value of a label than its inputs, apart from the end
/// of their names and the labels that they lose.
pub(super) fn may_change(view: &Rule, name: &str) -> bool {
    let (rule, node) = (&view.naming.rule, view.naming.node.as_ref());
    ["quantile", ANY_RANGE.0].contains(&name)
        || node.is_some_and(|(label, _)| label == name)
        || selector::may_change(&rule.input_relabel_configs, name)
        || selector::may_change(&rule.output_relabel_configs, name)
}

/// What a rule adds to the names of its inputs, for each output.
pub(super) fn suffixes(view: &Rule) -> impl Iterator<Item = String> {
    let rule = &view.naming.rule;
    rule.outputs.iter().map(|own| rule.result_name("", *own))
}

/// The state and reason of a series that the endpoint does not get raw.
pub(super) fn withheld(receiver: &Receiver, is_matched: bool) -> Option<(&'static str, String)> {
    let shaping = receiver.endpoint.shaping()?;
    let (state, reason) = match is_matched {
        true => ("aggregated", "only its results are sent"),
        false => (
            "dropped",
            "dropped by `drop_input`: no aggregation rule matches it",
        ),
    };
    (!shaping.sends_raw(is_matched)).then(|| (state, reason.to_owned()))
}

/// What to add to the reason of a series that is sent.
pub(super) fn downsampling(receiver: &Receiver) -> String {
    match receiver.endpoint.shaping() {
        Some(shaping) if shaping.downsampling_ms > 0 => {
            let interval = format_duration(shaping.downsampling_ms);
            format!("; one sample per {interval}, by `downsampling_interval`")
        }
        _ => String::new(),
    }
}
