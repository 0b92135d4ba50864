//! Keeps new tests waiting while the running ones leave too little CPU, which would make their
//! scrapes late.
//!
//! nextest gives each running test the number of a slot. A slot is closed by locking a file of that
//! name, for which each test waits before it starts.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

/// The slots that may be closed, up to the largest pool in `.config/nextest.toml`.
const SLOTS: Range<usize> = 3..13;
/// The share of the CPU that is kept for the bursts of running tests.
const SPARE_MIN: f64 = 1.0 / 3.0;
/// One slot opens or closes at a time, because a new test takes seconds to reach its load.
const STEP: Duration = Duration::from_secs(2);
/// The wait has a limit, because other programs may keep the host busy for good.
const WAIT_AND_RUN: &str = r#"flock -w 600 "$0/${NEXTEST_TEST_GLOBAL_SLOT:-0}" true; exec "$@""#;

/// The flag that makes nextest start each test only when its slot in `folder` is open.
pub(crate) fn nextest_flag(folder: &Path) -> String {
    let runner = serde_json::json!(["sh", "-c", WAIT_AND_RUN, folder.to_string_lossy()]);
    format!("--config=target.'cfg(all())'.runner={runner}")
}

/// Opens and closes the slots in `folder` while `work` runs. They begin closed.
pub(crate) fn control<T>(folder: &Path, work: impl FnOnce() -> T) -> io::Result<T> {
    let mut slots = Slots::closed(folder)?;
    let mut before = CpuTime::now()?;
    let (working, ended) = mpsc::channel::<()>();
    let adjust = move || {
        while ended.recv_timeout(STEP) == Err(RecvTimeoutError::Timeout) {
            let now = CpuTime::now()?;
            match now.spare_since(before) >= SPARE_MIN {
                true => slots.open_one()?,
                false => slots.close_one()?,
            }
            before = now;
        }
        io::Result::Ok(())
    };
    std::thread::scope(|scope| {
        let adjusting = scope.spawn(adjust);
        let result = work();
        drop(working);
        let adjusted = adjusting.join().expect("BUG: adjusting the slots panicked");
        adjusted.map(|()| result)
    })
}

/// The slots take turns, so that no test waits much longer than the others.
#[derive(Debug)]
struct Slots {
    open: VecDeque<File>,
    closed: VecDeque<File>,
}

impl Slots {
    fn closed(folder: &Path) -> io::Result<Self> {
        // New files do not wait for the locks of another run in this checkout.
        let _ = std::fs::remove_dir_all(folder);
        std::fs::create_dir_all(folder)?;
        let close = |slot: usize| {
            let file = File::create(folder.join(slot.to_string()))?;
            file.lock().map(|()| file)
        };
        Ok(Self {
            open: VecDeque::new(),
            closed: SLOTS.map(close).collect::<io::Result<_>>()?,
        })
    }

    fn open_one(&mut self) -> io::Result<()> {
        if let Some(file) = self.closed.pop_front() {
            file.unlock()?;
            self.open.push_back(file);
        }
        Ok(())
    }

    fn close_one(&mut self) -> io::Result<()> {
        if let Some(file) = self.open.pop_front() {
            file.lock()?;
            self.closed.push_back(file);
        }
        Ok(())
    }
}

/// The time of all cores since the host started, in ticks.
#[derive(Debug, Clone, Copy)]
struct CpuTime {
    all: f64,
    /// The part that was idle, or went to processes of low priority.
    spare: f64,
}

impl CpuTime {
    fn now() -> io::Result<Self> {
        Self::parse(&std::fs::read_to_string("/proc/stat")?)
            .ok_or_else(|| io::Error::other("/proc/stat does not begin with the CPU's times"))
    }

    fn parse(stat: &str) -> Option<Self> {
        let words = stat.lines().next()?.split_whitespace().skip(1);
        let ticks: Vec<f64> = words.map(|word| word.parse().ok()).collect::<Option<_>>()?;
        // The times of guests follow, and are part of the first two.
        let times @ [_, nice, _, idle, iowait, ..] = ticks.first_chunk::<8>()?;
        Some(Self {
            all: times.iter().sum(),
            spare: nice + idle + iowait,
        })
    }

    fn spare_since(self, before: Self) -> f64 {
        (self.spare - before.spare) / (self.all - before.all)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_of_low_priority_is_spare_and_stolen_time_is_not() {
        let before = CpuTime::parse("cpu  1 1 1 1 1 1 1 1 1 1\ncpu0 1").unwrap();
        let now = CpuTime::parse("cpu  31 11 11 11 6 1 6 31 9 1\ncpu0 1").unwrap();
        assert_eq!(now.spare_since(before), 0.25);
        assert!(CpuTime::parse("cpu 1 2 3").is_none());
    }

    #[test]
    fn a_test_starts_when_it_is_its_slots_turn() {
        let folder = std::env::temp_dir().join(format!("xtask slots {}", std::process::id()));
        let mut slots = Slots::closed(&folder).unwrap();
        let start = |slot: usize| {
            let mut test = std::process::Command::new("sh");
            test.args(["-c", WAIT_AND_RUN]).arg(&folder).arg("false");
            let test = test.env("NEXTEST_TEST_GLOBAL_SLOT", slot.to_string());
            test.spawn().unwrap()
        };
        let [mut free, mut first, mut second] = [0, SLOTS.start, SLOTS.start + 1].map(start);
        assert_eq!(free.wait().unwrap().code(), Some(1));
        assert_eq!(first.try_wait().unwrap(), None);

        slots.open_one().unwrap();
        assert_eq!(first.wait().unwrap().code(), Some(1));
        assert_eq!(second.try_wait().unwrap(), None);

        slots.close_one().unwrap();
        slots.open_one().unwrap();
        assert_eq!(second.wait().unwrap().code(), Some(1));
        let of_first = File::open(folder.join(SLOTS.start.to_string())).unwrap();
        assert!(of_first.try_lock().is_err());
        std::fs::remove_dir_all(folder).unwrap();
    }
}
