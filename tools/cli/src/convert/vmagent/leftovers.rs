//! Reports the flags that were not converted: as not needed if they have no effect on what is
//! scraped and sent, and else as lost.

use super::flags::Flags;
use crate::convert::read_file;
use crate::convert::report::Report;
use ringscrape_config::yaml::{self, Value};
use std::path::Path;

/// The prefixes of flags that affect neither targets nor receivers.
const NOT_NEEDED_PREFIXES: &str = "blockcache. cacheExpireDuration denyQueryTracing enableMetadata \
    enableTCP6 eula filestream. fs. http. internString license logger memory. metrics. \
    prevCacheRemovalPercent promscrape.config.strictParse promscrape.consul.waitTime \
    promscrape.discovery. promscrape.dropOriginalLabels promscrape.kubernetes.apiServerTimeout \
    promscrape.kubernetes.useHTTP2Client promscrape.kubernetesSDCheckInterval \
    promscrape.minResponseSizeForStreamParse promscrape.nomad.waitTime promscrape.streamParse \
    promscrape.suppress remoteWrite.keepDanglingQueues remoteWrite.maxBlockSize \
    remoteWrite.maxMetadataPerBlock remoteWrite.showURL remoteWrite.tlsHandshakeTimeout \
    remoteWrite.vmProtoCompressLevel secret.flags sortLabels";

/// The prefixes of flags that only tune how vmagent accepts pushed metrics.
const PUSH_FLAG_PREFIXES: &str = "csv datadog. enableMultitenan graphite import. influx insert. \
    maxConcurrentInserts maxInsertRequestSize newrelic. opentelemetry. opentsdb zabbixconnector.";

/// The flags that make vmagent drop samples instead of writing them to disk.
const DISKLESS_FLAGS: [&str; 2] = [
    "remoteWrite.disableOnDiskQueue",
    "remoteWrite.dropSamplesOnOverload",
];

/// Advice for flags that are not converted, by a substring of the name. The first match wins.
#[rustfmt::skip]
const ADVICE: &[(&str, &str)] = &[
    ("inmemoryQueues", "give the endpoint `fresh_first` with the receiver's out-of-order window"),
    ("ListenAddr", "metrics can be pushed only by remote write"),
    ("-httpAuth.", "configure users in --web.config.file"),
    ("AuthKey", "configure users in --web.config.file"),
    ("-tls", "configure certificates in --web.config.file"),
    ("lySeries", "limit series with `series_limit` or `series_budget`"),
];

/// Removes the flags that name aggregation files, if those files contain no rules.
pub(super) fn drop_empty_aggregations(flags: &mut Flags, report: &mut Report) {
    let is_empty = |path: &String| {
        let root = read_file(Path::new(path)).map(|text| yaml::parse(&text));
        path.is_empty()
            || root.is_ok_and(|root| match root.map(|root| root.value) {
                Ok(Value::Null) => true,
                Ok(Value::List(rules)) => rules.is_empty(),
                _ => false,
            })
    };
    for start in ["streamAggr", "remoteWrite.streamAggr"] {
        let config = format!("{start}.config");
        if flags.array(&config).iter().all(is_empty) {
            for name in ["config", "keepInput", "dropInput"].map(|end| format!("{start}.{end}")) {
                if !flags.take_array(&name).is_empty() {
                    report.not_needed(&format!("-{name}"));
                }
            }
        }
    }
}

pub(super) fn report(flags: &Flags, report: &mut Report) {
    for name in flags.remaining() {
        let flag = format!("-{name}");
        let is_in = |starts: &str| starts.split(' ').any(|start| name.starts_with(start));
        // Rounding to 0 digits is not the default.
        let is_off = |value: &String| {
            ["", "false", "0s"].contains(&value.as_str())
                || (value == "0" && name != "remoteWrite.roundDigits")
        };
        if is_in(NOT_NEEDED_PREFIXES) || flags.array(name).iter().all(is_off) {
            report.not_needed(&flag);
        } else if is_in(PUSH_FLAG_PREFIXES) && !name.ends_with("ListenAddr") {
            report.note(
                &flag,
                "it is about pushed metrics, which ringscrape takes only by remote write at /api/v1/write",
            );
        } else if DISKLESS_FLAGS.contains(&name) {
            report.note(
                &flag,
                "samples wait on disk; --storage.retention-bytes bounds them",
            );
        } else {
            let advice = ADVICE.iter().find(|(part, _)| flag.contains(part));
            report.not_converted(
                &flag,
                advice.map_or("there is no equivalent", |(_, text)| *text),
            );
        }
    }
}
