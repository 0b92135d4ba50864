//! Defines the time that callers pass to the state machines, which never read a clock, and
//! notices when it is set back.

mod watch;

#[doc(hidden)]
pub use watch::*;

/// A reading of a node's wall clock and monotonic clock at the same moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Now {
    /// The wall clock, which may jump. Used for scrape times and in messages.
    pub unix_ms: i64,
    /// The monotonic clock. Used for timeouts and retries.
    pub monotonic_ms: u64,
}
