//! Numbers a queue's requests in the order in which they begin.

/// Number of a request, unique in its queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub struct RequestId(pub u64);

/// Numbers the requests of one queue.
#[derive(Debug, Default)]
pub(super) struct RequestIds(u64);

impl RequestIds {
    pub(super) fn take(&mut self) -> RequestId {
        self.0 += 1;
        RequestId(self.0 - 1)
    }

    /// The number that the next request will get.
    pub(super) fn upcoming(&self) -> RequestId {
        RequestId(self.0)
    }
}
