//! Applies a batch of conditional changes atomically on etcd or Consul, whatever its size.
//!
//! A small batch is one transaction, which checks that its keys are unchanged since they were read.
//! A larger one takes three steps:
//! 1. Stage: it is written in parts beside the configurations.
//! 2. Commit: the key `pending` is created, if nothing has changed since the batch was planned.
//! 3. Finish: the parts are copied into place, and `pending` is deleted. Any node may do this.
//!
//! While `pending` exists, no node writes, and no node publishes what it reads.

use super::keys::RESERVED;
use super::protocol::{Check, Failure, Listing, Operation, Retry, VersionedValue};
use super::value::{self, Envelope};
use super::{KvStore, unique_id};
use crate::plan::{changes_nothing, plan};
use crate::{Applied, Change, Outcome, StoreError};
use ringscrape_runtime::clock;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;
use tracing::warn;

/// The maximum number of attempts to apply a batch while concurrent writes conflict with it.
const ATTEMPTS_MAX: u32 = 20;
/// A large batch is written to temporary keys before its commit. If it is never committed, these
/// keys are deleted at this age.
const ORPHAN_AGE_MS: i64 = 60 * 60 * 1_000;
const PENDING_POLL_INTERVAL: Duration = Duration::from_millis(40);
/// A node that is waiting for another node to apply a committed batch applies the batch itself
/// after this many polls.
const PENDING_POLLS_MAX: u32 = 40;

/// One change of a large batch, as it is stored under a temporary key until the batch is applied.
#[derive(Serialize, Deserialize)]
struct StagedChange {
    name: String,
    /// `None` deletes the configuration.
    put: Option<Envelope>,
}

/// The value of the key `pending`, which names a batch that is committed but not yet applied.
#[derive(Serialize, Deserialize)]
struct PendingBatch {
    id: String,
    parts: usize,
}

impl KvStore {
    pub(super) async fn apply_changes(&self, changes: &[Change]) -> Result<Applied, StoreError> {
        let limits = self.server.limits();
        let mut total = 0;
        for change in changes {
            let name = change.name();
            let bytes = bytes_of(change);
            if name.starts_with(RESERVED) {
                let reason = format!("{name}: names starting with {RESERVED} are reserved");
                return Err(StoreError::Refused(reason));
            }
            if bytes > limits.change_bytes {
                let reason = format!(
                    "{name} has {bytes} bytes, but {} allows at most {}: split it",
                    self.server.kind(),
                    limits.change_bytes
                );
                return Err(StoreError::Refused(reason));
            }
            total += bytes;
        }
        match changes.len() <= limits.changes && total <= limits.bytes || changes.len() == 1 {
            true => self.apply_at_once(changes).await,
            false => self.apply_in_parts(changes).await,
        }
    }

    async fn apply_at_once(&self, changes: &[Change]) -> Result<Applied, StoreError> {
        let keys = self.server.keys();
        let mut wanted: Vec<String> = changes
            .iter()
            .map(|change| keys.config(change.name()))
            .collect();
        wanted.push(keys.pending());
        for _ in 0..ATTEMPTS_MAX {
            let (revision, mut found) = self.server.get(&wanted).await?;
            if found.pop().flatten().is_some() {
                self.await_pending().await?;
                continue;
            }
            let mut stored = BTreeMap::new();
            for (change, found) in changes.iter().zip(found) {
                let name = &**change.name();
                stored.extend(
                    found.map(|found| (name, value::read(name, &found.value, found.revision))),
                );
            }
            let outcomes = plan(|name| stored.get(name), changes)?;
            if changes_nothing(&outcomes) {
                return Ok(Applied { revision, outcomes });
            }
            let mut checks = vec![Check::At(keys.pending(), 0)];
            let mut operations = vec![self.mark_changed()];
            for (change, outcome) in changes.iter().zip(&outcomes) {
                let name = &**change.name();
                let read_at = stored.get(name).map_or(0, |stored| stored.revision);
                checks.push(Check::At(keys.config(name), read_at));
                if *outcome != Outcome::Unchanged {
                    operations.push(self.operation(name, envelope(change).as_ref()));
                }
            }
            let committed = self
                .server
                .commit(&checks, &operations, Retry::IfUnsent)
                .await;
            if let Some(revision) = committed.map_err(Failure::after_write)? {
                return Ok(Applied { revision, outcomes });
            }
        }
        Err(contention_error())
    }

    /// The operation that updates the key named `changed`, which signals that the store was
    /// modified. The value is unique, because Consul ignores a write of the same value.
    fn mark_changed(&self) -> Operation {
        Operation::Put(self.server.keys().changed(), unique_id().into_bytes())
    }

    fn operation(&self, name: &str, put: Option<&Envelope>) -> Operation {
        let key = self.server.keys().config(name);
        match put {
            Some(envelope) => Operation::Put(key, envelope.to_bytes()),
            None => Operation::Delete(key),
        }
    }

    async fn apply_in_parts(&self, changes: &[Change]) -> Result<Applied, StoreError> {
        let id = unique_id();
        let mut applied = match self.stage_and_commit(&id, changes).await {
            Ok(applied) if !changes_nothing(&applied.outcomes) => applied,
            unknown @ Err(StoreError::Unconfirmed(_)) => return unknown,
            uncommitted => {
                let delete = [Operation::DeletePrefix(self.server.keys().batch(&id))];
                // If this fails, a later batch cleans up the leftover temporary keys.
                let _ = self.server.commit(&[], &delete, Retry::Always).await;
                return uncommitted;
            }
        };
        let unfinished = |failure| {
            StoreError::Unconfirmed(format!("committed, but not yet fully applied: {failure}"))
        };
        applied.revision = match self.finish().await.map_err(unfinished)? {
            Some(revision) => revision,
            None => {
                self.list_settled()
                    .await
                    .map_err(unfinished)?
                    .configs
                    .revision
            }
        };
        Ok(applied)
    }

    /// Writes a large batch to temporary keys, and commits it by creating the key `pending`. A
    /// batch without effect is not committed.
    pub(crate) async fn stage_and_commit(
        &self,
        id: &str,
        changes: &[Change],
    ) -> Result<Applied, StoreError> {
        let keys = self.server.keys();
        let mut staged: Option<(Vec<Outcome>, usize)> = None;
        for _ in 0..ATTEMPTS_MAX {
            let listing = self.list_settled().await?;
            let outcomes = listing.configs.plan(changes)?;
            let revision = listing.configs.revision;
            if changes_nothing(&outcomes) {
                return Ok(Applied { revision, outcomes });
            }
            let parts = match staged.take() {
                Some((planned, parts)) if planned == outcomes => parts,
                _ => {
                    self.delete_orphans(&listing).await?;
                    self.stage(id, changes, &outcomes).await?
                }
            };
            let id = id.to_owned();
            let pending = serde_json::to_vec(&PendingBatch { id, parts }).unwrap_or_default();
            let checks = [
                Check::At(keys.pending(), 0),
                Check::At(keys.changed(), listing.changed_revision),
                Check::NoPutSince(revision),
            ];
            let put = [Operation::Put(keys.pending(), pending)];
            let committed = self.server.commit(&checks, &put, Retry::IfUnsent).await;
            if committed.map_err(Failure::after_write)?.is_some() {
                return Ok(Applied { revision, outcomes });
            }
            staged = Some((outcomes, parts));
        }
        Err(contention_error())
    }

    /// Splits a batch into parts, writes each to a temporary key, and returns the number of parts.
    async fn stage(
        &self,
        id: &str,
        changes: &[Change],
        outcomes: &[Outcome],
    ) -> Result<usize, Failure> {
        let mut parts = vec![Vec::new()];
        let mut bytes = 0;
        for (change, outcome) in changes.iter().zip(outcomes) {
            if *outcome == Outcome::Unchanged {
                continue;
            }
            bytes += bytes_of(change);
            if bytes > self.server.limits().bytes {
                bytes = bytes_of(change);
                parts.push(Vec::new());
            }
            if let Some(part) = parts.last_mut() {
                part.push(StagedChange {
                    name: change.name().to_string(),
                    put: envelope(change),
                });
            }
        }
        for (number, part) in parts.iter().enumerate() {
            let part = serde_json::to_vec(part).unwrap_or_default();
            let put = [Operation::Put(self.server.keys().part(id, number), part)];
            self.server.commit(&[], &put, Retry::Always).await?;
        }
        Ok(parts.len())
    }

    async fn delete_orphans(&self, listing: &Listing) -> Result<(), Failure> {
        let keys = self.server.keys();
        let oldest_kept = format!(
            "{:014}",
            clock::now_ms().saturating_sub(ORPHAN_AGE_MS).max(0)
        );
        let none_pending = [Check::At(keys.pending(), 0)];
        for id in listing.batches.range(..oldest_kept) {
            let delete = [Operation::DeletePrefix(keys.batch(id))];
            self.server
                .commit(&none_pending, &delete, Retry::Always)
                .await?;
        }
        Ok(())
    }

    /// Lists all keys at a revision at which no committed batch is waiting to be applied.
    pub(super) async fn list_settled(&self) -> Result<Listing, Failure> {
        loop {
            let listing = self.server.list().await?;
            if !listing.is_pending {
                return Ok(listing);
            }
            self.await_pending().await?;
        }
    }

    async fn await_pending(&self) -> Result<(), Failure> {
        for _ in 0..PENDING_POLLS_MAX {
            tokio::time::sleep(PENDING_POLL_INTERVAL).await;
            if self.get(self.server.keys().pending()).await?.is_none() {
                return Ok(());
            }
        }
        self.finish().await.map(drop)
    }

    async fn get(&self, key: String) -> Result<Option<VersionedValue>, Failure> {
        Ok(self.server.get(&[key]).await?.1.pop().flatten())
    }

    /// Applies the committed batch by copying it from its temporary keys to those of its
    /// configurations, and returns the resulting revision. Returns `None` if there is no such batch
    /// or another node applied it first.
    pub(super) async fn finish(&self) -> Result<Option<u64>, Failure> {
        let keys = self.server.keys();
        let Some(found) = self.get(keys.pending()).await? else {
            return Ok(None);
        };
        let unreadable =
            |error| Failure::Refused(format!("a committed batch cannot be read: {error}"));
        let PendingBatch { id, parts } =
            serde_json::from_slice(&found.value).map_err(unreadable)?;
        let still_pending = [Check::At(keys.pending(), found.revision)];
        let commit = async |operations: &[Operation]| {
            self.server
                .commit(&still_pending, operations, Retry::Always)
                .await
        };
        let end = [
            Operation::Delete(keys.pending()),
            Operation::DeletePrefix(keys.batch(&id)),
            self.mark_changed(),
        ];
        for number in 0..parts {
            let Some(part) = self.get(keys.part(&id, number)).await? else {
                // This part of the batch is missing. If the batch is still pending, another program
                // has deleted it, and waiting for it would block all nodes for ever.
                if commit(&end).await?.is_some() {
                    warn!(
                        batch = id,
                        part = number,
                        "a committed batch is missing a part and was abandoned; apply it again"
                    );
                }
                return Ok(None);
            };
            let part: Vec<StagedChange> =
                serde_json::from_slice(&part.value).map_err(unreadable)?;
            for chunk in part.chunks(self.server.limits().changes) {
                let copies: Vec<_> = chunk
                    .iter()
                    .map(|staged| self.operation(&staged.name, staged.put.as_ref()))
                    .collect();
                if commit(&copies).await?.is_none() {
                    return Ok(None);
                }
            }
        }
        commit(&end).await
    }
}

fn envelope(change: &Change) -> Option<Envelope> {
    match change {
        Change::Put { text, origin, .. } => Some(Envelope::new(text, origin)),
        Change::Delete { .. } => None,
    }
}

/// Estimates the size of a change in a transaction.
fn bytes_of(change: &Change) -> usize {
    let put = envelope(change).map_or(0, |envelope| envelope.to_bytes().len());
    change.name().len() + put + 64
}

fn contention_error() -> StoreError {
    let reason = "too many concurrent writes to the same configurations; try again";
    StoreError::NotConnected(reason.to_owned())
}
