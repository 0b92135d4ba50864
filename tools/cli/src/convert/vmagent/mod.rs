//! Converts vmagent's command line to a configuration and flags for `ringscrape run`.
//!
//! Source of names and defaults: `vmagent -help`, version 1.145.

mod aggregation;
mod cluster;
mod endpoints;
mod environment;
mod files;
mod flags;
mod jobs;
mod leftovers;
mod relabel;
mod results;
mod routing;
mod variables;
mod web;

use super::report::Report;
use super::tree::Mapping;
use flags::Flags;

pub(super) fn convert(words: &[String], report: &mut Report) -> Result<Mapping, String> {
    let words: Vec<String> = words
        .iter()
        .map(|word| variables::mark_references(word))
        .collect();
    let mut flags = Flags::parse(&words)?;
    environment::apply(&mut flags, report);
    leftovers::drop_empty_aggregations(&mut flags, report);
    let mut config = jobs::convert(&mut flags, report)?;
    let endpoints = endpoints::convert(&mut flags, &config, report)?;
    config.append("remote_write", endpoints);
    cluster::convert(&mut config, &mut flags, report);
    web::convert(&mut config, &mut flags, report);
    convert_process_flags(&mut flags, report);
    leftovers::report(&flags, report);
    Ok(variables::finish(config, report))
}

fn convert_process_flags(flags: &mut Flags, report: &mut Report) {
    if let Some(path) = flags.take("remoteWrite.tmpDataPath") {
        report.run_flag(&format!(
            "--storage.path={}/ringscrape",
            path.trim_end_matches('/')
        ));
        report.note(
            "-remoteWrite.tmpDataPath",
            "vmagent's queue is not read: let it send everything before you stop it",
        );
    }
    let interval = flags.take("promscrape.configCheckInterval");
    if let Some(interval) = interval.filter(|interval| !["0", "0s"].contains(&interval.as_str())) {
        report.run_flag("--config.auto-reload");
        report.run_flag(&format!("--config.auto-reload-interval={interval}"));
    }
    match flags.take("loggerLevel").as_deref() {
        None | Some("INFO") => {}
        Some("WARN") => report.run_flag("--log.level=warn"),
        Some(_) => report.run_flag("--log.level=error"),
    }
    if flags.take("loggerFormat").as_deref() == Some("json") {
        report.run_flag("--log.format=json");
    }
}
