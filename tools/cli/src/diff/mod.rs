//! `ringscrape diff`: compares the series that a configuration would send with those that a
//! receiver gets from another agent.

mod batches;
mod findings;
mod outlet;
mod plan;
mod progress;
mod receiver;
mod renames;
mod render;

use crate::config_flags::ConfigFlags;
use crate::terminal::print;
use crate::text::Text;
use crate::trust::TrustFlags;
use clap::Args;
use findings::Findings;
use outlet::Destination;
use plan::Plan;
use receiver::{QueryArguments, QueryClient};
use regex_automata::meta::Regex;
use ringscrape_config::{Config, ScrapeConfig};
use ringscrape_discovery::{SourceStatus, State, find_all_once};
use ringscrape_kubernetes::read_monitors_once;
use ringscrape_target::Target;
use std::collections::HashSet;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

/// The exit code when something would change.
const EXIT_DIFFERENT: u8 = 3;

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  ringscrape diff ringscrape.yml
  ringscrape diff ringscrape.yml --sample 20 --ignore 'scrape_.*'
  ringscrape diff ringscrape.yml --query.url http://thanos-query:9090 --output json

Exit codes: 0 = nothing would change; 1 = no comparison was possible; 2 = invalid command line; \
3 = something would change.")]
pub(crate) struct DiffArguments {
    /// Configuration file to try.
    file: PathBuf,
    /// Compare only this job. May be repeated.
    #[arg(long, value_name = "NAME")]
    job: Vec<String>,
    /// Scrape at most this many targets of each job, spread evenly over its list.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    sample: Option<u32>,
    /// Leave out the metrics whose whole name matches this regular expression.
    #[arg(long, value_name = "REGEX", value_parser = parse_anchored_regex)]
    ignore: Option<Regex>,
    /// Name or URL of the `remote_write` endpoint to compare. Defaults to the first.
    #[arg(long, value_name = "NAME")]
    endpoint: Option<String>,
    /// The tenant to compare, if the endpoint has `tenant`. Defaults to its `default`.
    #[arg(long, value_name = "ID")]
    tenant: Option<String>,
    /// Label matchers that select the old agent's series, such as '{cluster="eu"}'. Defaults to
    /// the external labels.
    #[arg(long, value_name = "MATCHERS")]
    selector: Option<String>,
    /// Maximum number of scrapes at a time. The receiver gets one query at a time.
    #[arg(long, default_value_t = 32, value_parser = clap::value_parser!(u16).range(1..=256))]
    concurrency: u16,
    /// How long to wait for service discovery, and for each query.
    #[arg(long, default_value = "1m", value_parser = humantime::parse_duration)]
    timeout: Duration,
    /// Maximum number of rows in each table. JSON has all rows.
    #[arg(long, default_value_t = 20)]
    limit: usize,
    /// Output format.
    #[arg(long, value_parser = ["text", "json"], default_value = "text")]
    output: String,
    #[command(flatten)]
    reading: ConfigFlags,
    #[command(flatten)]
    _trust: TrustFlags,
    #[command(flatten)]
    query: QueryArguments,
}

fn parse_anchored_regex(pattern: &str) -> Result<Regex, String> {
    regex_syntax::parse(pattern).map_err(|error| error.to_string())?;
    Regex::new(&format!("^(?s:{pattern})$")).map_err(|error| error.to_string())
}

pub(crate) fn run(arguments: &DiffArguments) -> ExitCode {
    let config = match arguments.reading.load(&arguments.file) {
        Ok(config) => config,
        Err(problems) => {
            crate::terminal::say_lines(&format!("ringscrape: {problems}"));
            return ExitCode::FAILURE;
        }
    };
    let findings = match compare(arguments, &config) {
        Ok(findings) => findings,
        Err(error) => {
            say!("ringscrape: {error}");
            return ExitCode::FAILURE;
        }
    };
    match arguments.output.as_str() {
        "json" => print(&format!("{:#}\n", render::json(&findings))),
        _ => print(&Text::of(|out| {
            render::text(out, &findings, arguments.limit)
        })),
    }
    match findings.is_same() {
        true => ExitCode::SUCCESS,
        false => ExitCode::from(EXIT_DIFFERENT),
    }
}

fn compare(arguments: &DiffArguments, config: &Config) -> Result<Findings, String> {
    let mut findings = Findings::default();
    findings.notes.extend_from_slice(config.notes());
    let outlet = Destination::choose(config, arguments.endpoint.as_deref(), &mut findings.notes)?;
    let mut receiver = QueryClient::new(outlet.endpoint(), &arguments.query, arguments.timeout)?;
    let tenant = outlet.tenant(arguments.tenant.as_deref())?;
    findings.receiver = receiver.address();
    let mut targets = discover(arguments, config, &mut findings)?;
    if let Some((tenants, id)) = tenant {
        receiver.add_header(&tenants.header, id);
        targets.retain(|target| tenants.name_of(target.labels.get(&tenants.label)) == id);
        let note = format!("only the tenant {id} is compared; --tenant names another");
        findings.notes.push(note);
    }
    if targets.is_empty() && findings.is_same() {
        return Err(format!(
            "{} has no such targets; `ringscrape check service-discovery` shows why",
            arguments.file.display()
        ));
    }
    let mut plan = Plan::new(targets, &outlet);
    plan.pair_with_receiver(&receiver, arguments.selector.as_deref(), &mut findings)?;
    if !arguments.job.is_empty() {
        plan.forget_other_jobs(&arguments.job);
    }
    if let Some(count) = arguments.sample {
        plan.sample(count as usize);
    }
    let work = batches::Comparison {
        plan: &plan,
        outlet: &outlet,
        receiver: &receiver,
        ignored: arguments.ignore.as_ref(),
        has_chosen_jobs: !arguments.job.is_empty(),
    };
    work.run(usize::from(arguments.concurrency), &mut findings)?;
    Ok(findings)
}

/// The targets that `run` would scrape. Those that are known to fail go to `findings`.
fn discover(
    arguments: &DiffArguments,
    config: &Config,
    findings: &mut Findings,
) -> Result<Vec<Arc<Target>>, String> {
    let jobs = jobs(arguments, config, findings)?;
    let found = find_all_once(&jobs, arguments.timeout);
    let (found, sources) = found.map_err(|error| format!("cannot start discovery: {error}"))?;
    note_failures(sources, findings);
    let mut targets = Vec::new();
    for (job, found) in jobs.iter().zip(found) {
        if let Some(first) = found.failed.first() {
            let address = first.discovered.get("__address__");
            let count = found.failed_count;
            findings.add_failing(&job.job_name, address, &first.reason, count);
            findings.targets_found += count;
        }
        let mut seen = HashSet::new();
        let mut own = found.targets;
        // A single process scrapes only one replica of a target.
        own.retain(|target| seen.insert(target.common_key));
        findings.targets_found += own.len() as u64;
        if let Some(first) = own.first().filter(|_| found.target_limit_exceeded) {
            let reason = "the job has more targets than its `target_limit`";
            findings.add_failing(&job.job_name, &first.scrape_url, reason, own.len() as u64);
        } else {
            targets.extend(own);
        }
    }
    Ok(targets)
}

fn jobs(
    arguments: &DiffArguments,
    config: &Config,
    findings: &mut Findings,
) -> Result<Vec<Arc<ScrapeConfig>>, String> {
    let mut jobs = config.scrape_configs.clone();
    let is_in = |jobs: &[Arc<ScrapeConfig>], name: &str| jobs.iter().any(|j| j.job_name == name);
    let wanted = &arguments.job;
    let needs_more = wanted.is_empty() || !wanted.iter().all(|name| is_in(&jobs, name));
    if config.kubernetes_monitors.is_some() && needs_more {
        let read = read_monitors_once(config, arguments.timeout);
        let (mut more, status) = read.map_err(|error| error.to_string())?;
        note_failures(status.sources(), findings);
        more.retain(|job| !is_in(&jobs, &job.job_name));
        jobs.extend(more);
    }
    if config.scraping_service.is_some() {
        let note = "the stored configurations of `scraping_service` are not compared";
        findings.notes.push(note.to_owned());
    }
    if let Some(name) = wanted.iter().find(|name| !is_in(&jobs, name)) {
        let known: Vec<&str> = jobs.iter().map(|job| job.job_name.as_str()).collect();
        let file = arguments.file.display();
        let known = known.join(", ");
        return Err(format!("{file} has no job {name:?}; its jobs are: {known}"));
    }
    jobs.retain(|job| wanted.is_empty() || wanted.contains(&job.job_name));
    Ok(jobs)
}

fn note_failures(sources: Vec<SourceStatus>, findings: &mut Findings) {
    for source in sources {
        let cause = match source.state {
            State::Up => continue,
            State::Starting => "no response within --timeout".to_owned(),
            State::Failing => source.last_error,
        };
        let kind = source.kind;
        let description = source.description;
        findings
            .failing_sources
            .push(format!("{kind} ({description}): {cause}"));
    }
}
