//! Compresses the messages between members, and decompresses them.
//!
//! Large messages are handled on a blocking thread.

use ringscrape_cluster::store::{BATCH_BYTES_MAX, TAG};
use std::io::Read;

/// The maximum size of a compressed message, a little below the limit of the streams between nodes.
pub(super) const COMPRESSED_BYTES_MAX: usize = 15 << 20;
/// The maximum size of a decompressed message.
const MESSAGE_BYTES_MAX: usize = 2 * BATCH_BYTES_MAX;
/// Messages up to this size are compressed inline, without a blocking thread.
const SMALL_BYTES: usize = 16 << 10;

/// Compresses a message on the current thread. The result begins with [`TAG`].
pub(super) fn compress_inline(message: &[u8]) -> Result<Vec<u8>, String> {
    let packed = zstd::bulk::compress(message, 1);
    let mut packed = packed.map_err(|error| format!("cannot compress a message: {error}"))?;
    packed.insert(0, TAG);
    Ok(packed)
}

fn decompress_inline(bytes: &[u8]) -> Option<Vec<u8>> {
    let packed = bytes.strip_prefix(&[TAG])?;
    let decoder = zstd::stream::read::Decoder::new(packed).ok()?;
    let mut message = Vec::new();
    let limit = MESSAGE_BYTES_MAX as u64 + 1;
    decoder.take(limit).read_to_end(&mut message).ok()?;
    (message.len() <= MESSAGE_BYTES_MAX).then_some(message)
}

pub(super) async fn pack(message: Vec<u8>) -> Result<Vec<u8>, String> {
    if message.len() <= SMALL_BYTES {
        return compress_inline(&message);
    }
    let packing = ringscrape_runtime::task::blocking(move || compress_inline(&message));
    packing
        .await
        .unwrap_or_else(|_| Err("the process is stopping".to_owned()))
}

/// Decompresses a message. Returns `None` if it is invalid or too large.
pub(super) async fn decompress(bytes: Vec<u8>) -> Option<Vec<u8>> {
    // Even a small message may expand a lot.
    let unpacking = ringscrape_runtime::task::blocking(move || decompress_inline(&bytes));
    unpacking.await.ok().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_come_out_as_they_went_in_and_bombs_do_not() {
        for message in [Vec::new(), b"text ".repeat(100_000), (0..=255).collect()] {
            let packed = compress_inline(&message).unwrap();
            assert_eq!(packed[0], TAG);
            assert_eq!(decompress_inline(&packed), Some(message));
            for cut in 0..packed.len().min(50) {
                assert_eq!(decompress_inline(&packed[..cut]), None);
            }
        }
        let bomb = compress_inline(&vec![0; MESSAGE_BYTES_MAX + 1]).unwrap();
        assert!(bomb.len() < 100_000);
        assert_eq!(decompress_inline(&bomb), None);
    }
}
