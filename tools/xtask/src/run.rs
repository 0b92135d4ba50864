//! Helpers for running external commands and managing their processes.

use std::ffi::OsStr;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

/// Prints a line to stdout, ignoring errors such as a broken pipe.
pub(crate) fn say(line: &str) {
    let _ = writeln!(io::stdout(), "{line}");
}

/// Builds a cargo command that runs in `root`, using the cargo binary that started xtask.
pub(crate) fn cargo(root: &Path, arguments: &[&str]) -> Command {
    let mut command = as_by_hand(
        root,
        std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()),
    );
    command.args(arguments);
    command
}

/// Builds a command for one of the scripts in `tools/xtask`.
pub(crate) fn script(root: &Path, name: &str) -> Command {
    as_by_hand(root, root.join("tools/xtask").join(name))
}

/// Leaves out the variables that describe xtask's own package. Some build scripts watch them, so
/// cargo would build again what it has built by hand.
pub(crate) fn as_by_hand(root: &Path, program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            command.env_remove(&name);
        }
    }
    command.current_dir(root);
    command
}

/// Cargo's target directory.
pub(crate) fn target_dir(root: &Path) -> PathBuf {
    root.join(std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into()))
}

/// The folder for what takes long to get and does not depend on the code, such as tools and the
/// programs of releases. All checkouts share it, and `cargo clean` leaves it.
pub(crate) fn cache_dir(root: &Path) -> PathBuf {
    let named = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from);
    let caches = named.filter(|folder| folder.is_absolute());
    let caches = caches.or_else(|| Some(std::env::home_dir()?.join(".cache")));
    caches.map_or_else(|| target_dir(root), |folder| folder.join("ringscrape"))
}

/// The output of `cargo metadata` with these flags.
pub(crate) fn metadata(root: &Path, flags: &[&str]) -> Result<serde_json::Value, String> {
    let text = output(cargo(root, &["metadata", "--format-version=1"]).args(flags))?;
    serde_json::from_str(&text).map_err(|error| error.to_string())
}

/// Copies a command, for callers that are given a priority.
pub(crate) fn at_usual_priority(command: &Command) -> Command {
    with_settings_of(Command::new(command.get_program()), command)
}

/// Wraps a command to run under `SCHED_IDLE` (sched(7)), if `chrt` is available.
pub(crate) fn in_idle_time(command: &Command) -> Command {
    static HAS_CHRT: LazyLock<bool> = LazyLock::new(|| {
        let can = output(Command::new("chrt").args(["--idle", "0", "true"]));
        if let Err(error) = &can {
            say(&format!(
                "cannot lower the priority of builds, so they may slow down the tests (chrt is in \
                 Debian's util-linux): {error}"
            ));
        }
        can.is_ok()
    });
    if !*HAS_CHRT {
        return at_usual_priority(command);
    }
    let mut idle = Command::new("chrt");
    // Only with a positive nice value does the kernel count its time apart; see `admission`.
    idle.args(["--idle", "0", "nice"])
        .arg(command.get_program());
    with_settings_of(idle, command)
}

/// Wraps a command to get a tenth of a usual process's CPU share, which is still far more than that
/// of `SCHED_IDLE`.
pub(crate) fn at_low_priority(command: &Command) -> Command {
    let mut nice = Command::new("nice");
    nice.args(["-n", "10"]).arg(command.get_program());
    with_settings_of(nice, command)
}

/// Kills a process and its descendants.
pub(crate) fn kill_with_descendants(id: u32) {
    let signal = |name: &str, id: u32| {
        // Ignore errors, because the process may have exited already.
        let _ = output(Command::new("sh").args(["-c", &format!("kill -{name} {id}")]));
    };
    // Stop every process before killing any: a running process could fork, and the children of a
    // killed process are reparented and could not be found.
    let mut stopped = Vec::new();
    visit_tree(id, &mut |id| {
        signal("STOP", id);
        stopped.push(id);
    });
    stopped.into_iter().for_each(|id| signal("KILL", id));
}

/// Visits a process and then its descendants. Children are listed only after visiting their parent.
fn visit_tree(id: u32, visit: &mut dyn FnMut(u32)) {
    visit(id);
    for (child, _) in parents().into_iter().filter(|(_, parent)| *parent == id) {
        visit_tree(child, visit);
    }
}

/// The PID and parent PID of every process.
fn parents() -> Vec<(u32, u32)> {
    let folders = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let pair = |folder: std::fs::DirEntry| {
        let id = folder.file_name().to_str()?.parse().ok()?;
        let stat = std::fs::read_to_string(folder.path().join("stat")).ok()?;
        // The process name may contain any character. The state and the parent PID follow it.
        let (_, rest) = stat.rsplit_once(')')?;
        Some((id, rest.split_whitespace().nth(1)?.parse().ok()?))
    };
    folders.filter_map(pair).collect()
}

/// Copies the arguments, environment and working directory of `command` to `start`.
fn with_settings_of(mut start: Command, command: &Command) -> Command {
    start.args(command.get_args());
    if let Some(folder) = command.get_current_dir() {
        start.current_dir(folder);
    }
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => start.env(name, value),
            None => start.env_remove(name),
        };
    }
    start
}

/// Runs a command without capturing its output. Returns an error message if it fails, or an empty
/// list on success.
pub(crate) fn shown(command: &mut Command) -> Vec<String> {
    say(&format!("$ {}", text_of(command)));
    match command.status() {
        Ok(status) if status.success() => Vec::new(),
        Ok(status) => vec![format!("ended with {status}")],
        Err(error) => vec![format!("cannot start: {error}")],
    }
}

/// Like `shown`, for a step that later ones need.
pub(crate) fn checked(command: &mut Command) -> Result<(), String> {
    match shown(command).pop() {
        Some(complaint) => Err(format!("{}: {complaint}", text_of(command))),
        None => Ok(()),
    }
}

/// Runs a command and returns its standard output.
///
/// # Errors
/// The command cannot start, or fails. The message includes its stderr.
pub(crate) fn output(command: &mut Command) -> Result<String, String> {
    let output = command
        .output()
        .map_err(|error| format!("cannot start {}: {error}", text_of(command)))?;
    if output.status.success() {
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    } else {
        let reason = String::from_utf8_lossy(&output.stderr);
        Err(format!("{} failed: {}", text_of(command), reason.trim()))
    }
}

/// Formats the command line for display, without the program's directory.
pub(crate) fn text_of(command: &Command) -> String {
    let program = Path::new(command.get_program());
    let name = program.file_name().unwrap_or_default().to_string_lossy();
    let words = command.get_args().map(|word| word.to_string_lossy());
    words.fold(name.into_owned(), |text, word| format!("{text} {word}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parents_are_found() {
        let own = (std::process::id(), std::os::unix::process::parent_id());
        assert!(parents().contains(&own));
    }
}
