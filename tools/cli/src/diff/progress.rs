//! Draws a bar of the targets that have been scraped, if standard error is a terminal.

use crate::text::format_duration;
use std::io::{IsTerminal, Write};
use std::time::{Duration, Instant};

const DRAW_INTERVAL: Duration = Duration::from_millis(200);
const BAR_COLUMNS: usize = 30;

pub(super) struct Progress {
    total: usize,
    done: usize,
    started: Instant,
    drawn: Instant,
}

impl Progress {
    pub(super) fn new(total: usize) -> Self {
        draw(&line(0, total, Duration::ZERO));
        Self {
            total,
            done: 0,
            started: Instant::now(),
            drawn: Instant::now(),
        }
    }

    pub(super) fn advance(&mut self) {
        self.done += 1;
        if self.drawn.elapsed() >= DRAW_INTERVAL || self.done + 1 >= self.total {
            self.drawn = Instant::now();
            draw(&line(self.done, self.total, self.started.elapsed()));
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        draw("");
    }
}

fn draw(line: &str) {
    let mut terminal = std::io::stderr().lock();
    if terminal.is_terminal() {
        // Failing to show progress must not stop the command.
        let _ = write!(terminal, "\r\x1b[K{line}");
    }
}

fn line(done: usize, total: usize, elapsed: Duration) -> String {
    let bar = "#".repeat(BAR_COLUMNS * done / total.max(1));
    let line = format!("[{bar:BAR_COLUMNS$}] {done} of {total} targets");
    match (elapsed.as_millis() as usize * (total - done)).checked_div(done) {
        Some(left_ms) => format!("{line}, {} left", format_duration(left_ms as u64)),
        None => line,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bar_says_how_much_is_left() {
        assert_eq!(
            line(10, 30, Duration::from_secs(2)),
            "[##########                    ] 10 of 30 targets, 4.0s left"
        );
        assert!(line(0, 0, Duration::ZERO).ends_with("] 0 of 0 targets"));
    }
}
