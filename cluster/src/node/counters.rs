//! Counts what a node sends, receives and refuses.

use crate::packet::Cause;

/// Traffic counters since the start of the process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Counters {
    /// Datagrams handed to the network.
    pub datagrams_sent: u64,
    /// Bytes of the datagrams sent.
    pub bytes_sent: u64,
    /// Datagrams received, valid or not.
    pub datagrams_received: u64,
    /// Bytes of the datagrams received.
    pub bytes_received: u64,
    /// Datagrams dropped for exceeding the size limit. Anything but 0 is a bug.
    pub datagrams_oversized: u64,
    /// Membership table exchanges that this node began.
    pub exchanges_started: u64,
    /// Streams that completed, in either direction.
    pub exchanges_done: u64,
    refused: [u64; Cause::ALL.len()],
}

impl Counters {
    pub(super) fn refused(&mut self, cause: Cause) {
        self.refused[usize::from(cause.code()) - 1] += 1;
    }

    /// The number of refused datagrams and frames, by cause.
    pub fn refusals(&self) -> impl Iterator<Item = (Cause, u64)> {
        let of = |cause: Cause| (cause, self.refused[usize::from(cause.code()) - 1]);
        Cause::ALL.into_iter().map(of)
    }
}
