//! Preserves files that a newer release has written, by copying them to the folder `newer` of the
//! storage path.
//!
//! That folder is laid out like the storage path, so that the newer release can send the WALs in
//! it. Nothing is deleted from it, whatever becomes of the originals.

use ringscrape_wal::error::{Damage, DamageKind};
use ringscrape_wal::format::{CURSOR_FILE, CURSOR_MAGIC, CURSOR_SLOT_BYTES, VERSION};
use ringscrape_wal::recovery::segment_path;
use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use tracing::error;

/// The folder's name.
pub const NEWER_FOLDER: &str = "newer";

/// Preserves a file that this release cannot read, and logs an error. Blocks on the disk.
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

/// Preserves each segment of `dir` that has a newer format version, and the files that are needed
/// to send it.
pub(crate) fn keep_segments(dir: &Path, damage: &[Damage]) {
    let newer = damage
        .iter()
        .filter(|damage| damage.kind == DamageKind::Version);
    for segment in BTreeSet::from_iter(newer.map(|damage| damage.segment)) {
        keep_newer(&segment_path(dir, segment));
        // Errors are ignored: without these files, some samples are sent twice, or the operator has
        // to give the shard count.
        let _ = copy(&dir.join(CURSOR_FILE));
        if let Some(wal) = dir.ancestors().find(|path| path.ends_with("wal")) {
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
    let is_adopted = |dir: &Path| dir.parent().is_some_and(|path| path.ends_with("adopted"));
    let root = path
        .ancestors()
        .find(|dir| dir.join("lock").is_file() && !is_adopted(dir));
    let to = root.and_then(|other_path| {
        Some(
            other_path
                .join(NEWER_FOLDER)
                .join(path.strip_prefix(other_path).ok()?),
        )
    });
    let Some(to) = to.filter(|to| !to.exists()) else {
        return Ok(false);
    };
    fs::create_dir_all(to.with_file_name(""))?;
    // A hard link takes neither time nor space, but the cursor file must be copied because it is
    // overwritten in place.
    if path.ends_with(CURSOR_FILE) || fs::hard_link(path, &to).is_err() {
        fs::copy(path, &to)?;
    }
    Ok(true)
}
