//! Makes glibc's allocator return freed memory to the operating system, and reads its usage.

use nix::sched::{sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// From this much anonymous memory on, a heap is large. glibc visits every free chunk to measure or
/// to trim a heap, which takes tenths of a second after a million targets have been replaced.
const LARGE_HEAP_BYTES: usize = 128 << 20;

/// Returning free memory to the system is worthwhile once the heap has grown by `GROWTH_PAGES_MIN`
/// pages and by 1/`GROWTH_DIVISOR` of its size, or by 1/`LARGE_GROWTH_DIVISOR` if it is large.
const GROWTH_PAGES_MIN: u64 = 64;
const GROWTH_DIVISOR: u64 = 64;
const LARGE_GROWTH_DIVISOR: u64 = 16;
/// The number of the process's anonymous pages after free memory was last returned to the system.
static TRIMMED_PAGES: AtomicU64 = AtomicU64::new(0);

/// Allocations of at least this size use `mmap` and are returned as soon as they are freed. By
/// default glibc raises the threshold up to 32 MiB, and the buffers of large bodies then fragment
/// the heap.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
const MMAP_THRESHOLD_BYTES: i32 = 512 << 10;
/// The free memory that may stay at the top of each thread's heap, which `trim` does not reach.
/// With less, a short-lived buffer there would be returned and faulted in at each use.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
const TRIM_THRESHOLD_BYTES: i32 = MMAP_THRESHOLD_BYTES;

/// Makes glibc return large allocations when they are freed. Call it before starting threads.
pub fn give_large_back() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    // SAFETY: `mallopt` takes only integers.
    unsafe {
        libc::mallopt(libc::M_MMAP_THRESHOLD, MMAP_THRESHOLD_BYTES);
        libc::mallopt(libc::M_TRIM_THRESHOLD, TRIM_THRESHOLD_BYTES);
    }
}

/// Returns the free memory of all threads to the system. This can take milliseconds.
pub fn trim() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    // SAFETY: `malloc_trim` takes only an integer, and glibc locks the arenas that it trims.
    unsafe {
        libc::malloc_trim(0);
    }
    TRIMMED_PAGES.store(anonymous_pages().unwrap_or(0), Relaxed);
}

/// Like [`trim`], but leaves a large heap to another thread. The caller then waits only if it
/// allocates while its own arena is trimmed.
pub(crate) fn trim_soon() {
    /// The number of trim requests that no finished trim has served yet.
    static REQUESTS: AtomicU64 = AtomicU64::new(0);
    let serve = || {
        loop {
            let seen = REQUESTS.load(Relaxed);
            trim();
            if REQUESTS.fetch_sub(seen, Relaxed) == seen {
                break;
            }
        }
    };
    if large_heap_bytes().is_none() {
        trim();
    } else if REQUESTS.fetch_add(1, Relaxed) == 0 {
        let thread = std::thread::Builder::new().name("heap".into());
        let started = thread.spawn(move || {
            // The new thread inherits the shard's pinning to one core. Give it the main thread's
            // cores instead.
            if let Ok(cores) = sched_getaffinity(Pid::this()) {
                let _ = sched_setaffinity(Pid::from_raw(0), &cores);
            }
            serve();
        });
        if started.is_err() {
            serve();
        }
    }
}

/// The bytes that are allocated in all threads. `None` without glibc 2.33 or later.
pub fn heap_bytes() -> Option<usize> {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        type Mallinfo = Option<extern "C" fn() -> libc::mallinfo2>;
        // SAFETY: the name is a C string, and the result is null or a function of this type. It is
        // looked up so that the program also links with an older glibc.
        let mallinfo: Mallinfo =
            unsafe { std::mem::transmute(libc::dlsym(libc::RTLD_DEFAULT, c"mallinfo2".as_ptr())) };
        if let Some(mallinfo) = mallinfo {
            let info = mallinfo();
            return Some(info.uordblks + info.hblkhd);
        }
    }
    None
}

/// Returns [`heap_bytes`] for a small heap. For a large heap, which that would lock for too long,
/// returns the resident bytes.
pub fn quick_heap_bytes() -> Option<usize> {
    large_heap_bytes().or_else(heap_bytes)
}

pub(super) fn page_bytes() -> usize {
    // SAFETY: `sysconf` takes only an integer.
    usize::try_from(unsafe { libc::sysconf(libc::_SC_PAGESIZE) }).unwrap_or(4 << 10)
}

fn large_heap_bytes() -> Option<usize> {
    let bytes = anonymous_pages()? as usize * page_bytes();
    (bytes >= LARGE_HEAP_BYTES).then_some(bytes)
}

/// Whether resident memory has grown significantly since free memory was last returned to the
/// system. It can grow although nothing large was freed: short-lived buffers land in free gaps of
/// the heap and make those pages resident again.
pub(crate) fn has_grown() -> bool {
    let before = TRIMMED_PAGES.load(Relaxed);
    let share = match before as usize * page_bytes() < LARGE_HEAP_BYTES {
        true => GROWTH_DIVISOR,
        false => LARGE_GROWTH_DIVISOR,
    };
    let bound = before + GROWTH_PAGES_MIN.max(before / share);
    anonymous_pages().is_some_and(|pages| pages > bound)
}

/// The resident pages that are not mapped from files.
fn anonymous_pages() -> Option<u64> {
    let statm = std::fs::read_to_string("/proc/self/statm").ok()?;
    let field = |index| statm.split(' ').nth(index)?.parse::<u64>().ok();
    field(1)?.checked_sub(field(2)?)
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_heap_includes_what_is_allocated() {
        let large = std::hint::black_box(Vec::<u8>::with_capacity(1 << 29));
        assert!(super::heap_bytes().is_none_or(|bytes| bytes >= large.capacity()));
    }

    #[test]
    fn a_large_heap_is_measured_and_trimmed_without_the_caller() {
        use super::*;
        let large = std::hint::black_box(vec![1_u8; LARGE_HEAP_BYTES]);
        assert!(quick_heap_bytes().unwrap() >= large.len());
        let began = std::time::Instant::now();
        while TRIMMED_PAGES.load(Relaxed) as usize * page_bytes() < LARGE_HEAP_BYTES {
            assert!(began.elapsed().as_secs() < 60, "the heap was not trimmed");
            trim_soon();
            std::thread::sleep(std::time::Duration::from_millis(1));
        }
    }
}
