//! Defines the size limits of a cluster, its entries and its messages, so that whatever one node
//! stores it can also send.
//!
//! A large table is sent in parts: a delta ends once it reaches `DELTA_BYTES_MAX`, and the rest
//! follows in the next exchange.

/// The most members in a table. Also bounds the remembered senders, peers and contacts.
pub const MEMBERS_MAX: usize = 10_000;
/// The most crash entries kept about one incarnation.
pub const CRASHES_PER_LIFE_MAX: usize = 8;
/// The most crash entries in a table.
pub const CRASHES_MAX: usize = 2 * MEMBERS_MAX;
/// The most jobs of one node.
pub const JOBS_MAX: usize = 50_000;
/// The most heavy targets that one node reports.
pub const HEAVY_MAX: usize = 10_000;
/// The largest weight of a node. Limited because every node stores each member's ring tokens.
pub const WEIGHT_MAX: u32 = 1_000;
/// The maximum length of a string other than a name, such as an HTTP address or a refusal reason.
pub const TEXT_BYTES_MAX: usize = 512;

/// The size at which a delta is truncated. At least one entry is always sent.
pub const DELTA_BYTES_MAX: usize = 4 << 20;
/// The limit of a stream's first frame, whose sender is not authenticated yet.
pub const FIRST_FRAME_BYTES_MAX: usize = 64 << 10;
/// The limit of later frames, except handovers.
pub const FRAME_BYTES_MAX: usize = 16 << 20;
/// The limit of a handover frame.
pub const HANDOVER_FRAME_BYTES_MAX: usize = 64 << 20;

/// The largest time or counter accepted from a peer; low enough that sums cannot overflow.
pub const NUMBER_MAX: u64 = 1 << 53;
/// How far a peer's incarnation, which is derived from its clock, may be ahead of this node's
/// clock. A hundred years allow for a local clock that starts at the Unix epoch, and leave every
/// node room to raise its incarnation.
pub const INCARNATION_AHEAD_MS: u64 = 100 * 366 * 24 * 60 * 60 * 1_000;

/// Whether an incarnation is plausible. One far in the future would lock its node out for good.
pub fn is_incarnation(incarnation: u64, now_ms: i64) -> bool {
    let clock_ms = u64::try_from(now_ms).unwrap_or(0);
    incarnation <= clock_ms.saturating_add(INCARNATION_AHEAD_MS)
}
