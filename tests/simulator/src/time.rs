//! The simulation's true time, which no clock error affects, and its event queue.

use std::collections::BTreeMap;

/// True time since the run began, in microseconds.
pub type Micros = u64;

/// One second of true time.
pub const SECOND: Micros = 1_000_000;
/// One millisecond of true time.
pub const MILLI: Micros = 1_000;
/// The reading of an accurate clock at the start of a run, in ms since the Unix epoch.
pub const EPOCH_MS: i64 = 1_800_000_000_000;

/// Formats a time as `minutes:seconds.milliseconds`.
pub fn text(at: Micros) -> String {
    let ms = at / MILLI;
    format!("{}:{:02}.{:03}", ms / 60_000, ms / 1_000 % 60, ms % 1_000)
}

/// Events ordered by time, and first in, first out at equal times.
#[derive(Debug)]
pub struct Queue<E> {
    events: BTreeMap<(Micros, u64), E>,
    added: u64,
}

impl<E> Queue<E> {
    /// An empty queue.
    pub fn new() -> Self {
        Self {
            events: BTreeMap::new(),
            added: 0,
        }
    }

    /// Adds an event.
    pub fn add(&mut self, at: Micros, event: E) {
        self.added += 1;
        self.events.insert((at, self.added), event);
    }

    /// Removes and returns the earliest event.
    pub fn take(&mut self) -> Option<(Micros, E)> {
        let ((at, _), event) = self.events.pop_first()?;
        Some((at, event))
    }

    /// Removes and returns the earliest event, unless it comes after `until`.
    pub fn take_until(&mut self, until: Micros) -> Option<(Micros, E)> {
        let ((at, _), _) = self.events.first_key_value()?;
        (*at <= until).then(|| self.take())?
    }
}

impl<E> Default for Queue<E> {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_come_by_time_then_by_age() {
        let mut queue = Queue::new();
        for (at, event) in [(5, 'c'), (3, 'a'), (5, 'd'), (3, 'b')] {
            queue.add(at, event);
        }
        let order: String = std::iter::from_fn(|| queue.take())
            .map(|(_, e)| e)
            .collect();
        assert_eq!(order, "abcd");
        assert_eq!(text(61_002_000), "1:01.002");
    }
}
