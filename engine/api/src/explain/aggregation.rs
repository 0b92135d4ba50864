//! Says what an endpoint's aggregation and downsampling make of a series.

use ringscrape_config::format_duration;
use ringscrape_model::labels::{Labels, LabelsBuilder};
use ringscrape_model::relabel::Verdict;
use ringscrape_model::relabel::shaping::Output;
use ringscrape_shard::internal::aggregating::RuleView;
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
    let of_rule = |view: &RuleView| {
        let (name, mut group) = (&view.naming.rule.name, LabelsBuilder::from(labels));
        let (fate, results) = match view.naming.rule.group(&mut group) {
            _ if replica > 0 => ("leaves it out, since only replica 0 counts".into(), vec![]),
            Verdict::Drop => ("drops it in `input_relabel_configs`".into(), vec![]),
            Verdict::Keep => (saving(view), results(view, &group)),
        };
        let text = format!("aggregation rule {name} {fate}");
        Aggregated { text, results }
    };
    rules.map(of_rule).collect()
}

fn saving(view: &RuleView) -> String {
    let every = &view.naming.rule.interval_text;
    match (view.figures.inputs, view.figures.series) {
        (0, _) => format!("takes it, and sends results every {every}"),
        (inputs, series) => {
            format!("takes it, and makes {series} series of {inputs} on this node, every {every}")
        }
    }
}

fn results(view: &RuleView, group: &LabelsBuilder) -> Vec<Labels> {
    let (rule, mut results) = (&view.naming.rule, Vec::new());
    for output in &rule.outputs {
        let quantiles = (0..).map_while(|index| Some(("quantile", rule.quantile(index)?.1)));
        let extras: Vec<_> = match output {
            Output::Quantiles => quantiles.map(Some).collect(),
            Output::HistogramBucket => vec![Some(("vmrange", "…".to_owned()))],
            _ => vec![None],
        };
        for extra in extras {
            let mut labels = group.clone();
            if let Some((name, value)) = extra {
                labels.set_text(name, &value);
            }
            if view.naming.finish(*output, &mut labels) == Verdict::Keep {
                results.push(labels.to_labels());
            }
        }
    }
    results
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
            format!("; one scrape per {interval}, by `downsampling_interval`")
        }
        _ => String::new(),
    }
}
