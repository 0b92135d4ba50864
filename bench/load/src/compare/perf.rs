//! Profiles a process with `perf` and returns the output of `perf script`.

use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use crate::error::Error;

/// The sampling frequency. It is not a round number, so that sampling does not run in step with
/// periodic work.
const SAMPLING_HZ: u32 = 999;

/// How perf unwinds call stacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unwinding {
    /// Follows frame pointers. This works in the kernel and in programs that were built with them.
    FramePointers,
    /// Uses unwind tables, which works in any program that has them. Each sample copies 8 KiB of
    /// stack.
    UnwindTables,
}

/// Checks that `perf` can be started.
///
/// # Errors
/// `perf` is not installed.
pub(super) fn require() -> Result<(), Error> {
    let mut command = Command::new("perf");
    let output = command.arg("--version").stdin(Stdio::null()).output();
    match output.is_ok_and(|output| output.status.success()) {
        true => Ok(()),
        false => Err(Error::Child(
            "perf is not installed (Debian: apt-get install linux-perf)".into(),
        )),
    }
}

/// Samples the call stacks of a process for `length`.
///
/// # Errors
/// perf is missing or not permitted to attach.
pub(super) fn profile(
    process: u32,
    length: Duration,
    unwinding: Unwinding,
    dir: &Path,
) -> Result<String, Error> {
    let file = dir.join("perf.data");
    let seconds = length.as_secs_f64();
    let call_graph = match unwinding {
        Unwinding::FramePointers => "fp",
        Unwinding::UnwindTables => "dwarf",
    };
    let flags = format!("-F {SAMPLING_HZ} --call-graph {call_graph} -p {process}");
    perf(
        "record",
        &format!("{flags} -o perf.data -- sleep {seconds}"),
        dir,
    )?;
    let text = perf("script", "--no-inline -i perf.data -F comm,ip,sym", dir)?;
    // The file can be hundreds of megabytes.
    let _ = std::fs::remove_file(&file);
    Ok(text)
}

fn perf(verb: &str, flags: &str, dir: &Path) -> Result<String, Error> {
    let mut command = Command::new("perf");
    command.arg(verb).args(flags.split(' ')).current_dir(dir);
    let output = command.output().map_err(Error::io("start perf"))?;
    if !output.status.success() {
        let text = String::from_utf8_lossy(&output.stderr);
        return Err(Error::Child(format!(
            "perf {verb} failed (check the permissions in kernel.perf_event_paranoid): {}",
            text.trim()
        )));
    }
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
