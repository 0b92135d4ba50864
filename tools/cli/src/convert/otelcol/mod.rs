//! Converts the pipelines of an OpenTelemetry Collector that begin with a `prometheus` receiver.

mod allocator;
mod documents;
mod processors;
mod variables;

use super::alloy::guards::{self, ROUTE_LABEL};
use super::otel_parts::{self, Exporter};
use super::report::Report;
use super::tree::{Mapping, as_text, is_boolean, rule_matching, set_label, text};
use documents::Collector;
use processors::ProcessorEffects;
use ringscrape_config::yaml::Node;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

const COLLECTOR: &str = "the collector";
const RULES_KEY: &str = "write_relabel_configs";
const ADDRESS_ATTRIBUTE: &str = "server.address";
const START_TIME_METRIC: &str = "process_start_time_seconds";
/// The hosts that get no `server.address` in the collector.
const LOCAL_HOSTS: &str = r"localhost|127\.[\d.]+|0\.0\.0\.0|::1?";

/// An exporter, and the processors before it.
type ExportPath = (String, Vec<String>);
/// For each export path, the receivers whose samples take it.
type Routes = BTreeMap<ExportPath, BTreeSet<String>>;

pub(super) fn convert(path: &Path, report: &mut Report) -> Result<Mapping, String> {
    let mut all = documents::read(path)?;
    all.iter_mut().for_each(Collector::add_defaults);
    let scrapes =
        |collector: &&Collector| !routes(&collector.file, &mut Report::default()).is_empty();
    if all.iter().filter(scrapes).count() > 1 {
        report.not_converted("further collectors", "give each a file of its own");
    }
    let config = match all.iter().find(scrapes).or(all.first()) {
        Some(collector) => convert_one(collector, report),
        None => Err("it has no `service.pipelines`: give the collector's whole file".to_owned()),
    };
    let mut config = config.map_err(|error| format!("{}: {error}", path.display()))?;
    variables::rewrite(&mut config, "", report);
    Ok(Mapping::of(&config).unwrap_or_default())
}

fn convert_one(collector: &Collector, report: &mut Report) -> Result<Node, String> {
    collector.report_additions(report);
    let file = &collector.file;
    let routes = routes(&collector.file, report);
    let receivers = BTreeSet::from_iter(routes.values().flatten());
    let allocator = collector.parent.mapping("targetAllocator");
    let has_allocator = is_boolean(allocator.get("enabled"), true);
    let mut config = Mapping::default();
    let mut objects = allocator.mapping("prometheusCR");
    if has_allocator && is_boolean(objects.take("enabled").as_ref(), true) {
        let is_alpha = collector.object.text("apiVersion") == Some("opentelemetry.io/v1alpha1");
        allocator::convert(objects, is_alpha, &mut config, report);
    }
    if has_allocator {
        report.note(
            "`targetAllocator`",
            "give several replicas --cluster.enabled",
        );
    }
    // The allocator serves the receiver `prometheus`, and the jobs of its monitors cannot be given
    // the routing label.
    let is_marked = |id: &&str| receivers.len() > 1 && *id != "prometheus";
    let mark = |id| Some(id).filter(is_marked).unwrap_or("");
    let mut labelling = Vec::new();
    for id in &receivers {
        let settings = component(file, "receivers", id, report)?;
        let mut own = receiver(id, settings, has_allocator, report);
        let mut global = own.mapping("global");
        // Unlike in Prometheus, external labels override a series' own labels.
        for label in global.mapping("external_labels").entries() {
            let rule = rule_matching(ROUTE_LABEL, mark(id)).with("target_label", text(&label.key));
            labelling.push(rule.with("replacement", label.node.clone()).into_node());
        }
        if receivers.len() == 1 && config.entries().is_empty() {
            config = own;
            break;
        }
        own.take("global");
        global.set_default("scrape_interval", "1m");
        let rule = is_marked(&id.as_str()).then(|| set_label(Mapping::default(), ROUTE_LABEL, id));
        own.change_each("scrape_configs", |job| {
            inherit(job, &global);
            job.append("relabel_configs", Vec::from_iter(rule.clone()));
        });
        config.append("scrape_configs", own.take_list("scrape_configs"));
        otel_parts::report_remaining_keys(&format!("receiver {id}"), &own, report);
    }
    let fallback = text("PrometheusText0.0.4");
    config.set_path(&["global", "fallback_scrape_protocol"], fallback);
    labelling.extend((receivers.len() > 1).then(|| set_label(Mapping::default(), ROUTE_LABEL, "")));
    for (way @ (id, processors), own) in &routes {
        let mut endpoint = endpoint(file, way, report)?;
        let is_shared = routes.keys().filter(|other| other.0 == *id).count() > 1;
        let after = processors.iter().filter(|_| is_shared);
        let name = after.fold(id.clone(), |name, processor| name + "+" + processor);
        let marks = Vec::from_iter(own.iter().map(|id| mark(id)));
        let select =
            Vec::from_iter((own.len() < receivers.len()).then(|| guards::keep_rule(&marks)));
        let rules = [select, labelling.clone(), endpoint.take_list(RULES_KEY)].concat();
        endpoint.append(RULES_KEY, rules);
        let endpoint = endpoint.with("name", text(&name)).into_node();
        config.append("remote_write", vec![endpoint]);
    }
    if routes.is_empty() {
        let reason = "none leads from a `prometheus` receiver to OTLP or remote write";
        report.not_converted("pipelines", reason);
    } else if config.list("scrape_configs").is_empty()
        && config
            .get("kubernetes_monitors")
            .or(config.get("scrape_config_files"))
            .is_none()
    {
        report.not_converted(
            "receivers",
            "they have no jobs: add those that are kept elsewhere",
        );
    }
    Ok(config.into_node())
}

fn component(file: &Mapping, part: &str, id: &str, report: &mut Report) -> Result<Mapping, String> {
    let mut found = file.mapping(part).take(id);
    found
        .iter_mut()
        .for_each(|node| variables::resolve_structural(node, "config", report));
    found
        .as_ref()
        .and_then(Mapping::of)
        .ok_or(format!("`{part}` has no mapping `{id}`"))
}

fn endpoint(
    file: &Mapping,
    (id, processors): &ExportPath,
    report: &mut Report,
) -> Result<Mapping, String> {
    let mut settings = component(file, "exporters", id, report)?;
    let auth = settings.take_mapping("auth");
    let auth = match auth.text("authenticator") {
        Some(id) => Some((kind(id), component(file, "extensions", id, report)?)),
        None => None,
    };
    let exporter = Exporter {
        kind: kind(id),
        place: &format!("exporter {id}"),
        settings,
    };
    let mut endpoint = exporter.convert(auth, report);
    let mut changes = ProcessorEffects::default();
    let is_otlp = endpoint.get("protocol").is_some();
    for id in processors {
        // A chart may define the processor.
        let mut own = component(file, "processors", id, report).unwrap_or_default();
        if let Some(size) = own
            .take("send_batch_max_size")
            .filter(|node| as_text(node) != Some("0"))
        {
            endpoint.set_path(&["queue_config", "max_samples_per_send"], size);
        }
        if own.texts("detectors").iter().any(|text| text == "system") {
            let note = "set HOSTNAME to the collector's `host.name`, the same on all nodes";
            report.note(&format!("processor {id}"), note);
        }
        let has_start =
            own.text("strategy") == Some("start_time_metric") && own.entries().len() == 1;
        match changes.clone().with_processor(kind(id), &own) {
            Some(new) if is_otlp || new.resource.entries().is_empty() => changes = new,
            _ if is_otlp && has_start => {
                endpoint.append("start_time_metrics", vec![text(START_TIME_METRIC)])
            }
            _ => otel_parts::report_processor(kind(id), &format!("processor {id}"), report),
        }
    }
    changes.rules.extend(endpoint.take_list(RULES_KEY));
    endpoint.append(RULES_KEY, changes.rules);
    if is_otlp {
        let mut rules = vec![set_label(
            rule_matching(ADDRESS_ATTRIBUTE, LOCAL_HOSTS),
            ADDRESS_ATTRIBUTE,
            "",
        )];
        rules.extend(changes.resource.take_list("relabel_configs"));
        changes.resource.append("relabel_configs", rules);
        endpoint.set("resource", changes.resource.into_node());
    }
    Ok(endpoint)
}

/// The type of the component `type/name`.
fn kind(id: &str) -> &str {
    id.split('/').next().unwrap_or_default()
}

fn routes(file: &Mapping, report: &mut Report) -> Routes {
    let mut routes = Routes::new();
    let all = component(file, "service", "pipelines", report);
    for pipeline in all.unwrap_or_default().entries() {
        let parts = Mapping::of(&pipeline.node).unwrap_or_default();
        let ids = parts.texts("receivers").into_iter();
        let (scraping, others): (Vec<_>, Vec<_>) = ids.partition(|id| kind(id) == "prometheus");
        if scraping.is_empty() {
            report.needs_old_agent(COLLECTOR, &format!("pipeline {}", pipeline.key));
            continue;
        }
        for id in others {
            report.needs_old_agent(COLLECTOR, &format!("receiver {id}"));
        }
        for id in parts.texts("exporters") {
            if otel_parts::check_exporter(kind(&id), &format!("exporter {id}"), report) {
                let way = (id, parts.texts("processors"));
                routes.entry(way).or_default().extend(scraping.clone());
            }
        }
    }
    routes
}

/// Returns the receiver's Prometheus configuration.
fn receiver(id: &str, mut settings: Mapping, has_allocator: bool, report: &mut Report) -> Mapping {
    let place = format!("receiver {id}");
    let mut config = settings.take_mapping("config");
    if settings.take("target_allocator").is_some() && !(has_allocator && id == "prometheus") {
        let advice = "add its jobs to `scrape_configs`, and its selectors to `kubernetes_monitors`; \
                      let --cluster.enabled share the targets";
        report.not_converted(&format!("{place}: `target_allocator`"), advice);
    }
    settings.take("start_time_metric_regex");
    if is_boolean(settings.take("use_start_time_metric").as_ref(), true) {
        report.not_converted(
            &format!("{place}: start times"),
            "set OTLP's `start_time_metrics`",
        );
    }
    if let Some(flag) = settings.take("report_extra_scrape_metrics") {
        config.set_path(&["global", "extra_scrape_metrics"], flag);
    }
    otel_parts::report_remaining_keys(&place, &settings, report);
    config
}

/// Copies the receiver's `global` settings into a job, because the new file has only one `global`
/// for all receivers.
fn inherit(job: &mut Mapping, global: &Mapping) {
    let ms = |node: &Node| ringscrape_config::parse_duration_ms(as_text(node)?);
    for entry in global.entries() {
        let interval_ms = job.get("scrape_interval").and_then(ms);
        match entry.key.as_str() {
            "evaluation_interval" | "external_labels" => {}
            key if job.get(key).is_some() => {}
            "scrape_timeout" if interval_ms.is_some() && ms(&entry.node) > interval_ms => {
                job.set(
                    "scrape_timeout",
                    text(job.text("scrape_interval").unwrap_or_default()),
                );
            }
            key => job.set(key, entry.node.clone()),
        }
    }
}
