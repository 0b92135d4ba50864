//! Writes and reads the file that holds a rule's state at the end of an interval.
//!
//! It is a header, then parts, then the XXH3-64 of all that. The header is `MAGIC`, 9 zeros in
//! place of a field that is no longer read, and an XXH3-64 of its own. A part is its length in 8
//! bytes and its content in postcard's format. The merger's part comes first, then one for each
//! shard. Numbers are little-endian.

use crate::Damaged;
use crate::merger::Merger;
use std::io::{self, Write};
use xxhash_rust::xxh3::{Xxh3, xxh3_64};

/// The last byte is the version.
const MAGIC: &[u8] = b"ringscrape aggregation\x02";
const HEADER_BYTES: usize = MAGIC.len() + 17;

/// The content of a checkpoint.
#[derive(Debug)]
pub struct Checkpoint {
    /// The running totals and the last results.
    pub merger: Merger,
    /// For `Collector::restore`.
    pub parts: Vec<Vec<u8>>,
}

impl Checkpoint {
    /// Writes the merger's state and each shard's `Partial::state`.
    ///
    /// # Errors
    /// Those of `out`.
    pub fn write(merger: &Merger, parts: &[Vec<u8>], out: &mut dyn Write) -> io::Result<()> {
        let merger = postcard::to_stdvec(merger).map_err(io::Error::other)?;
        let mut hash = Xxh3::new();
        let mut write = |bytes: &[u8]| {
            hash.update(bytes);
            out.write_all(bytes)
        };
        let fields = [MAGIC, &[0; 9]].concat();
        write(&fields)?;
        write(&xxh3_64(&fields).to_le_bytes())?;
        for part in [&merger].into_iter().chain(parts) {
            write(&(part.len() as u64).to_le_bytes())?;
            write(part)?;
        }
        out.write_all(&hash.digest().to_le_bytes())
    }

    /// Reads what `write` has written.
    ///
    /// # Errors
    /// The bytes are anything else.
    pub fn read(bytes: &[u8]) -> Result<Self, Damaged> {
        let (content, hash) = bytes.split_last_chunk().ok_or(Damaged)?;
        let is_whole = xxh3_64(content) == u64::from_le_bytes(*hash);
        let rest = content.get(HEADER_BYTES..);
        let rest = rest.filter(|_| is_whole && content.starts_with(MAGIC));
        let (mut rest, mut parts) = (rest.ok_or(Damaged)?, Vec::new());
        while let Some((len, after)) = rest.split_first_chunk() {
            let len = usize::try_from(u64::from_le_bytes(*len)).map_err(|_| Damaged)?;
            let (part, after) = after.split_at_checked(len).ok_or(Damaged)?;
            parts.push(part);
            rest = after;
        }
        let (merger, parts) = parts.split_first().ok_or(Damaged)?;
        let mut merger: Merger = postcard::from_bytes(merger).map_err(|_| Damaged)?;
        merger.resume();
        Ok(Self {
            merger,
            parts: parts.iter().map(|part| part.to_vec()).collect(),
        })
    }
}
