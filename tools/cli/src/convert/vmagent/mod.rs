//! Converts vmagent's command line to a configuration and flags for `ringscrape run`.
//!
//! Source of names and defaults: `vmagent -help`, version 1.145.

mod endpoints;
mod files;
mod flags;
mod jobs;
mod relabel;
mod routing;

use super::report::Report;
use super::tree::Mapping;
use flags::Flags;

/// Prefixes of vmagent flags that affect neither targets nor receivers, so they need no conversion.
const NOT_NEEDED: &[&str] = &[
    "enableTCP6",
    "fs.",
    "internString",
    "logger",
    "memory.",
    "promscrape.config.strictParse",
    "promscrape.discovery.",
    "promscrape.dropOriginalLabels",
    "promscrape.kubernetesSDCheckInterval",
    "promscrape.minResponseSizeForStreamParse",
    "promscrape.streamParse",
    "promscrape.suppress",
    "remoteWrite.showURL",
    "remoteWrite.vmProtoCompressLevel",
    "sortLabels",
];

/// Advice for flags that are not converted, by a substring of the name. The first match wins.
#[rustfmt::skip]
const ADVICE: &[(&str, &str)] = &[
    ("cluster.replicationFactor", "give jobs `clustering: {replication_factor: N, replica_label: NAME}`"),
    ("promscrape.cluster.", "start all nodes with --cluster.enabled and --cluster.join-addresses, or each scrapes every target"),
    ("streamAggr.", "samples are neither aggregated nor deduplicated"),
    ("inmemoryQueues", "give the endpoint `fresh_first` with the receiver's out-of-order window"),
    ("ListenAddr", "pushed metrics are not supported"),
    ("-httpAuth.", "configure users in --web.config.file"),
    ("AuthKey", "configure users in --web.config.file"),
    ("-tls", "configure certificates in --web.config.file"),
    ("-envflag.", "add the flags that come from the environment, and convert again"),
];

pub(super) fn convert(words: &[String], report: &mut Report) -> Result<Mapping, String> {
    let words: Vec<String> = words
        .iter()
        .map(|word| files::expand(word, report))
        .collect();
    let mut flags = Flags::parse(&words)?;
    let mut config = jobs::convert(&mut flags, report)?;
    config.append("remote_write", endpoints::convert(&mut flags, report)?);
    convert_process_flags(&mut flags, report);
    for name in flags.remaining() {
        let flag = format!("-{name}");
        if NOT_NEEDED.iter().any(|start| name.starts_with(start)) {
            report.not_needed(&flag);
        } else {
            let advice = ADVICE.iter().find(|(part, _)| flag.contains(part));
            report.lost(
                &flag,
                advice.map_or("there is no equivalent", |(_, advice)| advice),
            );
        }
    }
    Ok(config)
}

fn convert_process_flags(flags: &mut Flags, report: &mut Report) {
    for address in flags
        .take_array("httpListenAddr")
        .iter()
        .filter(|address| !address.is_empty())
    {
        report.run_flag(&format!("--web.listen-address={address}"));
    }
    if let Some(prefix) = flags.take("http.pathPrefix") {
        report.run_flag(&format!("--web.route-prefix={prefix}"));
    }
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
