//! Watches etcd and reports each new state, recovering from restarts, pauses and compactions.
//!
//! A watch resumes at the last known revision. If etcd no longer has that, all keys are listed
//! again. Periodic reads (probes) run alongside the watch, to detect a frozen server or a watch
//! that misses events.

use super::wire::{self, EventKind, Range, WatchLine, WatchResult, decode};
use super::{Etcd, Snapshot};
use crate::kv::protocol::{Failure, Observer};
use ringscrape_client::Response;
use std::convert::Infallible;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::time::timeout;
use tracing::{debug, warn};

const BACKOFF_MIN: Duration = Duration::from_millis(50);
const BACKOFF_MAX: Duration = Duration::from_secs(1);
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_millis(2_500);
/// A watch is restarted when this many consecutive polls of etcd's revision find that the watch
/// lags behind that revision.
const PROBES_BEHIND_MAX: u32 = 3;
const OPEN_TIMEOUT: Duration = Duration::from_secs(4);
const LINE_BYTES_MAX: usize = 512 << 20;

/// Why a watch ended.
enum WatchEnd {
    /// The watch was interrupted, and can resume at the last revision that it saw.
    Broken(String),
    /// The server responds, but all keys must be listed again.
    Outdated(String),
}

impl From<Failure> for WatchEnd {
    fn from(failure: Failure) -> Self {
        match failure {
            Failure::Compacted => Self::Outdated(failure.to_string()),
            _ => Self::Broken(failure.to_string()),
        }
    }
}

impl Etcd {
    pub(super) async fn watch_for_ever(&self, observer: &Observer) {
        let revision = |known: &Option<Snapshot>| Some(known.as_ref()?.listing.configs.revision);
        let mut known = None;
        let mut backoff = BACKOFF_MIN;
        loop {
            let before = revision(&known);
            match self.watch_changes(&mut known, observer).await {
                Err(WatchEnd::Broken(reason)) => {
                    observer.disconnected(reason);
                    self.client.next_endpoint();
                }
                Err(WatchEnd::Outdated(reason)) => {
                    debug!(reason, "listing all keys in etcd again");
                    known = None;
                }
            }
            if known.is_some() && revision(&known) != before {
                backoff = BACKOFF_MIN;
            }
            tokio::time::sleep(backoff).await;
            backoff = (backoff * 2).min(BACKOFF_MAX);
        }
    }

    async fn watch_changes(
        &self,
        known: &mut Option<Snapshot>,
        observer: &Observer,
    ) -> Result<Infallible, WatchEnd> {
        let known = match known {
            Some(known) => known,
            None => {
                let snapshot = self.snapshot().await?;
                observer.update(&snapshot.listing);
                known.insert(snapshot)
            }
        };
        let request = wire::watch(
            self.keys.prefix.as_bytes(),
            known.listing.configs.revision + 1,
        );
        let opened = timeout(OPEN_TIMEOUT, self.client.open("watch", &request)).await;
        let mut lines = Lines::new(
            opened.map_err(|_| WatchEnd::Broken("etcd watch setup timed out".to_owned()))??,
        );
        let watched = AtomicU64::new(0);
        let mut probe = std::pin::pin!(self.probe(&watched));
        loop {
            watched.store(known.listing.configs.revision, Relaxed);
            let line = tokio::select! {
                line = lines.next() => line.map_err(WatchEnd::Broken)?,
                end = &mut probe => return end,
            };
            let line: WatchLine = decode(&line)?;
            if let Some(refusal) = line.error {
                // List all keys again, because a resumed watch might fail at the same revision.
                return Err(WatchEnd::Outdated(refusal.message));
            }
            self.apply_events(known, &line.result)?;
            if line.result.created || !line.result.events.is_empty() {
                observer.update(&known.listing);
            }
        }
    }

    fn apply_events(&self, known: &mut Snapshot, result: &WatchResult) -> Result<(), WatchEnd> {
        if result.canceled {
            return Err(Failure::Compacted.into());
        }
        let listing = &mut known.listing;
        let is_other = result.header.cluster_id != known.cluster_id;
        if is_other || result.created && result.header.revision.0 < listing.configs.revision {
            warn!("etcd was reset or replaced: reading all configurations again");
            return Err(WatchEnd::Outdated("etcd was reset".to_owned()));
        }
        for event in &result.events {
            let key = self.keys.read(&event.kv.key.0);
            let revision = event.kv.mod_revision.0;
            match event.r#type {
                EventKind::Put => listing.put(key, &event.kv.value.0, revision),
                EventKind::Delete => listing.delete(key),
            }
            listing.configs.revision = listing.configs.revision.max(revision);
        }
        Ok(())
    }

    /// Polls the revision of the last change. Returns when a poll fails or the watch keeps lagging
    /// behind that revision.
    async fn probe(&self, watched: &AtomicU64) -> Result<Infallible, WatchEnd> {
        let key = self.keys.changed().into_bytes();
        let request = wire::page(&key, &[&key[..], &[0]].concat(), 0, 1);
        let mut behind = 0;
        while behind < PROBES_BEHIND_MAX {
            tokio::time::sleep(PROBE_INTERVAL).await;
            let body = timeout(PROBE_TIMEOUT, self.client.call_once("kv/range", &request)).await;
            let late =
                |_| WatchEnd::Broken(format!("etcd did not respond within {PROBE_TIMEOUT:?}"));
            let range: Range = decode(&body.map_err(late)??)?;
            let last = range.kvs.first().map_or(0, |kv| kv.mod_revision.0);
            behind = if last > watched.load(Relaxed) {
                behind + 1
            } else {
                0
            };
        }
        Err(WatchEnd::Outdated("the watch missed changes".to_owned()))
    }
}

/// Splits the streamed response of a watch into lines.
struct Lines {
    response: Response,
    buffer: Vec<u8>,
    /// How many bytes at the start of the buffer are known to contain no newline.
    searched: usize,
}

impl Lines {
    fn new(response: Response) -> Self {
        Self {
            response,
            buffer: Vec::new(),
            searched: 0,
        }
    }

    /// Reads the next line. Cancel safe.
    async fn next(&mut self) -> Result<Vec<u8>, String> {
        loop {
            if let Some(at) = memchr::memchr(b'\n', &self.buffer[self.searched..]) {
                let rest = self.buffer.split_off(self.searched + at + 1);
                let line = std::mem::replace(&mut self.buffer, rest);
                self.searched = 0;
                return Ok(line);
            }
            self.searched = self.buffer.len();
            match self.response.chunk().await {
                Ok(Some(chunk)) if self.buffer.len() + chunk.len() <= LINE_BYTES_MAX => {
                    self.buffer.extend_from_slice(&chunk);
                }
                Ok(Some(_)) => return Err("etcd sent an oversized line".to_owned()),
                Ok(None) => return Err("etcd has ended the watch".to_owned()),
                Err(error) => return Err(error),
            }
        }
    }
}
