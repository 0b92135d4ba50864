//! Turns Alloy's built-in exporters into targets for the standalone programs, with Alloy's labels.
//!
//! Source: Alloy's internal/component/prometheus/exporter, and `InstanceKey` of each integration.

use super::settings::Components;
use super::value::{Component, Value};
use super::variables::has_placeholder;
use crate::convert::exporters::Exporter;
use crate::convert::tree::{Mapping, rule_matching, set_label, text};
use ringscrape_config::yaml::Node;
use std::collections::BTreeSet;

const PREFIX: &str = "prometheus.exporter.";
/// The label that holds the name of a probed target, which becomes part of its `job` label.
const NAME_LABEL: &str = "__meta_probe_name";
/// The second exporter of a kind listens this far above the default port. Further ones take the
/// ports after that.
const EXTRA_PORT_OFFSET: usize = 10_000;
/// The exporters whose `instance` is taken from an attribute: the attribute, and its default.
#[rustfmt::skip]
const INSTANCE_ATTRIBUTES: [(&str, &str, &str); 15] = [
    ("apache", "scrape_uri", "http://localhost/server-status?auto"),
    ("consul", "server", "http://localhost:8500"),
    ("dnsmasq", "address", "localhost:53"),
    ("elasticsearch", "address", "http://localhost:9200"),
    ("github", "api_url", "https://api.github.com"),
    ("kafka", "kafka_uris", ""),
    ("memcached", "address", "localhost:11211"),
    ("mongodb", "mongodb_uri", ""),
    ("mssql", "connection_string", ""),
    ("mysql", "data_source_name", ""),
    ("oracledb", "connection_string", ""),
    ("postgres", "data_source_names", ""),
    ("redis", "redis_addr", ""),
    ("snowflake", "account_name", ""),
    ("squid", "address", ""),
];
/// The settings of `unix` that are a flag of node_exporter with the same value.
#[rustfmt::skip]
const NODE_EXPORTER_FLAGS: [(&str, &str); 15] = [
    ("procfs_path", "path.procfs"),
    ("sysfs_path", "path.sysfs"),
    ("rootfs_path", "path.rootfs"),
    ("udev_data_path", "path.udev.data"),
    ("disk.device_exclude", "collector.diskstats.device-exclude"),
    ("disk.device_include", "collector.diskstats.device-include"),
    ("filesystem.fs_types_exclude", "collector.filesystem.fs-types-exclude"),
    ("filesystem.mount_points_exclude", "collector.filesystem.mount-points-exclude"),
    ("filesystem.mount_timeout", "collector.filesystem.mount-timeout"),
    ("netclass.ignored_devices", "collector.netclass.ignored-devices"),
    ("netdev.device_exclude", "collector.netdev.device-exclude"),
    ("netdev.device_include", "collector.netdev.device-include"),
    ("systemd.unit_exclude", "collector.systemd.unit-exclude"),
    ("systemd.unit_include", "collector.systemd.unit-include"),
    ("textfile.directory", "collector.textfile.directory"),
];

pub(super) fn is_exporter(block: &Component) -> bool {
    block.name.starts_with(PREFIX)
}

/// Whether the component is an exporter that probes a list of targets, such as `blackbox`.
pub(super) fn is_prober(block: &Component) -> bool {
    matches!(block.name.strip_prefix(PREFIX), Some("blackbox" | "snmp"))
}

/// Turns a prober's `target` blocks into the attribute `targets`, which the module `pipeline`
/// follows.
pub(super) fn list_probed_targets(block: &mut Component) {
    if !is_prober(block) {
        return;
    }
    let targets = target_blocks(block).map(|target| {
        let mut labels = vec![(NAME_LABEL.to_owned(), Value::Text(target.label.clone()))];
        for (name, value) in target.attributes.iter().cloned() {
            match (name.as_str(), value) {
                ("labels", Value::Object(more)) => labels.extend(more),
                ("name", value) => labels.push((NAME_LABEL.to_owned(), value)),
                ("address", value) => labels.push(("__address__".to_owned(), value)),
                (_, value) => labels.push((format!("__param_{name}"), value)),
            }
        }
        Value::Object(labels)
    });
    let targets = Vec::from_iter(targets);
    if block.attribute("targets").is_none() || !targets.is_empty() {
        block.attributes.retain(|(name, _)| name != "targets");
        block
            .attributes
            .push(("targets".to_owned(), Value::List(targets)));
    }
}

fn target_blocks(block: &Component) -> impl Iterator<Item = &Component> {
    block.blocks.iter().filter(|inner| inner.name == "target")
}

/// The labels of an exporter's target. `is_replaced` says that a rule overwrites `instance`, so
/// that it may be left out.
pub(super) fn target<'a>(
    components: &mut Components<'a>,
    block: &'a Component,
    is_replaced: bool,
) -> Result<Mapping, String> {
    let kind = block.name.trim_start_matches(PREFIX);
    let exporter = Exporter::find(|exporter| exporter.alloy_name == kind)
        .ok_or_else(|| format!("no standalone program is known for {}", block.id))?;
    let address = assign_address(components, block, &exporter);
    let mut labels = Mapping::default().with("__address__", text(&address));
    labels.set("job", text(&Exporter::job(kind)));
    let instance = match kind {
        "unix" | "windows" | "cadvisor" | "process" | "self" => {
            Some(components.variables.add_environment("HOSTNAME")?)
        }
        "blackbox" | "snmp" | "statsd" | "static" => Some(block.id.clone()),
        _ => instance(block, kind),
    };
    match instance {
        Some(instance) => labels.set("instance", text(&instance)),
        None if is_replaced => {}
        None => {
            let words = format!("{kind} {} instance", block.label);
            let origin = format!("the `instance` label that Alloy gives to {}", block.id);
            let variable = components.variables.add_external(&words, origin, None)?;
            labels.set("instance", text(&variable));
        }
    }
    if exporter.path != "/metrics" {
        labels.set("__metrics_path__", text(exporter.path));
    }
    labels.set("__meta_component_name", text(&block.name));
    labels.set("__meta_component_id", text(&block.id));
    Ok(labels)
}

/// The relabelling rules that make a job scrape the exporter, with the original target as a
/// parameter.
pub(super) fn probe_rules<'a>(components: &mut Components<'a>, block: &'a Component) -> Vec<Node> {
    let copy = |from: &str, to: &str| rule_matching(from, "(.+)").with("target_label", text(to));
    let mut rules = vec![copy("__address__", "__param_target").into_node()];
    if target_blocks(block).next().is_none() {
        // If the targets are given as a list, these probe settings are labels of each target.
        let mut taken = vec!["module"];
        if block.name.ends_with("snmp") {
            taken.extend(["auth", "snmp_context", "walk_params"]);
        }
        rules.extend(
            taken
                .iter()
                .map(|name| copy(name, &format!("__param_{name}")).into_node()),
        );
        rules.push(copy("address", "__param_target").into_node());
        rules.push(copy("name", NAME_LABEL).into_node());
        let regex = text(&format!("name|address|{}", taken.join("|")));
        let drop = Mapping::default().with("regex", regex);
        rules.push(drop.with("action", text("labeldrop")).into_node());
    }
    let labels = target(components, block, false).unwrap_or_default();
    for entry in labels.entries() {
        let value = labels.text(&entry.key).unwrap_or_default();
        rules.push(match entry.key.as_str() {
            "job" => rule_matching(NAME_LABEL, "(.*)")
                .with("target_label", text("job"))
                .with("replacement", text(&format!("{value}/$1")))
                .into_node(),
            name => set_label(Mapping::default(), name, value),
        });
    }
    rules
}

/// Chooses where the standalone exporter listens, and says what to run.
fn assign_address<'a>(
    components: &mut Components<'a>,
    block: &'a Component,
    exporter: &Exporter,
) -> String {
    components.used.insert(&block.id);
    if let Some(assign_address) = components.exporters.get(block.id.as_str()) {
        return assign_address.clone();
    }
    let mut assign_address = exporter.address();
    let mut port = usize::from(exporter.port) + EXTRA_PORT_OFFSET;
    while exporter.alloy_name != "self"
        && components
            .exporters
            .values()
            .any(|exporter| *exporter == assign_address)
    {
        assign_address = format!("127.0.0.1:{port}");
        port += 1;
    }
    components
        .exporters
        .insert(&block.id, assign_address.clone());
    let note = match exporter.alloy_name {
        "self" => format!(
            "the job scrapes ringscrape at {assign_address}; `alloy_*` and Alloy's other series end"
        ),
        "static" => format!(
            "save its `text` as FOLDER/static.prom, and run `node_exporter \
             --web.listen-address={assign_address} --web.disable-exporter-metrics \
             --collector.disable-defaults --collector.textfile \
             --collector.textfile.directory=FOLDER`"
        ),
        _ => run_instructions(block, exporter, &assign_address),
    };
    let note = components
        .variables
        .with_references(&note, &mut BTreeSet::new());
    components.report.note(&block.place, &note);
    assign_address
}

fn run_instructions(block: &Component, exporter: &Exporter, assign_address: &str) -> String {
    let mut settings = Vec::from_iter(block.attributes.iter().map(|(k, v)| (k.clone(), Some(v))));
    for inner in &block.blocks {
        let named = |(key, value)| (format!("{}.{key}", inner.name), Some(value));
        match exporter.alloy_name {
            "unix" => settings.extend(inner.attributes.iter().map(|(k, v)| (k, v)).map(named)),
            _ => settings.push((inner.name.clone(), None)),
        }
    }
    settings.retain(|(name, _)| name != "targets" && name != "target");
    let mut note = format!("run {} on {assign_address}", exporter.program);
    if exporter.alloy_name == "unix" {
        note = format!("run `node_exporter --web.listen-address={assign_address}");
        if block.attribute("include_exporter_metrics") != Some(&Value::Bool(true)) {
            note += " --web.disable-exporter-metrics";
        }
        settings.retain(|(name, value)| {
            let flags = value.and_then(|value| node_flags(name, value));
            note.extend(flags.iter().flatten().map(|flag| format!(" {flag}")));
            flags.is_none()
        });
        note += "`";
    }
    let names = BTreeSet::from_iter(settings.iter().map(|(name, _)| format!("`{name}`")));
    if !names.is_empty() {
        note += &format!(", with what {} say", Vec::from_iter(names).join(", "));
    }
    note + "; its version decides which series it has, and `ringscrape diff` shows them"
}

/// The flags of node_exporter for one setting of `unix`, quoted for a shell.
fn node_flags(name: &str, value: &Value) -> Option<Vec<String>> {
    let (mut flags, prefix) = match name {
        "include_exporter_metrics" => return Some(Vec::new()),
        "set_collectors" if value.is_zero() => return Some(Vec::new()),
        "set_collectors" => (vec!["--collector.disable-defaults".to_owned()], "--"),
        "enable_collectors" => (Vec::new(), "--"),
        "disable_collectors" => (Vec::new(), "--no-"),
        _ => {
            let (_, flag) = NODE_EXPORTER_FLAGS.iter().find(|(key, _)| *key == name)?;
            let value = value.scalar().ok().filter(|text| !has_placeholder(text))?;
            return Some(vec![format!("--{flag}='{}'", value.replace('\'', r"'\''"))]);
        }
    };
    let Value::List(collectors) = value else {
        return None;
    };
    for collector in collectors {
        let is_name = |name: &String| name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        let collector = collector.scalar().ok().filter(is_name)?;
        flags.push(format!("{prefix}collector.{collector}"));
    }
    Some(flags)
}

/// The `instance` label that Alloy derives from an attribute. It never includes credentials from
/// that attribute.
fn instance(block: &Component, kind: &str) -> Option<String> {
    let (_, name, default) = INSTANCE_ATTRIBUTES
        .iter()
        .find(|(known, ..)| *known == kind)?;
    let source = match block.attribute(name) {
        None => (*default).to_owned(),
        Some(Value::List(items)) if items.len() == 1 => items[0].scalar().ok()?,
        Some(Value::List(_)) if kind == "kafka" => block.attribute("instance")?.scalar().ok()?,
        Some(Value::List(_)) => return Some(block.id.clone()),
        Some(value) => value.scalar().ok()?,
    };
    let instance = match kind {
        "redis" if source.contains('@') => return None,
        "dnsmasq" | "kafka" | "memcached" | "redis" | "snowflake" | "squid" => source,
        "mysql" => mysql_instance(&source)?,
        "postgres" => {
            let (host, path) = host_and_path(&source)?;
            (!host.is_empty()).then(|| format!("postgresql://{host}/{path}"))?
        }
        _ => host_and_path(&source)?.0.to_owned(),
    };
    Some(instance).filter(|instance| !instance.is_empty())
}

/// Splits a URL into host and path. A variable in the place of the host might hold credentials too,
/// unless the URL has explicit credentials before it.
fn host_and_path(url: &str) -> Option<(&str, &str)> {
    let (_, rest) = url.split_once("://")?;
    let (rest, query) = rest.split_once('?').unwrap_or((rest, ""));
    if query.contains('@') {
        // It is not clear where a password ends.
        return None;
    }
    let has_user = rest.contains('@');
    let rest = rest.rsplit('@').next()?;
    let (host, path) = rest.split_once('/').unwrap_or((rest, ""));
    (has_user || !has_placeholder(host)).then_some((host, path))
}

/// Reads `user:password@network(address)/database?parameters`.
fn mysql_instance(source: &str) -> Option<String> {
    let (server, database) = source.rsplit_once('/')?;
    let server = server.rsplit('@').next()?;
    let database = database.split('?').next()?;
    let (network, assign_address) = match server {
        "" | "tcp" => ("tcp", "127.0.0.1:3306"),
        _ => server.strip_suffix(')')?.split_once('(')?,
    };
    let network = if network.is_empty() { "tcp" } else { network };
    let lacks_port = network == "tcp" && !assign_address.contains(':');
    if has_placeholder(network) || (lacks_port && has_placeholder(assign_address)) {
        return None;
    }
    let port = if lacks_port { ":3306" } else { "" };
    Some(format!("{network}({assign_address}{port})/{database}"))
}
