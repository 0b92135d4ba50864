//! Writes and reads the file that holds a rule's state.
//!
//! It is `MAGIC`, the version, a `Head`, each input, and the XXH3-64 of all that in 8 little-endian
//! bytes. The head and the inputs are in postcard's format.

pub(crate) mod list;
mod older;

use crate::collector::{Collector, Damaged, SavedCollector};
use crate::results::Results;
use serde::{Deserialize, Serialize};
use std::io::{self, Write};
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

const MAGIC: &[u8] = b"ringscrape aggregation";
const VERSION: u8 = 3;
const CHUNK_BYTES: usize = 256 << 10;

/// Where checkpoints are kept, by number. It reports its failures with the name of the rule.
pub trait Checkpoints {
    /// Passes the file to `read`, if it is there.
    fn load(&mut self, rule: &str, file: u64, read: &mut dyn FnMut(&[u8]) -> Result<(), Damaged>);
    /// Replaces the file durably with what `write` writes. Returns whether that has worked.
    fn save(
        &mut self,
        rule: &str,
        file: u64,
        write: &dyn Fn(&mut dyn Write) -> io::Result<()>,
    ) -> bool;
    /// Deletes all other files.
    fn keep_only(&mut self, files: &[u64]);
}

/// How far a rule had come when its checkpoint was written.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Standpoint {
    /// For each shard, the segment and offset from which its log is to be read.
    pub(crate) positions: Vec<(u64, u32)>,
    pub(crate) saved_ms: i64,
    pub(crate) jobs_hash: u64,
    /// Whether the last results were still to be logged.
    pub(crate) are_results_new: bool,
}

type Head = (Standpoint, Results, SavedCollector);

pub(crate) fn write(
    (standpoint, results, collector): (&Standpoint, &Results, &Collector),
    out: &mut dyn Write,
) -> io::Result<()> {
    let ((saved, inputs), mut hash) = (collector.save(), Xxh3::new());
    let head = (standpoint, results, saved);
    let mut chunk =
        postcard::to_extend(&head, [MAGIC, &[VERSION]].concat()).map_err(io::Error::other)?;
    for input in inputs {
        chunk = postcard::to_extend(&input, chunk).map_err(io::Error::other)?;
        if chunk.len() >= CHUNK_BYTES {
            hash.update(&chunk);
            out.write_all(&chunk)?;
            chunk.clear();
        }
    }
    hash.update(&chunk);
    chunk.extend(hash.digest().to_le_bytes());
    out.write_all(&chunk)
}

/// Whether a file that cannot be read is whole, and so comes from a newer release.
#[doc(hidden)]
pub fn is_of_newer_release(bytes: &[u8]) -> bool {
    match bytes.strip_prefix(MAGIC) {
        Some(rest) => rest.first() > Some(&VERSION),
        None => serde_json::from_slice::<serde::de::IgnoredAny>(bytes).is_ok(),
    }
}

/// Continues a collector that was just made.
///
/// # Errors
/// The bytes are no checkpoint. The collector must not be used.
pub(crate) fn read(
    bytes: &[u8],
    collector: &mut Collector,
) -> Result<(Standpoint, Results), Damaged> {
    let (content, hash) = bytes.split_last_chunk().ok_or(Damaged)?;
    let rest = content.strip_prefix(MAGIC);
    let rest = rest.filter(|_| xxh3_64(content) == u64::from_le_bytes(*hash));
    match rest.and_then(<[u8]>::split_first) {
        Some((&VERSION, rest)) => {
            let ((standpoint, results, saved), mut rest) =
                postcard::take_from_bytes::<Head>(rest).map_err(|_| Damaged)?;
            let inputs = std::iter::from_fn(|| {
                let next = (!rest.is_empty()).then(|| postcard::take_from_bytes(rest))?;
                Some(next.map_err(|_| Damaged).map(|(input, after)| {
                    rest = after;
                    input
                }))
            });
            collector.restore(saved, inputs)?;
            Ok((standpoint, results))
        }
        Some((&older::VERSION, rest)) => {
            let ((standpoint, results, saved), inputs) =
                older::read(rest, collector.interval_ms())?;
            collector.restore(saved, inputs.into_iter().map(Ok))?;
            Ok((standpoint, results))
        }
        _ => Err(Damaged),
    }
}
