//! `ringscrape check service-discovery`: runs discovery once and prints the targets in promtool's
//! JSON format.

use ringscrape_engine::config::{Config, ScrapeConfig};
use ringscrape_engine::discovery::{State, find_all_once};
use ringscrape_engine::labels::{Labels, LabelsBuilder};
use ringscrape_engine::relabel::{Rules, Verdict};
use ringscrape_engine::target::JobTargets;
use serde_json::{Map, Value, json};
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

/// Prints the targets to standard output and any errors to standard error.
pub(super) fn check(file: &Path, job: Option<&str>, timeout: Duration) -> ExitCode {
    let config = match Config::load(file) {
        Ok(config) => config,
        Err(error) => return super::report_problems(&error.to_string()),
    };
    let written = discover(file, &config, job, timeout).and_then(|list| {
        crate::terminal::write(&format!("{:#}\n", Value::Array(list)))
            .map_err(|error| format!("cannot write: {error}"))
    });
    written.map_or_else(|error| super::report(Err(error)), |()| ExitCode::SUCCESS)
}

fn discover(
    file: &Path,
    config: &Config,
    name: Option<&str>,
    timeout: Duration,
) -> Result<Vec<Value>, String> {
    let mut jobs = config.scrape_configs.clone();
    if let Some(name) = name {
        jobs.retain(|job| job.job_name == name);
        if jobs.is_empty() {
            let known: Vec<&str> = config
                .scrape_configs
                .iter()
                .map(|job| job.job_name.as_str())
                .collect();
            let (file, known) = (file.display(), known.join(", "));
            return Err(format!("{file} has no job {name:?}; its jobs are: {known}"));
        }
    }
    let (found, sources) = find_all_once(&jobs, timeout).map_err(|error| error.to_string())?;
    for source in sources {
        let cause = match source.state {
            State::Up => continue,
            State::Starting => format!("no answer within {timeout:?}"),
            State::Failing => source.last_error,
        };
        let (kind, jobs) = (source.kind, source.jobs.join(", "));
        say!(
            "ringscrape: {kind}_sd_configs ({}) of job {jobs}: {cause}",
            source.description
        );
    }
    Ok(jobs
        .iter()
        .zip(&found)
        .flat_map(|(job, found)| describe(job, found))
        .collect())
}

fn describe(job: &ScrapeConfig, found: &JobTargets) -> Vec<Value> {
    if found.duplicate_count > 0 {
        let count = found.duplicate_count;
        say!(
            "ringscrape: job {}: {count} targets duplicate another target's labels and URL",
            job.job_name
        );
    }
    let of_target = |before: &Labels, after: &Labels| json!({"discoveredLabels": map(before), "labels": map(after)});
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
    let values: Vec<&str> = rule
        .source_labels
        .iter()
        .flatten()
        .map(|name| labels.text(name))
        .collect();
    Some(json!({
        "rule": index + 1,
        "action": format!("{:?}", rule.action).to_lowercase(),
        "sourceLabels": rule.source_labels,
        "value": values.join(&rule.separator),
        "regex": rule.regex,
    }))
}

fn map(labels: &Labels) -> Value {
    let pairs = labels
        .iter()
        .map(|(name, value)| (name.to_owned(), json!(value)));
    Value::Object(pairs.collect::<Map<_, _>>())
}
