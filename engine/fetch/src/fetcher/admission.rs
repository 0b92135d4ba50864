//! Takes the targets that want to begin a handshake, and says which of them may, in their order.

use std::collections::VecDeque;

/// A handshake that takes longer gives its place to the next one, so that servers that accept
/// connections and never answer keep no others out.
const PATIENCE_NS: u64 = 500_000_000;

/// Where an exchange stands with its handshake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Permit {
    None,
    Waiting,
    Granted,
}

/// The handshakes under way, and those that wait.
#[derive(Debug, Default)]
pub(super) struct Admission {
    /// Ids and when they began, the oldest first.
    running: VecDeque<(u32, u64)>,
    waiting: VecDeque<u32>,
}

impl Admission {
    pub(super) fn ask(&mut self, id: u32) {
        self.waiting.push_back(id);
    }

    /// The next one that may begin now.
    pub(super) fn grant(&mut self, running_max: usize, now_ns: u64) -> Option<u32> {
        let id = *self.waiting.front()?;
        if self.running.len() >= running_max {
            self.running
                .pop_front_if(|(_, since_ns)| now_ns >= *since_ns + PATIENCE_NS)?;
        }
        self.running.push_back((id, now_ns));
        self.waiting.pop_front()
    }

    /// The handshake of `id` has ended, or is not wanted any more.
    pub(super) fn release(&mut self, id: u32, permit: &mut Permit) {
        match std::mem::replace(permit, Permit::None) {
            Permit::None => {}
            Permit::Granted => self.running.retain(|(other, _)| *other != id),
            // It is near the front: those that have waited longest run out of time first.
            Permit::Waiting => {
                if let Some(at) = self.waiting.iter().position(|other| *other == id) {
                    self.waiting.remove(at);
                }
            }
        }
    }
}
