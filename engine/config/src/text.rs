//! Reads hand-written files up to a size limit, and decodes them from UTF-8 or UTF-16.

mod limited;

#[doc(hidden)]
pub use limited::*;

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
