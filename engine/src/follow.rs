//! Watches the configuration files and triggers a reload when they change (`--config.auto-reload`).

use crate::config::{Config, files_matching, text};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tracing::info;
use xxhash_rust::xxh3::Xxh3;

/// Runs for ever. Runs on: control; reads files on the runtime's blocking threads.
pub(crate) async fn reload_on_change(file: PathBuf, interval_ms: u64) {
    let look = || {
        let file = file.clone();
        crate::task::blocking(move || hash(&file))
    };
    let mut known = look().await.ok().flatten();
    loop {
        tokio::time::sleep(Duration::from_millis(interval_ms)).await;
        let now = look().await.ok().flatten();
        // A file that is being replaced is not there for a moment.
        if now.is_some() && now != known {
            known = now;
            info!(file = %file.display(), "the configuration has changed, and is read again");
            // The control loop reloads on this signal, and raising a valid one cannot fail.
            let _ = nix::sys::signal::raise(nix::sys::signal::SIGHUP);
        }
    }
}

/// A hash of the file and of its `scrape_config_files`.
fn hash(file: &Path) -> Option<u64> {
    let bytes = std::fs::read(file).ok()?;
    let mut hash = Xxh3::new();
    hash.update(&bytes);
    let text = text::decode(&bytes).ok()?;
    if let Ok(config) = Config::parse(file, &text, &|_| None) {
        let patterns = config.scrape_config_files.iter();
        for path in patterns.flat_map(|pattern| files_matching(pattern)) {
            hash.update(&std::fs::read(path).unwrap_or_default());
        }
    }
    Some(hash.digest())
}
