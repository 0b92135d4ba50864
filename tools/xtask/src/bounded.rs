//! Runs a command with a timeout, and captures its output and outcome.

use std::fs::File;
use std::io::{self, Read};
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use crate::run::{self, say};

/// How often to print a progress line while a command is running.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// How a command ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ending {
    Success,
    Failure,
    /// The command and its descendant processes were killed at the time limit.
    TimedOut,
}

/// Runs `command` for at most `limit`. Returns its interleaved stdout and stderr, and its outcome.
pub(crate) fn run(name: &str, command: &mut Command, limit: Duration) -> (String, Ending) {
    let mut run = || -> io::Result<(String, Ending)> {
        let (writer, mut reader) = unlinked_file()?;
        command.stdout(writer.try_clone()?).stderr(writer);
        let mut child = command.stdin(Stdio::null()).spawn()?;
        let ending = wait(name, &mut child, limit)?;
        let mut bytes = Vec::new();
        reader.read_to_end(&mut bytes)?;
        let mut output = String::from_utf8_lossy(&bytes).into_owned();
        if ending == Ending::TimedOut {
            output += &format!("\nkilled after {} s\n", limit.as_secs());
        }
        Ok((output, ending))
    };
    run().unwrap_or_else(|error| {
        let output = format!("cannot run {}: {error}\n", run::text_of(command));
        (output, Ending::Failure)
    })
}

/// Creates an unlinked temporary file and returns a write handle and a read handle. A pipe would
/// not reach EOF while a leftover child of the command keeps it open.
fn unlinked_file() -> io::Result<(File, File)> {
    static NEXT: AtomicUsize = AtomicUsize::new(0);
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    let path = std::env::temp_dir().join(format!("xtask-{}-{number}", std::process::id()));
    let files = (File::create_new(&path)?, File::open(&path)?);
    std::fs::remove_file(path)?;
    Ok(files)
}

fn wait(name: &str, child: &mut Child, limit: Duration) -> io::Result<Ending> {
    let began = Instant::now();
    let mut progress_at = PROGRESS_INTERVAL;
    while began.elapsed() < limit {
        match child.try_wait()? {
            Some(status) if status.success() => return Ok(Ending::Success),
            Some(_) => return Ok(Ending::Failure),
            None => std::thread::sleep(POLL_INTERVAL),
        }
        if began.elapsed() >= progress_at {
            say(&format!("{name}: running for {} s", progress_at.as_secs()));
            progress_at += PROGRESS_INTERVAL;
        }
    }
    run::kill_with_descendants(child.id());
    child.kill()?;
    child.wait()?;
    Ok(Ending::TimedOut)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);

    fn shell(script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        command
    }

    /// Whether the process is alive. A zombie has an empty command line, so it counts as dead.
    fn is_running(id: &str) -> bool {
        std::fs::read(format!("/proc/{id}/cmdline")).is_ok_and(|line| !line.is_empty())
    }

    #[test]
    fn both_streams_come_in_order_with_the_ending() {
        for (code, ending) in [(0, Ending::Success), (3, Ending::Failure)] {
            let mut command = shell(&format!("echo a; echo b >&2; echo c; exit {code}"));
            let expected = ("a\nb\nc\n".to_owned(), ending);
            assert_eq!(run("test", &mut command, MINUTE), expected);
        }
    }

    #[test]
    fn a_process_that_is_left_behind_is_not_waited_for() {
        let (id, ending) = run("test", &mut shell("sleep 600 & echo $!"), MINUTE);
        assert_eq!(ending, Ending::Success);
        run::kill_with_descendants(id.trim().parse().unwrap());
    }

    #[test]
    fn a_command_that_hangs_is_killed_with_its_descendants() {
        // Double the timeout until it is long enough for all three processes to start.
        let script = "sh -c 'sleep 600 & echo $!; wait'; echo never";
        let started = (0..6).find_map(|power| {
            let limit = Duration::from_secs(1 << power);
            let (output, ending) = run("test", &mut shell(script), limit);
            assert_eq!(ending, Ending::TimedOut);
            let id = output.strip_suffix(&format!("\n\nkilled after {} s\n", limit.as_secs()));
            id.map(str::to_owned)
        });
        let id = started.unwrap();
        let began = Instant::now();
        assert!(id.parse::<u32>().is_ok(), "{id}");
        while is_running(&id) {
            assert!(began.elapsed() < MINUTE, "{id} still runs");
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}
