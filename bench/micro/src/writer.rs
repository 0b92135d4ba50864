//! Marks the write-ahead log's pending writes as complete without touching any file.

use std::hint::black_box;

use ringscrape_wal::log::{LogOptions, ShardLog, Write};
use ringscrape_wal::scrape::Position;

/// The log's unwritten bytes are reported to it as written once there are more than this many.
const PENDING_BYTES_MAX: u64 = 1 << 20;

/// A log that keeps only a few MiB in memory, as it does when its readers keep up.
pub fn log_without_files() -> ShardLog {
    let options = LogOptions {
        tail_bytes_max: 4 << 20,
        ..LogOptions::default()
    };
    ShardLog::new(options, 1)
}

/// Tells the log that its pending bytes have been written, once enough of them have accumulated.
pub fn write_pending(log: &mut ShardLog, now_ms: i64) {
    if log.pending_bytes() <= PENDING_BYTES_MAX {
        return;
    }
    for write in log.take_writes(now_ms) {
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
            log.written(end);
            log.synced(end);
        }
    }
}
