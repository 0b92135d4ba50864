//! Provides the numbered receive buffers that the kernel fills.
//!
//! The buffers and their ring share one mapping, so that all of it can be leaked if cancelling
//! fails.

use io_uring::IoUring;
use io_uring::types::BufRingEntry;
use std::io;
use std::ptr::NonNull;
use std::sync::atomic::{AtomicU16, Ordering};

/// The number of buffers, a power of two. They are filled round-robin, so a small number keeps them
/// in the CPU cache.
pub(super) const BUFFERS: u16 = 16;
pub(super) const BUFFER_BYTES: usize = 16 * 1024;
/// The id of the buffer group.
pub(super) const GROUP: u16 = 1;

/// The buffers start on the page after the ring's entries.
const DATA_OFFSET: usize = 4096;
const MAPPED_BYTES: usize = DATA_OFFSET + BUFFERS as usize * BUFFER_BYTES;
const _: () = assert!(BUFFERS as usize * size_of::<BufRingEntry>() <= DATA_OFFSET);

/// The buffers of one ring.
#[derive(Debug)]
pub(super) struct Buffers {
    mapping: NonNull<u8>,
    /// The ring's tail: a wrapping count of the buffers handed to the kernel.
    tail: u16,
    /// The number of buffers available to the kernel.
    free: u16,
}

impl Buffers {
    /// Allocates the buffers and registers them with `ring`.
    pub(super) fn register(ring: &IoUring) -> io::Result<Buffers> {
        let access = libc::PROT_READ | libc::PROT_WRITE;
        let kind = libc::MAP_PRIVATE | libc::MAP_ANONYMOUS;
        // SAFETY: a new mapping, which overlaps nothing.
        let mapping =
            unsafe { libc::mmap(std::ptr::null_mut(), MAPPED_BYTES, access, kind, -1, 0) };
        let mapping = match NonNull::new(mapping.cast::<u8>()) {
            Some(mapping) if mapping.as_ptr().cast() != libc::MAP_FAILED => mapping,
            _ => return Err(io::Error::last_os_error()),
        };
        let mut buffers = Buffers {
            mapping,
            tail: 0,
            free: 0,
        };
        let address = mapping.as_ptr() as u64;
        // SAFETY: the entries are at the page-aligned start of the mapping, which is only unmapped
        // once no operation can use it (`Uring::drop`).
        unsafe {
            ring.submitter()
                .register_buf_ring_with_flags(address, BUFFERS, GROUP, 0)?;
        }
        for buffer in 0..BUFFERS {
            buffers.put(buffer);
        }
        buffers.publish();
        Ok(buffers)
    }

    /// Adds `buffer` to the ring. The kernel sees it after `publish`.
    fn put(&mut self, buffer: u16) {
        let index = usize::from(self.tail & (BUFFERS - 1));
        let entries = self.mapping.as_ptr().cast::<BufRingEntry>();
        let data = self.data(buffer) as u64;
        // SAFETY: `index` is within the ring, and the kernel only reads an entry once the tail has
        // moved past it. The tail itself, the last field of entry 0, is not written here.
        unsafe {
            let entry = &mut *entries.add(index);
            entry.set_addr(data);
            entry.set_len(BUFFER_BYTES as u32);
            entry.set_bid(buffer);
        }
        self.tail = self.tail.wrapping_add(1);
        self.free += 1;
    }

    fn publish(&mut self) {
        let entries = self.mapping.as_ptr().cast::<BufRingEntry>();
        // SAFETY: `entries` points to the first entry, which holds the tail, aligned for a u16.
        // Both the kernel and this code access it atomically.
        unsafe {
            let tail = BufRingEntry::tail(entries).cast_mut();
            AtomicU16::from_ptr(tail).store(self.tail, Ordering::Release);
        }
    }

    /// Returns a consumed buffer to the kernel.
    pub(super) fn give_back(&mut self, buffer: u16) {
        self.put(buffer);
        self.publish();
    }

    /// Counts a buffer that the kernel has filled.
    pub(super) fn mark_filled(&mut self) {
        self.free -= 1;
    }

    /// Buffers that the kernel can fill.
    pub(super) fn free(&self) -> u16 {
        self.free
    }

    fn data(&self, buffer: u16) -> *mut u8 {
        assert!(
            buffer < BUFFERS,
            "BUG: the kernel returned an unknown buffer id"
        );
        // SAFETY: `buffer` was checked above, so the offset is within the mapping.
        unsafe {
            self.mapping
                .as_ptr()
                .add(DATA_OFFSET + usize::from(buffer) * BUFFER_BYTES)
        }
    }

    /// The contents of a buffer that the kernel has filled and that has not been returned yet.
    pub(super) fn slice(&mut self, buffer: u16) -> &mut [u8] {
        // SAFETY: the kernel does not touch a buffer between its completion and its return. `&mut
        // self` prevents returning or aliasing it while the slice lives. The memory is initialised,
        // because mmap zeroes it.
        unsafe { std::slice::from_raw_parts_mut(self.data(buffer), BUFFER_BYTES) }
    }

    /// Memory mapped, in bytes.
    pub(super) fn bytes(&self) -> usize {
        MAPPED_BYTES
    }

    /// Unmaps the buffers.
    ///
    /// # Safety
    /// No pending operation may still use the buffers.
    pub(super) unsafe fn unmap(&mut self) {
        // SAFETY: the mapping was created with this length, and the caller unmaps it only once.
        unsafe { libc::munmap(self.mapping.as_ptr().cast(), MAPPED_BYTES) };
    }
}
