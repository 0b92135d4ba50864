//! Runs one agent through steady state, outage and catch-up, and compares the samples that its two
//! receivers got.

use std::path::Path;
use std::time::{Duration, Instant};

use super::{DrillArgs, Drilled};
use crate::compare::agents::Agent;
use crate::compare::measure::{Bench, Load};
use crate::error::Error;
use crate::output;
use crate::process::Process;
use crate::sink::{Sink, SinkReport, SinkWindow};

/// How often memory and receivers are polled.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The receiver that had the outage has caught up when its lag exceeds the healthy receiver's by at
/// most this much.
const CAUGHT_UP_MS: f64 = 3_000.0;
/// The number of consecutive polls that must show that the backlog is gone.
const CAUGHT_UP_POLLS: u32 = 3;
/// The longest wait for outstanding samples after scraping has stopped.
const SETTLE_MAX: Duration = Duration::from_secs(240);
/// After this long without new samples, outstanding samples count as lost. Agents back off for up
/// to a minute.
const LOST_AFTER: Duration = Duration::from_secs(75);
/// How long an agent may take to exit.
const STOP_MAX: Duration = Duration::from_secs(60);

/// The measurements of one phase of the outage test: steady state, outage or catch-up.
#[derive(Default)]
struct Phase {
    seconds: f64,
    /// Peak resident memory.
    memory_bytes: u64,
    /// The number of samples that reached the receiver that has the outage. `other_samples` counts
    /// those that reached the healthy receiver.
    samples: u64,
    other_samples: u64,
    other_lag_ms: f64,
}

/// The statistics that the two receivers returned in one poll.
struct Poll {
    first: SinkWindow,
    other: SinkWindow,
}

/// The agent with its two receivers.
struct Drill {
    bench: Bench,
    other: Sink,
}

impl Drill {
    /// Waits one poll interval and adds its measurements to `phase`.
    fn poll(&mut self, phase: &mut Phase) -> Result<Poll, Error> {
        let began = Instant::now();
        self.bench.pause(POLL_INTERVAL)?;
        phase.seconds += began.elapsed().as_secs_f64();
        let memory_bytes = self.bench.process.usage().resident_bytes;
        phase.memory_bytes = phase.memory_bytes.max(memory_bytes);
        let poll = Poll {
            first: self.bench.sink.window()?,
            other: self.other.window()?,
        };
        phase.samples += poll.first.samples;
        phase.other_samples += poll.other.samples;
        if poll.other.samples > 0 {
            phase.other_lag_ms = phase.other_lag_ms.max(poll.other.lag.p99_ms);
        }
        Ok(poll)
    }

    fn steady(&mut self, length: Duration) -> Result<Phase, Error> {
        self.bench.pause(length / 2)?;
        self.bench.sink.window()?;
        self.other.window()?;
        let mut phase = Phase::default();
        let end = Instant::now() + length / 2;
        while Instant::now() < end {
            self.poll(&mut phase)?;
        }
        Ok(phase)
    }

    fn outage(&mut self, samples: u64, longest: Duration) -> Result<Phase, Error> {
        self.bench.sink.set_down(true);
        let mut phase = Phase::default();
        let end = Instant::now() + longest;
        while phase.other_samples < samples && Instant::now() < end {
            self.poll(&mut phase)?;
        }
        Ok(phase)
    }

    /// Waits until the backlog is gone, and appends the average lag of each 10 s period to
    /// `lag_seconds`.
    fn catch_up(
        &mut self,
        longest: Duration,
        lag_seconds: &mut Vec<f64>,
    ) -> Result<(Phase, bool), Error> {
        self.bench.sink.set_down(false);
        let mut phase = Phase::default();
        let mut lags: Vec<(f64, u64)> = Vec::new();
        let end = Instant::now() + longest;
        let mut live = 0;
        while Instant::now() < end && live < CAUGHT_UP_POLLS {
            let poll = self.poll(&mut phase)?;
            let lag = poll.first.lag;
            let other = poll.other.lag;
            let is_live = poll.first.samples > 0 && lag.p99_ms <= other.p99_ms + CAUGHT_UP_MS;
            live = if is_live { live + 1 } else { 0 };
            lags.push((lag.p50_ms / 1e3, poll.first.samples));
        }
        let done = live >= CAUGHT_UP_POLLS;
        if done {
            // Exclude the last polls from the totals: they only confirmed that the backlog was
            // gone.
            let sure = lags.iter().rev().take(CAUGHT_UP_POLLS as usize);
            phase.samples -= sure.map(|(_, samples)| samples).sum::<u64>();
            phase.seconds -= f64::from(CAUGHT_UP_POLLS) * POLL_INTERVAL.as_secs_f64();
        }
        // Average over 10 s, weighted by samples.
        lag_seconds.extend(lags.chunks(10).filter_map(|tenth| {
            let samples: u64 = tenth.iter().map(|(_, samples)| samples).sum();
            let sum: f64 = tenth.iter().map(|(lag, n)| lag * *n as f64).sum();
            (samples > 0).then(|| sum / samples as f64)
        }));
        Ok((phase, done))
    }
}

/// Waits until both receivers have the same samples, or no more arrive.
fn settle(
    process: &mut Process,
    first: &Sink,
    other: &Sink,
    interval: Duration,
) -> Result<(), Error> {
    let end = Instant::now() + SETTLE_MAX;
    let mut last = (0, 0);
    let mut since = Instant::now();
    loop {
        let quiet = match last.0 == last.1 {
            true => 2 * interval + POLL_INTERVAL,
            false => LOST_AFTER,
        };
        if Instant::now() >= end || since.elapsed() >= quiet {
            return Ok(());
        }
        process.check()?;
        std::thread::sleep(POLL_INTERVAL);
        let seen = |sink: &Sink| Ok::<_, Error>(arrived(&sink.stats()?));
        let now = (seen(first)?, seen(other)?);
        if now != last {
            last = now;
            since = Instant::now();
        }
    }
}

/// The number of samples received from the simulated targets, including those that were out of
/// order.
fn arrived(report: &SinkReport) -> u64 {
    report.completeness.samples_seen + report.findings.out_of_order
}

/// Runs `agent` through a receiver outage, with `dir` as the working directory.
///
/// # Errors
/// The agent is not installed, exits early or delivers nothing, or a port or file cannot be opened.
pub(super) fn run(agent: &Agent, args: &DrillArgs, dir: &Path) -> Result<Drilled, Error> {
    let load = Load {
        fleet: args.fleet(),
        second_endpoint: true,
        ..Load::default()
    };
    let mut bench = Bench::start(agent, &load, dir)?;
    let other = bench.second.take();
    let other = other.expect("BUG: the second receiver was not started");
    let mut drill = Drill { bench, other };
    drill.bench.cold_start()?;
    let steady = drill.steady(args.steady)?;
    output::note(&format!(
        "  steady: {:.0} samples/s; taking the receiver down",
        steady.samples as f64 / steady.seconds.max(1e-9)
    ));
    let began = Instant::now();
    let outage = drill.outage(args.samples, args.outage_max)?;
    output::note(&format!(
        "  {} samples in {:.0} s; restoring the receiver",
        outage.other_samples, outage.seconds
    ));
    let mut lag_seconds = Vec::new();
    let before = drill.bench.process.usage();
    let (catch_up, done) = drill.catch_up(args.catch_up_max, &mut lag_seconds)?;
    let cpu_seconds = drill.bench.process.usage().cpu_seconds() - before.cpu_seconds();
    output::note(&format!(
        "  {} samples in {:.0} s",
        catch_up.samples, catch_up.seconds
    ));
    let seconds = catch_up.seconds.max(POLL_INTERVAL.as_secs_f64());

    let slots = drill.bench.fleet.report(Some(began.elapsed()))?;

    // Stop the simulated targets. That is the only way to stop new samples that works with every
    // agent.
    let Drill { mut bench, other } = drill;
    bench.fleet.stop()?;
    settle(
        &mut bench.process,
        &bench.sink,
        &other,
        args.scrape_interval,
    )?;
    let complaint = bench.process.stop(STOP_MAX).err();
    let first = bench.sink.stop()?;
    let other = other.stop()?;
    let mut findings = first.findings;
    // Identical duplicates are reported separately.
    findings.duplicates_identical = 0;
    Ok(Drilled {
        complaint: complaint.map_or(String::new(), |error| error.to_string()),
        live_samples_per_second: steady.samples as f64 / steady.seconds.max(1e-9),
        outage_seconds: outage.seconds,
        outage_samples: outage.other_samples,
        delivered: arrived(&first),
        lost: arrived(&other).saturating_sub(arrived(&first)),
        out_of_order: first.findings.out_of_order,
        again: first.findings.duplicates_identical,
        findings: findings.summary(),
        memory_steady_bytes: steady.memory_bytes,
        memory_outage_bytes: outage.memory_bytes,
        memory_catch_up_bytes: catch_up.memory_bytes,
        catch_up_seconds: done.then_some(seconds),
        catch_up_samples_per_second: catch_up.samples as f64 / seconds,
        lag_seconds,
        other_lag_ms: outage.other_lag_ms.max(catch_up.other_lag_ms),
        other_lag_steady_ms: steady.other_lag_ms,
        slots_missed: slots.slots_missed,
        jitter_ms: slots.jitter.p99_ms,
        catch_up_cpu_seconds_per_million: cpu_seconds * 1e6 / catch_up.samples.max(1) as f64,
        ..Drilled::default()
    })
}
