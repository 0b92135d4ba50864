//! Watches the configuration files and triggers a reload when they change (`--config.auto-reload`).

use ringscrape_config::{Config, Features, environment_variable, files_matching, text};
use std::hash::Hash;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tracing::info;
use xxhash_rust::xxh3::Xxh3;

/// Polls the configuration files for ever, and triggers a reload when they change. Runs on the
/// control thread, and reads the files on the runtime's blocking threads.
pub(crate) async fn reload_on_change(file: PathBuf, features: Features, interval_ms: u64) {
    let look = || {
        let file = file.clone();
        crate::task::blocking(move || hash(&file, features))
    };
    let mut known = look().await.ok().flatten();
    loop {
        tokio::time::sleep(Duration::from_millis(interval_ms)).await;
        let now = look().await.ok().flatten();
        // Ignore a missing file: it may be in the middle of being replaced.
        if now.is_some() && now != known {
            known = now;
            info!(file = %file.display(), "the configuration has changed; reloading");
            // The control loop reloads on SIGHUP. `raise` cannot fail for a valid signal.
            let _ = nix::sys::signal::raise(nix::sys::signal::SIGHUP);
        }
    }
}

/// Hashes the configuration file, its aggregation rules and the files that its
/// `scrape_config_files` match.
fn hash(file: &Path, features: Features) -> Option<u64> {
    let bytes = text::read_bytes(file, text::DOCUMENT_BYTES_MAX).ok()?;
    let mut hash = Xxh3::new();
    hash.update(&bytes);
    let text = text::decode(&bytes).ok()?;
    if let Ok(config) = Config::parse_with(file, &text, features, &environment_variable) {
        for endpoint in &config.endpoints() {
            endpoint.shaping.as_ref().hash(&mut hash);
        }
        let patterns = config.scrape_config_files.iter();
        for path in patterns.flat_map(|pattern| files_matching(pattern)) {
            let bytes = text::read_bytes(&path, text::DOCUMENT_BYTES_MAX);
            hash.update(&bytes.unwrap_or_default());
        }
    }
    Some(hash.digest())
}
