//! Marks the WAL's pending writes as complete without touching any file.

use std::hint::black_box;

use ringscrape_wal::log::{LogOptions, ShardLog, Write};
use ringscrape_wal::scrape::Position;

/// The WAL's unwritten bytes are reported to it as written once there are more than this many.
const PENDING_BYTES_MAX: u64 = 1 << 20;

/// A WAL that keeps only a few MiB in memory, as it does when its readers keep up.
pub fn wal_without_files() -> ShardLog {
    let options = LogOptions {
        tail_bytes_max: 4 << 20,
        ..LogOptions::default()
    };
    ShardLog::new(options, 1)
}

/// Tells the WAL that its pending bytes have been written, once enough of them have accumulated.
pub fn write_pending(wal: &mut ShardLog, now_ms: i64) {
    if wal.pending_bytes() <= PENDING_BYTES_MAX {
        return;
    }
    for write in wal.take_writes(now_ms) {
        if let Write::Bytes {
            segment,
            offset,
            bytes,
        } = write
        {
            let end = Position {
                segment,
                offset: offset + black_box(bytes).len() as u32,
            };
            wal.written(end);
            wal.synced(end);
        }
    }
}
