//! Converts text to upper or lower case one character at a time, as Go does.
//!
//! Prometheus uses Go's `strings.ToUpper` and `ToLower`, which apply the simple mappings of
//! UnicodeData.txt. Rust applies the full mappings of SpecialCasing.txt, where one character may
//! become several. Those characters are special-cased below.

/// Converts to upper case with Unicode's simple (one-to-one) mapping.
pub(super) fn to_upper(text: &str) -> String {
    text.chars().map(upper).collect()
}

/// Converts to lower case with Unicode's simple (one-to-one) mapping.
pub(super) fn to_lower(text: &str) -> String {
    text.chars().map(lower).collect()
}

fn upper(c: char) -> char {
    let mut full = c.to_uppercase();
    if let (Some(single), None) = (full.next(), full.next()) {
        return single;
    }
    // Greek letters with an iota subscript map to their one-character title case form, as in Go.
    // Other characters whose upper case has several characters stay unchanged.
    let code = c as u32;
    let simple = match code {
        0x1f80..=0x1f87 | 0x1f90..=0x1f97 | 0x1fa0..=0x1fa7 => code + 8,
        0x1fb3 | 0x1fc3 | 0x1ff3 => code + 9,
        _ => code,
    };
    char::from_u32(simple).unwrap_or(c)
}

fn lower(c: char) -> char {
    let mut full = c.to_lowercase();
    match (full.next(), full.next()) {
        (Some(single), None) => single,
        // Capital I with dot above is the only character whose full lower case form has several
        // characters.
        _ if c == '\u{130}' => 'i',
        _ => c,
    }
}
