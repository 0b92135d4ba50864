//! Asks the CPU to load memory into its cache ahead of use.
//!
//! A shard sleeps between groups of scrapes, so most of what a scrape needs has left the cache.

const LINE_BYTES: usize = 64;
/// The CPU loads the rest of a longer value by itself, once that is read in order.
const BYTES_MAX: usize = 4 << 10;

/// Starts to load `value`, without waiting for it. Does nothing except on x86-64.
#[inline(always)]
pub fn prefetch<T: ?Sized>(value: &T) {
    let start = std::ptr::from_ref(value).cast::<i8>();
    let last = size_of_val(value).min(BYTES_MAX).saturating_sub(1);
    for offset in (0..last).step_by(LINE_BYTES) {
        load_line(start.wrapping_add(offset));
    }
    load_line(start.wrapping_add(last));
}

#[cfg(target_arch = "x86_64")]
#[inline(always)]
fn load_line(address: *const i8) {
    use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
    // SAFETY: every x86-64 processor has SSE, and the instruction takes any address.
    unsafe { _mm_prefetch::<_MM_HINT_T0>(address) }
}

#[cfg(not(target_arch = "x86_64"))]
#[inline(always)]
fn load_line(_: *const i8) {}
