//! Converts vmagent's listen address, reload route and remote-write receiver, and turns the pushing
//! of its own metrics into a job.

use super::flags::{Flags, duration, is_true};
use super::variables;
use crate::convert::report::Report;
use crate::convert::tree::{Mapping, list, text};
use ringscrape_config::yaml::Node;

const ADDRESS_DEFAULT: &str = ":8429";

pub(super) fn convert(config: &mut Mapping, flags: &mut Flags, report: &mut Report) {
    let is_given = |name: &str| flags.array(name).iter().any(|value| !value.is_empty());
    // Authentication and TLS are reported as not converted. Routes that they protected must not
    // become open to all.
    let is_guarded =
        is_given("httpAuth.username") || flags.array("tls").iter().any(|on| is_true(on));
    let may_reload = !is_guarded && !is_given("reloadAuthKey");
    // An empty value turns vmagent's server off.
    let is_default = flags.remaining().all(|name| name != "httpListenAddr");
    let mut addresses = flags.take_array("httpListenAddr");
    addresses.retain(|address| !address.is_empty());
    if is_default {
        let host = if is_guarded { "127.0.0.1" } else { "" };
        addresses.push(format!("{host}{ADDRESS_DEFAULT}"));
    }
    for address in &addresses {
        report.run_flag(&format!("--web.listen-address={address}"));
        report.note(
            "/metrics",
            "a job that scrapes vmagent gets ringscrape's own metrics, which have other names",
        );
    }
    if may_reload && !addresses.is_empty() {
        report.run_flag("--web.enable-reload");
    }
    convert_receiver(config, is_guarded, !addresses.is_empty(), report);
    let prefix = flags.take("http.pathPrefix").unwrap_or_default();
    if !prefix.is_empty() {
        report.run_flag(&format!("--web.route-prefix={prefix}"));
    }
    let address = addresses.first().map_or(":9095", String::as_str);
    let job = self_scrape_job(address, &prefix, flags, report);
    if flags
        .take_array("pushmetrics.url")
        .iter()
        .any(|url| !url.is_empty())
    {
        config.append("scrape_configs", vec![job.into_node()]);
        report.note(
            "-pushmetrics.url",
            "the job `pushmetrics` scrapes ringscrape, whose metrics have other names; they go to \
             `remote_write`, not to this URL",
        );
    }
}

/// Converts the remote-write receiver. vmagent always accepts pushes, and its flags do not show
/// whether anything pushes to it.
fn convert_receiver(config: &Mapping, is_guarded: bool, listens: bool, report: &mut Report) {
    let flag = "--web.enable-remote-write-receiver";
    if listens && is_guarded {
        let note = format!("if anything pushes, add {flag} once --web.config.file guards the port");
        report.note("/api/v1/write", &note);
    } else if listens {
        report.run_flag(flag);
        let is_shaped = |node: &Node| {
            ["aggregation", "downsampling_interval"]
                .iter()
                .any(|key| node.child(key).is_some())
        };
        if config.list("remote_write").iter().any(is_shaped) {
            report.note(
                "/api/v1/write",
                "pushed samples are not aggregated or deduplicated",
            );
        }
        if config
            .get("global")
            .is_some_and(|node| node.child("external_labels").is_some())
        {
            report.note(
                "/api/v1/write",
                "pushed series get the `external_labels` too",
            );
        }
    }
}

/// The job with which each node scrapes itself at `address`.
fn self_scrape_job(address: &str, prefix: &str, flags: &mut Flags, report: &mut Report) -> Mapping {
    for name in ["pushmetrics.header", "pushmetrics.disableCompression"] {
        if !flags.take_array(name).is_empty() {
            report.not_needed(&format!("-{name}"));
        }
    }
    // All nodes have the same target, so its address cannot be the `instance`.
    let mut labels = Mapping::default().with("instance", text(&variables::reference("HOSTNAME")));
    for label in flags.take_array("pushmetrics.extraLabel") {
        match label.split_once('=') {
            Some((name, value)) => labels.set(name.trim(), text(value.trim().trim_matches('"'))),
            None if label.is_empty() => {}
            None => {
                report.not_converted("-pushmetrics.extraLabel", "a label is not `name=\"value\"`")
            }
        }
    }
    let target = match address.rsplit_once(':') {
        Some(("" | "0.0.0.0" | "[::]", port)) => format!("127.0.0.1:{port}"),
        _ => address.to_owned(),
    };
    let group = Mapping::default()
        .with("targets", list(vec![text(&target)]))
        .with("labels", labels.into_node());
    let interval = duration(
        flags
            .take("pushmetrics.interval")
            .as_deref()
            .unwrap_or("10s"),
    );
    let path = format!("/{}/metrics", prefix.trim_matches('/')).replace("//", "/");
    let mut job = Mapping::default()
        .with("job_name", text("pushmetrics"))
        .with("scrape_interval", text(&interval))
        .with("metrics_path", text(&path))
        .with("static_configs", list(vec![group.into_node()]));
    job.set_path(&["clustering", "enabled"], text("false"));
    job
}
