//! Reads hand-written files up to a size limit, and decodes them from UTF-8 or UTF-16.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// The size limit of a configuration and of a file of targets: enough for a million of them.
#[doc(hidden)]
pub const DOCUMENT_BYTES_MAX: u64 = 256 << 20;
/// The size limit of all other files, such as secrets, certificates and lists of users.
#[doc(hidden)]
pub const SMALL_BYTES_MAX: u64 = 16 << 20;

/// Reads and decodes a configuration file.
///
/// # Errors
/// The file cannot be read, is too large or is not text.
#[doc(hidden)]
pub fn read(path: &Path) -> Result<String, String> {
    decode(&read_bytes(path, DOCUMENT_BYTES_MAX).map_err(|cause| cause.to_string())?)
}

/// Reads a UTF-8 file of at most [`SMALL_BYTES_MAX`].
///
/// # Errors
/// The file cannot be read, is too large or is not UTF-8.
#[doc(hidden)]
pub fn read_small(path: impl AsRef<Path>) -> io::Result<String> {
    let bytes = read_bytes(path.as_ref(), SMALL_BYTES_MAX)?;
    String::from_utf8(bytes).map_err(|_| io::Error::other("it is not UTF-8"))
}

/// Reads a file. One that is known to be too large is not read at all.
///
/// # Errors
/// The file cannot be read or has more than `bytes_max` bytes.
#[doc(hidden)]
pub fn read_bytes(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let file = File::open(path)?;
    match file.metadata()?.len() > bytes_max {
        true => Err(too_large(bytes_max)),
        // Pipes and devices have no size, and a file may grow.
        false => read_to_end(file, bytes_max),
    }
}

/// Reads all of `source`.
///
/// # Errors
/// It cannot be read or has more than `bytes_max` bytes.
#[doc(hidden)]
pub fn read_to_end(source: impl Read, bytes_max: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    match source.take(bytes_max + 1).read_to_end(&mut bytes)? as u64 > bytes_max {
        true => Err(too_large(bytes_max)),
        false => Ok(bytes),
    }
}

fn too_large(bytes_max: u64) -> io::Error {
    let message = format!("larger than {bytes_max} bytes, which is the most that is read");
    io::Error::new(io::ErrorKind::FileTooLarge, message)
}

/// Reads UTF-8, and UTF-16 with a byte-order mark, as Windows writes it.
///
/// # Errors
/// Fails if the bytes are in neither encoding. The message says what to do.
pub fn decode(bytes: &[u8]) -> Result<String, String> {
    let utf_16 = |to_unit: fn([u8; 2]) -> u16| {
        let (units, rest) = bytes[2..].as_chunks::<2>();
        let text = String::from_utf16(&units.iter().map(|unit| to_unit(*unit)).collect::<Vec<_>>());
        text.ok()
            .filter(|_| rest.is_empty())
            .ok_or_else(|| "is not valid UTF-16: save the file as UTF-8".to_owned())
    };
    match bytes {
        [0xff, 0xfe, ..] => utf_16(u16::from_le_bytes),
        [0xfe, 0xff, ..] => utf_16(u16::from_be_bytes),
        _ => match std::str::from_utf8(bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(bytes)) {
            Ok(text) => Ok(text.to_owned()),
            Err(error) => {
                let line = 1 + bytes[..error.valid_up_to()]
                    .iter()
                    .filter(|byte| **byte == b'\n')
                    .count();
                Err(format!("line {line} is not UTF-8: save the file as UTF-8"))
            }
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_are_read_however_they_were_saved() {
        let text = "job_name: ä\r\n";
        let units = |mark: u16| std::iter::once(mark).chain(text.encode_utf16());
        let little: Vec<u8> = units(0xfeff).flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = units(0xfeff).flat_map(u16::to_be_bytes).collect();
        let marked = format!("\u{feff}{text}").into_bytes();
        for bytes in [text.as_bytes(), &little, &big, &marked] {
            assert_eq!(decode(bytes).as_deref(), Ok(text));
        }
        assert_eq!(decode(b""), Ok(String::new()));
    }

    #[test]
    fn no_more_than_the_limit_is_read() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "abc").unwrap();
        assert_eq!(read_bytes(file.path(), 3).unwrap(), b"abc");
        for path in [file.path(), Path::new("/dev/zero")] {
            let error = read_bytes(path, 2).unwrap_err().to_string();
            assert!(error.starts_with("larger than 2 bytes"), "{error}");
        }
    }

    #[test]
    fn other_encodings_are_named_with_their_line() {
        let error = decode(b"a: b\nc: \xe4\n").unwrap_err();
        assert!(error.starts_with("line 2 is not UTF-8"), "{error}");
        assert!(
            decode(b"\xff\xfea\0b")
                .unwrap_err()
                .contains("is not valid UTF-16")
        );
    }
}
