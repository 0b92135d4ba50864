//! Keeps `destinations.json`, by which the next run recognises endpoints that have changed.

use super::{read_json, write_synced};
use ringscrape_config::{Destination, Endpoint};
use ringscrape_wal::cursor::orphans::remedy;
use std::path::Path;
use std::sync::Arc;
use tracing::warn;

const FILE: &str = "destinations.json";
/// The file has hashes of credentials.
const MODE: u32 = 0o600;

/// Lets `endpoints` continue those that last used the storage directory. Blocks on the disk.
pub(crate) fn resume(storage_path: &Path, endpoints: &mut [Arc<Endpoint>]) {
    let before: Vec<Destination> = read_json(&storage_path.join(FILE));
    for endpoint in Destination::pass_on(&before, endpoints) {
        warn!(
            endpoint,
            "no endpoint continues this one of the previous run; its unsent samples, if any, are \
             kept for 24 h: {}",
            remedy(endpoint)
        );
    }
    if Destination::of_all(endpoints) != before {
        save(storage_path, endpoints);
    }
}

/// Records the endpoints in force. Blocks on the disk.
pub(crate) fn save(storage_path: &Path, endpoints: &[Arc<Endpoint>]) {
    // Serialising strings and numbers cannot fail.
    let text = serde_json::to_vec(&Destination::of_all(endpoints)).unwrap_or_default();
    if let Err(error) = write_synced(&storage_path.join(FILE), &text, MODE) {
        warn!(
            %error,
            "cannot save {FILE}; an endpoint whose name or URL changes at the next start will need \
             `former_names`"
        );
    }
}
