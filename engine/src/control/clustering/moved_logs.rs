//! Saves where this node's logs went when it stopped, in `moved-logs.json`.
//!
//! After a restart the node has nothing left of a log that it gave away, and answers that it is
//! sent. A node that missed the notice of the move learns from this list whom to ask instead.

use super::requests::Source;
use crate::storage::{read_json, replace_file};
use ringscrape_runtime::clock;
use serde::{Deserialize, Serialize};
use std::path::Path;

/// The file's name in the storage directory.
const FILE: &str = "moved-logs.json";
/// How long a move is reported: as long as other nodes hold samples back.
const KEPT_MS: i64 = 3_600_000;

/// A log that this node gave to another.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct MovedLog {
    pub(super) from: Source,
    pub(super) to: Source,
    /// When it moved, in ms since the Unix epoch.
    pub(super) at_ms: i64,
}

/// The recent moves, oldest first. Blocks on the disk.
pub(super) fn read(storage_path: &Path) -> Vec<MovedLog> {
    let mut moves: Vec<MovedLog> = read_json(&storage_path.join(FILE));
    let oldest_ms = clock::now_ms() - KEPT_MS;
    moves.retain(|one| one.at_ms >= oldest_ms);
    moves
}

/// Adds a move to the file. Call it before the log is marked as sent or deleted.
pub(super) async fn add(storage_path: &Path, moved: MovedLog) -> std::io::Result<()> {
    let mut moves = read(storage_path);
    moves.push(moved);
    replace_file(storage_path.join(FILE), serde_json::to_vec(&moves)?).await
}
