//! Holds the io_uring driver's state of one connection and the queue of its filled buffers.

use io_uring::types::RecvMsgOut;
use socket2::{SockAddr, Socket};

/// Space for control messages in each receive buffer, enough for one timestamp.
pub(super) const CONTROL_BYTES: usize = 64;

/// Marks the end of a list of buffers.
const NONE: u16 = u16::MAX;

/// The data range and arrival time of a filled buffer.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Chunk {
    pub(super) start: u32,
    pub(super) end: u32,
    pub(super) arrival_unix_ns: Option<i64>,
    next: u16,
}

/// The operation that waits for data on a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PendingRead {
    No,
    Receive,
    Poll,
}

/// Whether the connect is still pending.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Connecting {
    No,
    Yes,
    /// `errno` of the connect.
    Failed(i32),
}

/// The state of one connection. After a close it is kept until its operations have completed.
#[derive(Debug)]
pub(super) struct Slot {
    /// `None` once closed and no queued operation refers to the descriptor.
    pub(super) socket: Option<Socket>,
    /// Whether the fetcher has closed the connection.
    pub(super) is_closed: bool,
    pub(super) token: u64,
    /// The connect's address, kept alive until its completion.
    pub(super) address: Option<Box<SockAddr>>,
    pub(super) connecting: Connecting,
    /// The bytes being sent, kept alive until the completion.
    pub(super) sending: Vec<u8>,
    /// Whether a send returned `WouldBlock` and needs an event.
    pub(super) wants_to_send: bool,
    pub(super) armed: PendingRead,
    /// The number of this connection's io_uring operations whose final completion has not arrived.
    pub(super) operations: u32,
    /// The value of the driver's counter of io_uring submissions when this connection's latest
    /// operation was queued.
    queued_at: u64,
    /// The `errno` with which the connection failed, if it did.
    pub(super) error: Option<i32>,
    /// The peer has closed its side.
    pub(super) has_eof: bool,
    /// The ids of the first and last buffer in this connection's queue of filled receive buffers.
    first: u16,
    last: u16,
}

impl Slot {
    /// Creates the state of a connection whose connect is pending.
    pub(super) fn new(socket: Socket, token: u64, address: Box<SockAddr>) -> Slot {
        Slot {
            socket: Some(socket),
            is_closed: false,
            token,
            address: Some(address),
            connecting: Connecting::Yes,
            sending: Vec::new(),
            wants_to_send: false,
            armed: PendingRead::No,
            operations: 0,
            queued_at: 0,
            error: None,
            has_eof: false,
            first: NONE,
            last: NONE,
        }
    }

    /// Counts a queued operation. `submissions` is the driver's current count.
    pub(super) fn note_operation(&mut self, submissions: u64) {
        self.operations += 1;
        self.queued_at = submissions;
    }

    /// Whether one of this connection's operations may still be in the submission queue.
    pub(super) fn queued_since(&self, submissions: u64) -> bool {
        self.operations > 0 && self.queued_at == submissions
    }

    /// Whether no data, EOF or error is pending.
    pub(super) fn is_quiet(&self) -> bool {
        self.first == NONE && !self.has_eof && self.error.is_none()
    }

    /// Queues a filled buffer.
    pub(super) fn append(&mut self, buffer: u16, chunk: Chunk, chunks: &mut [Chunk]) {
        chunks[usize::from(buffer)] = Chunk {
            next: NONE,
            ..chunk
        };
        match self.last {
            NONE => self.first = buffer,
            last => chunks[usize::from(last)].next = buffer,
        }
        self.last = buffer;
    }

    /// Dequeues the oldest filled buffer.
    pub(super) fn pop(&mut self, chunks: &[Chunk]) -> Option<(u16, Chunk)> {
        let buffer = self.first;
        if buffer == NONE {
            return None;
        }
        let chunk = chunks[usize::from(buffer)];
        self.first = chunk.next;
        if self.first == NONE {
            self.last = NONE;
        }
        Some((buffer, chunk))
    }
}

/// Parses the recvmsg header and control messages in a receive buffer, and locates the payload.
pub(super) fn chunk_of(content: &[u8]) -> Option<Chunk> {
    // SAFETY: msghdr is plain data, for which all zeros is valid.
    let mut message: libc::msghdr = unsafe { std::mem::zeroed() };
    message.msg_controllen = CONTROL_BYTES as _;
    let out = RecvMsgOut::parse(content, &message).ok()?;
    let bytes = out.payload_data().len();
    Some(Chunk {
        start: (content.len() - bytes) as u32,
        end: content.len() as u32,
        arrival_unix_ns: arrival(out.control_data()),
        next: NONE,
    })
}

/// Returns the arrival time, if the first control message is a timestamp (cmsg(3), socket(7)).
fn arrival(control: &[u8]) -> Option<i64> {
    const HEADER_BYTES: usize = size_of::<libc::cmsghdr>();
    let number = |at: usize| {
        let bytes = control.get(at..at + 4)?;
        Some(i32::from_ne_bytes(bytes.try_into().ok()?))
    };
    let level = number(std::mem::offset_of!(libc::cmsghdr, cmsg_level))?;
    let kind = number(std::mem::offset_of!(libc::cmsghdr, cmsg_type))?;
    if (level, kind) != (libc::SOL_SOCKET, libc::SCM_TIMESTAMPNS) {
        return None;
    }
    let time = control.get(HEADER_BYTES..HEADER_BYTES + size_of::<libc::timespec>())?;
    // SAFETY: the slice is as long as a timespec, which is plain data.
    let time: libc::timespec = unsafe { time.as_ptr().cast::<libc::timespec>().read_unaligned() };
    time.tv_sec
        .checked_mul(1_000_000_000)?
        .checked_add(time.tv_nsec)
}
