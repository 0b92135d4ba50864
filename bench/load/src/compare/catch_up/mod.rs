//! Measures what one backlog costs each build of ringscrape and each real receiver that takes it.
//!
//! The backlog is a storage folder, written while no receiver runs. Each measurement starts a new
//! receiver, lets it learn the series from some earlier scrapes, and sends it a copy of the folder.

mod receiver;
mod sender;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use serde::Serialize;

use super::machine::Machine;
use super::setup::WorkDir;
use crate::error::Error;
use crate::fleet::{self, Fleet, FleetArgs};
use crate::output::{self, Row};
use crate::record::programs::record_installed;
use crate::replay::{self, Recording};
use crate::sink::{Protocol, Sink, SinkArgs};
use crate::units::parse_duration;
use crate::{process, sys};
use receiver::Receiver;
use sender::Build;

/// The scrapes of each target before the outage: those that warm up, and those whose bytes count.
const WARM_UP_SCRAPES: u32 = 3;
const LIVE_SCRAPES: u32 = 2;
const RECORD_INTERVAL: Duration = Duration::from_secs(5);

/// The flags of `ringscrape load catch-up`.
#[derive(Args, Clone, Debug)]
pub struct Arguments {
    /// A ringscrape program to measure. May be repeated, oldest first. Defaults to this one.
    ///
    /// The first writes the backlog, and the last gives the live bytes.
    #[arg(long = "program", value_name = "PATH")]
    programs: Vec<PathBuf>,
    /// A program named prometheus or victoria-metrics. May be repeated. Default: both, from PATH.
    #[arg(long = "receiver", value_name = "PATH")]
    receivers: Vec<PathBuf>,
    /// Replay what `load record` put into this directory. May be repeated.
    ///
    /// Without it, the programs that are installed are recorded first.
    #[arg(long, value_name = "PATH")]
    pages: Vec<PathBuf>,
    /// Number of targets to simulate.
    #[arg(long, default_value_t = 700, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    targets: u32,
    /// How often each target is scraped.
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_duration)]
    scrape_interval: Duration,
    /// How long the receiver is down. Below a minute, scrapes are sent one by one.
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = parse_duration)]
    outage: Duration,
    /// Directory for the data of senders and receivers. Defaults to a temporary directory.
    #[arg(long, value_name = "PATH")]
    dir: Option<PathBuf>,
    /// Write all results to this file as JSON.
    #[arg(long, value_name = "PATH")]
    report: Option<PathBuf>,
}

#[derive(Serialize)]
struct Record {
    machine: Machine,
    targets: u32,
    interval_seconds: f64,
    outage_seconds: f64,
    runs: Vec<Run>,
}

/// One build that has sent the backlog to one receiver.
#[derive(Serialize)]
struct Run {
    sender: String,
    receiver: String,
    compression: &'static str,
    samples: u64,
    /// The samples that the sender counts as failed, or the receiver does not count as taken.
    samples_missing: u64,
    /// The last build's bytes for each sample before the outage, with this compression.
    live_bytes_per_sample: f64,
    bytes_per_sample: f64,
    seconds: f64,
    receiver_cpu_seconds: f64,
    sender_cpu_seconds: f64,
    sender_resident_bytes: u64,
}

const ROWS: &[Row<Run>] = &[
    ("receiver", |run| run.receiver.clone()),
    ("compression", |run| run.compression.to_owned()),
    ("samples", |run| run.samples.to_string()),
    ("samples missing", |run| run.samples_missing.to_string()),
    ("bytes a sample", |run| {
        format!("{:.2}", run.bytes_per_sample)
    }),
    ("… live, by the last sender", |run| {
        format!("{:.2}", run.live_bytes_per_sample)
    }),
    ("elapsed, s", |run| format!("{:.1}", run.seconds)),
    ("receiver's CPU, s", |run| {
        format!("{:.1}", run.receiver_cpu_seconds)
    }),
    ("sender's CPU, s", |run| {
        format!("{:.1}", run.sender_cpu_seconds)
    }),
    ("sender's peak memory, MiB", |run| {
        (run.sender_resident_bytes >> 20).to_string()
    }),
];

/// The storage folders of the scrapes before and during the outage.
struct Wals {
    /// The address of the receiver that they are for.
    address: SocketAddr,
    before: PathBuf,
    backlog: PathBuf,
    /// The bytes for each sample before the outage.
    live_snappy: f64,
    live_zstd: f64,
}

/// Runs `ringscrape load catch-up`, which prints a Markdown table. The exit code is 0 if no sample
/// is missing.
///
/// # Errors
/// A program is not installed or fails, or a port or file cannot be opened.
pub fn run(arguments: Arguments) -> Result<ExitCode, Error> {
    sys::catch_signals();
    let receivers = Receiver::all(&arguments.receivers)?;
    let builds = Build::all(&arguments.programs)?;
    let first = &builds[0];
    let last = &builds[builds.len() - 1];
    let work_dir = WorkDir::new(arguments.dir.as_deref())?;
    let wals = write_wals(&arguments, first, last, &work_dir)?;
    let mut runs = Vec::new();
    for receiver in &receivers {
        for build in &builds {
            output::note(&format!("{} sends to {} …", build.name(), receiver.name()));
            runs.push(measure(build, last, receiver, &wals, &work_dir)?);
        }
    }
    output::print(&output::table(&runs, |run| run.sender.clone(), ROWS))?;
    let is_complete = runs.iter().all(|run| run.samples_missing == 0);
    let record = Record {
        machine: Machine::here(),
        targets: arguments.targets,
        interval_seconds: arguments.scrape_interval.as_secs_f64(),
        outage_seconds: arguments.outage.as_secs_f64(),
        runs,
    };
    if arguments.report.is_some() {
        output::report(&record, arguments.report.as_deref())?;
    }
    Ok(ExitCode::from(u8::from(!is_complete)))
}

/// Lets `last` scrape before the outage, and `first` during it.
fn write_wals(
    arguments: &Arguments,
    first: &Build,
    last: &Build,
    work_dir: &WorkDir,
) -> Result<Wals, Error> {
    let mut pages = arguments.pages.clone();
    if pages.is_empty() {
        let dir = work_dir.of("recorded-pages");
        pages.push(record_installed(&[], false, RECORD_INTERVAL, &dir)?);
    }
    let recording = Arc::new(Recording::read(&replay::program_folders(&pages)?, false)?);
    let before = work_dir.of("before");
    let backlog = work_dir.of("backlog");
    empty(&before)?;
    empty(&backlog)?;
    let file_sd = work_dir.of("targets.json");
    let interval = arguments.scrape_interval;
    let mut fleet_args = FleetArgs {
        targets: arguments.targets,
        scrape_interval: interval,
        unlike: true,
        cache_mib: super::real::CACHE_MIB,
        file_sd: Some(file_sd.clone()),
        ..FleetArgs::default()
    };
    let bodies = fleet_args.replay(recording.clone(), false);
    output::note("preparing the targets' responses …");
    let fleet = Fleet::serving(&fleet_args, Some(bodies))?;
    let sink = |protocol| {
        let args = SinkArgs {
            listen: ([127, 0, 0, 1], 0).into(),
            accept: vec![protocol],
            scrape_interval: interval,
            ..SinkArgs::default()
        };
        Sink::verifying(&args, Some(recording.clone()))
    };
    let snappy = sink(Protocol::Snappy1)?;
    let zstd = sink(Protocol::Zstd1)?;
    let address = process::free_address(0)?;
    let config = fleet::config(&fleet_args, None, &file_sd, Some(&sender::url(address)));

    let length = interval * (WARM_UP_SCRAPES + LIVE_SCRAPES) + arguments.outage;
    output::note(&format!("scraping for {length:?} …"));
    let sinks = format!("  - url: {}\n  - url: {}\n", snappy.url(), zstd.url());
    let mut scraper = last.start(&format!("{config}{sinks}"), &before)?;
    scraper.pause(interval * WARM_UP_SCRAPES)?;
    let bytes_per_sample = |sink: &Sink| {
        let window = sink.window()?;
        Ok::<_, Error>(window.wire_bytes as f64 / window.samples.max(1) as f64)
    };
    bytes_per_sample(&snappy).and(bytes_per_sample(&zstd))?;
    scraper.pause(interval * LIVE_SCRAPES)?;
    let live_snappy = bytes_per_sample(&snappy)?;
    let live_zstd = bytes_per_sample(&zstd)?;
    // Dropping a sender kills it. A stop would wait for the receiver.
    drop(scraper);
    first.start(&config, &backlog)?.pause(arguments.outage)?;
    fleet.stop()?;
    Ok(Wals {
        address,
        before,
        backlog,
        live_snappy,
        live_zstd,
    })
}

/// Lets `build` send the backlog to a new receiver. `last` sends it the scrapes before the outage.
fn measure(
    build: &Build,
    last: &Build,
    receiver: &Receiver,
    wals: &Wals,
    work_dir: &WorkDir,
) -> Result<Run, Error> {
    let dir = work_dir.of("sender");
    let mut running = receiver.start(wals.address, &work_dir.of("receiver"))?;
    last.send(&wals.before, &dir, wals.address)?;
    let before = running.totals()?;
    let sent = build.send(&wals.backlog, &dir, wals.address)?;
    let (compression, live_bytes_per_sample) = match sent.is_zstd {
        true => ("zstd", wals.live_zstd),
        false => ("snappy", wals.live_snappy),
    };
    let after = running.totals()?;
    let taken = after.samples.saturating_sub(before.samples);
    Ok(Run {
        sender: build.name(),
        receiver: receiver.name(),
        compression,
        samples: sent.samples,
        samples_missing: sent.samples_failed + sent.samples.saturating_sub(taken),
        live_bytes_per_sample,
        bytes_per_sample: sent.bytes as f64 / sent.samples.max(1) as f64,
        seconds: sent.seconds,
        receiver_cpu_seconds: after.cpu_seconds - before.cpu_seconds,
        sender_cpu_seconds: sent.cpu_seconds,
        sender_resident_bytes: sent.resident_bytes,
    })
}

/// Makes `dir` an empty directory.
fn empty(dir: &Path) -> Result<(), Error> {
    if dir.exists() {
        std::fs::remove_dir_all(dir).map_err(Error::io(format!("empty {}", dir.display())))?;
    }
    std::fs::create_dir_all(dir).map_err(Error::io(format!("create {}", dir.display())))
}

/// Sleeps for a moment. Fails if the process has ended or a signal was received.
fn rest(process: &mut process::Process) -> Result<(), Error> {
    std::thread::sleep(Duration::from_millis(100));
    match sys::signalled() {
        true => Err(Error::Child("stopped by a signal".into())),
        false => process.check(),
    }
}

/// The sum of the series with this name on a page of metrics.
fn sum(page: &[u8], name: &str) -> u64 {
    let page = String::from_utf8_lossy(page);
    let own = page.lines().filter_map(|line| line.strip_prefix(name));
    let own = own.filter(|rest| rest.starts_with([' ', '{']));
    let values = own.filter_map(|rest| rest.rsplit(' ').next()?.parse::<f64>().ok());
    values.sum::<f64>() as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sum_has_the_series_of_one_name() {
        let page = b"# HELP a 9\na{b=\"c d\"} 1.5e+03\na 2\na_total 4\n";
        assert_eq!((sum(page, "a"), sum(page, "b")), (1_502, 0));
    }
}
