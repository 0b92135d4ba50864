//! Opens this run's WAL, and runs the tasks that write it and read what previous runs left in it.

use super::driver::{Driver, DriverOptions};
use super::{SyncPolicy, prepare, restore};
use crate::clock;
use crate::executor::{self, Task};
use ringscrape_wal::definition::Route;
use ringscrape_wal::log::{LogOptions, ShardLog};
use ringscrape_wal::scrape::Scrape;
use std::cell::{RefCell, RefMut};
use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// How often the shard checks whether the WAL's recovery has finished.
pub(crate) const RECOVERY_POLL_MS: u64 = 10;
/// Series of previous runs that are older than this need no staleness marker, because receivers
/// have expired them.
pub(crate) const RESTORE_AGE_MS_MAX: i64 = 10 * 60_000;
/// How long the cursor (read position in the WAL) of a removed endpoint is kept.
pub(crate) const CURSOR_KEEP_MS: i64 = 24 * 3_600_000;

/// The tasks that work on a shard's WAL.
pub(crate) struct WalTasks {
    driver: Driver,
    driver_task: Task,
    restored: Rc<RestoredScrapes>,
}

/// The targets' last scrapes in previous runs, by target key.
#[derive(Default)]
struct RestoredScrapes {
    scrapes: RefCell<HashMap<u64, Arc<Scrape>>>,
}

impl RestoredScrapes {
    fn add(&self, scrape: Arc<Scrape>) {
        if !scrape.route.has(Route::PUSHED) {
            self.scrapes.borrow_mut().insert(scrape.target.key, scrape);
        }
    }
}

impl WalTasks {
    /// Opens the WAL in `dir`, and starts its tasks.
    pub(crate) fn open(
        dir: PathBuf,
        sync: SyncPolicy,
        mut options: LogOptions,
    ) -> Result<(Rc<RefCell<ShardLog>>, Self), String> {
        let first_segment = prepare(&dir).map_err(|error| error.to_string())?;
        options.hold_until_synced = sync != SyncPolicy::Never;
        options.salt = RandomState::new().hash_one(());
        let wal = Rc::new(RefCell::new(ShardLog::new(options, first_segment)));
        let options = DriverOptions {
            dir: dir.clone(),
            first_segment,
            sync,
            cursor_keep_ms: CURSOR_KEEP_MS,
            now_ms: clock::now_ms,
        };
        let driver = Driver::new(wal.clone(), options);
        driver.set_restoring(true);
        let tasks = Self {
            driver: driver.clone(),
            driver_task: executor::spawn(async move { driver.run().await }),
            restored: Rc::default(),
        };
        let read = wal.clone();
        let restored = tasks.restored.clone();
        let driver = tasks.driver.clone();
        let restoring = executor::spawn(async move {
            while !read.borrow().adopted() {
                executor::sleep(Duration::from_millis(RECOVERY_POLL_MS)).await;
            }
            let oldest_ms = clock::now_ms() - RESTORE_AGE_MS_MAX;
            restore::last_scrapes(&read, &dir, first_segment, oldest_ms, |entry| {
                restored.add(entry.scrape)
            })
            .await;
            driver.set_restoring(false);
        });
        restoring.detach();
        Ok((wal, tasks))
    }

    pub(crate) fn driver(&self) -> &Driver {
        &self.driver
    }

    pub(crate) fn is_writing(&mut self) -> bool {
        !self.driver_task.has_ended()
    }

    /// Whether the targets' last scrapes are still being read.
    pub(crate) fn is_restoring(&self) -> bool {
        self.driver.is_restoring()
    }

    /// Adds last scrapes from the WALs of an earlier shard count.
    pub(crate) fn add_restored(&self, scrapes: Vec<Arc<Scrape>>) {
        scrapes
            .into_iter()
            .for_each(|scrape| self.restored.add(scrape));
    }

    /// The last scrapes that have been found, and not yet taken from here.
    pub(crate) fn restored(&self) -> RefMut<'_, HashMap<u64, Arc<Scrape>>> {
        self.restored.scrapes.borrow_mut()
    }
}
