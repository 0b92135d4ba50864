//! Counts the bytes that a piece of code allocates, as a measure of its memory and its work.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell;

/// What a thread has allocated.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Used {
    /// The bytes of all allocations, also of those that were freed again.
    pub(crate) total: usize,
    /// The most bytes at one time.
    pub(crate) peak: usize,
    live: isize,
}

const NOTHING: Used = Used {
    total: 0,
    peak: 0,
    live: 0,
};

thread_local! {
    static USED: Cell<Used> = const { Cell::new(NOTHING) };
}

pub(crate) fn measure<T>(work: impl FnOnce() -> T) -> (T, Used) {
    USED.set(NOTHING);
    let result = work();
    (result, USED.get())
}

fn count(allocated: usize, freed: usize) {
    let mut used = USED.get();
    used.total += allocated;
    used.live += allocated as isize - freed as isize;
    used.peak = used.peak.max(used.live.max(0) as usize);
    USED.set(used);
}

struct Counting;

// SAFETY: every call is forwarded unchanged to the system allocator.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size(), 0);
        // SAFETY: the caller upholds the same contract that `System` requires.
        unsafe { System.alloc(layout) }
    }
    unsafe fn dealloc(&self, place: *mut u8, layout: Layout) {
        count(0, layout.size());
        // SAFETY: the caller upholds the same contract that `System` requires.
        unsafe { System.dealloc(place, layout) }
    }
    unsafe fn realloc(&self, place: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count(size, layout.size());
        // SAFETY: the caller upholds the same contract that `System` requires.
        unsafe { System.realloc(place, layout, size) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;
