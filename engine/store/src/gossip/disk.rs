//! Persists this node's replica of the gossip store. Entries are written to disk before they take
//! effect.

use super::super::batch_file::{BatchFile, OpenError, WriteError};
use super::saved::{Metadata, SavedFrame};
use crate::{Change, Configs, Origin, Outcome, StoreError, StoredConfig};
use ringscrape_cluster::store::{
    Content, Entry, Held, Lost, Members, Past, Remembered, Replica, Verdict,
};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tracing::{error, warn};

/// The record of how up to date the replica is (`Past`) is saved again after this much time in
/// contact with a majority of the nodes.
const PROGRESS_SAVE_INTERVAL_MS: u64 = 60 * 60 * 1_000;
/// How often the list of members is saved while it does not change.
const MEMBERS_SAVE_INTERVAL_MS: i64 = 10 * 60 * 1_000;

/// This node's replica of the store, the file that persists it, and the configurations that it
/// holds.
#[derive(Debug)]
pub(super) struct DiskReplica {
    path: PathBuf,
    node_name: Arc<str>,
    /// The open file, or `None` if it cannot be used.
    file: Option<BatchFile>,
    pub(super) replica: Replica,
    /// The last saved record of how up to date the replica is.
    saved_past: Past,
    /// The members that have recently counted towards a quorum.
    recent_members: Remembered,
    /// When the list of recent quorum members was last saved.
    members_saved_ms: Option<i64>,
    pub(super) configs: Arc<Configs>,
    /// Whether the replica was loaded from disk without data loss, or has caught up with a majority
    /// of the nodes.
    pub(super) is_complete: bool,
    /// Whether the replica has matched a peer's replica since the process started or the replica
    /// was last discarded. Until then it may be stale, so it does not acknowledge other nodes'
    /// writes.
    pub(super) has_matched_peer: bool,
    /// How many times the replica was discarded as stale (reset) since the process started.
    pub(super) generation: u64,
}

impl DiskReplica {
    pub(super) fn new(path: PathBuf, me: Arc<str>) -> Self {
        Self {
            path,
            replica: Replica::new(me.clone()),
            node_name: me,
            file: None,
            saved_past: Past::default(),
            recent_members: Remembered::default(),
            members_saved_ms: None,
            configs: Arc::default(),
            is_complete: false,
            has_matched_peer: false,
            generation: 0,
        }
    }

    /// Reads the file unless it is open. A damaged file is moved aside, and peers supply what is
    /// missing.
    pub(super) fn open(&mut self) -> Result<(), String> {
        if self.file.is_some() {
            return Ok(());
        }
        let saved = match BatchFile::open::<SavedFrame>(self.path.clone()) {
            Ok((log, saved)) => {
                self.file = Some(log);
                saved
            }
            Err(OpenError { batches, reason }) if batches.is_empty() => return Err(reason),
            Err(OpenError { batches, reason }) => {
                error!(
                    reason,
                    "the configuration store's file is damaged; moving it aside"
                );
                self.move_aside("damaged")?;
                let opened = BatchFile::open::<SavedFrame>(self.path.clone());
                self.file = Some(opened.map_err(|unusable| unusable.reason)?.0);
                // Drop the saved record of how up to date the replica is (`past`), because the
                // damaged part of the file may have held a deletion.
                let without_past = |saved: SavedFrame| SavedFrame {
                    metadata: Metadata {
                        past: None,
                        ..saved.metadata
                    },
                    ..saved
                };
                batches.into_iter().map(without_past).collect()
            }
        };
        for saved in saved {
            if let Some(past) = saved.metadata.past {
                self.replica.recall(past);
                self.saved_past = past;
            }
            if let Some(members) = &saved.metadata.members {
                self.recent_members = Remembered::of(members);
            }
            // Apply a deletion however old it is, because the entry that it deletes was loaded from
            // this same file.
            let verdict = self.replica.judge(saved.into_held());
            self.apply_accepted(&verdict);
        }
        let has_mark = self.replica.past().mark.is_some();
        if !has_mark && self.replica.entries().next().is_some() {
            // It is unknown how up to date these entries are, so assume revision 0.
            self.replica.recall(Past {
                mark: Some(0),
                ..Past::default()
            });
        }
        self.is_complete = has_mark;
        self.replica.forget_old();
        Ok(())
    }

    /// Adds to `members` the nodes that counted towards a quorum within the last hour.
    pub(super) fn add_recent_members(&mut self, members: &mut Members, now_ms: i64) {
        let is_changed = self
            .recent_members
            .complete(members, &self.node_name, now_ms);
        let is_old = self
            .members_saved_ms
            .is_none_or(|ms| ms.saturating_add(MEMBERS_SAVE_INTERVAL_MS) <= now_ms);
        if is_changed || is_old {
            let members = self.recent_members.list();
            let metadata = Metadata {
                members: Some(members),
                ..Metadata::default()
            };
            self.save_metadata(metadata);
            self.members_saved_ms = Some(now_ms);
        }
    }

    /// Saves metadata that is needed only when the process next starts.
    fn save_metadata(&mut self, metadata: Metadata) {
        let saved = SavedFrame {
            entries: Vec::new(),
            metadata,
        };
        if let Err(error) = self.save(&saved) {
            warn!(
                error = error.to_string(),
                "cannot save the store's metadata"
            );
        }
    }

    fn move_aside(&mut self, why: &str) -> Result<(), String> {
        let aside = self.path.with_extension(why);
        let moved = std::fs::rename(&self.path, &aside);
        moved.map_err(|error| format!("{}: {error}", self.path.display()))?;
        warn!(file = %aside.display(), "kept this node's previous configurations in this file");
        Ok(())
    }

    /// Saves and applies the accepted entries. Returns the writes that lost a conflict and have not
    /// been reported yet.
    pub(super) fn store(&mut self, verdict: &Verdict) -> Result<Vec<Lost>, WriteError> {
        if !verdict.taken.is_empty() {
            self.save(&SavedFrame::of(&verdict.taken, Metadata::default()))?;
        }
        Ok(self.apply_accepted(verdict))
    }

    fn save(&mut self, saved: &SavedFrame) -> Result<(), WriteError> {
        let replica = &self.replica;
        let remembered = &self.recent_members;
        let all = || {
            let metadata = Metadata {
                past: Some(replica.past()),
                members: Some(remembered.list()),
                ..Metadata::default()
            };
            SavedFrame::of(&replica.all_held().collect::<Vec<Held>>(), metadata)
        };
        match &mut self.file {
            Some(log) => log.add(saved, all),
            None => Err(WriteError::NotWritten(format!(
                "{}: cannot be used",
                self.path.display()
            ))),
        }
    }

    fn apply_accepted(&mut self, verdict: &Verdict) -> Vec<Lost> {
        let lost = self.replica.take(verdict);
        if verdict.taken.is_empty() {
            return lost;
        }
        let configs = Arc::make_mut(&mut self.configs);
        for Held { entry, .. } in &verdict.taken {
            match &entry.content {
                Some(content) => {
                    let config = config_of(entry, content);
                    configs.by_name.insert(entry.name.clone(), Arc::new(config));
                }
                None => {
                    configs.by_name.remove(&entry.name);
                }
            }
        }
        configs.revision = self.replica.revision();
        lost
    }

    /// Records `elapsed_ms` of contact with a majority, and that this replica has all confirmed
    /// writes up to `revision`.
    pub(super) fn record_majority_contact(&mut self, revision: u64, elapsed_ms: u64) {
        self.replica.in_touch(revision, elapsed_ms);
        let past = self.replica.past();
        let saved = self.saved_past;
        let is_old =
            past.observed_ms >= saved.observed_ms.saturating_add(PROGRESS_SAVE_INTERVAL_MS);
        if is_old || saved.mark.is_none() || past.forgotten > saved.forgotten {
            let metadata = Metadata {
                past: Some(past),
                ..Metadata::default()
            };
            self.save_metadata(metadata);
            self.saved_past = past;
        }
    }

    /// Discards the stale replica of a node that was offline for too long, and starts an empty one.
    pub(super) fn reset(&mut self) -> Result<(), String> {
        self.file = None;
        self.move_aside("stale")?;
        *self = Self {
            recent_members: std::mem::take(&mut self.recent_members),
            generation: self.generation + 1,
            ..Self::new(self.path.clone(), self.node_name.clone())
        };
        self.open()
    }

    /// Fails if the replica has been discarded as stale since the caller read `generation`, the
    /// count of such discards.
    pub(super) fn check_generation(&self, generation: u64) -> Result<(), StoreError> {
        if self.generation == generation {
            return Ok(());
        }
        let reason = "this node was offline for too long and has just reset its replica";
        Err(StoreError::NotConnected(reason.to_owned()))
    }

    /// Builds the replica entries for planned changes, skipping those without effect.
    pub(super) fn entries(
        &self,
        changes: &[Change],
        outcomes: &[Outcome],
        now_ms: i64,
    ) -> Vec<Arc<Entry>> {
        let version = self.replica.next_version();
        let made = changes.iter().zip(outcomes);
        let made = made.filter(|(_, outcome)| **outcome != Outcome::Unchanged);
        let entries = made.map(|(change, _)| {
            let name = change.name();
            let former = self.replica.get(name);
            let content = match change {
                Change::Put { text, origin, .. } => Some(Content {
                    text: text.clone(),
                    managed_by: origin.managed_by.clone(),
                    changed_by: origin.changed_by.clone(),
                    changed_ms: origin.changed_ms,
                }),
                Change::Delete { .. } => None,
            };
            Arc::new(Entry {
                name: name.clone(),
                version: version.clone(),
                knows: former.map_or_else(Vec::new, |entry| entry.known_by_next()),
                written_ms: now_ms,
                content,
            })
        });
        entries.collect()
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }
}

fn config_of(entry: &Entry, content: &Content) -> StoredConfig {
    StoredConfig {
        name: entry.name.clone(),
        text: content.text.clone(),
        revision: entry.version.revision,
        origin: Origin {
            managed_by: content.managed_by.clone(),
            changed_by: content.changed_by.clone(),
            changed_ms: content.changed_ms,
        },
    }
}
