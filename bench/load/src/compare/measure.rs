//! Runs one scraping agent under one load, and measures its startup time and its resource use in
//! each measurement window.

use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, Barrier};
use std::time::{Duration, Instant};

use super::agents::{self, Agent};
use super::log_cpu;
use super::machine::CoreTimes;
use super::scenario::Setting;
use super::stats::{ColdStart, Run, Window};
use super::{CompareArgs, Planned};
use crate::error::Error;
use crate::fleet::{self, Fleet, FleetArgs};
use crate::process::{self, Process};
use crate::replay::{Bodies, Recording, company};
use crate::sink::{Sink, SinkArgs, SinkReport};
use crate::sys;

/// How long to wait for the first sample, and then for samples of every target, in addition to two
/// scrape intervals.
const TIMEOUT: Duration = Duration::from_secs(60);
/// How often the receiver is polled. This is also the resolution of the startup timings.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// With an aggregation rule: a target's series that arrive raw, and those that a scrape adds.
const RAW_SERIES: u64 = 2;
const AUTOMATIC_SERIES: u64 = 5;

/// The load that an agent is run with.
#[derive(Clone, Debug, Default)]
pub(super) struct Load {
    pub(super) fleet: FleetArgs,
    /// The bodies that the targets replay, unless they generate theirs.
    pub(super) bodies: Option<Arc<Bodies>>,
    pub(super) sink: SinkArgs,
    /// Ask for remote write 2.0 in the configuration.
    pub(super) remote_write_v2: bool,
    /// Whether the agent also writes to a second receiver, which never fails.
    pub(super) second_endpoint: bool,
    /// Core that the agent may use; `None` for all.
    pub(super) core: Option<usize>,
    /// An aggregation rule that takes all but `RAW_SERIES` of each target's series.
    pub(super) rule: Option<String>,
}

/// A running agent with its simulated targets (`Fleet`) and its verifying receiver (`Sink`).
pub(super) struct Bench {
    pub(super) fleet: Fleet,
    pub(super) sink: Sink,
    /// The second receiver, if `Load::second_endpoint` is set.
    pub(super) second: Option<Sink>,
    pub(super) process: Process,
    /// The process that scrapes for an agent that only relays.
    sender: Option<Process>,
    started: Instant,
    targets: u64,
    /// With an aggregation rule, the samples of a scrape, since most never reach the receiver.
    aggregated: Option<u64>,
    /// How long to wait for the first sample, and then for samples of every target.
    timeout: Duration,
}

impl Bench {
    /// Starts the simulated targets, the receiver and the agent in `dir`, after deleting any old
    /// data of the agent.
    pub(super) fn start(agent: &Agent, load: &Load, dir: &Path) -> Result<Bench, Error> {
        let data = dir.join("data");
        if data.exists() {
            std::fs::remove_dir_all(&data)
                .map_err(Error::io(format!("empty {}", data.display())))?;
        }
        std::fs::create_dir_all(&data).map_err(Error::io(format!("create {}", data.display())))?;
        let file_sd = dir.join("targets.json");
        let fleet_args = FleetArgs {
            file_sd: Some(file_sd.clone()),
            ..load.fleet.clone()
        };
        let fleet = Fleet::serving(&fleet_args, load.bodies.clone())?;
        let bodies = load.bodies.as_deref();
        let sink_args = SinkArgs {
            listen: ([127, 0, 0, 1], 0).into(),
            expect_targets: u64::from(fleet_args.targets),
            // Recorded responses differ in their numbers of series, and the sink knows them.
            expect_series: match (bodies, &load.rule) {
                (Some(_), _) => 0,
                (None, Some(_)) => RAW_SERIES,
                (None, None) => fleet_args.series.into(),
            },
            allow_foreign: load.sink.allow_foreign || load.rule.is_some(),
            scrape_interval: fleet_args.scrape_interval,
            ..load.sink.clone()
        };
        let expected = bodies.map(|all| match (&all.recording.company, agent.setting) {
            (Some(company), Setting::Rules) => {
                Arc::new(Recording::of_company(company.with_rules()))
            }
            _ => all.recording.clone(),
        });
        let start_sink = || Sink::verifying(&sink_args, expected.clone());
        let sink = start_sink()?;
        let second = load.second_endpoint.then(start_sink).transpose()?;
        let config = dir.join("config.yml");
        let scrape_config = dir.join("scrape.yml");
        let mut text = fleet::config(&fleet_args, bodies, &file_sd, None);
        let jobs = (agent.setting == Setting::Relay).then(|| std::mem::take(&mut text));
        if agent.setting == Setting::Rules {
            text.push_str(company::RULES);
        }
        text.push_str(&format!("remote_write:\n  - url: {}\n", sink.url()));
        if let Some(second) = &second {
            text.push_str(&format!("  - url: {}\n", second.url()));
        }
        if agent.setting == Setting::Otlp {
            text.push_str("    protocol: otlp/http\n");
        } else if load.remote_write_v2 || agent.setting == Setting::SecondVersion {
            // The remote write endpoint comes last in the configuration, so this line extends it.
            text.push_str("    protobuf_message: io.prometheus.write.v2.Request\n");
        }
        let rules = dir.join("rules.yml");
        if let Some(rule) = &load.rule {
            fleet::write(&rules, &format!("- {rule}\n"))?;
            text.push_str("    aggregation: {rule_files: [rules.yml]}\n");
        }
        fleet::write(&config, &text)?;
        // vmagent, which reads this file, scrapes only text and refuses `scrape_protocols`.
        let as_text = fleet::config(
            &fleet_args,
            bodies.filter(|bodies| !bodies.protobuf),
            &file_sd,
            None,
        );
        fleet::write(&scrape_config, if jobs.is_some() { "{}" } else { &as_text })?;
        let listen = process::free_address(0)?;
        let mut arguments = agent.arguments(&[
            ("{config}", config.display().to_string()),
            ("{scrape_config}", scrape_config.display().to_string()),
            ("{remote_write_url}", sink.url()),
            ("{data_dir}", data.display().to_string()),
            ("{listen}", listen.to_string()),
        ]);
        if let Some(second) = &second {
            // vmagent takes its receivers on the command line.
            let named = arguments.iter().filter(|word| word.contains(&sink.url()));
            let also: Vec<String> = named
                .map(|word| word.replace(&sink.url(), &second.url()))
                .collect();
            arguments.extend(also);
        }
        let is_vmagent = arguments
            .iter()
            .any(|word| word.starts_with("-remoteWrite.url"));
        if is_vmagent && load.rule.is_some() {
            arguments.push(format!(
                "-remoteWrite.streamAggr.config={}",
                rules.display()
            ));
        }
        let log = dir.join("agent.log");
        let started = Instant::now();
        let process = Process::start(&agent.name, agent.program(), &arguments, log, load.core)?;
        Ok(Bench {
            sender: jobs
                .map(|jobs| start_sender(&jobs, listen, dir))
                .transpose()?,
            fleet,
            sink,
            second,
            process,
            started,
            targets: u64::from(fleet_args.targets),
            aggregated: load
                .rule
                .as_ref()
                .map(|_| u64::from(fleet_args.series) + AUTOMATIC_SERIES),
            timeout: 2 * fleet_args.scrape_interval + TIMEOUT,
        })
    }

    /// Waits until samples of every target have arrived.
    pub(super) fn cold_start(&mut self) -> Result<ColdStart, Error> {
        let mut cold = ColdStart::default();
        self.wait("delivered nothing", &|sink| sink.samples > 0)?;
        cold.first_sample_seconds = self.started.elapsed().as_secs_f64();
        cold.first_sample_cpu_seconds = self.process.usage().cpu_seconds();
        let targets = self.targets;
        self.wait("did not scrape every target", &|sink| {
            sink.completeness.targets_seen >= targets
        })?;
        cold.all_targets_seconds = self.started.elapsed().as_secs_f64();
        cold.all_targets_cpu_seconds = self.process.usage().cpu_seconds();
        Ok(cold)
    }

    /// Polls the receiver's report until `done` returns true for it.
    fn wait(&mut self, failure: &str, done: &dyn Fn(&SinkReport) -> bool) -> Result<(), Error> {
        let end = Instant::now() + self.timeout;
        while !done(&self.sink.stats()?) {
            self.check()?;
            if Instant::now() >= end {
                let text = format!("the agent {failure} within {:?}", self.timeout);
                return Err(Error::Child(text));
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(())
    }

    /// Fails if the agent has exited or a signal was received.
    fn check(&mut self) -> Result<(), Error> {
        self.process.check()?;
        self.sender.iter_mut().try_for_each(Process::check)?;
        if sys::signalled() {
            return Err(Error::Child("stopped by a signal".into()));
        }
        Ok(())
    }

    /// Sleeps while checking that the agent is alive.
    pub(super) fn pause(&mut self, length: Duration) -> Result<(), Error> {
        let end = Instant::now() + length;
        while Instant::now() < end {
            self.check()?;
            let left = end.saturating_duration_since(Instant::now());
            std::thread::sleep(left.min(Duration::from_millis(50)));
        }
        Ok(())
    }

    /// Measures the agent's throughput and resource use over the next `length` of time.
    pub(super) fn window(&mut self, length: Duration) -> Result<Window, Error> {
        self.sink.window()?;
        let before = self.process.usage();
        let then = Instant::now();
        let cores = CoreTimes::of_all();
        let scraped = |bench: &Self| match bench.aggregated {
            Some(samples) => bench
                .fleet
                .report(None)
                .map(|report| Some(report.completed * samples)),
            None => Ok(None),
        };
        let scraped_before = scraped(self)?;
        self.pause(length)?;
        let received = self.sink.window()?;
        let scraped = scraped(self)?.zip(scraped_before);
        let seconds = then.elapsed().as_secs_f64();
        let stolen = cores.stolen_since(CoreTimes::of_all());
        let now = self.process.usage();
        Ok(Window {
            seconds,
            samples: scraped.map_or(received.samples, |(now, before)| now - before),
            user_seconds: now.user_seconds - before.user_seconds,
            system_seconds: now.system_seconds - before.system_seconds,
            resident_bytes: now.resident_bytes,
            disk_bytes: now.write_bytes.saturating_sub(before.write_bytes),
            wire_bytes: received.wire_bytes,
            lag: received.lag,
            stolen,
        })
    }
}

/// Starts a Prometheus agent that scrapes `jobs` and pushes to `relay`.
fn start_sender(jobs: &str, relay: SocketAddr, dir: &Path) -> Result<Process, Error> {
    let mut sender = agents::select(&["prometheus".to_owned()])?.remove(0);
    sender.identify(&[])?;
    // The sizes are the defaults since Prometheus 2.44. It would take minutes to settle on a
    // number of queues, and on another one for each agent.
    let queue = "queue_config: {max_samples_per_send: 2000, capacity: 10000, min_shards: 4, \
                 max_shards: 4}";
    let endpoint = format!("remote_write: [{{url: 'http://{relay}/api/v1/write', {queue}}}]\n");
    let config = dir.join("sender.yml");
    let data = dir.join("sender");
    fleet::write(&config, &format!("{jobs}{endpoint}"))?;
    // Only a second round finds the folder.
    let _ = std::fs::remove_dir_all(&data);
    let arguments = sender.arguments(&[
        ("{config}", config.display().to_string()),
        ("{data_dir}", data.display().to_string()),
        ("{listen}", process::free_address(0)?.to_string()),
    ]);
    Process::start(
        "the sender",
        sender.program(),
        &arguments,
        dir.join("sender.log"),
        None,
    )
}

/// Runs `agent` once under the load, in `dir`. Its warm-up begins when all agents that wait at
/// `started` have delivered every target, or have failed.
///
/// # Errors
/// The agent is not installed, exits early or delivers nothing, or a port or file cannot be opened.
pub(super) fn run(
    agent: &Agent,
    planned: &Planned,
    args: &CompareArgs,
    dir: &Path,
    started: &Barrier,
) -> Result<Run, Error> {
    let load = Load {
        fleet: planned.fleet.clone(),
        bodies: planned.bodies.clone(),
        sink: SinkArgs {
            accept: planned.accept.clone(),
            ..SinkArgs::default()
        },
        remote_write_v2: args.remote_write_v2,
        rule: planned.rule.clone(),
        ..Load::default()
    };
    let begun =
        Bench::start(agent, &load, dir).and_then(|mut bench| Ok((bench.cold_start()?, bench)));
    started.wait();
    let (cold, mut bench) = begun?;
    bench.pause(args.warmup)?;
    let begin = Instant::now();
    let length = Duration::from_secs(args.window_seconds.into());
    let mut windows = Vec::new();
    let mut outside_shards = Vec::new();
    let mut anonymous_bytes = Vec::new();
    for _ in 0..args.windows {
        let threads = bench.process.cpu_of_all_and_shards();
        windows.push(bench.window(length)?);
        anonymous_bytes.push(bench.process.usage().anonymous_bytes as f64);
        let threads = threads.zip(bench.process.cpu_of_all_and_shards());
        let share = threads
            .filter(|(before, now)| now.0 > before.0)
            .map(|(before, now)| (1.0 - (now.1 - before.1) / (now.0 - before.0)).max(0.0));
        outside_shards.extend(share);
    }
    let slots = bench.fleet.report(Some(begin.elapsed()))?;
    let log_stacks = match args.log_cpu {
        true => log_cpu::profile(agent, bench.process.id(), length, dir)?,
        false => None,
    };
    bench.process.check()?;
    // If the agent exits with an error, keep its measurements and report the error with them.
    let complaint = bench
        .process
        .stop(TIMEOUT)
        .err()
        .map(|error| error.to_string());
    let received = bench.sink.stop()?;
    let has_results = received.series > bench.targets * (RAW_SERIES + AUTOMATIC_SERIES);
    let lacks_results = load.rule.is_some() && !has_results;
    let complaint = complaint.or(lacks_results.then(|| "no results of the rule".to_owned()));
    let served = bench.fleet.stop()?;
    Ok(Run {
        windows,
        outside_shards,
        anonymous_bytes,
        cold,
        received,
        jitter: slots.jitter,
        slots_missed: slots.slots_missed,
        log_stacks,
        fleet_cpu_us_per_scrape: served.cpu_us_per_scrape,
        complaint,
    })
}
