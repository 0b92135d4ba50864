//! Gives a process a wall clock that a test can set, with libfaketime.

use std::path::{Path, PathBuf};

use crate::debian;
use crate::files::write_file;
use crate::process::Process;

/// The library that shifts the wall clock of one process; `None` if it is not installed.
pub fn faketime() -> Option<PathBuf> {
    let directories = ["x86_64", "aarch64"].map(|cpu| format!("/usr/lib/{cpu}-linux-gnu/faketime"));
    let library = directories
        .iter()
        .map(|dir| PathBuf::from(dir).join("libfaketimeMT.so.1"))
        .find(|path| path.is_file());
    if library.is_none() {
        debian::skip("libfaketime is not installed (`cargo xtask test` installs it)");
    }
    library
}

/// The arguments with which `env` runs a program whose clock is shifted, as by `-10d`. The command
/// `faketime` fails if a killed process with the same pid has left its semaphore behind.
///
/// # Panics
/// If libfaketime is not installed.
pub fn shifted_by(offset: &str) -> String {
    let library = faketime().expect("libfaketime is not installed");
    format!("LD_PRELOAD={} FAKETIME={offset}", library.display())
}

/// A wall clock whose distance to the true time is in a file.
#[derive(Debug)]
pub struct FakeClock {
    library: PathBuf,
    file: PathBuf,
}

impl FakeClock {
    /// A clock that is `ahead_s` ahead; `None` if libfaketime is not installed.
    pub fn new(file: &Path, ahead_s: i64) -> Option<Self> {
        let clock = Self {
            library: faketime()?,
            file: file.to_owned(),
        };
        clock.set(ahead_s);
        Some(clock)
    }

    /// The environment variables that make a process use this clock.
    pub fn variables(&self) -> [(&'static str, String); 6] {
        [
            ("LD_PRELOAD", self.library.display().to_string()),
            ("FAKETIME_TIMESTAMP_FILE", self.file.display().to_string()),
            ("FAKETIME_NO_CACHE", "1".to_owned()),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
            ("DONT_FAKE_MONOTONIC", "1".to_owned()),
            ("NO_FAKE_STAT", "1".to_owned()),
        ]
    }

    /// Sets the clock, in one step.
    ///
    /// # Panics
    /// If the file cannot be written.
    pub fn set(&self, ahead_s: i64) {
        let next = self.file.with_extension("next");
        write_file(&next, format!("{ahead_s:+}\n"));
        std::fs::rename(next, &self.file).expect("cannot set the clock");
    }
}

/// Whether a timestamp is less than ten minutes from the true time.
pub fn is_true_time(timestamp_ms: i64) -> bool {
    let now = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
    timestamp_ms.abs_diff(now.as_millis() as i64) < 600_000
}

/// Waits until the process logs that it goes on after its clock was set back by an hour.
///
/// # Panics
/// If it does not, or names another step.
#[track_caller]
pub fn wait_for_step_of_an_hour(process: &Process) {
    let line = process.wait_for_line(&["clock was set back", "goes on"]);
    let step_s = line
        .rsplit("step_s=")
        .next()
        .and_then(|text| text.trim().parse().ok());
    assert!(matches!(step_s, Some(3_570..=3_630)), "{line}");
}
