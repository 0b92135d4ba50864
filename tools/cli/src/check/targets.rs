//! `ringscrape check service-discovery`: runs discovery once and prints the targets in promtool's
//! JSON format.

use crate::config_flags::ConfigFlags;
use ringscrape_config::sd::MONITORS;
use ringscrape_config::{Config, ScrapeConfig};
use ringscrape_discovery::{SourceStatus, State, find_all_once};
use ringscrape_kubernetes::read_monitors_once;
use ringscrape_model::labels::{Labels, LabelsBuilder};
use ringscrape_model::relabel::{Rules, Verdict};
use ringscrape_target::JobTargets;
use serde_json::{Map, Value, json};
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

/// Prints the targets to standard output and any errors to standard error.
pub(super) fn check(
    file: &Path,
    config_flags: ConfigFlags,
    job: Option<&str>,
    timeout: Duration,
) -> ExitCode {
    let config = match config_flags.load(file) {
        Ok(config) => config,
        Err(error) => return super::report_problems(&error.to_string()),
    };
    for note in config.notes() {
        say!("note: {note}");
    }
    let mut failures = 0;
    let written = discover(file, &config, job, timeout, &mut failures).and_then(|list| {
        crate::terminal::write(&format!("{:#}\n", Value::Array(list)))
            .map_err(|error| format!("cannot write: {error}"))
    });
    match written {
        Err(error) => super::report(Err(error)),
        Ok(()) if failures > 0 => ExitCode::FAILURE,
        Ok(()) => ExitCode::SUCCESS,
    }
}

fn discover(
    file: &Path,
    config: &Config,
    name: Option<&str>,
    timeout: Duration,
    failures: &mut usize,
) -> Result<Vec<Value>, String> {
    let mut jobs = config.scrape_configs.clone();
    let is_in_file = |name: &str| config.scrape_configs.iter().any(|job| job.job_name == name);
    let mut of_object = Vec::new();
    if config.kubernetes_monitors.is_some() && !name.is_some_and(is_in_file) {
        let mut found;
        (found, of_object) = read_monitors(config, name, timeout, failures)?;
        found.retain(|job| !is_in_file(&job.job_name));
        jobs.extend(found);
    }
    if let Some(name) = name {
        let known: Vec<String> = jobs.iter().map(|job| job.job_name.clone()).collect();
        jobs.retain(|job| job.job_name == name || of_object.contains(&job.job_name));
        if jobs.is_empty() {
            let file = file.display();
            let known = known.join(", ");
            return Err(format!("{file} has no job {name:?}; its jobs are: {known}"));
        }
    }
    let (found, sources) = find_all_once(&jobs, timeout).map_err(|error| error.to_string())?;
    *failures += report_failures(sources, timeout);
    Ok(jobs
        .iter()
        .zip(&found)
        .flat_map(|(job, found)| describe(job, found))
        .collect())
}

/// Reads the objects of `kubernetes_monitors` and reports the state of each, or of the one that
/// `name` belongs to. Returns all their jobs, and the names of those of the object `name`.
fn read_monitors(
    config: &Config,
    name: Option<&str>,
    timeout: Duration,
    failures: &mut usize,
) -> Result<(Vec<Arc<ScrapeConfig>>, Vec<String>), String> {
    let (jobs, status) = read_monitors_once(config, timeout).map_err(|error| error.to_string())?;
    let monitors = status.monitors().unwrap_or_default();
    let mut sources = status.sources();
    // The source's error may be that of an object, which is reported below.
    sources.retain(|source| {
        !monitors
            .iter()
            .any(|monitor| source.last_error.starts_with(&monitor.name))
    });
    *failures += report_failures(sources, timeout);
    let mut of_object = Vec::new();
    for monitor in monitors.iter() {
        if name.is_some_and(|name| !name.split('/').take(3).eq(monitor.name.split('/'))) {
            continue;
        }
        let line = match monitor.reason.as_str() {
            "" => format!("{} is {}", monitor.name, monitor.state.name()),
            reason => format!("{} is {}: {reason}", monitor.name, monitor.state.name()),
        };
        if name.is_some() && monitor.jobs.is_empty() {
            return Err(line);
        }
        say!("ringscrape: {line}");
        if name == Some(&monitor.name) {
            of_object.clone_from(&monitor.jobs);
        }
    }
    Ok((jobs, of_object))
}

/// Reports the sources that have failed or not responded, and returns their number.
fn report_failures(sources: Vec<SourceStatus>, timeout: Duration) -> usize {
    let mut failures = 0;
    for source in sources {
        let cause = match source.state {
            State::Up => continue,
            State::Starting => format!("no response within {timeout:?}"),
            State::Failing => source.last_error,
        };
        failures += 1;
        if source.kind == MONITORS {
            say!("ringscrape: {MONITORS}: {cause}");
            continue;
        }
        let kind = source.kind;
        let jobs = source.jobs.join(", ");
        say!(
            "ringscrape: {kind}_sd_configs ({}) of job {jobs}: {cause}",
            source.description
        );
    }
    failures
}

fn describe(job: &ScrapeConfig, found: &JobTargets) -> Vec<Value> {
    if found.duplicate_count > 0 {
        let count = found.duplicate_count;
        say!(
            "ringscrape: job {}: {count} targets duplicate another target's labels and URL",
            job.job_name
        );
    }
    let of_target = |before: &Labels, after: &Labels| json!({"discoveredLabels": labels_json(before), "labels": labels_json(after)});
    let mut list: Vec<Value> = Vec::new();
    for target in &found.targets {
        list.push(of_target(&target.discovered_labels(), &target.labels));
    }
    let single_rules: Vec<Rules> = job.relabel_configs.each().collect();
    for dropped in &found.dropped {
        let before = dropped.labels(job);
        let mut one = of_target(&before, &Labels::default());
        one["droppedBy"] = json!(dropping_rule(&single_rules, &before));
        list.push(one);
    }
    for failed in &found.failed {
        let mut one = of_target(&failed.discovered, &Labels::default());
        one["error"] = json!(failed.reason);
        list.push(one);
    }
    list
}

/// The number (from 1) of the relabelling rule that drops a target, with the rule's settings and
/// the value of its source labels.
fn dropping_rule(single_rules: &[Rules], discovered: &Labels) -> Option<Value> {
    let mut labels = LabelsBuilder::from(discovered);
    let index = single_rules
        .iter()
        .position(|rule| rule.apply(&mut labels) == Verdict::Drop)?;
    let rule = single_rules[index].configs().next()?;
    let extension = single_rules[index].extensions().next()?;
    let values: Vec<&str> = rule
        .source_labels
        .iter()
        .flatten()
        .map(|name| labels.text(name))
        .collect();
    let mut shown = json!({
        "rule": index + 1,
        "action": extension.action_name(rule),
        "sourceLabels": rule.source_labels,
        "value": values.join(&rule.separator),
        "regex": rule.regex,
    });
    if !extension.condition.is_empty() {
        shown["if"] = extension
            .condition
            .iter()
            .map(|selector| selector.as_str())
            .collect();
    }
    Some(shown)
}

fn labels_json(labels: &Labels) -> Value {
    let pairs = labels
        .iter()
        .map(|(name, value)| (name.to_owned(), json!(value)));
    Value::Object(pairs.collect::<Map<_, _>>())
}
