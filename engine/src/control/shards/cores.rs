//! Finds the cores that the process may use. They can change while it runs.

use nix::sched::{CpuSet, sched_getaffinity};
use nix::unistd::Pid;
use ringscrape_shard::internal::Cgroups;

/// The IDs of the cores in the calling thread's CPU affinity mask.
pub(super) fn usable_cores() -> Vec<usize> {
    let set = sched_getaffinity(Pid::from_raw(0)).unwrap_or_default();
    let is_usable = |core: &usize| set.is_set(*core) == Ok(true);
    let cores: Vec<usize> = (0..CpuSet::count()).filter(is_usable).collect();
    if cores.is_empty() { vec![0] } else { cores }
}

/// The number of usable cores, or fewer if a cgroup has a CPU quota.
pub(super) fn cores_in_quota(cgroups: &Cgroups) -> usize {
    let quota = cgroups.quota_cores().unwrap_or(usize::MAX);
    usable_cores().len().min(quota)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_cores_of_the_affinity_mask_are_used() {
        let all = usable_cores();
        let parallelism = std::thread::available_parallelism().unwrap();
        assert!(all.len() >= parallelism.get(), "{all:?}");
        let last = *all.last().unwrap();
        let pinned = std::thread::spawn(move || {
            let mut set = CpuSet::new();
            set.set(last).unwrap();
            nix::sched::sched_setaffinity(Pid::from_raw(0), &set).unwrap();
            (cores_in_quota(&Cgroups::mounted()), usable_cores())
        });
        assert_eq!(pinned.join().unwrap(), (1, vec![last]));
    }
}
