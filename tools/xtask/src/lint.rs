//! `cargo xtask lint`: checks format, tidiness, licences and clippy, and runs each benchmark once.

use std::path::Path;
use std::process::Command;

use crate::report::Report;
use crate::{checked, deny, run, tidy};

/// Runs all steps, whether or not earlier ones fail.
pub(crate) fn run(root: &Path, report: &mut Report) {
    add_components(report);
    let mut format = run::cargo(root, &["fmt", "--all", "--check"]);
    report.step("format", &run::shown(&mut format));
    tidy::run(root, report);
    report.timed("licences", |report| deny::licences(root, report));
    report.timed("clippy", |report| {
        let mut clippy = checked::cargo(root, &["clippy", "--workspace", "--all-targets"]);
        clippy.args(["--quiet", "--", "--deny=warnings"]);
        report.step("clippy", &run::shown(&mut run::in_idle_time(&clippy)));
    });
    report.timed("benchmarks", |report| {
        let words = ["test", "--package=ringscrape-micro", "--bench=*"];
        let result = run::output(&mut run::in_idle_time(&checked::cargo(root, &words)));
        report.step("benchmarks", result.err().as_slice());
    });
}

/// Installs rustfmt and clippy with rustup if they are missing.
fn add_components(report: &mut Report) {
    for (program, component) in [("cargo-fmt", "rustfmt"), ("cargo-clippy", "clippy")] {
        let is_missing = run::output(Command::new(program).arg("--version")).is_err();
        let mut add = Command::new("rustup");
        add.args(["component", "add", component]);
        if is_missing && !run::shown(&mut add).is_empty() {
            report.note(&format!(
                "{component} is missing and rustup could not add it"
            ));
        }
    }
}
