//! Implements the fetcher's [`Driver`] with one io_uring, which only its creating thread may use.
//!
//! Connects and requests are submitted in batches. Each connection has one multishot receive, which
//! takes a buffer only when bytes arrive. While no buffer is free, connections are read with
//! recvmsg(2) instead.
//!
//! All memory that the kernel may access belongs to the driver. A closed connection keeps its slot
//! until all of its operations complete, and dropping the driver waits for them.

mod buffers;
mod completions;
mod slot;

use super::driver::{Driver, Event, OpenError, Received};
use super::socket::{is_quiet, open, receive_with_time, retry, socket_error, unix_address};
use super::wake::LoopWaker;
use buffers::{BUFFERS, Buffers, GROUP};
use completions::Operation;
use io_uring::types::{CancelBuilder, Fd, SubmitArgs, Timespec};
use io_uring::{IoUring, opcode, squeue};
use slab::Slab;
use slot::{Chunk, Connecting, PendingRead, Slot};
use socket2::SockAddr;
use std::io;
use std::net::{Shutdown, SocketAddr};
use std::os::fd::AsRawFd;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// The size of the submission queue. It is submitted early when it fills up.
const QUEUED_MAX: u32 = 512;
/// The size of the completion queue. The kernel handles overflow, but more slowly.
const COMPLETIONS_MAX: u32 = 4096;
/// The size in bytes of the buffer for reading with recvmsg(2) instead of io_uring.
const RECVMSG_BYTES: usize = 64 * 1024;
/// Free space before the bytes that are read with recvmsg(2) instead of io_uring. An incomplete
/// line from the previous read is copied there.
const HEADROOM_BYTES: usize = 8 * 1024;
/// How long `drop` waits for operations to be cancelled.
const CANCEL_TIMEOUT_NS: u32 = 500_000_000;

/// The io_uring driver.
pub struct Uring {
    ring: IoUring,
    buffers: Buffers,
    /// The message header of all receives, which reserves space for the arrival time. It must
    /// outlive them.
    message: Box<libc::msghdr>,
    slots: Slab<Slot>,
    /// For each filled buffer, its data range and the next buffer of the same connection.
    chunks: Box<[Chunk]>,
    /// The buffer that the caller currently borrows.
    borrowed_buffer: Option<u16>,
    recvmsg_buffer: Box<[u8]>,
    send_buffers: Vec<Vec<u8>>,
    /// Counts the submissions to the kernel. A connection notes the count when it queues an
    /// operation, and can tell from it later whether the operation has been submitted.
    submissions: u64,
    waker: Arc<LoopWaker>,
    waker_armed: bool,
    /// The last call of `events` found completions.
    had_completions: bool,
}

impl std::fmt::Debug for Uring {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Uring")
            .field("connections", &self.slots.len())
            .field("buffers_free", &self.buffers.free())
            .finish_non_exhaustive()
    }
}

/// A connection of this driver, identified by the index of its `Slot`.
#[derive(Debug)]
pub struct RingConnection(u32);

impl Uring {
    /// Creates a driver that only this thread may use.
    ///
    /// # Errors
    /// io_uring is forbidden, or the kernel is older than Linux 6.1.
    pub fn new() -> io::Result<Uring> {
        let ring = IoUring::builder()
            .setup_cqsize(COMPLETIONS_MAX)
            .setup_single_issuer()
            .setup_defer_taskrun()
            .setup_taskrun_flag()
            .setup_submit_all()
            .build(QUEUED_MAX)?;
        if !ring.params().is_feature_nodrop() || !ring.params().is_feature_ext_arg() {
            return Err(io::ErrorKind::Unsupported.into());
        }
        let waker = LoopWaker::new()?;
        let buffers = Buffers::register(&ring)?;
        // SAFETY: msghdr is plain data, for which all zeros is valid.
        let mut message: Box<libc::msghdr> = Box::new(unsafe { std::mem::zeroed() });
        message.msg_controllen = slot::CONTROL_BYTES as _;
        Ok(Uring {
            ring,
            buffers,
            message,
            slots: Slab::new(),
            chunks: vec![Chunk::default(); usize::from(BUFFERS)].into(),
            borrowed_buffer: None,
            recvmsg_buffer: vec![0; HEADROOM_BYTES + RECVMSG_BYTES].into(),
            send_buffers: Vec::new(),
            submissions: 0,
            waker,
            waker_armed: false,
            had_completions: false,
        })
    }

    /// Queues an operation. Returns false if the queue stays full after a submission.
    fn push(&mut self, entry: &squeue::Entry) -> bool {
        for _ in 0..2 {
            // SAFETY: the memory that operations point to (addresses and bytes in slots, and the
            // message header) does not move until they complete.
            if unsafe { self.ring.submission().push(entry) }.is_ok() {
                return true;
            }
            if self.submit().is_err() {
                return false;
            }
        }
        false
    }

    /// Submits the queued operations to the kernel.
    fn submit(&mut self) -> io::Result<()> {
        if self.ring.submission().is_empty() {
            return Ok(());
        }
        self.submissions += 1;
        match retry(|| self.ring.submit()) {
            // The completion queue has to be drained first.
            Err(error) if error.raw_os_error() == Some(libc::EBUSY) => Ok(()),
            result => result.map(drop),
        }
    }

    /// Queues an io_uring receive or poll operation for a connection that has neither pending.
    fn arm(&mut self, index: u32) {
        let slot = &self.slots[index as usize];
        let (Some(socket), PendingRead::No) = (&slot.socket, slot.armed) else {
            return;
        };
        let fd = Fd(socket.as_raw_fd());
        // Without a free buffer a receive would fail even if no data is waiting, so submit a poll
        // operation instead.
        let (entry, armed) = if self.buffers.free() > 0 {
            let message = &raw const *self.message;
            let entry = opcode::RecvMsgMulti::new(fd, message, GROUP).build();
            (
                entry.user_data(Operation::Receive.user_data(index)),
                PendingRead::Receive,
            )
        } else {
            let entry = opcode::PollAdd::new(fd, libc::POLLIN as u32).build();
            (
                entry.user_data(Operation::Poll.user_data(index)),
                PendingRead::Poll,
            )
        };
        if self.push(&entry) {
            let submissions = self.submissions;
            self.slots[index as usize].note_operation(submissions);
            self.slots[index as usize].armed = armed;
        }
    }

    /// Returns the borrowed buffer to the kernel.
    fn return_borrowed(&mut self) {
        if let Some(buffer) = self.borrowed_buffer.take() {
            self.buffers.give_back(buffer);
        }
    }

    /// Waits for a completion.
    fn wait_for_completions(&mut self, timeout: Option<Duration>) -> io::Result<()> {
        if !self.waker_armed {
            let fd = Fd(self.waker.as_fd().as_raw_fd());
            let entry = opcode::PollAdd::new(fd, libc::POLLIN as u32).multi(true);
            let entry = entry.build().user_data(Operation::Waker.user_data(0));
            self.waker_armed = self.push(&entry);
        }
        let timeout = timeout.map(Timespec::from);
        let arguments = match &timeout {
            Some(timeout) => SubmitArgs::new().timespec(timeout),
            None => SubmitArgs::new(),
        };
        self.submissions += 1;
        match self.ring.submitter().submit_with_args(1, &arguments) {
            Ok(_) => {}
            Err(error) => match error.raw_os_error() {
                Some(libc::ETIME | libc::EINTR | libc::EBUSY) => {}
                _ => return Err(error),
            },
        }
        self.waker.clear_if_signalled();
        Ok(())
    }

    fn open(&mut self, token: u64, address: SockAddr) -> Result<RingConnection, OpenError> {
        let socket = open(&address, 0).map_err(socket_error)?;
        let fd = Fd(socket.as_raw_fd());
        let address = Box::new(address);
        let at = address.as_ptr();
        let len = address.len();
        let index = self.slots.insert(Slot::new(socket, token, address)) as u32;
        let entry = opcode::Connect::new(fd, at.cast(), len).build();
        if !self.push(&entry.user_data(Operation::Connect.user_data(index))) {
            self.slots.remove(index as usize);
            return Err(OpenError::Socket(libc::ENOBUFS));
        }
        let submissions = self.submissions;
        self.slots[index as usize].note_operation(submissions);
        Ok(RingConnection(index))
    }
}

impl Driver for Uring {
    type Connection = RingConnection;

    fn connect(&mut self, token: u64, address: SocketAddr) -> Result<RingConnection, OpenError> {
        self.open(token, address.into())
    }

    fn connect_unix(&mut self, token: u64, path: &Path) -> Result<RingConnection, OpenError> {
        self.open(token, unix_address(path)?)
    }

    fn send(&mut self, connection: &mut RingConnection, bytes: &[u8]) -> io::Result<usize> {
        let index = connection.0;
        let slot = &mut self.slots[index as usize];
        match slot.connecting {
            Connecting::No => {}
            Connecting::Yes => return Err(io::ErrorKind::WouldBlock.into()),
            Connecting::Failed(errno) => return Err(io::Error::from_raw_os_error(errno)),
        }
        if let Some(errno) = slot.error {
            return Err(io::Error::from_raw_os_error(errno));
        }
        if !slot.sending.is_empty() {
            slot.wants_to_send = true;
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let Some(socket) = &slot.socket else {
            return Err(io::ErrorKind::NotConnected.into());
        };
        let fd = Fd(socket.as_raw_fd());
        let mut sending = self.send_buffers.pop().unwrap_or_default();
        sending.clear();
        sending.extend_from_slice(bytes);
        let flags = libc::MSG_NOSIGNAL | libc::MSG_WAITALL;
        let entry = opcode::Send::new(fd, sending.as_ptr(), sending.len() as u32);
        let entry = entry.flags(flags).build();
        if !self.push(&entry.user_data(Operation::Send.user_data(index))) {
            return Err(io::Error::from_raw_os_error(libc::ENOBUFS));
        }
        let submissions = self.submissions;
        let slot = &mut self.slots[index as usize];
        slot.sending = sending;
        slot.note_operation(submissions);
        self.arm(index);
        Ok(bytes.len())
    }

    fn receive(&mut self, connection: &mut RingConnection) -> io::Result<Received<'_>> {
        self.return_borrowed();
        let index = connection.0;
        let slot = &mut self.slots[index as usize];
        if let Some((buffer, chunk)) = slot.pop(&self.chunks) {
            let drained = slot.is_quiet();
            self.borrowed_buffer = Some(buffer);
            if drained {
                // Queue the next receive or poll operation now: if this data ends the response, the
                // caller will not read again, and the connection would be left unwatched.
                self.arm(index);
            }
            return Ok(Received {
                buffer: self.buffers.slice(buffer),
                start: chunk.start as usize,
                end: chunk.end as usize,
                arrival_unix_ns: chunk.arrival_unix_ns,
                drained: drained && self.slots[index as usize].armed != PendingRead::No,
            });
        }
        if slot.has_eof {
            return Ok(Received {
                buffer: &mut [],
                start: 0,
                end: 0,
                arrival_unix_ns: None,
                drained: false,
            });
        }
        if let Some(errno) = slot.error {
            return Err(io::Error::from_raw_os_error(errno));
        }
        let Some(socket) = slot
            .socket
            .as_ref()
            .filter(|_| slot.armed == PendingRead::No)
        else {
            return Err(io::ErrorKind::WouldBlock.into());
        };
        let fd = socket.as_raw_fd();
        let space = &mut self.recvmsg_buffer[HEADROOM_BYTES..];
        let result = retry(|| receive_with_time(fd, space));
        let drained = match &result {
            Ok((len, _)) => (1..RECVMSG_BYTES).contains(len),
            Err(error) => error.kind() == io::ErrorKind::WouldBlock,
        };
        if drained {
            self.arm(index);
        }
        let (len, arrival_unix_ns) = result?;
        Ok(Received {
            start: HEADROOM_BYTES,
            end: HEADROOM_BYTES + len,
            arrival_unix_ns,
            drained: drained && self.slots[index as usize].armed != PendingRead::No,
            buffer: &mut self.recvmsg_buffer,
        })
    }

    fn is_quiet(&mut self, connection: &mut RingConnection) -> bool {
        let index = connection.0;
        let slot = &self.slots[index as usize];
        if !slot.is_quiet() {
            return false;
        }
        if slot.armed == PendingRead::No {
            if !slot.socket.as_ref().is_some_and(is_quiet) {
                return false;
            }
            self.arm(index);
        }
        true
    }

    fn close(&mut self, connection: RingConnection) {
        let index = connection.0 as usize;
        // A queued operation refers to the descriptor by number, which the next socket may reuse.
        // So keep it open until the operation is submitted.
        let is_queued = self.slots[index].queued_since(self.submissions)
            && (self.submit().is_err() || !self.ring.submission().is_empty());
        let slot = &mut self.slots[index];
        slot.is_closed = true;
        if let Some(socket) = &slot.socket {
            // Pending operations keep the file open. The shutdown ends them and notifies the peer.
            let _ = socket.shutdown(Shutdown::Both);
        }
        if !is_queued {
            slot.socket = None;
        }
        while let Some((buffer, _)) = slot.pop(&self.chunks) {
            self.buffers.give_back(buffer);
        }
        if slot.operations == 0 {
            self.slots.remove(index);
        }
    }

    fn events(&mut self, events: &mut Vec<Event>) -> io::Result<()> {
        self.return_borrowed();
        let (queued, has_work, overflows) = {
            let queue = self.ring.submission();
            (!queue.is_empty(), queue.taskrun(), queue.cq_overflow())
        };
        if queued || has_work || overflows {
            self.submissions += 1;
            match retry(|| self.ring.submit()) {
                Err(error) if error.raw_os_error() != Some(libc::EBUSY) => return Err(error),
                _ => {}
            }
        }
        self.had_completions = !self.ring.completion().is_empty();
        self.complete(events);
        Ok(())
    }

    /// Newer kernels complete only about twenty deferred operations per system call. The `taskrun`
    /// flag can stay set when no work is left, so it is only trusted if the last call returned
    /// completions.
    fn has_more_events(&mut self) -> bool {
        let is_in_kernel = {
            let queue = self.ring.submission();
            queue.taskrun() || queue.cq_overflow()
        };
        (is_in_kernel && self.had_completions) || !self.ring.completion().is_empty()
    }

    fn flush(&mut self) -> io::Result<()> {
        self.submit()
    }

    fn wait(&mut self, timeout: Option<Duration>, wake_on_readable: bool) -> io::Result<()> {
        if !wake_on_readable {
            self.submit()?;
            return self.waker.wait(timeout, None);
        }
        match self.waker.clear_if_signalled() {
            true => Ok(()),
            false => self.wait_for_completions(timeout),
        }
    }

    fn waker(&self) -> Arc<LoopWaker> {
        Arc::clone(&self.waker)
    }

    fn memory_bytes(&self) -> usize {
        self.buffers.bytes()
            + self.recvmsg_buffer.len()
            + self.slots.capacity() * size_of::<Slot>()
            + self.send_buffers.iter().map(Vec::capacity).sum::<usize>()
    }
}

#[cfg(test)]
impl Uring {
    /// The number of free buffers, and the number of connections whose state is still held.
    pub(super) fn free_buffers_and_slots(&self) -> (u16, usize) {
        (self.buffers.free(), self.slots.len())
    }

    pub(super) const BUFFERS: u16 = BUFFERS;
}

impl Drop for Uring {
    fn drop(&mut self) {
        // Shutting the connections down ends the operations that wait for a peer.
        for (_, slot) in &mut self.slots {
            if let Some(socket) = slot.socket.take() {
                let _ = socket.shutdown(Shutdown::Both);
            }
        }
        let timeout = Timespec::new().nsec(CANCEL_TIMEOUT_NS);
        let cancelled = self
            .ring
            .submitter()
            .register_sync_cancel(Some(timeout), CancelBuilder::any());
        let is_idle = match cancelled {
            Ok(()) => true,
            Err(error) => error.raw_os_error() == Some(libc::ENOENT),
        };
        if is_idle {
            // SAFETY: every operation has ended, and no other is submitted.
            unsafe { self.buffers.unmap() };
        } else {
            // The kernel may still write to this memory, so leak it.
            std::mem::forget(std::mem::take(&mut self.slots));
            let message = Box::new(*self.message);
            std::mem::forget(std::mem::replace(&mut self.message, message));
        }
    }
}
