//! Converts the Prometheus pipelines in Alloy's configuration files to one configuration.

mod jobs;
mod pipeline;
mod routing;
mod settings;
mod syntax;

use super::report::Report;
use super::tree::{Mapping, text};
use crate::convert::read_file;
use routing::Scrape;
use settings::Components;
use std::collections::BTreeSet;
use std::path::PathBuf;
use syntax::Block;

const UNUSED: &str = "no converted prometheus.scrape is linked to it";

/// Advice for blocks that were not converted, by name prefix. The first match wins.
#[rustfmt::skip]
const ADVICE: &[(&str, &str)] = &[
    ("prometheus.exporter.", "run the exporter as a separate process and scrape it"),
    ("prometheus.operator.", "add `kubernetes_monitors: {enabled: true}` to the file"),
    ("prometheus.receive_http", "pushed metrics are not supported"),
    ("prometheus.scrape", "it does not forward to any prometheus.remote_write"),
    ("prometheus.relabel", UNUSED),
    ("prometheus.remote_write", UNUSED),
    ("discovery.", UNUSED),
    ("declare", "modules are not expanded"),
    ("import.", "modules are not expanded"),
    ("http", "configure certificates and users in --web.config.file"),
];

pub(super) fn convert(files: &[PathBuf], report: &mut Report) -> Result<Mapping, String> {
    let mut blocks = Vec::new();
    for file in files {
        blocks.extend(syntax::parse(&file.to_string_lossy(), &read_file(file)?)?);
    }
    let mut ids = BTreeSet::new();
    if let Some(block) = blocks.iter().find(|block| !ids.insert(&block.id)) {
        return Err(format!("{}: it is defined twice", block.place));
    }
    let mut components = Components {
        blocks: &blocks,
        used: BTreeSet::new(),
        report,
    };
    let mut scrapes = scrapes(&mut components)?;
    if scrapes.is_empty() {
        components.report.lost(
            "scrape_configs",
            "no prometheus.scrape with targets reaches a prometheus.remote_write",
        );
    }
    convert_clustering(&mut scrapes, components.report);
    let config = routing::assemble(&mut components, scrapes);
    for block in &blocks {
        convert_remaining(&mut components, block);
    }
    Ok(config)
}

fn scrapes<'a>(components: &mut Components<'a>) -> Result<Vec<Scrape<'a>>, String> {
    let (mut scrapes, mut job_names) = (Vec::new(), BTreeSet::new());
    for block in components
        .blocks
        .iter()
        .filter(|block| block.name == "prometheus.scrape")
    {
        let mut routes = Vec::new();
        for (receiver, chain) in pipeline::receivers(components, block)? {
            match components.referenced(receiver) {
                Some(writer) if writer.name == "prometheus.remote_write" => {
                    routes.push((writer, chain))
                }
                other => {
                    let name =
                        other.map_or("a receiver that is not in these files", |other| &other.id);
                    components
                        .report
                        .lost(&block.place, &format!("nothing is forwarded to {name}"));
                }
            }
        }
        if !routes.is_empty() {
            let jobs = jobs::convert(components, block, &mut job_names)?;
            scrapes.push(Scrape {
                block,
                jobs,
                routes,
            });
        }
    }
    scrapes.retain(|scrape| !scrape.jobs.is_empty());
    Ok(scrapes)
}

/// Alloy distributes a job over the cluster only if the job opts in. In ringscrape that is the
/// default, so the other jobs must opt out.
fn convert_clustering(scrapes: &mut [Scrape<'_>], report: &mut Report) {
    let is_shared = |job: &Mapping| {
        let clustering = job.get("clustering").and_then(Mapping::of);
        clustering.is_some_and(|clustering| clustering.text("enabled") == Some("true"))
    };
    if !scrapes
        .iter()
        .flat_map(|scrape| &scrape.jobs)
        .any(is_shared)
    {
        return;
    }
    report.run_flag("--cluster.enabled");
    report.note(
        "clustering",
        "add --cluster.listen-address, --cluster.join-addresses and --cluster.key-file",
    );
    for job in scrapes.iter_mut().flat_map(|scrape| &mut scrape.jobs) {
        if !is_shared(job) {
            job.set_path(&["clustering", "enabled"], text("false"));
        }
    }
}

/// Handles a block that is not part of a converted pipeline: suggests flags for it, or reports that
/// it is left out.
fn convert_remaining<'a>(components: &mut Components<'a>, block: &'a Block) {
    match block.name.as_str() {
        _ if components.used.contains(block.id.as_str()) => {}
        "livedebugging" => components.report.not_needed(&block.place),
        "logging" => {
            let settings = components.settings(block);
            for key in settings.entries().iter().map(|entry| entry.key.as_str()) {
                match (key, settings.text(key)) {
                    ("level" | "format", Some(value)) => {
                        components.report.run_flag(&format!("--log.{key}={value}"))
                    }
                    _ => components
                        .report
                        .lost(&block.place, "only `level` and `format` have flags"),
                }
            }
        }
        name => {
            let advice = ADVICE.iter().find(|(start, _)| name.starts_with(start));
            components.report.lost(
                &block.place,
                advice.map_or("there is no equivalent", |(_, advice)| advice),
            );
        }
    }
}
