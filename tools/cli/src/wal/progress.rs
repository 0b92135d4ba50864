//! Draws a progress line while a WAL is read, if standard error is a terminal.

use crate::text::{format_duration, size};
use std::io::{IsTerminal, Write};
use std::time::{Duration, Instant};

/// How often the line is drawn.
const DRAW_INTERVAL: Duration = Duration::from_millis(200);

/// Shows how much of a WAL has been read.
#[derive(Debug)]
pub(super) struct Progress {
    bytes_total: u64,
    bytes_done: u64,
    started: Instant,
    drawn: Option<Instant>,
    is_terminal: bool,
}

impl Progress {
    pub(super) fn new(bytes_total: u64) -> Self {
        Self {
            bytes_total,
            bytes_done: 0,
            started: Instant::now(),
            drawn: None,
            is_terminal: std::io::stderr().is_terminal(),
        }
    }

    pub(super) fn add(&mut self, bytes: u64, about: &str) {
        self.bytes_done += bytes;
        let since = self.drawn.unwrap_or(self.started).elapsed();
        if self.is_terminal && since >= DRAW_INTERVAL {
            self.drawn = Some(Instant::now());
            let line = line(self.bytes_done, self.bytes_total, self.started.elapsed());
            let about = ringscrape_model::shown::line(about);
            // Ignore write errors: failing to show progress must not stop the command.
            let _ = write!(std::io::stderr().lock(), "\r\x1b[K{line}, {about}");
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.drawn.is_some() {
            let _ = write!(std::io::stderr().lock(), "\r\x1b[K");
        }
    }
}

fn line(done: u64, total: u64, elapsed: Duration) -> String {
    let total = total.max(done).max(1);
    let per_s = done as f64 / elapsed.as_secs_f64().max(1e-3);
    let left_ms = (total - done) as f64 / per_s.max(1.0) * 1e3;
    format!(
        "read {} of {} ({} %), {}/s, {} left",
        size(done),
        size(total),
        u128::from(done) * 100 / u128::from(total),
        size(per_s as u64),
        format_duration(left_ms as u64),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_line_says_how_much_is_left() {
        let two_s = Duration::from_secs(2);
        assert_eq!(
            line(1 << 20, 4 << 20, two_s),
            "read 1.0 MiB of 4.0 MiB (25 %), 512.0 KiB/s, 6.0s left"
        );
        // The WAL grew while it was being read.
        assert!(line(5, 4, two_s).contains("100 %"));
        assert!(line(0, 0, Duration::ZERO).contains("0 %"));
    }
}
