//! Profiles ringscrape under load to find the share of CPU time spent on the WAL.
//!
//! A stack counts as WAL work if its innermost ringscrape function belongs to the WAL, or if the
//! kernel is working on a file. So library calls that the WAL makes to copy or allocate count, but
//! other ringscrape code that the WAL calls back does not.

use std::path::Path;
use std::time::Duration;

use super::agents::Agent;
use super::classes::{Stack, has_prefix, stacks};
use super::perf::{self, Unwinding};
use crate::error::Error;

/// How many call stacks were sampled, and how many of them were in the WAL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct StackCounts {
    pub(super) all: u64,
    pub(super) wal: u64,
}

impl StackCounts {
    /// The share of the sampled stacks that were in the WAL, from 0 to 1.
    pub(super) fn share(&self) -> f64 {
        self.wal as f64 / self.all.max(1) as f64
    }
}

/// Prefixes of kernel functions that only file reads, writes and syncs reach.
const FILES: &[&str] = &[
    "generic_perform_write",
    "generic_file_",
    "filemap_read",
    "filemap_get_pages",
    "filemap_fdatawrite",
    "file_write_and_wait",
    "vfs_fsync",
    "io_fsync",
    "ext4_",
    "xfs_",
    "btrfs_",
    "f2fs_",
    "iomap_",
    "ovl_",
    "shmem_",
];

/// The name prefix of io_uring's worker threads. In ringscrape they only do file I/O.
const FILE_THREAD: &str = "iou-wrk-";

/// Profiles a running agent. Returns `None` unless it is ringscrape.
///
/// # Errors
/// perf is not permitted to attach.
pub(super) fn profile(
    agent: &Agent,
    process: u32,
    length: Duration,
    dir: &Path,
) -> Result<Option<StackCounts>, Error> {
    let program = agent.program().file_name().and_then(|name| name.to_str());
    match program {
        Some("ringscrape") => {
            let text = perf::profile(process, length, Unwinding::UnwindTables, dir)?;
            Ok(Some(of_perf(&text)))
        }
        _ => Ok(None),
    }
}

/// Counts the stacks in the output of `perf script`.
fn of_perf(text: &str) -> StackCounts {
    let all = stacks(text);
    let is_log = |stack: &&Stack<'_>| {
        stack.thread.starts_with(FILE_THREAD)
            || (stack.in_kernel && stack.functions.iter().any(|name| has_prefix(name, FILES)))
            || is_in_wal(&stack.functions)
    };
    StackCounts {
        all: all.len() as u64,
        wal: all.iter().filter(is_log).count() as u64,
    }
}

/// Whether the innermost of a stack's ringscrape functions belongs to the WAL.
fn is_in_wal(stack: &[&str]) -> bool {
    const WAL: &[&str] = &["ringscrape_wal::", "ringscrape_shard::log::", "crc32c::"];
    // Trait methods are printed as `<Type as Trait>::method`.
    let mut names = stack
        .iter()
        .map(|name| name.trim_start_matches(['<', '&', '*']));
    let own = names.find(|name| has_prefix(name, &["ringscrape_", "crc32c::"]));
    own.is_some_and(|name| has_prefix(name, WAL))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wal_stacks_are_counted() {
        let text = "\
shard-0-1 \n\t 10 __memmove_avx512\n\t 11 <ringscrape_wal::frame::X as rkyv::Y>::f\n\t 12 \
ringscrape_shard::x\n\n\
shard-0-1 \n\t 10 ringscrape_remote_write::fill\n\t 11 ringscrape_wal::reader::x\n\n\
shard-0-1 \n\tffffffff81b47cf4 copy\n\tffffffff8158c594 generic_perform_write\n\n\
shard-0-1 \n\tffffffff81b47cf4 copy\n\tffffffff8158c594 tcp_sendmsg\n\t 11 __send\n\n\
iou-wrk-7 \n\tffffffff81b47cf4 schedule\n\n\
shard-0-1 \n\t 10 ringscrape_shard::logger::x\n\n\
shard-0-1 \n\t 10 crc32c::hw::x\n\n\
shard-0-1 \n\t 10 malloc\n\n";
        let counts = of_perf(text);
        assert_eq!((counts.all, counts.wal), (8, 4));
        assert_eq!(counts.share(), 0.5);
        assert_eq!(of_perf("").share(), 0.0);
    }
}
