//! Checks the licences, sources and security advisories of all dependencies with cargo-deny.

use std::path::Path;
use std::process::Command;

use crate::report::Report;
use crate::run;
use crate::tools::Tool;

const CARGO_DENY: Tool = Tool {
    name: "cargo-deny",
    version: "0.19.0",
    may_be_newer: false,
    is_prebuilt: true,
};
const RULES: &str = ".cargo/deny.toml";

/// Checks the licences and sources of the dependencies in the main workspace and in the fuzz
/// targets' workspace.
pub(crate) fn licences(root: &Path, report: &mut Report) {
    let check = |project: &str| {
        let mut command = deny(root, project, "check")?;
        run::output(command.args(["licenses", "sources"]))
    };
    let result = check(".").and_then(|_| check("tests/fuzz"));
    report.step("licences", result.err().as_slice());
}

/// Checks the dependencies against the RustSec security advisories. Without a network, the check is
/// skipped with a note in the summary.
pub(crate) fn advisories(root: &Path, report: &mut Report) {
    let fetch = deny(root, ".", "fetch").and_then(|mut command| run::output(command.arg("db")));
    if fetch.is_err() {
        return report.note("advisories are not checked: cannot fetch their database");
    }
    let result = deny(root, ".", "check")
        .and_then(|mut command| run::output(command.args(["--disable-fetch", "advisories"])));
    report.step("advisories", result.err().as_slice());
}

fn deny(root: &Path, project: &str, action: &str) -> Result<Command, String> {
    let mut command = Command::new(CARGO_DENY.find(root)?);
    command.current_dir(root.join(project));
    command.args(["--workspace", action, "--config"]);
    command.arg(root.join(RULES));
    Ok(command)
}
