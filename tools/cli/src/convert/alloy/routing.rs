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
use crate::convert::tree::{Mapping, as_text, matching, set_label, text, without_expansion};
use ringscrape_config::yaml::Node;
use std::collections::BTreeSet;

/// A `prometheus.remote_write` or an exporter of OTLP, and what relabels on the way to it.
pub(super) type Route<'a> = (&'a Component, Chain<'a>);

/// One `prometheus.scrape` component, or all monitors and pushes.
pub(super) struct Sender<'a> {
    /// The value of the routing label. The series of monitors and pushes have none.
    pub(super) mark: &'a str,
    pub(super) jobs: Vec<Mapping>,
    pub(super) routes: Vec<Route<'a>>,
}

/// What one copy of a component's endpoints gets: at most one chain of each sender. A sender that
/// reaches the component in two ways sends each series twice, which takes two copies.
struct Inflow<'a> {
    writer: &'a Component,
    chains: Vec<(&'a str, Chain<'a>)>,
}

pub(super) fn is_writer(block: &Component) -> bool {
    block.name == "prometheus.remote_write"
}

pub(super) fn assemble<'a>(components: &mut Components<'a>, senders: Vec<Sender<'a>>) -> Mapping {
    let inflows = inflows(components, &senders);
    let is_routed = inflows.iter().any(|inflow| {
        let mut chains = inflow.chains.iter();
        chains.next().is_some_and(|(_, first)| {
            inflow.chains.len() < senders.len() || chains.any(|(_, chain)| chain != first)
        })
    });
    let mut config = Mapping::default();
    let (mut endpoints, mut names) = (Vec::new(), BTreeSet::new());
    for inflow in &inflows {
        let writer = inflow.writer;
        let mut rules = rules(components, inflow, senders.len(), is_routed);
        let mut settings = match is_writer(writer) {
            true => components.settings(writer),
            false => otlp::as_writer(components, writer),
        };
        let labels = settings.take("external_labels");
        let labels = labels.as_ref().and_then(Mapping::of).unwrap_or_default();
        // In Alloy no `prometheus.relabel` sees the external labels.
        let are_global = inflows.len() == 1 && rules.is_empty();
        for label in labels.entries() {
            let (name, value) = (&label.key, as_text(&label.node).unwrap_or_default());
            if are_global {
                let path = ["global", "external_labels", name];
                config.set_path(&path, without_expansion(value));
                continue;
            }
            rules.push(set_label(matching(name, ""), name, value));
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

/// At least one for each `prometheus.remote_write`, so that no endpoint is lost.
fn inflows<'a>(components: &Components<'a>, senders: &[Sender<'a>]) -> Vec<Inflow<'a>> {
    let mut inflows = Vec::new();
    let routes = senders.iter().flat_map(|sender| &sender.routes);
    let reached = BTreeSet::from_iter(routes.map(|(to, _)| &to.id));
    for writer in components
        .all
        .iter()
        .filter(|block| is_writer(block) || reached.contains(&block.id))
    {
        let mut copies = vec![Vec::new()];
        for sender in senders {
            let routes = sender.routes.iter().filter(|(to, _)| to.id == writer.id);
            for (index, (_, chain)) in routes.enumerate() {
                copies.resize(copies.len().max(index + 1), Vec::new());
                copies[index].push((sender.mark, chain.clone()));
            }
        }
        inflows.extend(copies.into_iter().map(|chains| Inflow { writer, chains }));
    }
    inflows
}

/// The rules that select an inflow's series among those of `senders`, and relabel them.
fn rules<'a>(
    components: &mut Components<'a>,
    inflow: &Inflow<'a>,
    senders: usize,
    is_routed: bool,
) -> Vec<Node> {
    let marks = Vec::from_iter(inflow.chains.iter().map(|(mark, _)| *mark));
    if marks.is_empty() && senders > 0 {
        let note = "no converted job forwards to it, so a rule drops all series";
        components.report.note(&inflow.writer.place, note);
        return vec![Mapping::default().with("action", text("drop")).into_node()];
    }
    let mut rules = Vec::new();
    if marks.len() < senders {
        rules.push(guards::select(&marks));
    }
    let steps = steps(inflow);
    // The routing label is needed up to the last step that not all series take.
    let last = steps.iter().rposition(|(_, own)| own.len() < marks.len());
    let (guarded, common) = steps.split_at(last.map_or(0, |last| last + 1));
    for (block, own) in guarded {
        let only = (own.len() < marks.len()).then_some(&own[..]);
        for rule in pipeline::rules(components, block) {
            match guards::guarded(&rule, only) {
                Ok(more) => rules.extend(more),
                Err(reason) => {
                    components.report.lost(&block.place, &reason);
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

/// The relabelling components of an inflow, each once and with the senders that pass it, in an
/// order that agrees with every chain.
fn steps<'a>(inflow: &Inflow<'a>) -> Vec<(&'a Component, Vec<&'a str>)> {
    let mut left = Vec::from_iter(
        inflow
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

/// Endpoints are told apart by name, or else by URL. `taken` has those of the earlier ones.
fn name_uniquely(endpoint: &mut Mapping, writer: &Component, taken: &mut BTreeSet<String>) {
    let mut name = endpoint.text("name").or(endpoint.text("url"));
    let mut number = 1;
    while !taken.insert(name.unwrap_or_default().to_owned()) {
        number += 1;
        endpoint.set("name", text(&format!("{}-{number}", writer.label)));
        name = endpoint.text("name");
    }
}
