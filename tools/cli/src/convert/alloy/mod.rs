//! Converts the Prometheus pipelines in Alloy's configuration files to one configuration.

mod built_in;
mod evaluate;
mod functions;
pub(super) mod guards;
mod jobs;
mod modules;
mod monitors;
mod otlp;
mod pipeline;
mod remaining;
mod routing;
mod settings;
mod syntax;
mod value;
mod variables;

use super::report::Report;
use super::tree::{Mapping, text};
use monitors::Monitors;
use routing::{Route, SeriesSource};
use settings::Components;
use std::collections::BTreeSet;
use std::path::PathBuf;
use value::Component;

pub(super) fn convert(
    paths: &[PathBuf],
    repositories: &[PathBuf],
    report: &mut Report,
) -> Result<Mapping, String> {
    let (mut all, variables) = evaluate::components(paths, repositories)?;
    all.iter_mut().for_each(built_in::list_probed_targets);
    let components = &mut Components::new(&all, variables, report);
    let mut senders = scrapes(components)?;
    let monitors = monitors(components)?;
    convert_clustering(&mut senders, monitors.as_ref(), components.report);
    senders.extend(monitors.as_ref().map(|monitors| SeriesSource {
        mark: "",
        jobs: Vec::new(),
        routes: monitors.routes.clone(),
    }));
    add_pushes(components, &mut senders)?;
    let has_jobs = !senders.is_empty();
    let mut config = routing::assemble(components, senders);
    if let Some(monitors) = monitors {
        monitors.write(&mut config, components);
    }
    let has_rest = remaining::report(components);
    let nothing = "nothing is scraped and sent";
    match (has_jobs, has_rest) {
        (true, _) => components.report.note(
            "Alloy before 1.11",
            "for its spelling of `le`, `quantile` and `instance`, set `bounds_as_exposed` and \
             `instance_default_port` in `global`; `ringscrape diff FILE` shows what changes",
        ),
        (false, true) => components.report.note("scrape_configs", nothing),
        (false, false) => components.report.not_converted("scrape_configs", nothing),
    }
    let mut config = config.into_node();
    components
        .variables
        .write_into(&mut config, components.report);
    Ok(Mapping::of(&config).unwrap_or_default())
}

fn scrapes<'a>(components: &mut Components<'a>) -> Result<Vec<SeriesSource<'a>>, String> {
    let mut senders = Vec::new();
    let mut job_names = BTreeSet::new();
    for block in components
        .all
        .iter()
        .filter(|block| block.name == "prometheus.scrape")
    {
        let routes = routes(components, block)?;
        if !routes.is_empty() {
            senders.push(SeriesSource {
                mark: &block.id,
                jobs: jobs::convert(components, block, &mut job_names)?,
                routes,
            });
        }
    }
    senders.retain(|sender| !sender.jobs.is_empty());
    Ok(senders)
}

fn monitors<'a>(components: &mut Components<'a>) -> Result<Option<Monitors<'a>>, String> {
    let mut merged: Option<Monitors> = None;
    for block in components
        .all
        .iter()
        .filter(|block| monitors::kind(block).is_some())
    {
        let routes = routes(components, block)?;
        if routes.is_empty() {
            continue;
        }
        let own = Monitors::of(components, block, routes);
        match &mut merged {
            None => merged = Some(own),
            Some(merged) => {
                if let Err(reason) = merged.merge(own) {
                    components.report.not_converted(&block.place, &reason);
                }
            }
        }
    }
    Ok(merged)
}

/// Converts the `prometheus.receive_http` components. Pushed series cannot get the routing label,
/// so all pushes and monitors must be forwarded along the same routes.
fn add_pushes<'a>(
    components: &mut Components<'a>,
    senders: &mut Vec<SeriesSource<'a>>,
) -> Result<(), String> {
    let is_receiver = |block: &&Component| {
        block.name == "prometheus.receive_http" && block.attribute("forward_to").is_some()
    };
    for block in components.all.iter().filter(is_receiver) {
        let routes = routes(components, block)?;
        let way = |(writer, chain): &Route<'a>| (writer.id.clone(), chain.clone());
        match senders.iter().find(|sender| sender.mark.is_empty()) {
            _ if routes.is_empty() => continue,
            Some(other) if other.routes.iter().map(way).ne(routes.iter().map(way)) => {
                let reason = "all pushes and monitors must be forwarded in the same way";
                components.report.not_converted(&block.place, reason);
                continue;
            }
            Some(_) => {}
            None => senders.push(SeriesSource {
                mark: "",
                jobs: Vec::new(),
                routes,
            }),
        }
        components
            .report
            .run_flag("--web.enable-remote-write-receiver");
        components.report.note(
            &block.place,
            "its server is not converted: let its senders post to /api/v1/write at --web.listen-address",
        );
    }
    Ok(())
}

/// The routes from a component that scrapes or receives to remote-write or OTLP components. Any
/// other destination is reported.
fn routes<'a>(
    components: &mut Components<'a>,
    block: &'a Component,
) -> Result<Vec<Route<'a>>, String> {
    components.used.insert(&block.id);
    let mut routes = Vec::new();
    let receivers = pipeline::receivers(components, block)?;
    if receivers.is_empty() {
        components
            .report
            .not_needed(&format!("{}, which forwards nowhere", block.place));
    }
    for (receiver, chain) in receivers {
        let reason = match components.referenced(receiver) {
            Some(writer) if routing::is_remote_writer(writer) => {
                routes.push((writer, chain));
                continue;
            }
            Some(bridge) if bridge.name == otlp::RECEIVER => {
                let exporters = otlp::exporters(components, bridge);
                routes.extend(
                    exporters
                        .into_iter()
                        .map(|exporter| (exporter, chain.clone())),
                );
                continue;
            }
            Some(other) if other.name == "prometheus.echo" => continue,
            Some(other) => format!("only Alloy can forward to {}", other.id),
            None => receiver
                .scalar()
                .err()
                .unwrap_or_else(|| "a receiver is a text".to_owned()),
        };
        components.report.not_converted(&block.place, &reason);
    }
    Ok(routes)
}

/// Alloy distributes a job over the cluster only if the job opts in. In ringscrape that is the
/// default, so the other jobs must opt out.
fn convert_clustering(
    senders: &mut [SeriesSource],
    monitors: Option<&Monitors>,
    report: &mut Report,
) {
    let is_shared = |job: &Mapping| {
        let clustering = job.get("clustering").and_then(Mapping::of);
        clustering.is_some_and(|clustering| clustering.text("enabled") == Some("true"))
    };
    let mut jobs = senders.iter().flat_map(|sender| &sender.jobs);
    if !jobs.any(is_shared) && !monitors.is_some_and(|monitors| monitors.is_clustered) {
        return;
    }
    report.run_flag("--cluster.enabled");
    report.note(
        "clustering",
        "add --cluster.listen-address, --cluster.join-addresses and --cluster.key-file",
    );
    if let Some(monitors) = monitors.filter(|monitors| !monitors.is_clustered) {
        let note = "each of its targets is scraped by one node of the cluster, not by all";
        report.note(&monitors.first.place, note);
    }
    for job in senders.iter_mut().flat_map(|sender| &mut sender.jobs) {
        if !is_shared(job) {
            job.set_path(&["clustering", "enabled"], text("false"));
        }
    }
}
