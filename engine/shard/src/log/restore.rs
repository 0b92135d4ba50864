//! Reads each target's last scrape from the segments of previous runs, in the background.

use crate::executor;
use ringscrape_wal::log::ShardLog;
use ringscrape_wal::recovery;
use ringscrape_wal::storage::FsStorage;
use ringscrape_wal::tail::Entry;
use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

/// How many scrapes are read per batch.
const BATCH_SCRAPES: usize = 64;

/// Calls `each` with every target's last record of previous runs, unless it is older than
/// `oldest_ms` (Unix time). Series that vanished while no process ran can then get their staleness
/// markers.
///
/// Call this after recovery has finished. Files are read on the blocking thread, and `each` runs on
/// the shard.
pub async fn last_scrapes(
    wal: &Rc<RefCell<ShardLog>>,
    dir: &Path,
    first_segment: u64,
    oldest_ms: i64,
    mut each: impl FnMut(Entry),
) {
    let mut iterator = {
        let wal = wal.borrow();
        let storage = Arc::new(FsStorage);
        recovery::last_scrapes(storage, dir, wal.segments(), first_segment, oldest_ms)
    };
    loop {
        let (back, batch) = executor::blocking(move || {
            let batch: Vec<Entry> = iterator.by_ref().take(BATCH_SCRAPES).collect();
            (iterator, batch)
        })
        .await;
        iterator = back;
        let last = batch.len() < BATCH_SCRAPES;
        batch.into_iter().for_each(&mut each);
        if last {
            return;
        }
        executor::yield_now().await;
    }
}
