//! Keeps the files that a newer release has written, in the folder `newer` of the storage path.
//!
//! That folder is laid out like the storage path, so that the newer release can send it. Nothing
//! deletes from it, whatever becomes of the originals.

use ringscrape_wal::error::{Damage, DamageKind};
use ringscrape_wal::format::{CURSOR_FILE, CURSOR_MAGIC, CURSOR_SLOT_BYTES, VERSION};
use ringscrape_wal::recovery::segment_path;
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use tracing::error;

/// The folder's name.
pub const NEWER_FOLDER: &str = "newer";

/// Keeps a file that this release cannot read, and says so. Blocks on the disk.
pub fn keep_newer(path: &Path) {
    match copy(path) {
        Ok(false) => {}
        Ok(true) => error!(
            path = %path.display(),
            "a newer ringscrape wrote this file; it is kept in the folder `{NEWER_FOLDER}` of the \
             storage path"
        ),
        Err(error) => error!(
            path = %path.display(), %error,
            "a newer ringscrape wrote this file, and it cannot be kept"
        ),
    }
}

/// Keeps each segment of `dir` in which a newer version was found, and what it takes to send it.
pub(crate) fn keep_segments(dir: &Path, damage: &[Damage]) {
    let newer = damage.iter().filter(|it| it.kind == DamageKind::Version);
    for segment in BTreeSet::from_iter(newer.map(|it| it.segment)) {
        keep_newer(&segment_path(dir, segment));
        // Without these files, more is sent, or the operator has to name the shard count.
        let _ = copy(&dir.join(CURSOR_FILE));
        if let Some(wal) = dir.ancestors().find(|it| it.ends_with("wal")) {
            let _ = copy(&wal.join("shards"));
        }
    }
}

/// Keeps the cursor file of `dir` if one of its slots has a newer version.
pub(crate) fn keep_cursors(dir: &Path) {
    let path = dir.join(CURSOR_FILE);
    let bytes = fs::read(&path).unwrap_or_default();
    let slots = bytes.chunks(CURSOR_SLOT_BYTES);
    let mut versions = slots.filter_map(|slot| slot.strip_prefix(&CURSOR_MAGIC)?.first());
    if versions.any(|version| *version > VERSION) {
        keep_newer(&path);
    }
}

/// Returns false if there is a copy already, or if the file is not in a storage path.
fn copy(path: &Path) -> std::io::Result<bool> {
    let is_adopted = |dir: &Path| dir.parent().is_some_and(|it| it.ends_with("adopted"));
    let root = (path.ancestors()).find(|dir| dir.join("lock").is_file() && !is_adopted(dir));
    let to = root.and_then(|it| Some(it.join(NEWER_FOLDER).join(path.strip_prefix(it).ok()?)));
    let Some(to) = to.filter(|to| !to.exists()) else {
        return Ok(false);
    };
    fs::create_dir_all(to.with_file_name(""))?;
    // A link takes neither time nor space, but cursors are overwritten in place.
    if path.ends_with(CURSOR_FILE) || fs::hard_link(path, &to).is_err() {
        fs::copy(path, &to)?;
    }
    Ok(true)
}
