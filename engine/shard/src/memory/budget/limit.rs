//! Finds how much memory the process may use: the limit of its cgroup, or else the host's memory.
//!
//! Source of the formats: the kernel's `Documentation/admin-guide/cgroup-v2.rst` and
//! `cgroup-v1/memory.rst`.

use crate::cgroup::{Cgroups, ReadFile};
use std::fmt;
use std::path::Path;

/// Where a limit comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// `--memory.limit`.
    Flag,
    /// The process' cgroup or one above it.
    Cgroup,
    /// The size of the host's memory.
    Host,
    /// `/proc` cannot be read, so there is no limit.
    Unknown,
}

impl Source {
    /// The name in metrics and messages.
    pub fn name(self) -> &'static str {
        match self {
            Self::Flag => "flag",
            Self::Cgroup => "cgroup",
            Self::Host => "host",
            Self::Unknown => "unknown",
        }
    }
}

/// The memory that the process may use.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limit {
    /// The limit on resident memory.
    pub bytes: u64,
    /// Where it comes from.
    pub source: Source,
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mib = self.bytes >> 20;
        match self.source {
            Source::Flag => write!(f, "{mib} MiB (--memory.limit)"),
            Source::Cgroup => write!(f, "{mib} MiB (the cgroup's limit)"),
            Source::Host => write!(f, "{mib} MiB (the host's memory)"),
            Source::Unknown => write!(f, "none (/proc cannot be read)"),
        }
    }
}

impl Limit {
    pub(super) fn find(cgroups: &Cgroups, read: ReadFile<'_>) -> Self {
        let found = [
            (of_host(read), Source::Host),
            (of_cgroup(cgroups, read), Source::Cgroup),
        ];
        let known = found
            .into_iter()
            .filter_map(|(bytes, source)| Some((bytes?, source)));
        let least = known.min_by_key(|(bytes, _)| *bytes);
        let (bytes, source) = least.unwrap_or((u64::MAX, Source::Unknown));
        Self { bytes, source }
    }
}

/// The pages that count towards a limit, from the text of `/proc/self/statm`. Those mapped from
/// files, such as the program's, count only if the limit was set by the flag (`is_given`): the
/// kernel drops them before it ends a process, and may have charged them to another cgroup.
pub(super) fn counted_pages(statm: &str, is_given: bool) -> Option<u64> {
    let field = |index| statm.split(' ').nth(index)?.parse::<u64>().ok();
    field(1)?.checked_sub(if is_given { 0 } else { field(2)? })
}

fn of_host(read: ReadFile<'_>) -> Option<u64> {
    let text = read(Path::new("/proc/meminfo"))?;
    let total = text
        .lines()
        .find_map(|line| line.strip_prefix("MemTotal:"))?;
    let kib: u64 = total.split_whitespace().next()?.parse().ok()?;
    kib.checked_mul(1024)
}

/// The lowest limit of the process' cgroups and of all above them that are visible.
fn of_cgroup(cgroups: &Cgroups, read: ReadFile<'_>) -> Option<u64> {
    // Above `memory.high` the kernel stalls the process, which misses scrapes too.
    let names = ["memory.max", "memory.high", "memory.limit_in_bytes"];
    let folders = cgroups.folders("memory", read);
    let files = folders
        .iter()
        .flat_map(|folder| names.map(|name| folder.join(name)));
    // A cgroup without a limit has the word `max`, or in version 1 a number above any memory.
    files
        .filter_map(|file| read(&file)?.trim().parse().ok())
        .min()
}

#[cfg(test)]
mod tests {
    use super::*;

    const V2: &str = "30 25 0:26 / /sys/fs/cgroup rw,nosuid shared:4 - cgroup2 cgroup2 rw\n";

    fn find(groups: &str, mounts: &str, files: &[(&str, &str)]) -> (u64, Source) {
        let proc = [
            ("/proc/meminfo", "MemTotal:        1000 kB\nMemFree: 5 kB\n"),
            ("/proc/self/cgroup", groups),
        ];
        let limit = Limit::find(&Cgroups(mounts.to_owned()), &|path| {
            let mut all = proc.iter().chain(files);
            let found = all.find(|(name, _)| Path::new(name) == path);
            found.map(|(_, text)| (*text).to_owned())
        });
        (limit.bytes, limit.source)
    }

    #[test]
    fn the_lowest_limit_of_version_2_counts() {
        let files = [
            ("/sys/fs/cgroup/a.slice/b.service/memory.max", "max\n"),
            ("/sys/fs/cgroup/a.slice/b.service/memory.high", "7000\n"),
            ("/sys/fs/cgroup/a.slice/memory.max", "5000\n"),
            ("/sys/fs/cgroup/other/memory.max", "10\n"),
        ];
        let group = "0::/a.slice/b.service\n";
        assert_eq!(find(group, V2, &files), (5_000, Source::Cgroup));
        assert_eq!(find(group, V2, &files[..2]), (7_000, Source::Cgroup));
        assert_eq!(find(group, V2, &files[..1]), (1_024_000, Source::Host));
        let container = [("/sys/fs/cgroup/memory.max", "4096\n")];
        assert_eq!(find("0::/\n", V2, &container), (4_096, Source::Cgroup));
    }

    #[test]
    fn a_container_of_version_1_sees_its_cgroup_at_the_mount_point() {
        let groups = "5:cpu,cpuacct:/x\n4:memory:/docker/abc\n0::/\n";
        let mounts = "39 36 0:35 /x /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu,cpuacct\n\
                      40 36 0:36 /docker/abc /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n";
        let file = "/sys/fs/cgroup/memory/memory.limit_in_bytes";
        assert_eq!(
            find(groups, mounts, &[(file, "8192\n")]),
            (8_192, Source::Cgroup)
        );
        let unlimited = [(file, "9223372036854771712\n")];
        assert_eq!(find(groups, mounts, &unlimited), (1_024_000, Source::Host));
    }

    #[test]
    fn the_mounted_cgroup_of_another_process_does_not_count() {
        let mounts = format!("{V2}31 25 0:26 /other /run/other rw - cgroup2 cgroup2 rw\n");
        let files = [("/run/other/memory.max", "10\n")];
        assert_eq!(find("0::/a\n", &mounts, &files), (1_024_000, Source::Host));
    }

    #[test]
    fn pages_of_files_count_only_towards_a_given_limit() {
        let counted = [true, false].map(|given| counted_pages("900 50 20 9 0 70 0\n", given));
        assert_eq!(counted, [Some(50), Some(30)]);
    }

    #[test]
    fn without_proc_there_is_no_limit() {
        assert_eq!(
            Limit::find(&Cgroups(String::new()), &|_| None).source,
            Source::Unknown
        );
    }
}
