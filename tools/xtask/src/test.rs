//! `cargo xtask test`: runs the usual tests, or those of one crate.
//!
//! End-to-end tests spend most of their time waiting, so they start as soon as they are built. The
//! rest of the build and the unit tests get the CPU that they leave.

use std::ffi::OsString;
use std::path::Path;
use std::process::Command;

use crate::nextest::Programs;
use crate::report::Report;
use crate::{checked, packages, run};

/// The package whose suites start real processes.
const END_TO_END: &str = "ringscrape-tests";
/// The packages with tests that run the program.
const NEED_PROGRAM: [&str; 2] = [END_TO_END, "xtask"];
/// A fixed seed for property tests, so that a new failure points to a change of the code.
const SAME_CASES: (&str, &str) = ("PROPTEST_RNG_SEED", "1");

/// What a run tells its tests.
#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) variables: Vec<(&'static str, OsString)>,
    pub(crate) nextest_flags: Vec<String>,
}

impl Settings {
    /// Names the program, and sets each of the `defaults` that the user has not set.
    pub(crate) fn new(root: &Path, defaults: &[(&'static str, &str)]) -> Self {
        let program = checked::program(root, "ringscrape");
        let mut settings = Self {
            variables: vec![("RINGSCRAPE_BIN", program.into())],
            nextest_flags: Vec::new(),
        };
        for (name, value) in defaults {
            settings.set_default(name, value);
        }
        settings
    }

    pub(crate) fn usual(root: &Path) -> Self {
        Self::new(root, &[SAME_CASES])
    }

    pub(crate) fn set_default(&mut self, name: &'static str, value: impl Into<OsString>) {
        if std::env::var_os(name).is_none() {
            self.variables.push((name, value.into()));
        }
    }

    pub(crate) fn apply(&self, mut command: Command) -> Command {
        command.envs(self.variables.iter().cloned());
        command.args(&self.nextest_flags);
        command
    }
}

/// Runs all tests that are not marked `#[ignore]`.
pub(crate) fn usual(root: &Path, report: &mut Report) {
    let settings = Settings::usual(root);
    let Some(suites) = build_suites(root, report) else {
        return;
    };
    report.side_by_side(
        |report| suites.run("end-to-end", |command| settings.apply(command), report),
        |report| units(root, &settings, report),
    );
}

/// The same without the end-to-end tests.
pub(crate) fn quick(root: &Path, report: &mut Report) {
    if build_suites(root, report).is_some() {
        units(root, &Settings::usual(root), report);
    }
}

/// Runs the tests of one crate. `filters` are passed to nextest.
pub(crate) fn one_crate(root: &Path, name: &str, filters: &[&str], report: &mut Report) {
    let package = match package_named(root, name) {
        Ok(package) => package,
        Err(error) => return report.step(name, &[error]),
    };
    if NEED_PROGRAM.contains(&package.as_str()) && build_suites(root, report).is_none() {
        return;
    }
    let mut selection = vec![format!("--package={package}"), "--tests".to_owned()];
    let profile = if package == END_TO_END {
        "end-to-end"
    } else {
        // Whoever tests one crate is changing it. Cargo keeps this build beside the usual one.
        let of_package = format!("--config=profile.{}.package.{package}", checked::PROFILE);
        selection.push(format!("{of_package}.incremental=true"));
        selection.push(format!("{of_package}.codegen-units=256"));
        "unit"
    };
    let selection = Vec::from_iter(selection.iter().map(String::as_str));
    let mut settings = Settings::usual(root);
    settings.nextest_flags = filters.iter().map(|&word| word.to_owned()).collect();
    let build = || Programs::build(root, "crate", &selection, run::at_usual_priority);
    if let Some(programs) = report.attempt("build", build) {
        programs.run(profile, |command| settings.apply(command), report);
    }
}

/// Installs what the tests need, and builds the program and the end-to-end suites.
pub(crate) fn build_suites(root: &Path, report: &mut Report) -> Option<Programs> {
    report.timed("packages", packages::run);
    report.attempt("build of the program and its suites", || {
        let suites = ["--package", END_TO_END, "--test=*"];
        let mut build = checked::cargo(root, &["build", "--package=ringscrape", "--bins"]);
        run::checked(build.args(suites))?;
        Programs::build(root, "suites", &suites, run::at_usual_priority)
    })
}

/// Builds and runs all other tests. They yield the CPU to the end-to-end tests, but not to the
/// compiler, because some wait for servers.
pub(crate) fn units(root: &Path, settings: &Settings, report: &mut Report) {
    let build = || Programs::build(root, "units", &["--workspace"], run::in_idle_time);
    let Some(programs) = report.attempt("build of the unit tests", build) else {
        return;
    };
    report.attempt("examples in the documentation", || {
        // No other crate has any.
        let examples = checked::cargo(root, &["test", "--package=ringscrape-engine", "--doc"]);
        run::checked(&mut run::at_low_priority(&examples))
    });
    let finish = |command| run::at_low_priority(&settings.apply(command));
    programs.run("unit", finish, report);
}

/// The package with this name, which may lack `ringscrape-`, or with this folder.
fn package_named(root: &Path, name: &str) -> Result<String, String> {
    let workspace = run::metadata(root, &["--no-deps"])?;
    let mut known = Vec::new();
    for package in workspace["packages"].as_array().into_iter().flatten() {
        let full = package["name"].as_str().unwrap_or_default();
        let short = full.trim_start_matches("ringscrape-");
        let manifest = Path::new(package["manifest_path"].as_str().unwrap_or_default());
        if [full, short].contains(&name) || manifest.ends_with(Path::new(name).join("Cargo.toml")) {
            return Ok(full.to_owned());
        }
        known.push(short);
    }
    known.sort_unstable();
    Err(format!("no such crate; choose from {}", known.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crate_is_found_by_its_name_or_its_folder() {
        let root = crate::root();
        for name in [
            "ringscrape-remote-write",
            "remote-write",
            "remote_write",
            "engine/remote_write/",
        ] {
            let package = package_named(&root, name).unwrap();
            assert_eq!(package, "ringscrape-remote-write");
        }
        assert_eq!(package_named(&root, "cli").unwrap(), "ringscrape");
        let error = package_named(&root, "remote").unwrap_err();
        assert!(error.contains(", remote-write, "), "{error}");
    }
}
