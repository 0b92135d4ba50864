//! Finds the cgroups that limit this process, and their CPU quota.
//!
//! Source of the formats: cgroups(7), proc_pid_mountinfo(5), and the kernel's
//! `Documentation/admin-guide/cgroup-v2.rst` and `scheduler/sched-bwc.rst`.

use nix::errno::Errno;
use std::cell::Cell;
use std::path::{Path, PathBuf};

/// A function that returns the text of a file.
pub(crate) type ReadFile<'a> = &'a dyn Fn(&Path) -> Option<String>;

/// Runs `find` on the real files. The second result is false if a file could not be read because
/// the process had run out of file descriptors.
pub(crate) fn find_in_files<T>(find: impl FnOnce(ReadFile<'_>) -> T) -> (T, bool) {
    let is_reliable = Cell::new(true);
    let found = find(&|path| {
        let text = std::fs::read_to_string(path);
        let code = text.as_ref().err().and_then(std::io::Error::raw_os_error);
        if let Some(Errno::EMFILE | Errno::ENFILE) = code.map(Errno::from_raw) {
            is_reliable.set(false);
        }
        text.ok()
    });
    (found, is_reliable.get())
}

/// The lines of `/proc/self/mountinfo` that are about cgroups. Listing them takes milliseconds on a
/// host with many containers, so they are read once.
#[derive(Debug)]
pub struct Cgroups(pub(crate) String);

impl Cgroups {
    /// Reads the mounts. Without `/proc` there are none.
    pub fn mounted() -> Self {
        let all = std::fs::read("/proc/self/mountinfo").unwrap_or_default();
        // The path of any mount may be invalid UTF-8.
        let all = String::from_utf8_lossy(&all);
        let lines = all.split_inclusive('\n');
        Self(lines.filter(|line| line.contains(" - cgroup")).collect())
    }

    /// The current CPU quota in cores, rounded up, if there is one. If the process has run out of
    /// file descriptors, returns one core, so that no shard is added on a guess.
    pub fn quota_cores(&self) -> Option<usize> {
        let (cores, is_reliable) = find_in_files(|read| self.find_quota(read));
        if is_reliable { cores } else { Some(1) }
    }

    fn find_quota(&self, read: ReadFile<'_>) -> Option<usize> {
        let cores = |folder: &PathBuf| {
            let of_version_1 = || {
                let quota = read(&folder.join("cpu.cfs_quota_us"))?;
                let period = read(&folder.join("cpu.cfs_period_us"))?;
                Some(format!("{quota} {period}"))
            };
            let text = read(&folder.join("cpu.max")).or_else(of_version_1)?;
            // A cgroup without a quota has `max` or -1.
            let mut numbers = text.split_whitespace().map(str::parse::<usize>);
            let quota = numbers.next()?.ok()?;
            let period = numbers.next()?.ok()?;
            Some(quota.div_ceil(period.max(1)))
        };
        self.folders("cpu", read).iter().filter_map(cores).min()
    }

    /// The folders of the process' cgroups with this controller, and of all their visible
    /// ancestors.
    pub(crate) fn folders(&self, controller: &str, read: ReadFile<'_>) -> Vec<PathBuf> {
        let groups = read(Path::new("/proc/self/cgroup")).unwrap_or_default();
        let below = |mount| folders_below(mount, &groups, controller);
        self.0.lines().filter_map(below).flatten().collect()
    }
}

fn folders_below(mount: &str, groups: &str, controller: &str) -> Option<Vec<PathBuf>> {
    let (place, kind) = mount.split_once(" - ")?;
    let mut place = place.split(' ').skip(3);
    let root = place.next()?;
    let point = Path::new(place.next()?);
    let has_controller = |list: &str| list.split(',').any(|name| name == controller);
    let is_v2 = match *kind.split(' ').collect::<Vec<_>>() {
        ["cgroup2", ..] => true,
        ["cgroup", _, options] if has_controller(options) => false,
        _ => return None,
    };
    let group = groups.lines().find_map(|line| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        let is_wanted = match is_v2 {
            true => controllers.is_empty(),
            false => has_controller(controllers),
        };
        is_wanted.then_some(Path::new(path))
    })?;
    // A container may have only its own cgroup mounted, under a root that it cannot name.
    // Anywhere but in the usual place, such a mount shows the cgroup of another process.
    let own = point.starts_with("/sys/fs/cgroup").then_some(Path::new(""));
    let below = group.strip_prefix(root).ok().or(own)?;
    Some(below.ancestors().map(|dir| point.join(dir)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn quota(mount: &str, files: &[(&str, &str)]) -> Option<usize> {
        Cgroups(mount.to_owned()).find_quota(&|path| {
            let found = files.iter().find(|(name, _)| Path::new(name) == path);
            found.map(|(_, text)| (*text).to_owned())
        })
    }

    #[test]
    fn the_lowest_quota_of_version_2_is_rounded_up() {
        let mount = "30 25 0:26 / /sys/fs/cgroup rw - cgroup2 cgroup2 rw\n";
        let files = [
            ("/proc/self/cgroup", "0::/a/b\n"),
            ("/sys/fs/cgroup/a/b/cpu.max", "max 100000\n"),
            ("/sys/fs/cgroup/cpu.max", "800000 100000\n"),
            ("/sys/fs/cgroup/a/cpu.max", "190000 100000\n"),
        ];
        assert_eq!(quota(mount, &files[..2]), None);
        assert_eq!(quota(mount, &files[..3]), Some(8));
        assert_eq!(quota(mount, &files), Some(2));
    }

    #[test]
    fn version_1_has_the_quota_in_two_files() {
        let mount = "39 36 0:35 /x /sys/fs/cgroup/cpu rw - cgroup cgroup rw,cpu,cpuacct\n";
        for (text, cores) in [("-1\n", None), ("1000\n", Some(1)), ("250000\n", Some(3))] {
            let files = [
                ("/proc/self/cgroup", "6:cpuset:/y\n5:cpu,cpuacct:/x\n"),
                ("/sys/fs/cgroup/cpu/cpu.cfs_period_us", "100000\n"),
                ("/sys/fs/cgroup/cpu/cpu.cfs_quota_us", text),
            ];
            assert_eq!(quota(mount, &files), cores);
        }
    }
}
