//! Reads files up to a size limit.

use super::decode;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// The size limit of a configuration and of a file of targets: enough for a million of them.
pub const DOCUMENT_BYTES_MAX: u64 = 256 << 20;
/// The size limit of all other files, such as secrets, certificates and lists of users.
pub const SMALL_BYTES_MAX: u64 = 16 << 20;

/// Reads and decodes a configuration file.
///
/// # Errors
/// The file cannot be read, is too large or is not text.
pub fn read(path: &Path) -> Result<String, String> {
    decode(&read_bytes(path, DOCUMENT_BYTES_MAX).map_err(|cause| cause.to_string())?)
}

/// Reads a UTF-8 file of at most [`SMALL_BYTES_MAX`].
///
/// # Errors
/// The file cannot be read, is too large or is not UTF-8.
pub fn read_small(path: impl AsRef<Path>) -> io::Result<String> {
    let bytes = read_bytes(path.as_ref(), SMALL_BYTES_MAX)?;
    String::from_utf8(bytes).map_err(|_| io::Error::other("it is not UTF-8"))
}

/// Reads a file. One that is known to be too large is not read at all.
///
/// # Errors
/// The file cannot be read or has more than `bytes_max` bytes.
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

#[cfg(test)]
mod tests {
    use super::*;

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
}
