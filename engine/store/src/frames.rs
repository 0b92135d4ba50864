//! The format of the store's files: writes payloads as checksummed frames and reads back the intact
//! ones.
//!
//! A file begins with [`MAGIC`], whose last byte is the format version. Each frame consists of four
//! fixed bytes ([`FRAME_MAGIC`]), the payload's length, a CRC-32 of length and payload (both
//! little-endian u32), and the payload.

/// The first bytes of each file.
pub(super) const MAGIC: [u8; 8] = *b"rs-conf\x01";
/// The first bytes of each frame.
const FRAME_MAGIC: [u8; 4] = [0xc5, 0x1f, 0x9a, 0xe3];
const HEADER_BYTES: usize = 12;
pub(super) const PAYLOAD_BYTES_MAX: usize = 256 << 20;

/// The parsed content of a file.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Frames<'a> {
    /// The intact payloads, in order.
    pub(super) payloads: Vec<&'a [u8]>,
    /// The length of the intact beginning of the file.
    pub(super) intact_bytes: usize,
    pub(super) end: FileEnd,
}

/// How a file ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FileEnd {
    /// The file ends with a complete frame.
    Whole,
    /// The file ends with a partial frame. That write was interrupted, so it was never confirmed.
    Torn,
    /// A frame in the middle is corrupt: intact frames follow it.
    Damaged,
}

pub(super) fn push(bytes: &mut Vec<u8>, payload: &[u8]) {
    debug_assert!(
        payload.len() <= PAYLOAD_BYTES_MAX,
        "BUG: payload too large for a frame"
    );
    let len = (payload.len() as u32).to_le_bytes();
    bytes.extend_from_slice(&FRAME_MAGIC);
    bytes.extend_from_slice(&len);
    bytes.extend_from_slice(&checksum(&len, payload).to_le_bytes());
    bytes.extend_from_slice(payload);
}

/// Parses a file into frames. Fails if it belongs to another program or format version.
pub(super) fn read(bytes: &[u8]) -> Result<Frames<'_>, String> {
    let mut payloads = Vec::new();
    if bytes.len() < MAGIC.len() && MAGIC.starts_with(bytes) {
        let end = if bytes.is_empty() {
            FileEnd::Whole
        } else {
            FileEnd::Torn
        };
        return Ok(Frames {
            payloads,
            intact_bytes: 0,
            end,
        });
    }
    let (name, version) = MAGIC.split_at(MAGIC.len() - 1);
    if !bytes.starts_with(name) {
        return Err("it is not a file of the configuration store".to_owned());
    }
    if bytes[name.len()] != version[0] {
        let found = bytes[name.len()];
        return Err(format!(
            "it has format version {found}, but this release reads version {}",
            version[0]
        ));
    }
    let mut at = MAGIC.len();
    while let Some(payload) = frame_at(bytes, at) {
        at += HEADER_BYTES + payload.len();
        payloads.push(payload);
    }
    let intact_bytes = at;
    let mut end = match at == bytes.len() {
        true => FileEnd::Whole,
        false => FileEnd::Torn,
    };
    while let Some(next) = find_mark(bytes, at) {
        match frame_at(bytes, next) {
            Some(payload) => {
                end = FileEnd::Damaged;
                at = next + HEADER_BYTES + payload.len();
                payloads.push(payload);
            }
            None => at = next + 1,
        }
    }
    Ok(Frames {
        payloads,
        intact_bytes,
        end,
    })
}

fn find_mark(bytes: &[u8], from: usize) -> Option<usize> {
    let rest = bytes.get(from..)?;
    memchr::memmem::find(rest, &FRAME_MAGIC).map(|at| from + at)
}

fn frame_at(bytes: &[u8], at: usize) -> Option<&[u8]> {
    let rest = bytes.get(at..)?;
    let (header, rest) = rest.split_at_checked(HEADER_BYTES)?;
    let number = |at: usize| u32::from_le_bytes([0, 1, 2, 3].map(|i| header[at + i]));
    if !header.starts_with(&FRAME_MAGIC) {
        return None;
    }
    let payload = rest.get(..number(4) as usize)?;
    let len = number(4).to_le_bytes();
    (checksum(&len, payload) == number(8)).then_some(payload)
}

fn checksum(len: &[u8; 4], payload: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(len);
    hasher.update(payload);
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn file(payloads: &[Vec<u8>]) -> Vec<u8> {
        let mut bytes = MAGIC.to_vec();
        for payload in payloads {
            push(&mut bytes, payload);
        }
        bytes
    }

    #[test]
    fn cut_anywhere_it_holds_the_frames_before() {
        let payloads = [b"one".to_vec(), Vec::new(), b"three".repeat(20)];
        let bytes = file(&payloads);
        for cut in 0..=bytes.len() {
            let read = read(&bytes[..cut]).unwrap();
            let whole = (0..=payloads.len())
                .rev()
                .find(|n| file(&payloads[..*n]).len() <= cut);
            let count = whole.unwrap_or(0);
            assert_eq!(read.payloads, &payloads[..count], "cut at {cut}");
            let at_frame = cut == 0 || cut == file(&payloads[..count]).len();
            let end = if at_frame {
                FileEnd::Whole
            } else {
                FileEnd::Torn
            };
            assert_eq!(read.end, end, "cut at {cut}");
        }
    }

    #[test]
    fn others_files_are_refused() {
        assert!(read(b"#!/bin/sh").unwrap_err().contains("not a file"));
        let error = read(b"rs-conf\x07....").unwrap_err();
        assert!(error.contains("version 7"), "{error}");
    }

    proptest! {
        #[test]
        fn a_changed_byte_is_seen(
            payloads in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..40), 1..6),
            at in any::<prop::sample::Index>(),
            change in 1..=255_u8,
        ) {
            let mut bytes = file(&payloads);
            let at = at.index(bytes.len() - MAGIC.len()) + MAGIC.len();
            bytes[at] ^= change;
            let read = read(&bytes).unwrap();
            prop_assert_eq!(read.payloads.len(), payloads.len() - 1);
            let is_last = read.payloads == payloads[..payloads.len() - 1];
            prop_assert!(is_last || read.end == FileEnd::Damaged);
            prop_assert!(read.end != FileEnd::Whole && read.intact_bytes <= at);
        }

        #[test]
        fn any_bytes_are_survived(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
            let _ = read(&bytes);
            let mut with_magic = MAGIC.to_vec();
            with_magic.extend(bytes);
            let _ = read(&with_magic);
        }
    }
}
