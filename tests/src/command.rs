//! Runs commands to completion and captures their exit code and output.

use std::path::Path;
use std::process::Command;

/// The result of a command.
#[derive(Debug)]
pub struct Output {
    /// The exit code; `None` if the process was killed by a signal.
    pub code: Option<i32>,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
}

impl Output {
    /// Asserts the exit code.
    #[track_caller]
    pub fn expect(self, code: i32) -> Self {
        assert_eq!(self.code, Some(code), "{}", self.text());
        self
    }

    /// Asserts the exit code, and that standard error contains `part`.
    #[track_caller]
    pub fn expect_message(self, code: i32, part: &str) -> Self {
        assert_contains(&self.stderr, part);
        self.expect(code)
    }

    /// Standard output followed by standard error.
    pub fn text(&self) -> String {
        format!("{}{}", self.stdout, self.stderr)
    }
}

/// Runs a command to completion.
#[track_caller]
pub fn run(command: &mut Command) -> Output {
    let output = command.output().expect("cannot start the program");
    Output {
        code: output.status.code(),
        stdout: String::from_utf8(output.stdout).expect("stdout is UTF-8"),
        stderr: String::from_utf8(output.stderr).expect("stderr is UTF-8"),
    }
}

/// A command that runs the `ringscrape` binary with these arguments.
pub fn cli(arguments: &[&str]) -> Command {
    let mut command = Command::new(crate::engine::ringscrape());
    command.args(arguments);
    command
}

/// A command that has `dir` as its working and home directory. `line` is split at whitespace.
pub fn command_in(dir: &Path, line: &str) -> Command {
    let mut words = line.split_whitespace();
    let mut command = Command::new(words.next().expect("a program"));
    command.args(words).current_dir(dir).env("HOME", dir);
    command
}

/// Asserts that `text` contains `part`, and shows both if not.
#[track_caller]
pub fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in:\n{text}");
}
