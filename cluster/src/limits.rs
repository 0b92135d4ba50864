//! Defines the size limits of a cluster, its membership table and its messages, so that whatever
//! one node stores it can also send.
//!
//! A large table is sent in parts: a batch of entries (`Delta`) ends once it reaches
//! `DELTA_BYTES_MAX`, and the rest follows in the next exchange.

/// The maximum number of members in a membership table. It also limits the other per-node records,
/// such as replay windows and contact times.
pub const MEMBERS_MAX: usize = 10_000;
/// The most crash entries (declarations that a node is dead) kept about one incarnation of a node.
pub const CRASHES_PER_LIFE_MAX: usize = 8;
/// The most crash entries (declarations that a node is dead) in a membership table.
pub const CRASHES_MAX: usize = 2 * MEMBERS_MAX;
/// The maximum number of scrape jobs of one node.
pub const JOBS_MAX: usize = 50_000;
/// The maximum number of expensive ("heavy") targets whose costs one node reports individually.
pub const HEAVY_MAX: usize = 10_000;
/// The largest weight of a node. Limited because every node stores each member's ring tokens.
pub const WEIGHT_MAX: u32 = 1_000;
/// The maximum length of a string other than a name, such as an HTTP address or a refusal reason.
pub const TEXT_BYTES_MAX: usize = 512;

/// The size at which a batch of membership table entries (`Delta`) is cut off. At least one entry
/// is always sent.
pub const DELTA_BYTES_MAX: usize = 4 << 20;
/// The size limit of the first frame of an incoming stream, which arrives before the peer is
/// authenticated.
pub const FIRST_FRAME_BYTES_MAX: usize = 64 << 10;
/// The size limit of the frames after a stream's first, except those that hand targets over to
/// another node.
pub const FRAME_BYTES_MAX: usize = 16 << 20;
/// The size limit of a frame that hands targets over to another node.
pub const HANDOVER_FRAME_BYTES_MAX: usize = 64 << 20;

/// The largest time or counter accepted from a peer; low enough that sums cannot overflow.
pub const NUMBER_MAX: u64 = 1 << 53;
/// How far a peer's incarnation, which is derived from its clock, may be ahead of this node's
/// clock. A hundred years is enough even if the local clock was reset to 1970, yet far enough from
/// overflow that every node can still raise its incarnation.
pub const INCARNATION_AHEAD_MS: u64 = 100 * 366 * 24 * 60 * 60 * 1_000;

/// Whether an incarnation, which is derived from a clock, is plausible. One far in the future would
/// make all real incarnations of its node look outdated forever.
pub fn is_incarnation(incarnation: u64, now_ms: i64) -> bool {
    let clock_ms = u64::try_from(now_ms).unwrap_or(0);
    incarnation <= clock_ms.saturating_add(INCARNATION_AHEAD_MS)
}
