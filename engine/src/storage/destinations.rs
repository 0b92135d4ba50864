//! Keeps `destinations.json`, by which the next run recognises endpoints that have changed.

use super::{read_json, write_synced};
use ringscrape_config::{Destination, EndpointConfig};
use ringscrape_wal::cursor::orphans::remedy;
use std::path::Path;
use std::sync::Arc;
use tracing::warn;

const FILE: &str = "destinations.json";
/// Only the owner may read the file, because it has hashes of credentials.
const MODE: u32 = 0o600;

/// The part of an adopted WAL's manifest that replaces `destinations.json`.
#[derive(Default, serde::Deserialize)]
struct Manifest {
    #[serde(default)]
    destinations: Vec<Destination>,
}

/// The present and the removed endpoints of a storage directory. Blocks on the disk.
pub(crate) fn read(storage_path: &Path) -> Vec<Destination> {
    read_json(&storage_path.join(FILE))
}

/// Lets `endpoints` take over the backlogs of the matching endpoints that last used the storage
/// directory, and returns the file's new content. Blocks on the disk.
pub(crate) fn resume(
    storage_path: &Path,
    endpoints: &mut [Arc<EndpointConfig>],
) -> Vec<Destination> {
    let mut before = read(storage_path);
    if before.is_empty() {
        before = read_json::<Manifest>(&storage_path.join("manifest.json")).destinations;
    }
    let known = Destination::assign_and_remember(&before, endpoints);
    let ended = known
        .iter()
        .filter(|destination| destination.is_ended() && !before.contains(destination));
    for endpoint in ended.map(Destination::identity) {
        warn!(
            endpoint,
            "no endpoint continues this one of the previous run; its unsent samples, if any, are \
             kept for 24 h: {}",
            remedy(endpoint)
        );
    }
    if known != before {
        save(storage_path, &known);
    }
    known
}

/// Records the endpoints in force, and those that have ended. Blocks on the disk.
pub(crate) fn save(storage_path: &Path, known: &[Destination]) {
    // Serialising strings and numbers cannot fail.
    let text = serde_json::to_vec(known).unwrap_or_default();
    if let Err(error) = write_synced(&storage_path.join(FILE), &text, MODE) {
        warn!(
            %error,
            "cannot save {FILE}; an endpoint whose name or URL changes at the next start will need \
             `former_names`"
        );
    }
}
