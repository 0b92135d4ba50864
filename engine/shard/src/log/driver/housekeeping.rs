//! Deletes segments that are acknowledged or exceed a size or age limit, and saves the cursors.

use super::DriverState;
use crate::log::disk::{Disk, Failed};
use crate::log::unacknowledged::UnacknowledgedCursors;
use crate::log::{SyncPolicy, record_orphan};
use ringscrape_remote_write::internal::is_unsent;
use ringscrape_wal::caps::{Cap, CapAlarm};
use ringscrape_wal::cursor::Part;
use ringscrape_wal::format::CURSOR_FILE;
use ringscrape_wal::log::{Cut, ShardLog};
use ringscrape_wal::segments::{Deletion, DeletionCause};
use ringscrape_wal::share::samples_for;
use ringscrape_wal::storage::Storage;
use ringscrape_wal::tools::walk::{RecordHead, walk};
use std::path::Path;
use std::rc::Rc;
use tracing::{error, info, warn};

/// A failure that repeats every second is logged once per this many repetitions.
const FAILURES_PER_MESSAGE: u64 = 60;
/// The maximum number of segments whose samples are counted per endpoint in one round of
/// housekeeping.
const COUNTS_PER_TURN_MAX: usize = 16;

/// Whether the cursors must only be written, or also synced.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CursorSave {
    Write,
    WriteAndSync,
}

impl<D: Disk> DriverState<D> {
    /// Runs one round of deleting segments and saving cursors.
    pub(super) async fn housekeep(&self) {
        let now_ms = (self.options.now_ms)();
        if !self.wal.borrow().adopted() {
            return;
        }
        self.enforce_endpoint_caps(now_ms).await;
        self.count_orphans(now_ms).await;
        let deletions = {
            let mut wal = self.wal.borrow_mut();
            wal.cursors_mut()
                .expire(now_ms, self.options.cursor_keep_ms);
            self.idle_cursors
                .borrow_mut()
                .update_markers(wal.cursors_mut(), false);
            let end = wal.end();
            let mut deletions = match wal.cursors().low_water(end) {
                Some(low_water) if !self.is_restoring.get() => wal.release(low_water),
                _ => Vec::new(),
            };
            let alarms = self.cap_alarms.borrow_mut().update(&wal.cap_uses(now_ms));
            for alarm in alarms {
                log_cap_alarm(&alarm);
            }
            deletions.extend(wal.retention(now_ms));
            deletions
        };
        if !self.is_restoring.get() {
            self.find_thinnable();
        }
        for deletion in &deletions {
            self.delete(deletion).await;
        }
        let save = async {
            if !deletions.is_empty()
                && !self.file_watch.is_lost()
                && self.options.sync != SyncPolicy::Never
                && let Err(failed) = self.disk.sync_dir(self.dir()).await
            {
                warn!(dir = %self.dir().display(), error = %failed.error, "cannot sync the WAL's directory");
            }
            self.save_cursors().await;
        };
        // A sync can take seconds on a busy disk, and a kill loses the records that wait for it.
        self.write_during(save).await;
    }

    /// Counts the unsent samples of removed endpoints, to show them and to know how many are lost
    /// when their cursors expire.
    async fn count_orphans(&self, now_ms: i64) {
        let next = |wal: &ShardLog| wal.cursors().uncounted_orphan(wal.segments(), now_ms);
        for _ in 0..COUNTS_PER_TURN_MAX {
            let Some(orphan) = next(&self.wal.borrow()) else {
                return;
            };
            let dir = self.options.dir.clone();
            let count = move |storage: &dyn Storage| (orphan.count(storage, &dir), orphan);
            let (Ok(samples), orphan) = self.disk.blocking(count).await else {
                return;
            };
            record_orphan(self.wal.borrow_mut().cursors_mut(), &orphan, samples);
        }
    }

    /// Moves each endpoint's cursor past the data that exceeds its own size or age limit. Files are
    /// deleted once no other endpoint needs them.
    async fn enforce_endpoint_caps(&self, now_ms: i64) {
        for _ in 0..COUNTS_PER_TURN_MAX {
            let Some(asked) = self.wal.borrow().uncounted() else {
                break;
            };
            let dir = self.options.dir.clone();
            let count = move |storage: &dyn Storage| {
                let samples = samples_for(storage, &dir, asked.segment, 0, &asked.owners);
                (asked, samples)
            };
            let (asked, samples) = self.disk.blocking(count).await;
            // Count an unreadable segment as having no samples, so that no limit deletes it by
            // mistake.
            let samples = samples.unwrap_or_else(|_| vec![0; asked.owners.len()]);
            self.wal.borrow_mut().counted(&asked, &samples);
        }
        let cuts = self.wal.borrow_mut().cut(now_ms);
        // Make the queues skip the records before counting them. Counting takes time, and records
        // that a queue sent meanwhile would be counted as lost although they arrived.
        let skip = |cut: Cut| {
            let mut wal = self.wal.borrow_mut();
            wal.lost(&cut, 0);
            (wal.cursors().parts(&cut.endpoint), cut)
        };
        for (parts, cut) in Vec::from_iter(cuts.into_iter().map(skip)) {
            self.count_cut(cut, parts).await;
        }
    }

    async fn count_cut(&self, cut: Cut, parts: Vec<Part>) {
        let dir = self.options.dir.clone();
        let count = move |storage: &dyn Storage| {
            let samples = unsent_samples(storage, &dir, &cut, &parts);
            (samples.unwrap_or(cut.samples_max), cut)
        };
        let (samples, cut) = self.disk.blocking(count).await;
        self.wal.borrow_mut().count_skipped(&cut, samples);
        if samples > 0 {
            warn!(
                endpoint = &*cut.endpoint,
                segment = cut.segment,
                samples,
                setting = setting_name(cut.cap),
                "a cap deleted samples that the endpoint had not acknowledged"
            );
        }
    }

    async fn delete(&self, deletion: &Deletion) {
        if deletion.cause != DeletionCause::Acknowledged {
            self.count_lost(deletion).await;
        }
        let path = self.segment_path(deletion.segment);
        if let Err(error) = self.disk.remove_if_there(&path).await {
            // The next start finds the segment and tries to delete it again.
            warn!(path = %path.display(), %error, "cannot delete a segment of the WAL");
        }
    }

    async fn count_lost(&self, deletion: &Deletion) {
        let Some((from, to)) = deletion.lost else {
            return;
        };
        let dir = self.options.dir.clone();
        let segment = deletion.segment;
        let unacknowledged = UnacknowledgedCursors::of(
            self.wal.borrow().cursors(),
            &self.endpoints.borrow(),
            segment,
        );
        let count = move |storage: &dyn Storage| unacknowledged.count(storage, &dir, from..to);
        let counted = self.disk.blocking(count).await;
        // If the segment cannot be read, count all of its samples as lost.
        let samples = counted.unwrap_or(deletion.samples);
        self.wal.borrow_mut().count_lost(deletion.cause, samples);
        warn!(
            segment,
            samples,
            cause = ?deletion.cause,
            "a cap deleted samples that an endpoint had not acknowledged"
        );
    }

    /// How the cursors must be saved, or `None` if the file is up to date. A power cut undoes their
    /// unsynced progress, which does no harm as long as the records that they have passed are
    /// unsynced too.
    pub(super) fn cursor_save(&self, wal: &ShardLog) -> Option<CursorSave> {
        let cursors = wal.cursors();
        let may_stay_unsynced = matches!(self.options.sync, SyncPolicy::Every(_))
            && !self.is_stopping.get()
            && !wal.suspended()
            && cursors.has_only_advanced()
            && self.synced_low_water.get() >= Some(wal.synced_end());
        match may_stay_unsynced {
            true => cursors.is_unwritten().then_some(CursorSave::Write),
            false => cursors.dirty().then_some(CursorSave::WriteAndSync),
        }
    }

    pub(super) async fn save_cursors(&self) {
        let (save, low_water, slot) = {
            let mut wal = self.wal.borrow_mut();
            let may_save = wal.adopted() && !self.file_watch.is_lost();
            let Some(save) = self.cursor_save(&wal).filter(|_| may_save) else {
                return;
            };
            let low_water = wal.cursors().low_water(wal.end());
            (save, low_water, wal.cursors_mut().encode())
        };
        let Some(slot) = slot else {
            let failures = self.wal.borrow_mut().cursors_mut().save_failed();
            if failures % FAILURES_PER_MESSAGE == 1 {
                error!(
                    dir = %self.dir().display(),
                    "too many endpoints for the cursor file: progress is not saved, so samples \
                     will be sent again after a restart; use fewer endpoints or shorter endpoint \
                     names"
                );
            }
            return;
        };
        let path = self.dir().join(CURSOR_FILE);
        let saved = async {
            let open = self.cursor_file.borrow().clone();
            let file = match open {
                Some(file) => file,
                None => {
                    let file = Rc::new(self.disk.open_or_create(&path).await?);
                    if self.options.sync != SyncPolicy::Never {
                        self.disk.sync_dir(self.dir()).await?;
                        // The cursor file has alternating slots. A killed run may not have synced
                        // the slot that this run would fall back on after a torn write.
                        self.disk.sync(&file).await?;
                    }
                    self.cursor_file.replace(Some(file.clone()));
                    file
                }
            };
            self.disk
                .write_all(&file, slot.offset, slot.bytes.clone())
                .await?;
            if save == CursorSave::WriteAndSync && self.options.sync != SyncPolicy::Never {
                self.disk.sync(&file).await?;
            }
            Ok::<(), Failed>(())
        };
        match saved.await {
            Ok(()) if save == CursorSave::Write => {
                self.wal.borrow_mut().cursors_mut().written(&slot);
            }
            Ok(()) => {
                self.wal.borrow_mut().cursors_mut().saved(&slot);
                self.synced_low_water.set(low_water);
            }
            Err(failed) => {
                self.cursor_file.replace(None);
                self.wal.borrow_mut().cursors_mut().save_failed();
                warn!(path = %path.display(), error = %failed.error, "cannot save the cursors");
            }
        }
    }

    pub(super) async fn close_cursor_file(&self) {
        let file = self.cursor_file.take();
        if let Some(file) = file.and_then(|file| Rc::try_unwrap(file).ok()) {
            self.disk.close(file).await;
        }
    }
}

/// The number of samples that an endpoint loses by `cut`, given the `parts` of its cursor. `None`
/// if the segment cannot be read.
fn unsent_samples(storage: &dyn Storage, dir: &Path, cut: &Cut, parts: &[Part]) -> Option<u64> {
    if parts.is_empty() {
        let owners = std::slice::from_ref(&cut.owner);
        let counted = samples_for(storage, dir, cut.segment, cut.from, owners);
        return counted.ok()?.first().copied();
    }
    let mut samples = 0;
    let mut count = |head: &RecordHead| {
        let is_named = |name| head.route.endpoints.contains(name);
        let is_own = head.position < cut.owner.all_until || cut.owner.names.iter().any(is_named);
        let by_cursor = head.position.offset >= cut.from;
        if is_own && is_unsent(parts, &head.target, head.position, by_cursor) {
            samples += u64::from(head.samples);
        }
    };
    walk(storage, dir, cut.segment, &mut count).ok()?;
    Some(samples)
}

/// Logs that an endpoint's backlog is close to a size or age limit, or has fallen well below it.
fn log_cap_alarm(alarm: &CapAlarm) {
    let endpoint = &*alarm.used.endpoint;
    let setting = setting_name(alarm.used.cap);
    let percent = (alarm.used.ratio * 100.0) as u64;
    match alarm.raised {
        true => warn!(
            endpoint,
            setting,
            percent,
            "the endpoint's backlog is near the cap: at 100 % its oldest samples are deleted; \
             increase the endpoint's throughput or raise the setting"
        ),
        false => info!(
            endpoint,
            setting, percent, "the endpoint's backlog is well below the cap again"
        ),
    }
}

/// The flag or configuration key that sets a limit.
fn setting_name(cap: Cap) -> &'static str {
    match cap {
        Cap::Bytes => "--storage.retention-bytes",
        Cap::Age => "--storage.retention-hours",
        Cap::EndpointBytes => "queue_config.max_disk_usage",
        Cap::EndpointAge => "queue_config.sample_age_limit",
    }
}
