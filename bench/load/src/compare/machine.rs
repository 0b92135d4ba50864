//! Reads the machine's description and CPU times from `/proc`, and program versions from
//! `--version`.

use std::fs;
use std::io;
use std::path::Path;
use std::process::{Command, Stdio};

use serde::{Deserialize, Serialize};

/// The machine that a benchmark ran on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    /// Model name of the processor.
    pub cpu: String,
    /// Cores that the processes may use.
    pub cores: usize,
    /// Memory in MiB.
    pub memory_mib: u64,
    /// Release of the kernel.
    pub kernel: String,
}

impl Machine {
    /// Describes the current machine. Fields that cannot be read are left empty.
    pub(super) fn here() -> Machine {
        let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
        Machine {
            cpu: field(&read("/proc/cpuinfo"), "model name"),
            cores: std::thread::available_parallelism().map_or(1, usize::from),
            memory_mib: field(&read("/proc/meminfo"), "MemTotal")
                .split(' ')
                .next()
                .and_then(|kib| kib.parse::<u64>().ok())
                .map_or(0, |kib| kib / 1024),
            kernel: read("/proc/sys/kernel/osrelease").trim().to_owned(),
        }
    }
}

/// The value of the first `name: value` line in `text`.
fn field(text: &str, name: &str) -> String {
    let mut values = text.lines().filter_map(|line| line.split_once(':'));
    values
        .find(|(key, _)| key.trim() == name)
        .map_or(String::new(), |(_, value)| value.trim().to_owned())
}

/// CPU times since boot, in clock ticks.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct CoreTimes {
    idle: u64,
    /// Hypervisor steal time.
    stolen: u64,
    total: u64,
}

impl CoreTimes {
    /// Reads the CPU times of one core. Returns zeros if the core does not exist.
    pub(super) fn of(core: usize) -> CoreTimes {
        read_core(&read_stat(), &format!("cpu{core} "))
    }

    /// The times of all cores together.
    pub(super) fn of_all() -> CoreTimes {
        read_core(&read_stat(), "cpu ")
    }

    /// Hypervisor steal time as a share of the busy time, between this reading and `later`.
    pub(super) fn stolen_since(self, later: CoreTimes) -> f64 {
        let idle = later.idle.saturating_sub(self.idle);
        let work = later.total.saturating_sub(self.total + idle).max(1);
        later.stolen.saturating_sub(self.stolen) as f64 / work as f64
    }

    /// The share of the time between this reading and `later` in which the core was busy, from 0 to
    /// 1.
    pub(super) fn busy_since(self, later: CoreTimes) -> f64 {
        let total = later.total.saturating_sub(self.total).max(1);
        1.0 - later.idle.saturating_sub(self.idle) as f64 / total as f64
    }
}

fn read_stat() -> String {
    fs::read_to_string("/proc/stat").unwrap_or_default()
}

/// Parses the line of `/proc/stat` for the core `name`. Its columns are user, nice, system, idle,
/// iowait, irq, softirq and steal (source: proc_stat(5)).
fn read_core(stat: &str, name: &str) -> CoreTimes {
    let line = stat.lines().find_map(|line| line.strip_prefix(name));
    let times: Vec<u64> = line
        .unwrap_or_default()
        .split_whitespace()
        .take(8)
        .filter_map(|ticks| ticks.parse().ok())
        .collect();
    CoreTimes {
        idle: times.iter().skip(3).take(2).sum(),
        stolen: times.get(7).copied().unwrap_or_default(),
        total: times.iter().sum(),
    }
}

/// The version that `program --version` prints, or empty.
///
/// # Errors
/// The program cannot be started.
pub(super) fn version(program: &Path) -> io::Result<String> {
    let output = Command::new(program)
        .arg("--version")
        .stdin(Stdio::null())
        .output()?;
    let text = [output.stdout, output.stderr].concat();
    Ok(read_version(&String::from_utf8_lossy(&text)))
}

/// Extracts the version from the first line: the first word that has a digit and does not start
/// with a parenthesis.
fn read_version(text: &str) -> String {
    let line = text.lines().map(str::trim).find(|line| !line.is_empty());
    let mut words = line.unwrap_or_default().split(' ');
    words
        .find(|word| word.contains(|c: char| c.is_ascii_digit()) && !word.starts_with('('))
        .map_or(String::new(), |word| word.trim_matches(',').to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions() {
        for (text, version) in [
            (
                "prometheus, version 2.42.0+ds (branch: x, revision: 1)\n",
                "2.42.0+ds",
            ),
            ("ringscrape 0.1.0\n", "0.1.0"),
            (
                "\n\nvmagent-20260101-tags-v1.145.0\n",
                "vmagent-20260101-tags-v1.145.0",
            ),
            ("\n", ""),
        ] {
            assert_eq!(read_version(text), version);
        }
    }

    #[test]
    fn shares_of_cores() {
        let stat = "cpu  9 9 9 9\ncpu0 1 0 1 6 2 0 0 0 7 0\ncpu1 10 0 10 70 10 0 0 3 0 0\n";
        let zero = read_core(stat, "cpu0 ");
        let one = read_core(stat, "cpu1 ");
        let times = |idle, stolen, total| CoreTimes {
            idle,
            stolen,
            total,
        };
        assert_eq!((zero, one), (times(8, 0, 10), times(80, 3, 103)));
        assert!((zero.busy_since(one) - 21.0 / 93.0).abs() < 1e-9);
        assert!((zero.stolen_since(one) - 3.0 / 21.0).abs() < 1e-9);
        assert_eq!(read_core(stat, "cpu "), times(9, 0, 36));
        assert_eq!(read_core(stat, "cpu2 "), CoreTimes::default());
    }

    #[test]
    fn fields_of_proc() {
        let text = "processor\t: 0\nmodel name\t: X 3000\nmodel name\t: Y\n";
        assert_eq!(field(text, "model name"), "X 3000");
        assert_eq!(field(text, "none"), "");
        assert!(Machine::here().cores > 0);
    }
}
