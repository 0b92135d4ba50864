//! Decodes and validates configuration names in URL paths.

/// Maximum length of a name, in bytes.
pub(crate) const NAME_BYTES_MAX: usize = 1_024;

/// Percent-decodes a path segment into a configuration name, and validates the name.
///
/// # Errors
/// The segment has a bad escape, is not UTF-8, or is not a valid name.
pub(crate) fn decode(segment: &str) -> Result<String, String> {
    for (at, _) in segment.match_indices('%') {
        let escape = &segment.as_bytes()[at..segment.len().min(at + 3)];
        if escape.len() < 3 || !escape[1..].iter().all(u8::is_ascii_hexdigit) {
            let wrong = String::from_utf8_lossy(escape);
            return Err(format!(
                "could not decode config name: invalid URL escape {wrong:?}"
            ));
        }
    }
    let bytes = percent_encoding::percent_decode_str(segment).collect();
    let name = String::from_utf8(bytes)
        .map_err(|_| "could not decode config name: it is not UTF-8".to_owned())?;
    check(&name)?;
    Ok(name)
}

/// # Errors
/// The name is empty, too long or contains control characters.
pub(crate) fn check(name: &str) -> Result<(), String> {
    if name.is_empty() {
        return Err("a config needs a name".to_owned());
    }
    if name.len() > NAME_BYTES_MAX {
        return Err(format!(
            "the config name has {} bytes, at most {NAME_BYTES_MAX} are allowed",
            name.len()
        ));
    }
    if name.chars().any(char::is_control) {
        return Err(format!("the config name {name:?} has control characters"));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn names_are_percent_decoded() {
        assert_eq!(decode("hello%2Fworld"), Ok("hello/world".to_owned()));
        assert_eq!(decode("a+b%20c%c3%A9"), Ok("a+b cé".to_owned()));
        assert_eq!(decode("plain"), Ok("plain".to_owned()));
    }

    #[test]
    fn undecodable_names_are_refused() {
        for (segment, part) in [
            ("a%zz", "%zz"),
            ("a%2", "%2"),
            ("%", "%"),
            ("%é1", "%"),
            ("%ff", "UTF-8"),
            ("", "needs a name"),
            ("a%0Ab", "control"),
        ] {
            let error = decode(segment).unwrap_err();
            assert!(error.contains(part), "{segment}: {error}");
        }
        assert!(decode(&"a".repeat(NAME_BYTES_MAX + 1)).is_err());
        assert!(decode(&"a".repeat(NAME_BYTES_MAX)).is_ok());
    }

    proptest! {
        #[test]
        fn any_byte_may_be_escaped(name in "\\PC{1,40}", is_escaped in any::<u64>()) {
            let segment: String = name
                .bytes()
                .enumerate()
                .map(|(at, byte)| match byte {
                    b'%' | 0x80.. => format!("%{byte:02X}"),
                    _ if is_escaped >> (at % 64) & 1 == 1 => format!("%{byte:02x}"),
                    _ => char::from(byte).to_string(),
                })
                .collect();
            prop_assert_eq!(decode(&segment), Ok(name));
        }
    }
}
