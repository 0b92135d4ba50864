//! Loads what previous runs left in the WAL's directory, and logs the damage found there.

use super::DriverState;
use crate::log::disk::Disk;
use crate::log::newer;
use crate::log::resting::IdleCursors;
use ringscrape_wal::error::{Damage, DamageKind};
use ringscrape_wal::recovery;
use ringscrape_wal::scrape::Position;
use ringscrape_wal::storage::Storage;
use std::path::Path;
use std::time::Duration;
use tracing::{error, info, warn};

impl<D: Disk> DriverState<D> {
    /// Loads the segments and cursors of previous runs into the WAL. Until then nothing is deleted
    /// and no cursor is saved.
    pub(super) async fn recover(&self) {
        loop {
            let dir = self.options.dir.clone();
            let before = self.options.first_segment;
            let recover = move |storage: &dyn Storage| {
                let found = recovery::recover(storage, &dir, before);
                found.inspect(|found| {
                    if found.cursor_slots_damaged > 0 {
                        newer::keep_cursors(&dir);
                    }
                    newer::keep_segments(&dir, &found.damage);
                })
            };
            let recovered = self.disk.blocking(recover).await;
            match recovered {
                Ok(mut recovered) => {
                    // The WALs of a new shard count begin with an empty file, which is no damage.
                    if recovered.segments.count() == 0 && recovered.cursors.iter().count() == 0 {
                        recovered
                            .damage
                            .retain(|damage| damage.kind != DamageKind::TornTail || damage.to > 0);
                    }
                    report_damage(self.dir(), &recovered.damage);
                    for (first, last) in &recovered.missing {
                        warn!(
                            dir = %self.dir().display(), first, last,
                            "WAL segments are missing: they were deleted externally, or never \
                             written because the disk failed"
                        );
                    }
                    for error in &recovered.unrepaired {
                        warn!(%error, "cannot repair the WAL; reading it unrepaired");
                    }
                    if recovered.cursor_slots_damaged > 0 {
                        warn!(
                            dir = %self.dir().display(),
                            slots = recovered.cursor_slots_damaged,
                            "cursor file damaged: acknowledged samples may be sent again"
                        );
                    }
                    info!(
                        dir = %self.dir().display(),
                        segments = recovered.segments.count(),
                        bytes = recovered.segments.bytes(),
                        "WAL opened"
                    );
                    let resting = IdleCursors::new(&recovered.cursors, Position::new(before, 0));
                    self.idle_cursors.replace(resting);
                    self.wal.borrow_mut().adopt(recovered);
                    return;
                }
                Err(error) => {
                    error!(%error, "cannot recover the WAL; trying again in 10 s");
                    for _ in 0..100 {
                        if self.is_stopping.get() {
                            return;
                        }
                        self.disk.sleep(Duration::from_millis(100)).await;
                    }
                }
            }
        }
    }
}

fn report_damage(dir: &Path, damage: &[Damage]) {
    for place in damage {
        let what = match place.kind {
            DamageKind::Version => {
                "skipped a segment written by a newer ringscrape version; run that version to \
                 send it"
            }
            DamageKind::TornTail => "a segment ends in an incomplete write, which is discarded",
            _ => "skipped damaged bytes in the WAL and copied them to the quarantine directory",
        };
        warn!(
            dir = %dir.display(),
            segment = place.segment,
            from = place.from,
            to = place.to,
            kind = ?place.kind,
            "{what}"
        );
    }
}
