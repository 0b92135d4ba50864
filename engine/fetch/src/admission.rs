//! Limits the number of concurrent TLS and proxy handshakes, and starts those of waiting targets in
//! order.

use std::collections::VecDeque;

/// A handshake that takes longer than this stops counting against the concurrency limit, so that
/// unresponsive servers do not block others.
const SLOW_HANDSHAKE_NS: u64 = 500_000_000;

/// Whether a fetch may run its TLS or proxy handshake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum HandshakePermit {
    None,
    Waiting,
    Granted,
}

/// The running handshakes and the queue of waiting ones.
#[derive(Debug, Default)]
pub(super) struct HandshakeLimiter {
    /// Target id and start time of each running handshake, oldest first.
    running: VecDeque<(u32, u64)>,
    waiting: VecDeque<u32>,
}

impl HandshakeLimiter {
    pub(super) fn enqueue(&mut self, id: u32) {
        self.waiting.push_back(id);
    }

    /// Admits the next waiting target, if the limit allows it, and returns its id.
    pub(super) fn grant(&mut self, running_max: usize, now_ns: u64) -> Option<u32> {
        let id = *self.waiting.front()?;
        if self.running.len() >= running_max {
            self.running
                .pop_front_if(|(_, since_ns)| now_ns >= *since_ns + SLOW_HANDSHAKE_NS)?;
        }
        self.running.push_back((id, now_ns));
        self.waiting.pop_front()
    }

    /// Removes `id` from the running or waiting handshakes, once its handshake ends or is
    /// cancelled.
    pub(super) fn release(&mut self, id: u32, permit: &mut HandshakePermit) {
        match std::mem::replace(permit, HandshakePermit::None) {
            HandshakePermit::None => {}
            HandshakePermit::Granted => self.running.retain(|(other, _)| *other != id),
            // The search is short, because the targets at the front of the queue time out first.
            HandshakePermit::Waiting => {
                if let Some(at) = self.waiting.iter().position(|other| *other == id) {
                    self.waiting.remove(at);
                }
            }
        }
    }
}
