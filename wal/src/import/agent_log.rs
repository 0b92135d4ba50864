//! Reads a Prometheus agent's whole WAL as a sequence of scrapes, and collects the damage it finds.

use super::files::{PageReader, WalFiles};
use super::pages::{Item, PageDamage};
use super::scrapes::{Counts, Scrapes, Since};
use crate::error::ReadError;
use crate::scrape::Scrape;
use crate::storage::Storage;
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A reader that goes through a Prometheus agent's WAL from beginning to end.
#[derive(Debug)]
pub struct AgentLog {
    storage: Arc<dyn Storage>,
    files: VecDeque<(PathBuf, u64)>,
    missing: Vec<(u64, u64)>,
    bytes_total: u64,
    bytes_read: u64,
    open: Option<(PathBuf, PageReader)>,
    scrapes: Scrapes,
    damage: Vec<(PathBuf, PageDamage)>,
}

impl AgentLog {
    /// Opens the WAL in `path`. Samples older than the time that `since` returns for their target
    /// are skipped.
    ///
    /// # Errors
    /// `path` holds no WAL, or cannot be listed.
    pub fn open(storage: Arc<dyn Storage>, path: &Path, since: Since) -> Result<Self, ReadError> {
        let found = WalFiles::find(&*storage, path)?;
        Ok(Self {
            storage,
            bytes_total: found.files.iter().map(|file| file.1).sum(),
            bytes_read: 0,
            files: found.files.into(),
            missing: found.missing,
            open: None,
            scrapes: Scrapes::new(since),
            damage: Vec::new(),
        })
    }

    /// The next scrape; `None` at the end.
    ///
    /// # Errors
    /// A file cannot be opened or read.
    pub fn next_scrape(&mut self) -> Result<Option<Arc<Scrape>>, ReadError> {
        loop {
            if let Some(scrape) = self.scrapes.take() {
                return Ok(Some(scrape));
            }
            let Some((path, mut reader)) = self.open.take() else {
                let Some((path, _)) = self.files.pop_front() else {
                    self.scrapes.end();
                    return Ok(self.scrapes.take());
                };
                let reader = PageReader::open(&*self.storage, &path)?;
                self.open = Some((path, reader));
                continue;
            };
            let scrapes = &mut self.scrapes;
            let damage = &mut self.damage;
            let bytes = reader.next(&mut |item| match item {
                Item::Record(record) => scrapes.record(record),
                Item::Damage(place) => damage.push((path.clone(), place)),
            })?;
            self.bytes_read += bytes;
            if bytes > 0 {
                self.open = Some((path, reader));
            }
        }
    }

    /// Size of all files when they were listed.
    pub fn bytes_total(&self) -> u64 {
        self.bytes_total
    }

    /// The number of bytes read so far.
    pub fn bytes_read(&self) -> u64 {
        self.bytes_read
    }

    /// The gaps in the segment numbers, as inclusive ranges.
    pub fn missing(&self) -> &[(u64, u64)] {
        &self.missing
    }

    /// The damaged ranges found so far.
    pub fn damage(&self) -> &[(PathBuf, PageDamage)] {
        &self.damage
    }

    /// Counts of the data read and skipped so far.
    pub fn counts(&self) -> Counts {
        self.scrapes.counts()
    }

    /// The number of distinct `job` and `instance` pairs seen so far.
    pub fn target_count(&self) -> usize {
        self.scrapes.target_count()
    }
}
