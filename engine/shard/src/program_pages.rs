//! Unmaps the pages of the program and its libraries that only the start or a reload has used.
//!
//! The kernel keeps a page mapped once it was touched, and maps its neighbours with it. Unmapped
//! pages stay in the page cache while there is room, so those still in use return without I/O.

use crate::memory::page_bytes;
use ringscrape_runtime::task;
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::Duration;

/// The time before the first release. It doubles each time, because a start can take minutes.
const PAUSE_MIN: Duration = Duration::from_secs(5);
const PAUSE_MAX: Duration = Duration::from_secs(600);
/// How the file names begin of the libraries that the program is linked with. Any other file might
/// be unmapped meanwhile.
const LIBRARIES: [&str; 4] = ["libc.so", "libm.so", "libgcc_s.so", "ld-linux"];
/// Bits of a page's entry in `/proc/self/pagemap`. Source: proc_pid_pagemap(5).
const PRESENT: u64 = 1 << 63;
const SWAPPED: u64 = 1 << 62;
const OF_FILE: u64 = 1 << 61;

/// Releases the pages at growing intervals, for ever.
pub async fn keep_releasing() {
    let mut pause = PAUSE_MIN;
    loop {
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(PAUSE_MAX);
        // Without `/proc`, or with file capabilities, the pages stay, which does no harm.
        let _ = task::blocking(release).await;
    }
}

/// Returns the number of mappings that were released.
fn release() -> io::Result<usize> {
    // Not `smaps`, for which the kernel would count the pages of the whole heap.
    let maps = fs::read("/proc/self/maps")?;
    let program = fs::read_link("/proc/self/exe")?;
    let pagemap = File::open("/proc/self/pagemap")?;
    // A sandbox that imitates the file might report no changes at all, not even of the heap.
    let heap = maps.as_ptr().addr();
    if is_unchanged(&pagemap, &(heap..heap + page_bytes()))? {
        return Ok(0);
    }
    let mut released = 0;
    for line in String::from_utf8_lossy(&maps).lines() {
        if let Some(range) = read_only_range(line, &program)
            && is_unchanged(&pagemap, &range)?
        {
            let start = std::ptr::without_provenance_mut(range.start);
            // SAFETY: the range is a read-only mapping of a file that is never unmapped. None of
            // its pages differs from the file, so each comes back as it was.
            let result = unsafe { libc::madvise(start, range.len(), libc::MADV_DONTNEED) };
            released += usize::from(result == 0);
        }
    }
    Ok(released)
}

/// The addresses in a line of `/proc/self/maps`, if they are a read-only mapping of `program` or of
/// one of the `LIBRARIES`.
fn read_only_range(line: &str, program: &Path) -> Option<Range<usize>> {
    let mut fields = line.splitn(6, ' ');
    let (start, end) = fields.next()?.split_once('-')?;
    let is_read_only = matches!(fields.next()?, "r--p" | "r-xp");
    let path = Path::new(fields.nth(3)?.trim_start());
    let name = path.file_name()?.to_str()?;
    let is_linked = path == program || LIBRARIES.iter().any(|start| name.starts_with(start));
    let parse = |hex| usize::from_str_radix(hex, 16).ok();
    Some(parse(start)?..parse(end)?).filter(|_| is_read_only && is_linked)
}

/// Whether no page of a file's mapping was changed, as relocations and a debugger's breakpoints do.
fn is_unchanged(pagemap: &File, range: &Range<usize>) -> io::Result<bool> {
    let offset = |address: usize| address / page_bytes() * size_of::<u64>();
    let mut entries = vec![0; offset(range.len())];
    pagemap.read_exact_at(&mut entries, offset(range.start) as u64)?;
    let mut pages = entries
        .as_chunks()
        .0
        .iter()
        .copied()
        .map(u64::from_ne_bytes);
    Ok(pages.all(|page| page & (PRESENT | SWAPPED) == 0 || page & OF_FILE != 0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::fd::AsRawFd;

    #[test]
    fn only_read_only_mappings_of_the_program_and_its_libraries_are_chosen() {
        let lines = [
            "1000-2000 r--p 0 08:01 7  /other/bin/a b",
            "2000-3000 r--p 0 08:01 9  /bin/a b",
            "3000-5000 r-xp 0 08:01 9  /bin/a b",
            "7000-8000 rw-p 0 08:01 9  /bin/a b",
            "8000-9000 r--p 0 00:00 0 ",
            "9000-a000 r-xp 0 08:01 3  /lib/libc.so.6",
            "a000-b000 r-xp 0 08:01 4  /lib/libnss_dns.so.2",
        ];
        let ranges = lines.map(|line| read_only_range(line, Path::new("/bin/a b")));
        assert_eq!(
            Vec::from_iter(ranges.into_iter().flatten()),
            [0x2000..0x3000, 0x3000..0x5000, 0x9000..0xa000]
        );
    }

    #[test]
    fn a_page_that_was_written_to_counts_as_changed() {
        let [file, pagemap] = ["exe", "pagemap"].map(|name| format!("/proc/self/{name}"));
        let [file, pagemap] = [file, pagemap].map(|path| File::open(path).unwrap());
        let (len, access) = (3 * page_bytes(), libc::PROT_READ | libc::PROT_WRITE);
        let (anywhere, fd) = (std::ptr::null_mut(), file.as_raw_fd());
        // SAFETY: this makes a new private mapping, which nothing else uses.
        let start = unsafe { libc::mmap(anywhere, len, access, libc::MAP_PRIVATE, fd, 0) };
        assert_ne!(start, libc::MAP_FAILED);
        // SAFETY: the mapping has `len` bytes, and stays.
        let bytes = unsafe { std::slice::from_raw_parts_mut(start.cast::<u8>(), len) };
        let range = start.addr()..start.addr() + len;
        assert!(is_unchanged(&pagemap, &range).unwrap());
        assert_eq!(&bytes[1..4], b"ELF");
        assert!(is_unchanged(&pagemap, &range).unwrap());
        bytes[len - 1] ^= 1;
        std::hint::black_box(bytes);
        assert!(!is_unchanged(&pagemap, &range).unwrap());
    }

    #[test]
    fn the_program_runs_on_without_its_pages() {
        for _ in 0..2 {
            assert!(release().unwrap() > 0);
        }
    }
}
