//! Persists the node's incarnation number, so that it increases across restarts.

use super::options::GossipError;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;

/// The file that holds the current incarnation.
#[derive(Debug, Clone)]
pub(super) struct IncarnationFile {
    path: PathBuf,
    /// The highest number that was stored; locked during a write.
    highest_stored: Arc<Mutex<u64>>,
}

impl IncarnationFile {
    /// Returns a new incarnation number, which is higher than the stored one even if the clock went
    /// back.
    ///
    /// # Errors
    /// The file cannot be read, or cannot be written for another reason than a full disk.
    pub(super) fn begin(storage_path: &Path, now_ms: i64) -> Result<(Self, u64), GossipError> {
        let path = storage_path.join("incarnation");
        let before = match std::fs::read_to_string(&path) {
            // A power cut may have truncated the file. In that case the new incarnation number
            // comes from the clock alone.
            Ok(text) => text.trim().parse::<u64>().unwrap_or_default(),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => 0,
            Err(error) => return Err(failed("read", &path, &error)),
        };
        let now = u64::try_from(now_ms).unwrap_or_default();
        let this = Self {
            path,
            highest_stored: Arc::default(),
        };
        let incarnation = before.saturating_add(1).max(now).max(1);
        match this.write(incarnation) {
            // The node has to run in order to send its backlog, which frees the disk.
            Err(error) if error.kind() == std::io::ErrorKind::StorageFull => warn_unsaved(error),
            result => result.map_err(|error| failed("write", &this.path, &error))?,
        }
        Ok((this, incarnation))
    }

    /// Stores the incarnation number after it has been increased. The write runs on its own thread,
    /// because a slow disk must not stall gossip. If it fails, the next start relies on the clock.
    pub(super) fn store(&self, incarnation: u64) -> Option<JoinHandle<()>> {
        let this = self.clone();
        let store = move || {
            let mut stored = this
                .highest_stored
                .lock()
                .unwrap_or_else(PoisonError::into_inner);
            *stored = incarnation.max(*stored);
            this.write(*stored).unwrap_or_else(warn_unsaved);
        };
        let thread = std::thread::Builder::new().spawn(store);
        thread.map_err(warn_unsaved).ok()
    }

    fn write(&self, incarnation: u64) -> std::io::Result<()> {
        let new = self.path.with_extension("new");
        let mut file = std::fs::File::create(&new)?;
        writeln!(file, "{incarnation}")?;
        file.sync_all()?;
        std::fs::rename(&new, &self.path)
    }
}

fn warn_unsaved(error: std::io::Error) {
    tracing::warn!(%error, "cannot save this node's incarnation number");
}

fn failed(action: &'static str, path: &Path, error: &std::io::Error) -> GossipError {
    GossipError::File {
        action,
        path: path.to_owned(),
        reason: error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_starts_on_a_full_disk() {
        let folder = tempfile::tempdir().unwrap();
        std::os::unix::fs::symlink("/dev/full", folder.path().join("incarnation.new")).unwrap();
        assert_eq!(
            IncarnationFile::begin(folder.path(), 1_000).unwrap().1,
            1_000
        );
    }

    #[test]
    fn it_only_rises() {
        let folder = tempfile::tempdir().unwrap();
        let begin = |now_ms| IncarnationFile::begin(folder.path(), now_ms).unwrap();
        assert_eq!(begin(1_000).1, 1_000);
        assert_eq!(begin(500).1, 1_001, "a clock that was set back");
        begin(500).0.store(5_000).unwrap().join().unwrap();
        assert_eq!(begin(3_000).1, 5_001);
        std::fs::write(folder.path().join("incarnation"), "garbage").unwrap();
        assert_eq!(begin(6_000).1, 6_000);
        assert_eq!(begin(-1).1, 6_001);
    }
}
