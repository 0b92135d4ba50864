//! Writes to standard output and standard error, with control characters escaped, so that no file,
//! label or response can steer a terminal or forge a line.

use ringscrape_model::shown;
use std::io::{self, Write};

/// Like `eprintln!`, but prints exactly one line, and ignores a closed pipe.
macro_rules! say {
    ($($format:tt)*) => {
        $crate::terminal::say_lines(&ringscrape_model::shown::line(&format!($($format)*)))
    };
}

/// Writes several lines to standard error. Line feeds within values must already be escaped, as in
/// a `ConfigError`.
pub(crate) fn say_lines(text: &str) {
    let _ = io::stderr().write_all(format!("{}\n", shown::lines(text)).as_bytes());
}

/// Writes a `Text`, JSON or YAML to standard output. Escaping control characters leaves JSON and
/// YAML valid.
pub(crate) fn write(text: &str) -> io::Result<()> {
    io::stdout().write_all(shown::lines(text).as_bytes())
}

/// Like [`write()`], but ignores errors: the reader may close the pipe early, as `head` does.
pub(crate) fn print(text: &str) {
    let _ = write(text);
}

/// Like [`print()`], for a text with colour codes. The caller must have escaped the text between
/// the codes.
pub(crate) fn print_coloured(text: &str) {
    let _ = io::stdout().write_all(text.as_bytes());
}
