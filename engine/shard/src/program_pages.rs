//! Unmaps the pages of the program that only the start or a reload has used.
//!
//! The kernel keeps a page mapped once it was touched, and maps its neighbours with it. Unmapped
//! pages stay in the page cache while there is room, so those still in use return without I/O.

use ringscrape_runtime::task;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

/// The time before the first release. It doubles each time, because a start can take minutes.
const PAUSE_MIN: Duration = Duration::from_secs(5);
const PAUSE_MAX: Duration = Duration::from_secs(600);

/// Releases the pages at growing intervals, for ever.
pub async fn keep_releasing() {
    let mut pause = PAUSE_MIN;
    loop {
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(PAUSE_MAX);
        // Without `/proc` the pages stay, which does no harm.
        let _ = task::blocking(release).await;
    }
}

/// Returns the number of mappings that were released.
fn release() -> io::Result<usize> {
    let program = fs::read_link("/proc/self/exe")?;
    let smaps = BufReader::new(File::open("/proc/self/smaps")?);
    let ranges = unchanged_ranges(smaps, &program)?;
    let release = |range: &&Range<usize>| {
        let start = std::ptr::without_provenance_mut(range.start);
        // SAFETY: the range is a read-only mapping of the program, which is never unmapped. None of
        // its pages differs from the file, so each comes back as it was.
        unsafe { libc::madvise(start, range.len(), libc::MADV_DONTNEED) == 0 }
    };
    Ok(ranges.iter().filter(release).count())
}

/// The read-only mappings of `program` in which no page was changed, as relocations and a
/// debugger's breakpoints do.
fn unchanged_ranges(smaps: impl BufRead, program: &Path) -> io::Result<Vec<Range<usize>>> {
    let program = format!(" {}", program.display());
    let (mut ranges, mut current, mut is_found) = (Vec::new(), None, false);
    for line in smaps.lines() {
        let line = line?;
        let mut fields = line.split_whitespace();
        let (Some(first), Some(second)) = (fields.next(), fields.next()) else {
            continue;
        };
        match (first, addresses(first)) {
            (_, Some(range)) if line.ends_with(&program) => {
                is_found = true;
                current = matches!(second, "r--p" | "r-xp").then_some(range);
            }
            // Read no further, because the kernel would count the pages of the whole heap.
            (_, Some(_)) if is_found => break,
            ("Anonymous:" | "Swap:", _) if second != "0" => current = None,
            ("VmFlags:", _) => ranges.extend(current.take()),
            _ => {}
        }
    }
    Ok(ranges)
}

fn addresses(text: &str) -> Option<Range<usize>> {
    let (start, end) = text.split_once('-')?;
    let parse = |hex| usize::from_str_radix(hex, 16).ok();
    Some(parse(start)?..parse(end)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_read_only_and_unchanged_mappings_of_the_program_are_chosen() {
        let mappings = [
            ("1000-2000 r--p 0 08:01 7  /other/bin/a b", 0, 0),
            ("2000-3000 r--p 0 08:01 9  /bin/a b", 0, 0),
            ("3000-5000 r-xp 0 08:01 9  /bin/a b", 0, 0),
            ("5000-6000 r--p 0 08:01 9  /bin/a b", 4, 0),
            ("6000-7000 r--p 0 08:01 9  /bin/a b", 0, 4),
            ("7000-8000 rw-p 0 08:01 9  /bin/a b", 0, 0),
            ("8000-9000 r--p 0 00:00 0", 0, 0),
        ];
        let smaps = mappings.map(|(head, changed, swapped)| {
            format!("{head}\nRss: 4 kB\nAnonymous: {changed} kB\nSwap: {swapped} kB\nVmFlags: rd\n")
        });
        let ranges = unchanged_ranges(smaps.concat().as_bytes(), Path::new("/bin/a b"));
        assert_eq!(ranges.unwrap(), [0x2000..0x3000, 0x3000..0x5000]);
    }

    #[test]
    fn the_program_runs_on_without_its_pages() {
        for _ in 0..2 {
            assert!(release().unwrap() > 0);
        }
    }
}
