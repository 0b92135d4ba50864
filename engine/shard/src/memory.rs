//! Makes glibc's allocator return freed memory to the operating system, and reads its usage.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::{Duration, Instant};

/// From this many anonymous pages on, the heap is measured on another thread, and the result is
/// awaited for at most `HEAP_WAIT`.
const LARGE_HEAP_PAGES: u64 = 1 << 15;
const HEAP_WAIT: Duration = Duration::from_millis(10);
/// The pause after such a measurement, as a multiple of its duration. It locks the allocator.
const HEAP_PAUSE_FACTOR: u32 = 50;

/// Returning free memory to the system is worthwhile once the heap has grown by `GROWTH_PAGES_MIN`
/// pages and by 1/`GROWTH_SHARE` of its size.
const GROWTH_PAGES_MIN: u64 = 256;
const GROWTH_SHARE: u64 = 16;
/// The number of the process's anonymous pages after free memory was last returned to the system.
static TRIMMED_PAGES: AtomicU64 = AtomicU64::new(0);

/// Allocations of at least this size use `mmap` and are returned as soon as they are freed. By
/// default glibc raises the threshold up to 32 MiB, and the buffers of large bodies then fragment
/// the heap.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
const MMAP_THRESHOLD_BYTES: i32 = 512 << 10;
/// The free memory that may stay at the top of a heap.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
const TRIM_THRESHOLD_BYTES: i32 = 1 << 20;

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

/// Like [`heap_bytes`], but a large process may get the result of an earlier call. glibc visits
/// every free chunk, which takes seconds after a million targets have been replaced.
#[doc(hidden)]
pub fn recent_heap_bytes() -> Option<usize> {
    static LAST_BYTES: AtomicUsize = AtomicUsize::new(0);
    static IS_READING: AtomicBool = AtomicBool::new(false);
    let read = || LAST_BYTES.store(heap_bytes().unwrap_or(0), Relaxed);
    if anonymous_pages().is_none_or(|pages| pages < LARGE_HEAP_PAGES) {
        read();
    } else if !IS_READING.swap(true, Relaxed) {
        let (done, wait) = std::sync::mpsc::channel();
        let reading = std::thread::Builder::new()
            .name("heap".into())
            .spawn(move || {
                let began = Instant::now();
                read();
                let _ = done.send(());
                std::thread::sleep(began.elapsed() * HEAP_PAUSE_FACTOR);
                IS_READING.store(false, Relaxed);
            });
        match reading {
            Ok(_) => drop(wait.recv_timeout(HEAP_WAIT)),
            Err(_) => IS_READING.store(false, Relaxed),
        }
    }
    Some(LAST_BYTES.load(Relaxed)).filter(|bytes| *bytes > 0)
}

/// Whether resident memory has grown significantly since free memory was last returned to the
/// system. It can grow although nothing large was freed: short-lived buffers land in free gaps of
/// the heap and make those pages resident again.
pub(crate) fn has_grown() -> bool {
    let before = TRIMMED_PAGES.load(Relaxed);
    let bound = before + GROWTH_PAGES_MIN.max(before / GROWTH_SHARE);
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
}
