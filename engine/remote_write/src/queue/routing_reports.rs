//! Defines what a queue tells the operator about `tenant`, `fresh_first` and held targets.

use super::stats::LastAnswer;
use ringscrape_model::routing::TENANT_ID_RULE;
use ringscrape_wal::definition::Target;
use std::sync::Arc;

/// Why a target's samples go to no tenant.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unroutable {
    /// The target lacks the label, and there is no `default`.
    NoLabel,
    /// The label's value is no valid id.
    InvalidId,
    /// The tenant would be one more than `max_tenants`.
    TooMany,
}

impl Unroutable {
    /// All causes, in the order of their numbers.
    pub const ALL: [Self; 3] = [Self::NoLabel, Self::InvalidId, Self::TooMany];

    /// The cause in words, and what to do.
    pub fn advice(self) -> String {
        match self {
            Self::NoLabel => "the target lacks `tenant.label`, and there is no `default`".into(),
            Self::InvalidId => format!("a tenant id must be {TENANT_ID_RULE}"),
            Self::TooMany => "there are `tenant.max_tenants` other tenants".into(),
        }
    }

    /// The value of a metric's `cause` label.
    pub fn name(self) -> &'static str {
        ["no_tenant", "invalid_tenant", "too_many_tenants"][self as usize]
    }
}

/// In which order an endpoint with `fresh_first` sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SendOrder {
    /// There is no backlog, or it has not been judged yet.
    OldestFirst,
    /// A restart has found a backlog, whose age is not known yet.
    Unknown,
    /// New samples go before the backlog.
    FreshFirst,
    /// New samples wait, because the backlog would not arrive within the out-of-order window.
    WindowTooSmall,
}

/// Something to log for the operator.
#[derive(Debug, Clone)]
pub enum Event {
    /// Samples were dropped.
    Unroutable {
        /// Why they have no tenant.
        cause: Unroutable,
        /// One of their targets.
        target: Arc<Target>,
    },
    /// This series keeps failing while other requests pass, so its target is held.
    Held(super::RefusedSeries),
    /// New samples now go first.
    FreshFirst {
        /// The backlog's age.
        lag_ms: u64,
    },
    /// New samples wait for the backlog.
    WindowTooSmall {
        /// The backlog's age.
        lag_ms: u64,
        /// The window that would do; `None` if the backlog does not shrink.
        needed_ms: Option<u64>,
    },
    /// The backlog that new samples went ahead of has been sent.
    BacklogSent,
}

/// How far a tenant has got.
#[derive(Debug, Clone)]
pub struct TenantStats {
    /// The tenant id, as sent in the header.
    pub id: String,
    /// The age of its oldest unacknowledged sample.
    pub lag_ms: u64,
    /// The latest response to its samples.
    pub response: Option<LastAnswer>,
}

/// The stats that do not fit into `QueueStats`, whose fields are fixed by the public API.
#[derive(Debug, Clone, Default)]
pub struct RoutingStats {
    /// With `tenant`, the number of tenants in the whole process.
    pub tenants: usize,
    /// This shard's tenants that fail, hang or are behind.
    pub late_tenants: Vec<TenantStats>,
    /// The dropped samples, indexed by `Unroutable`.
    pub unroutable: [u64; Unroutable::ALL.len()],
    /// Set with `fresh_first`.
    pub order: Option<SendOrder>,
    /// The samples that an HA tracker has acknowledged and discarded.
    pub deduplicated: u64,
    /// The samples that could not be combined with the rest of their family into one OTLP point.
    pub sent_as_plain: u64,
    /// Whether the receiver has refused a sample as out of order or too old.
    pub has_late_refusal: bool,
    /// The dropped samples by their exact causes.
    pub dropped: super::causes::Dropped,
    /// The counters for `SampleAccounts`.
    pub accounting: super::causes::AccountCounters,
}
