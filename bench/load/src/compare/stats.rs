//! Merges the runs of one scraping agent under one load into medians over all measurement windows.

use serde::{Deserialize, Serialize};

use super::log_cpu::StackCounts;
use crate::fleet::Spread;
use crate::sink::{ProtocolUse, SinkReport};

/// One run of one agent.
#[derive(Clone, Debug, Default)]
pub(super) struct Run {
    pub(super) windows: Vec<Window>,
    /// For each window, the share of the CPU time that threads other than shards used. Empty for
    /// an agent without shards.
    pub(super) outside_shards: Vec<f64>,
    /// The anonymous memory at the end of each window.
    pub(super) anonymous_bytes: Vec<f64>,
    pub(super) cold: ColdStart,
    pub(super) received: SinkReport,
    pub(super) jitter: Spread,
    pub(super) slots_missed: u64,
    pub(super) log_stacks: Option<StackCounts>,
    pub(super) fleet_cpu_us_per_scrape: f64,
    /// Why the agent's process failed, if it did.
    pub(super) complaint: Option<String>,
}

impl Run {
    /// A run that failed with the error `complaint` and has no measurements.
    pub(super) fn failed(complaint: &str) -> Run {
        let mut run = Run {
            complaint: Some(complaint.to_owned()),
            ..Run::default()
        };
        // Report only the agent's failure, not also that the receiver got no samples.
        run.received.verified = true;
        run
    }
}

/// The benchmark results of one agent under one load.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Measured {
    /// Name of the agent.
    pub name: String,
    /// The agent's version, or empty if unknown.
    pub version: String,
    /// The command line, with placeholders in braces for paths and addresses.
    pub command: String,
    /// Whether no sample was wrong or missing. Rounding errors in the last bits are tolerated.
    pub verified: bool,
    /// Why verification failed, or `none`.
    pub reason: String,
    /// The remote write protocols that the agent used, such as `snappy 1.0`.
    pub protocol: String,
    /// Samples per second at the receiver.
    pub samples_per_second: f64,
    /// CPU seconds in user mode per million samples.
    pub user_seconds_per_million: f64,
    /// CPU seconds in the kernel per million samples.
    pub system_seconds_per_million: f64,
    /// CPU seconds in user mode plus kernel per million samples, as the median over the measurement
    /// windows.
    pub cpu_seconds_per_million: f64,
    /// Resident memory of the agent at the end of a window.
    pub resident_mib: f64,
    /// Resident memory per series.
    pub resident_bytes_per_series: f64,
    /// Bytes of request bodies per sample.
    pub wire_bytes_per_sample: f64,
    /// Bytes written to storage per sample.
    pub disk_bytes_per_sample: f64,
    /// CPU time of the WAL per sample, if it was profiled.
    #[serde(default)]
    pub log_cpu_ns_per_sample: Option<f64>,
    /// The name of the profiler that measured the WAL's CPU time, or empty.
    #[serde(default)]
    pub log_cpu_by: String,
    /// The number of sampled stacks, and how many of them were in the WAL.
    #[serde(default)]
    pub log_cpu_looks: (u64, u64),
    /// How far scrapes deviated from their schedule, as medians over the agent's runs.
    pub jitter: Spread,
    /// The delay from a sample's timestamp to its receipt.
    pub lag: Spread,
    /// Scheduled scrapes that did not happen, summed over all measurement windows.
    pub slots_missed: u64,
    /// The share of expected scrapes that arrived, from 0 to 1, in the agent's worst run.
    pub completeness: f64,
    /// The number of gaps in series plus the number of lost scrapes.
    pub gaps: u64,
    /// Values that differ from what the simulated targets exposed.
    pub wrong_values: u64,
    /// Values with a rounding error in the last bits.
    pub inexact_values: u64,
    /// Startup timings, as medians over the agent's runs.
    pub cold: ColdStart,
    /// The CPU time per sample that the benchmark's receiver itself used.
    pub sink_cpu_ns_per_sample: f64,
    /// The simulated targets' CPU time per scrape in microseconds. With `--unlike`, targets share
    /// no response bodies, so this is high until each body has been rendered and cached.
    pub fleet_cpu_us_per_scrape: f64,
    /// The largest share of hypervisor steal time ([`Window::stolen`]) in any measurement window.
    #[serde(default)]
    pub stolen: f64,
    /// The measurement windows of all the agent's runs, in order.
    pub windows: Vec<Window>,
}

/// Timings measured from the start of the agent's process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ColdStart {
    /// Time until the first sample was received.
    pub first_sample_seconds: f64,
    /// CPU time used until the first sample.
    pub first_sample_cpu_seconds: f64,
    /// Time until samples of every target were received.
    pub all_targets_seconds: f64,
    /// CPU time used until samples of every target were received.
    pub all_targets_cpu_seconds: f64,
}

/// The results of one measurement window.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Window {
    /// Length in seconds.
    pub seconds: f64,
    /// Samples that reached the receiver in this measurement window.
    pub samples: u64,
    /// CPU seconds in user mode.
    pub user_seconds: f64,
    /// CPU seconds in the kernel.
    pub system_seconds: f64,
    /// Resident memory at the end of the window, in bytes.
    pub resident_bytes: u64,
    /// Bytes written to storage.
    pub disk_bytes: u64,
    /// Bytes of request bodies.
    pub wire_bytes: u64,
    /// The delay from a sample's timestamp to its receipt.
    pub lag: Spread,
    /// Hypervisor steal time as a share of the machine's busy time, from 0 to 1.
    #[serde(default)]
    pub stolen: f64,
}

impl Measured {
    /// Merges the runs of one agent. `series` is the total number of series over all targets.
    pub(super) fn of(name: &str, runs: &[Run], series: u64) -> Measured {
        let windows: Vec<Window> = runs.iter().flat_map(|run| run.windows.clone()).collect();
        let of = |figure: &dyn Fn(&Window) -> f64| median(windows.iter().map(figure).collect());
        let per_sample = |figure: &dyn Fn(&Window) -> f64| {
            of(&|window| figure(window) / window.samples.max(1) as f64)
        };
        let whole: Vec<&Run> = runs.iter().filter(|run| !run.windows.is_empty()).collect();
        let each =
            |figure: &dyn Fn(&Run) -> f64| median(whole.iter().copied().map(figure).collect());
        let sum = |figure: &dyn Fn(&Run) -> u64| runs.iter().map(figure).sum::<u64>();
        let cpu_seconds_per_million =
            1e6 * per_sample(&|window| window.user_seconds + window.system_seconds);
        let counts = whole.iter().filter_map(|run| run.log_stacks);
        let counts = counts.reduce(|sum, counts| StackCounts {
            all: sum.all + counts.all,
            wal: sum.wal + counts.wal,
        });
        let reasons: Vec<String> = runs.iter().filter_map(complaint).collect();
        let resident_bytes = of(&|window| window.resident_bytes as f64);
        Measured {
            name: name.to_owned(),
            verified: reasons.is_empty(),
            reason: if reasons.is_empty() {
                "none".into()
            } else {
                reasons.join("; ")
            },
            version: String::new(),
            command: String::new(),
            protocol: protocols(runs.iter().flat_map(|run| &run.received.protocols)),
            samples_per_second: of(&|window| window.samples as f64 / window.seconds),
            user_seconds_per_million: per_sample(&|window| window.user_seconds) * 1e6,
            system_seconds_per_million: per_sample(&|window| window.system_seconds) * 1e6,
            cpu_seconds_per_million,
            resident_mib: resident_bytes / f64::from(1 << 20),
            resident_bytes_per_series: resident_bytes / series.max(1) as f64,
            wire_bytes_per_sample: per_sample(&|window| window.wire_bytes as f64),
            disk_bytes_per_sample: per_sample(&|window| window.disk_bytes as f64),
            log_cpu_ns_per_sample: counts
                .map(|counts| counts.share() * cpu_seconds_per_million * 1e3),
            log_cpu_by: counts.map_or("", |_| "perf").to_owned(),
            log_cpu_looks: counts.map_or((0, 0), |counts| (counts.all, counts.wal)),
            jitter: Spread {
                p50_ms: each(&|run| run.jitter.p50_ms),
                p99_ms: each(&|run| run.jitter.p99_ms),
                max_ms: each(&|run| run.jitter.max_ms),
            },
            lag: Spread {
                p50_ms: of(&|window| window.lag.p50_ms),
                p99_ms: of(&|window| window.lag.p99_ms),
                max_ms: of(&|window| window.lag.max_ms),
            },
            slots_missed: sum(&|run| run.slots_missed),
            completeness: whole
                .iter()
                .map(|run| run.received.completeness.share)
                .reduce(f64::min)
                .unwrap_or(0.0),
            gaps: sum(&|run| run.received.findings.gaps + run.received.findings.lost_scrapes),
            wrong_values: sum(&|run| run.received.findings.wrong_values),
            inexact_values: sum(&|run| run.received.inexact_values),
            cold: ColdStart {
                first_sample_seconds: each(&|run| run.cold.first_sample_seconds),
                first_sample_cpu_seconds: each(&|run| run.cold.first_sample_cpu_seconds),
                all_targets_seconds: each(&|run| run.cold.all_targets_seconds),
                all_targets_cpu_seconds: each(&|run| run.cold.all_targets_cpu_seconds),
            },
            sink_cpu_ns_per_sample: each(&|run| run.received.cpu_ns_per_sample),
            fleet_cpu_us_per_scrape: each(&|run| run.fleet_cpu_us_per_scrape),
            stolen: windows
                .iter()
                .map(|window| window.stolen)
                .fold(0.0, f64::max),
            windows,
        }
    }
}

/// All that is reported of one agent. `Measured` is the part that the library's callers get.
#[derive(Debug, Default, Serialize)]
pub(super) struct AgentStats {
    #[serde(flatten)]
    pub(super) measured: Measured,
    /// The median of `Run::outside_shards`.
    pub(super) outside_shards: Option<f64>,
    pub(super) anonymous_mib: f64,
    pub(super) anonymous_bytes_per_series: f64,
}

impl AgentStats {
    pub(super) fn of(measured: Measured, runs: &[Run], series: u64) -> Self {
        let shares = Vec::from_iter(runs.iter().flat_map(|run| run.outside_shards.clone()));
        let anonymous_bytes = median(
            runs.iter()
                .flat_map(|run| run.anonymous_bytes.clone())
                .collect(),
        );
        Self {
            measured,
            outside_shards: (!shares.is_empty()).then(|| median(shares)),
            anonymous_mib: anonymous_bytes / f64::from(1 << 20),
            anonymous_bytes_per_series: anonymous_bytes / series.max(1) as f64,
        }
    }
}

fn complaint(run: &Run) -> Option<String> {
    let found = (!run.received.verified).then(|| run.received.reason.clone());
    let parts: Vec<String> = found.into_iter().chain(run.complaint.clone()).collect();
    (!parts.is_empty()).then(|| parts.join("; "))
}

/// The distinct names of the protocols that carried samples, joined by commas.
fn protocols<'a>(used: impl Iterator<Item = &'a ProtocolUse>) -> String {
    let mut names: Vec<&str> = Vec::new();
    for protocol_use in used.filter(|protocol_use| protocol_use.samples > 0) {
        if !names.contains(&protocol_use.protocol.as_str()) {
            names.push(&protocol_use.protocol);
        }
    }
    names.join(", ")
}

/// The median, or 0 if there are no values.
fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    match values.len() {
        0 => 0.0,
        count if count.is_multiple_of(2) => (values[count / 2 - 1] + values[count / 2]) / 2.0,
        count => values[count / 2],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn window(samples: u64, user_seconds: f64) -> Window {
        Window {
            seconds: 10.0,
            samples,
            user_seconds,
            ..Window::default()
        }
    }

    fn run(windows: Vec<Window>, all_targets_seconds: f64) -> Run {
        let mut run = Run {
            windows,
            ..Run::default()
        };
        run.cold.all_targets_seconds = all_targets_seconds;
        run.received.verified = true;
        run.received.completeness.share = 1.0;
        run
    }

    #[test]
    fn medians_over_all_windows_of_all_rounds() {
        assert_eq!(median(vec![3.0, 1.0, 2.0]), 2.0);
        assert_eq!(median(vec![4.0, 1.0]), 2.5);
        assert_eq!(median(vec![]), 0.0);
        let mut runs = [
            run(vec![window(1_000_000, 1.0), window(2_000_000, 1.0)], 4.0),
            run(vec![window(1_000_000, 4.0)], 8.0),
        ];
        let measured = Measured::of("x", &runs, 10);
        assert_eq!(measured.user_seconds_per_million, 1.0);
        assert_eq!(measured.samples_per_second, 100_000.0);
        assert_eq!(measured.cold.all_targets_seconds, 6.0);
        assert_eq!((measured.verified, measured.windows.len()), (true, 3));
        assert_eq!(measured.log_cpu_ns_per_sample, None);
        for (run, log) in runs.iter_mut().zip([10, 40]) {
            run.log_stacks = Some(StackCounts { all: 100, wal: log });
        }
        let measured = Measured::of("x", &runs, 10);
        assert_eq!(measured.cpu_seconds_per_million, 1.0);
        assert_eq!(measured.log_cpu_ns_per_sample, Some(250.0));
        assert_eq!(
            (&*measured.log_cpu_by, measured.log_cpu_looks),
            ("perf", (200, 50))
        );
        runs[1].received.verified = false;
        runs[1].received.reason = "3 gaps".into();
        runs[1].received.completeness.share = 0.5;
        let measured = Measured::of("x", &runs, 10);
        assert_eq!((measured.verified, &*measured.reason), (false, "3 gaps"));
        assert_eq!(measured.completeness, 0.5);
        runs[1] = Run::failed("it died");
        let measured = Measured::of("x", &runs, 10);
        assert_eq!((measured.verified, &*measured.reason), (false, "it died"));
        assert_eq!((measured.completeness, measured.windows.len()), (1.0, 2));
        assert_eq!(Measured::of("x", &runs[1..], 10).completeness, 0.0);
    }

    #[test]
    fn protocols_are_named_once() {
        let of = |protocol: &str, samples| ProtocolUse {
            protocol: protocol.into(),
            samples,
            ..ProtocolUse::default()
        };
        let used = [of("a", 1), of("b", 0), of("c", 2), of("a", 3)];
        assert_eq!(protocols(used.iter()), "a, c");
    }
}
