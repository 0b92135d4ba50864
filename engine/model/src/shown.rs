//! Escapes and shortens text from files, labels and responses, so that it is safe to show in a
//! message.

use std::borrow::Cow;
use std::fmt::Write;

/// Escapes all that a terminal would obey instead of showing, line feeds included. The escapes are
/// those of JSON strings and of YAML's quoted ones.
pub fn line(text: &str) -> Cow<'_, str> {
    escaped(text, is_control)
}

/// Like [`line()`], but keeps line feeds: for text that is laid out in lines already.
pub fn lines(text: &str) -> Cow<'_, str> {
    escaped(text, |character| character != '\n' && is_control(character))
}

/// Control characters, Unicode's line separators, and the characters that reorder a line.
fn is_control(character: char) -> bool {
    character.is_control() || matches!(character, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn escaped(text: &str, is_escaped: fn(char) -> bool) -> Cow<'_, str> {
    if !text.contains(is_escaped) {
        return text.into();
    }
    let mut out = String::with_capacity(text.len() + 16);
    for character in text.chars() {
        match character {
            _ if !is_escaped(character) => out.push(character),
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            // Writing to a `String` cannot fail.
            _ => drop(write!(out, "\\u{:04x}", u32::from(character))),
        }
    }
    out.into()
}

/// Replaces the middle of `text` with `...` if it has more than `bytes_max` bytes. The end stays,
/// because a message that quotes a value often gives the cause after it.
pub fn shortened(text: &str, bytes_max: usize) -> Cow<'_, str> {
    if text.len() <= bytes_max {
        return text.into();
    }
    let start = &text[..text.floor_char_boundary(bytes_max / 2)];
    let end = &text[text.ceil_char_boundary(text.len() - bytes_max / 2)..];
    format!("{start}...{end}").into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_terminal_obeys_is_escaped() {
        let text = "ä\\\u{1b}[2J\u{7}\r\t\u{7f}\u{9b}\u{202e}\nb";
        let start = r"ä\\u001b[2J\u0007\r\t\u007f\u009b\u202e";
        assert_eq!(line(text), format!("{start}\\nb"));
        assert_eq!(lines(text), format!("{start}\nb"));
    }

    #[test]
    fn a_long_text_keeps_both_ends() {
        assert_eq!(shortened("abcd", 4), "abcd");
        assert_eq!(shortened("abcde", 4), "ab...de");
        assert_eq!(shortened("aäääb", 4), "a...b");
    }
}
