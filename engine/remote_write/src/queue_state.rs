//! Describes a queue for those who decide whether to wait for it.

use crate::{LastAnswer, QueueStats};

/// How one shard gets on with one endpoint.
#[derive(Debug, Clone, Default)]
pub struct QueueState {
    /// The endpoint's identity.
    pub identity: String,
    /// The queue's counters.
    pub stats: QueueStats,
    /// Whether everything logged is acknowledged.
    pub is_drained: bool,
    /// The receiver's latest response.
    pub response: Option<LastAnswer>,
    /// The receiver's latest error response.
    pub error: Option<LastAnswer>,
}
