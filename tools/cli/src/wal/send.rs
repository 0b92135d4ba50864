//! `ringscrape wal send`: sends the unsent samples in the storage directory of a stopped node.

use super::import::duration_ms;
use super::{EXIT_DAMAGE, Failure, OutputFormat, print};
use crate::config_flags::ConfigFlags;
use crate::text::Text;
use crate::trust::TrustFlags;
use clap::Args;
use ringscrape_wal::storage::FsStorage;
use ringscrape_wal::tools::cursors;
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::Duration;

#[derive(Debug, Args)]
pub(super) struct SendArguments {
    /// Storage directory, as given to --storage.path.
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    /// The node's configuration file. Samples go to its remote_write endpoints.
    #[arg(long = "config.file", value_name = "FILE")]
    config_file: PathBuf,
    #[command(flatten)]
    reading: ConfigFlags,
    #[command(flatten)]
    _trust: TrustFlags,
    /// Give up if no receiver answers for this long.
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = duration_ms)]
    timeout: u64,
}

#[derive(Debug, Default, Serialize)]
struct SendView {
    endpoints: BTreeMap<String, EndpointView>,
    /// The endpoints that have a saved position (cursor) in the WAL but are missing from the
    /// configuration file.
    not_configured: BTreeSet<String>,
    /// The paths of WALs taken over from other nodes, found in the `adopted` subdirectory.
    adopted: BTreeSet<String>,
}

#[derive(Debug, Default, Serialize)]
struct EndpointView {
    acknowledged: u64,
    refused: u64,
    /// Samples that were refused, but that may have been delivered just before the node was killed.
    doubtful: u64,
    has_unsent: bool,
}

pub(super) fn run(arguments: &SendArguments, format: OutputFormat) -> Result<u8, Failure> {
    let other = |error: &dyn std::fmt::Display| Failure::Other(error.to_string());
    let config = arguments.reading.load(&arguments.config_file)?;
    if config.remote_write.is_empty() {
        return Err(other(&"the configuration file has no remote_write"));
    }
    let timeout = Duration::from_millis(arguments.timeout);
    let dir = super::directory::own_folder(&arguments.dir);
    let stats = ringscrape_engine::internal::send_wal(&dir, &config.endpoints(), timeout);
    let mut view = SendView::default();
    for part in stats.map_err(|error| other(&error))? {
        let endpoint = view.endpoints.entry(part.identity.clone()).or_default();
        endpoint.acknowledged += part.stats.samples_sent;
        endpoint.refused += part.stats.samples_failed();
        endpoint.doubtful += part.stats.samples_resent;
        endpoint.has_unsent |= part.has_backlog();
    }
    // Every shard saves a position (cursor) for every endpoint, so the first shard's cursors are
    // enough to list the endpoints.
    let cursors = cursors(&FsStorage, &dir.join("wal/shard-000"))?.cursors;
    let names = cursors.iter().map(|cursor| cursor.endpoint.to_string());
    view.not_configured = names
        .filter(|name| !view.endpoints.contains_key(name))
        .collect();
    let adopted = std::fs::read_dir(dir.join("adopted")).into_iter().flatten();
    let complete = adopted
        .flatten()
        .map(|entry| entry.path())
        .filter(|path| path.extension().is_none());
    view.adopted = complete.map(|path| path.display().to_string()).collect();
    print(format, &view, render);
    let is_complete = |view: &EndpointView| view.refused + view.doubtful == 0 && !view.has_unsent;
    match view.endpoints.values().all(is_complete)
        && view.not_configured.is_empty()
        && view.adopted.is_empty()
    {
        true => Ok(0),
        false => Ok(EXIT_DAMAGE),
    }
}

fn render(out: &mut Text, view: &SendView) {
    let rows = view.endpoints.iter().map(|(name, view)| {
        let rest = if view.has_unsent {
            "unsent: run this again"
        } else {
            "none"
        };
        vec![
            name.clone(),
            view.acknowledged.to_string(),
            view.refused.to_string(),
            view.doubtful.to_string(),
            rest.to_owned(),
        ]
    });
    out.table("ENDPOINT, >ACKNOWLEDGED, >REFUSED, >DOUBTFUL, REST", rows);
    if view
        .endpoints
        .values()
        .any(|endpoint| endpoint.refused + endpoint.doubtful > 0)
    {
        writeln!(
            out,
            "! any samples that were out of order or too old stay in the WAL; give the receiver an \
             out-of-order window that covers them, and run this again"
        );
    }
    for path in &view.adopted {
        writeln!(
            out,
            "! {path} holds the WAL of another node; send it too, and then delete it"
        );
    }
    for name in &view.not_configured {
        writeln!(
            out,
            "! endpoint {name} is not configured; `ringscrape wal stats` shows its unsent samples"
        );
    }
}
