//! Assembles the converted jobs and the `prometheus.remote_write` blocks into one configuration.
//!
//! In Prometheus' format every job goes to every endpoint. Where Alloy's links say otherwise,
//! series get a label that names their scrape component; endpoints select by it and remove it.
//! `prometheus.relabel` becomes `write_relabel_configs`, because only these also apply to `up`.

use super::guards::{self, ROUTE_LABEL};
use super::otlp;
use super::pipeline::{self, Chain};
use super::settings::Components;
use super::value::Component;
use super::variables::has_placeholder;
use crate::convert::tree::{Mapping, as_text, rule_matching, set_label, text, without_expansion};
use ringscrape_config::yaml::Node;
use std::collections::BTreeSet;

/// A writer (a `prometheus.remote_write` or an OTLP exporter), and the relabelling components on
/// the way to it.
pub(super) type Route<'a> = (&'a Component, Chain<'a>);

/// A source of series: one `prometheus.scrape` component, or all monitors and pushes together.
pub(super) struct SeriesSource<'a> {
    /// The value of the routing label. The series of monitors and pushes have none.
    pub(super) mark: &'a str,
    pub(super) jobs: Vec<Mapping>,
    pub(super) routes: Vec<Route<'a>>,
}

/// The input of one copy of a writer's endpoints: at most one relabelling chain per source. A
/// source that reaches the writer by two routes sends each series twice, which takes two copies.
struct WriterInput<'a> {
    writer: &'a Component,
    chains: Vec<(&'a str, Chain<'a>)>,
}

pub(super) fn is_remote_writer(block: &Component) -> bool {
    block.name == "prometheus.remote_write"
}

pub(super) fn assemble<'a>(
    components: &mut Components<'a>,
    senders: Vec<SeriesSource<'a>>,
) -> Mapping {
    let inflows = writer_inputs(components, &senders);
    let is_routed = inflows.iter().any(|writer_input| {
        let mut chains = writer_input.chains.iter();
        chains.next().is_some_and(|(_, first)| {
            writer_input.chains.len() < senders.len() || chains.any(|(_, chain)| chain != first)
        })
    });
    let mut config = Mapping::default();
    let mut endpoints = Vec::new();
    let mut names = BTreeSet::new();
    for writer_input in &inflows {
        let writer = writer_input.writer;
        let mut rules = rules(components, writer_input, senders.len(), is_routed);
        let mut settings = match is_remote_writer(writer) {
            true => components.settings(writer),
            false => otlp::as_remote_write(components, writer),
        };
        let labels = settings.take("external_labels");
        let labels = labels.as_ref().and_then(Mapping::of).unwrap_or_default();
        // In Alloy no `prometheus.relabel` sees the external labels.
        let are_global = inflows.len() == 1 && rules.is_empty();
        for label in labels.entries() {
            let name = &label.key;
            let value = as_text(&label.node).unwrap_or_default();
            if are_global {
                let path = ["global", "external_labels", name];
                config.set_path(&path, without_expansion(value));
                continue;
            }
            rules.push(set_label(rule_matching(name, ""), name, value));
            if has_placeholder(value) {
                let note = "they are set by rules, so write `$$` for a `$` in their variables";
                components.report.note("`external_labels`", note);
            }
        }
        if settings.take("wal").is_some() {
            let advice = "`wal` is left out: unsent samples are kept without a limit, unless \
                          --storage.retention-hours sets one";
            components.report.note(&writer.place, advice);
        }
        for mut endpoint in endpoints_of(settings, &rules) {
            name_uniquely(&mut endpoint, writer, &mut names);
            endpoints.push(endpoint.into_node());
        }
    }
    for mut sender in senders {
        for job in sender.jobs.iter_mut().filter(|_| is_routed) {
            let mark = set_label(Mapping::default(), ROUTE_LABEL, sender.mark);
            job.append("relabel_configs", vec![mark]);
        }
        let jobs = sender.jobs.into_iter().map(Mapping::into_node);
        config.append("scrape_configs", jobs.collect());
    }
    config.append("remote_write", endpoints);
    config
}

/// Groups the routes by writer. Each `prometheus.remote_write` gets at least one input, so that no
/// endpoint is lost.
fn writer_inputs<'a>(
    components: &Components<'a>,
    senders: &[SeriesSource<'a>],
) -> Vec<WriterInput<'a>> {
    let mut writer_inputs = Vec::new();
    let routes = senders.iter().flat_map(|sender| &sender.routes);
    let reached = BTreeSet::from_iter(routes.map(|(to, _)| &to.id));
    for writer in components
        .all
        .iter()
        .filter(|block| is_remote_writer(block) || reached.contains(&block.id))
    {
        let mut copies = vec![Vec::new()];
        for sender in senders {
            let routes = sender.routes.iter().filter(|(to, _)| to.id == writer.id);
            for (index, (_, chain)) in routes.enumerate() {
                copies.resize(copies.len().max(index + 1), Vec::new());
                copies[index].push((sender.mark, chain.clone()));
            }
        }
        writer_inputs.extend(
            copies
                .into_iter()
                .map(|chains| WriterInput { writer, chains }),
        );
    }
    writer_inputs
}

/// The rules that select the series of one writer input and relabel them. `senders` is the total
/// number of sources.
fn rules<'a>(
    components: &mut Components<'a>,
    writer_input: &WriterInput<'a>,
    senders: usize,
    is_routed: bool,
) -> Vec<Node> {
    let marks = Vec::from_iter(writer_input.chains.iter().map(|(mark, _)| *mark));
    if marks.is_empty() && senders > 0 {
        let note = "no converted job forwards to it, so a rule drops all series";
        components.report.note(&writer_input.writer.place, note);
        return vec![Mapping::default().with("action", text("drop")).into_node()];
    }
    let mut rules = Vec::new();
    if marks.len() < senders {
        rules.push(guards::keep_rule(&marks));
    }
    let steps = steps(writer_input);
    // The routing label is needed up to the last step that not all series take.
    let last = steps
        .iter()
        .rposition(|(_, step_marks)| step_marks.len() < marks.len());
    let (guarded, common) = steps.split_at(last.map_or(0, |last| last + 1));
    for (block, own) in guarded {
        let only = (own.len() < marks.len()).then_some(&own[..]);
        for rule in pipeline::rules(components, block) {
            match guards::restrict_rule(&rule, only) {
                Ok(more) => rules.extend(more),
                Err(reason) => {
                    components.report.not_converted(&block.place, &reason);
                    let mut rule = Mapping::of(&rule).unwrap_or_default();
                    rule.mark_unconverted("action", text(&reason));
                    rules.push(rule.into_node());
                }
            }
        }
    }
    if is_routed {
        rules.push(set_label(Mapping::default(), ROUTE_LABEL, ""));
    }
    for (block, _) in common {
        rules.extend(pipeline::rules(components, block));
    }
    rules
}

/// The relabelling components of a writer input, each once and with the marks of the sources that
/// pass through it, in an order that agrees with every chain.
fn steps<'a>(writer_input: &WriterInput<'a>) -> Vec<(&'a Component, Vec<&'a str>)> {
    let mut left = Vec::from_iter(
        writer_input
            .chains
            .iter()
            .map(|(mark, chain)| (*mark, &chain.0[..])),
    );
    let mut steps = Vec::new();
    loop {
        let later = left.iter().flat_map(|(_, chain)| chain.iter().skip(1));
        let later = BTreeSet::from_iter(later.map(|block| &block.id));
        let mut heads = left.iter().filter_map(|(_, chain)| chain.first());
        let Some(&next) = heads.find(|head| !later.contains(&head.id)) else {
            assert!(later.is_empty(), "BUG: chains form a circle");
            return steps;
        };
        let mut marks = Vec::new();
        for (mark, chain) in &mut left {
            if chain.first().is_some_and(|head| head.id == next.id) {
                *chain = &chain[1..];
                marks.push(*mark);
            }
        }
        steps.push((next, marks));
    }
}

/// Builds the `remote_write` entries of one `prometheus.remote_write` component, with `rules`
/// placed before each entry's own.
fn endpoints_of(mut writer: Mapping, rules: &[Node]) -> Vec<Mapping> {
    let mut endpoints = Vec::new();
    for mut endpoint in writer.take_list("endpoints").iter().filter_map(Mapping::of) {
        endpoint.set_default("send_exemplars", "true");
        let own = endpoint.take_list("write_relabel_configs");
        endpoint.append("write_relabel_configs", [rules, &own].concat());
        // Copy the remaining, unconverted keys of the `prometheus.remote_write` component, so that
        // the configuration parser reports them.
        for entry in writer.entries() {
            endpoint.set(&entry.key, entry.node.clone());
        }
        endpoints.push(endpoint);
    }
    endpoints
}

/// Names an endpoint if that is needed to make it unique. Endpoints are told apart by name, or else
/// by URL; `taken` holds those of the earlier endpoints.
fn name_uniquely(endpoint: &mut Mapping, writer: &Component, taken: &mut BTreeSet<String>) {
    let mut name = endpoint.text("name").or(endpoint.text("url"));
    let mut number = 1;
    while !taken.insert(name.unwrap_or_default().to_owned()) {
        number += 1;
        endpoint.set("name", text(&format!("{}-{number}", writer.label)));
        name = endpoint.text("name");
    }
}
