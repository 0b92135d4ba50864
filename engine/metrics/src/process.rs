//! Reads the process's CPU time, memory and open files from the kernel.

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::unistd::{SysconfVar, sysconf};

/// Resource usage of this process, from `/proc/self`. A value that cannot be read is 0.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct ProcessFigures {
    /// User and system time, in seconds.
    pub cpu_seconds: f64,
    /// Resident set, in bytes.
    pub resident_bytes: u64,
    /// Open file descriptors.
    pub open_fds: u64,
    /// Soft limit of file descriptors.
    pub max_fds: u64,
}

impl ProcessFigures {
    /// Reads the current values.
    pub fn read() -> Self {
        let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
        let open_fds =
            std::fs::read_dir("/proc/self/fd").map_or(0, |entries| entries.count() as u64);
        Self {
            cpu_seconds: cpu_seconds(&stat, ticks_per_second()),
            resident_bytes: resident_bytes(),
            open_fds,
            max_fds: nofile_limits().0,
        }
    }
}

/// The resident set of this process.
pub fn resident_bytes() -> u64 {
    let statm = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    pages(&statm, 1) * page_bytes()
}

/// Soft and hard limit of open file descriptors.
pub fn nofile_limits() -> (u64, u64) {
    getrlimit(Resource::RLIMIT_NOFILE).unwrap_or((0, 0))
}

/// Raises the soft limit on open file descriptors to the hard limit, if the system allows it.
pub fn raise_nofile_limit() {
    let (soft, hard) = nofile_limits();
    if soft < hard {
        // A failure leaves the limit unchanged, and callers query the actual limit anyway.
        let _ = setrlimit(Resource::RLIMIT_NOFILE, hard, hard);
    }
}

fn ticks_per_second() -> f64 {
    sysconf(SysconfVar::CLK_TCK).ok().flatten().unwrap_or(100) as f64
}

fn page_bytes() -> u64 {
    let bytes = sysconf(SysconfVar::PAGE_SIZE).ok().flatten();
    bytes.map_or(4096, |bytes| bytes as u64)
}

/// Returns utime + stime in seconds: fields 14 and 15 of `/proc/self/stat` (proc(5)). The process
/// name may contain spaces, so parsing starts after its closing parenthesis.
fn cpu_seconds(stat: &str, ticks_per_second: f64) -> f64 {
    let after_name = stat.rsplit_once(')').map_or("", |(_, rest)| rest);
    let mut fields = after_name.split_ascii_whitespace().skip(11);
    let mut next = || {
        fields
            .next()
            .and_then(|field| field.parse::<f64>().ok())
            .unwrap_or(0.0)
    };
    (next() + next()) / ticks_per_second
}

/// Resident bytes that are mapped from files: the code and constants of program and libraries.
pub(crate) fn program_bytes() -> u64 {
    let statm = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    pages(&statm, 2) * page_bytes()
}

/// Parses a field of `/proc/self/statm`: 1 is resident pages, 2 is file-backed resident pages.
fn pages(statm: &str, field: usize) -> u64 {
    statm
        .split_ascii_whitespace()
        .nth(field)
        .and_then(|field| field.parse().ok())
        .unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_stat_with_a_hostile_name() {
        let stat = "7 (a) b) S 1 7 7 0 -1 4194560 150 0 0 0 250 50 0 0 20 0 3 0 100";
        assert_eq!(cpu_seconds(stat, 100.0), 3.0);
        assert_eq!(cpu_seconds("", 100.0), 0.0);
        assert_eq!(pages("1000 42 3", 1), 42);
    }

    #[test]
    fn reads_this_process() {
        let stats = ProcessFigures::read();
        assert!(stats.resident_bytes > 0 && stats.open_fds > 0 && stats.max_fds > 0);
    }
}
