//! Assembles the converted jobs and their `prometheus.remote_write` blocks into one configuration.
//!
//! In Prometheus' format every job goes to every endpoint. Where Alloy's links say otherwise,
//! series get a label that names their scrape component; endpoints select by it and remove it.

use super::pipeline::Chain;
use super::settings::Components;
use super::syntax::Block;
use crate::convert::tree::{Mapping, as_text, matching, set_label, text, without_expansion};
use ringscrape_engine::config::yaml::Node;

const ROUTE_LABEL: &str = "_scrape_component";

/// One `prometheus.scrape` component.
pub(super) struct Scrape<'a> {
    pub(super) block: &'a Block,
    pub(super) jobs: Vec<Mapping>,
    /// The `prometheus.remote_write` components that this scrape forwards to; at least one.
    pub(super) routes: Vec<(&'a Block, Chain<'a>)>,
}

/// One `prometheus.remote_write` component.
struct Writer<'a> {
    block: &'a Block,
    /// The distinct IDs of the scrape components that forward to this `prometheus.remote_write`
    /// component.
    senders: Vec<&'a str>,
    /// The distinct sequences of relabelling components that lead to this `prometheus.remote_write`
    /// component; at least one.
    chains: Vec<Chain<'a>>,
}

pub(super) fn assemble<'a>(components: &mut Components<'a>, scrapes: Vec<Scrape<'a>>) -> Mapping {
    let writers = writers(&scrapes);
    let is_routed = writers
        .iter()
        .any(|writer| writer.senders.len() < scrapes.len());
    // Prefer `write_relabel_configs`, because like `prometheus.relabel` they also apply to `up`.
    let relabels_at_endpoints = writers.iter().all(|writer| writer.chains.len() == 1);
    let mut config = Mapping::default();
    let mut endpoints = Vec::new();
    for writer in &writers {
        let mut rules = if is_routed {
            select(&writer.senders)
        } else {
            Vec::new()
        };
        let chain = writer
            .chains
            .first()
            .filter(|chain| relabels_at_endpoints && !chain.is_empty());
        rules.extend(
            chain
                .map(|chain| chain.rules(components))
                .unwrap_or_default(),
        );
        let mut settings = components.settings(writer.block);
        let labels = settings
            .take("external_labels")
            .as_ref()
            .and_then(Mapping::of);
        for label in labels.unwrap_or_default().entries() {
            let value = as_text(&label.node).unwrap_or_default();
            match writers.len() == 1 && chain.is_none() {
                true => config.set_path(
                    &["global", "external_labels", &label.key],
                    without_expansion(value),
                ),
                false => rules.push(set_label(matching(&label.key, ""), &label.key, value)),
            }
        }
        if settings.take("wal").is_some() {
            let advice = "`wal` is left out: unsent samples are kept without a limit, unless --storage.retention-hours sets one";
            components.report.note(&writer.block.place, advice);
        }
        endpoints.extend(endpoints_of(settings, &rules));
    }
    for mut scrape in scrapes {
        if !relabels_at_endpoints {
            relabel_in_jobs(components, &mut scrape);
        }
        for job in scrape.jobs.iter_mut().filter(|_| is_routed) {
            let mark = set_label(Mapping::default(), ROUTE_LABEL, &scrape.block.id);
            job.append("relabel_configs", vec![mark.clone()]);
            // Metric relabelling may have removed the label by which endpoints select this job's
            // series, so set it again.
            if job.get("metric_relabel_configs").is_some() {
                job.append("metric_relabel_configs", vec![mark]);
            }
        }
        config.append(
            "scrape_configs",
            scrape.jobs.into_iter().map(Mapping::into_node).collect(),
        );
    }
    config.append("remote_write", endpoints);
    config
}

fn writers<'a>(scrapes: &[Scrape<'a>]) -> Vec<Writer<'a>> {
    let mut writers: Vec<Writer> = Vec::new();
    for scrape in scrapes {
        let sender = scrape.block.id.as_str();
        for (block, chain) in &scrape.routes {
            let Some(writer) = writers
                .iter_mut()
                .find(|writer| writer.block.id == block.id)
            else {
                writers.push(Writer {
                    block,
                    senders: vec![sender],
                    chains: vec![chain.clone()],
                });
                continue;
            };
            if !writer.senders.contains(&sender) {
                writer.senders.push(sender);
            }
            if !writer.chains.contains(chain) {
                writer.chains.push(chain.clone());
            }
        }
    }
    writers
}

/// Rules that keep only the series of the scrape components in `senders`, and remove the label that
/// names the component.
fn select(senders: &[&str]) -> Vec<Node> {
    let ids: Vec<String> = senders.iter().map(|id| regex_syntax::escape(id)).collect();
    let keep = matching(ROUTE_LABEL, &ids.join("|")).with("action", text("keep"));
    vec![
        keep.into_node(),
        set_label(Mapping::default(), ROUTE_LABEL, ""),
    ]
}

/// Builds the `remote_write` entries of one `prometheus.remote_write` component, with `rules`
/// placed before each entry's own.
fn endpoints_of(mut writer: Mapping, rules: &[Node]) -> Vec<Node> {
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
        endpoints.push(endpoint.into_node());
    }
    endpoints
}

fn relabel_in_jobs<'a>(components: &mut Components<'a>, scrape: &mut Scrape<'a>) {
    let Some(((_, chain), others)) = scrape.routes.split_first() else {
        return;
    };
    if others.iter().any(|(_, other)| other != chain) {
        let reason =
            "its receivers need different relabelling: give each its own `write_relabel_configs`";
        components.report.lost(&scrape.block.place, reason);
        for job in &mut scrape.jobs {
            job.mark_unconverted("forward_to", text(reason));
        }
    } else if !chain.is_empty() {
        let note = "prometheus.relabel became `metric_relabel_configs`, which do not apply to `up` and `scrape_*`";
        components.report.note(&scrape.block.place, note);
        for job in &mut scrape.jobs {
            job.append("metric_relabel_configs", chain.rules(components));
        }
    }
}
