//! Finds test binaries (suites) in cargo's build messages, runs them, and counts the results.

use std::ffi::OsString;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::bounded::{self, Ending};
use crate::counts::Counts;
use crate::report::Report;
use crate::run::{self, say};

/// The tests of `surface` that load all cores or need the image. `--deep` runs them last.
pub(crate) const HEAVY: [&str; 8] = [
    "costly::twenty_clients",
    "memory::a_thousand_targets",
    "memory::a_million_targets",
    "deploy::image::",
    "deploy::installed::",
    "deploy::runbook::",
    "deploy::stand_in::",
    "deploy::upgrades::",
];

/// The package of end-to-end tests, which start real processes and spend most of their time
/// waiting.
const DRIVING: &str = "ringscrape-tests";
/// The end-to-end suites that have enough tests to use all test threads throughout.
const LARGE: [&str; 2] = ["cluster", "surface"];

/// A group of suites that run one after another. The groups run in parallel.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Group {
    /// The large end-to-end suites. Run together, they would overload two cores.
    Large,
    /// The other end-to-end suites.
    Small,
    /// Unit tests. They yield the CPU to end-to-end tests, but not to the compiler, because some
    /// wait for servers.
    Unit,
}

/// The libtest flag for how many tests of an end-to-end suite run in parallel.
///
/// Such a test takes a tenth of a core on average and half a core at most. Scrapes time out when no
/// core is free, so more than half of the machine is left for bursts and slow hosts.
pub(crate) fn test_threads() -> String {
    let cores = thread::available_parallelism().map_or(1, usize::from);
    format!("--test-threads={}", (3 * cores).clamp(6, 12))
}

/// The settings with which test suites are run.
#[derive(Debug, Default)]
pub(crate) struct Environment {
    pub(crate) variables: Vec<(&'static str, OsString)>,
    /// Whether tests marked `#[ignore]` run too.
    pub(crate) includes_ignored: bool,
    /// A suite that takes longer is killed and fails.
    pub(crate) time_limit: Duration,
}

/// An executable that cargo has built.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Built {
    Program(PathBuf),
    Tests(Suite),
}

impl Built {
    /// Parses one of cargo's JSON messages. Returns `None` if it does not announce an executable.
    fn of(message: &Value) -> Option<Self> {
        let program = PathBuf::from(message["executable"].as_str()?);
        if message["profile"]["test"] == true {
            Suite::of(message, program).map(Self::Tests)
        } else {
            Some(Self::Program(program))
        }
    }
}

/// A test binary.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Suite {
    package: String,
    version: String,
    /// The display name, such as `wal all` or `wal lib`: the package without its `ringscrape-`
    /// prefix, then the target's name or kind.
    pub(crate) name: String,
    manifest: PathBuf,
    program: PathBuf,
    /// Whether the binary is a benchmark. As a test, a benchmark runs each case once and does not
    /// accept libtest's arguments.
    is_bench: bool,
}

impl Suite {
    fn of(message: &Value, program: PathBuf) -> Option<Self> {
        let (place, id) = message["package_id"].as_str()?.rsplit_once('#')?;
        // Cargo omits the package name from the ID if it equals the directory name.
        let folder = place.rsplit('/').next().unwrap_or_default();
        let (package, version) = id.split_once('@').unwrap_or((folder, id));
        let target = message["target"]["name"].as_str()?;
        let kind = message["target"]["kind"][0].as_str()?;
        let short = package.strip_prefix("ringscrape-").unwrap_or(package);
        let is_own = target.replace('_', "-") == package;
        Some(Self {
            name: match (package, is_own) {
                (DRIVING, false) => target.to_owned(),
                (_, true) => format!("{short} {kind}"),
                (_, false) => format!("{short} {target}"),
            },
            package: package.to_owned(),
            version: version.to_owned(),
            manifest: message["manifest_path"].as_str()?.into(),
            program,
            is_bench: kind == "bench",
        })
    }

    pub(crate) fn group(&self) -> Group {
        match self.package.as_str() {
            DRIVING if LARGE.contains(&self.name.as_str()) => Group::Large,
            DRIVING => Group::Small,
            _ => Group::Unit,
        }
    }

    /// Builds the command that runs the suite in its package's directory, with the environment
    /// variables that cargo would set.
    fn command(&self, environment: &Environment) -> Command {
        let folder = self.manifest.parent().unwrap_or(Path::new("."));
        let mut command = Command::new(&self.program);
        command
            .current_dir(folder)
            .env("CARGO_MANIFEST_DIR", folder)
            .env("CARGO_MANIFEST_PATH", &self.manifest)
            .env("CARGO_PKG_NAME", &self.package)
            .env("CARGO_PKG_VERSION", &self.version)
            .envs(environment.variables.iter().cloned());
        if !self.is_bench {
            // libtest's `--report-time` flag is unstable, and `RUSTC_BOOTSTRAP` allows it on stable
            // Rust.
            command.env("RUSTC_BOOTSTRAP", "1");
            command.args(["-Zunstable-options", "--report-time", "--show-output"]);
            if environment.includes_ignored {
                // `try-dist` runs the tests of arm64, because they need a release.
                command.args(["--include-ignored", "--skip=arm64::"]);
                command.args(HEAVY.map(|name| format!("--skip={name}")));
            }
        }
        if self.group() == Group::Unit {
            return run::at_low_priority(&command);
        }
        command.arg(test_threads());
        command
    }
}

/// Runs the cargo build `command`, and calls `take` with each executable as soon as it is built,
/// together with cargo's PID.
///
/// Returns the first line of every warning and error.
pub(crate) fn build(command: &mut Command, mut take: impl FnMut(Built, u32)) -> Vec<String> {
    say(&format!("$ {}", run::text_of(command)));
    command.arg("--message-format=json");
    let mut child = match command.stdout(Stdio::piped()).spawn() {
        Ok(child) => child,
        Err(error) => return vec![format!("cannot start: {error}")],
    };
    let mut complaints = Vec::new();
    let messages = child.stdout.take().map(BufReader::new);
    for line in messages.into_iter().flat_map(BufRead::lines) {
        let message = line.ok().and_then(|line| serde_json::from_str(&line).ok());
        let message: Value = message.unwrap_or_default();
        if let Some(built) = Built::of(&message) {
            take(built, child.id());
        } else if let Some(text) = message["message"]["rendered"].as_str() {
            say(text);
            complaints.extend(text.lines().next().map(str::to_owned));
        }
    }
    match child.wait() {
        Ok(status) if status.success() => {}
        Ok(status) => complaints.push(format!("ended with {status}")),
        Err(error) => complaints.push(error.to_string()),
    }
    complaints
}

/// Runs a test program and counts its tests. Its output is shown only if it fails.
pub(crate) fn run(name: &str, command: &mut Command, limit: Duration, report: &mut Report) {
    let began = Instant::now();
    let (output, ending) = bounded::run(name, command, limit);
    let (mut counts, output) = Counts::read(&output);
    if ending == Ending::TimedOut {
        counts.fail_unfinished();
    }
    if ending != Ending::Success && counts.failed.is_empty() {
        counts.failed.push("no failing test identified".to_owned());
    }
    let seconds = began.elapsed().as_secs_f64();
    say(&match counts.failed.is_empty() {
        true => format!("{name}: {} passed in {seconds:.0} s", counts.passed),
        false => format!("--- {name} failed:\n{output}---"),
    });
    report.took(name, began.elapsed());
    report.suite(name, counts);
}

/// Runs suites as they arrive, and prints each result when it is ready.
pub(crate) fn one_after_another(
    suites: impl IntoIterator<Item = Suite>,
    environment: &Environment,
) -> Report {
    let mut report = Report::default();
    for suite in suites {
        let mut command = suite.command(environment);
        run(
            &suite.name,
            &mut command,
            environment.time_limit,
            &mut report,
        );
    }
    report
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn suite(id: &str, target: &str, kind: &str) -> Suite {
        let built = Built::of(&json!({
            "reason": "compiler-artifact",
            "package_id": id,
            "manifest_path": "/root/some/Cargo.toml",
            "target": {"kind": [kind], "name": target},
            "profile": {"test": true},
            "executable": "/root/target/checked/deps/x-1",
        }));
        match built {
            Some(Built::Tests(suite)) => suite,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn suites_are_named_by_package_and_target() {
        for (id, target, kind, name) in [
            ("tests#ringscrape-tests@0.1.0", "crash", "test", "crash"),
            ("wal#ringscrape-wal@0.1.0", "all", "test", "wal all"),
            (
                "wal#ringscrape-wal@0.1.0",
                "ringscrape_wal",
                "lib",
                "wal lib",
            ),
            ("tools/xtask#0.1.0", "xtask", "bin", "xtask bin"),
        ] {
            let id = format!("path+file:///root/{id}");
            assert_eq!(suite(&id, target, kind).name, name);
        }
    }

    #[test]
    fn programs_are_told_from_tests_and_from_what_cannot_run() {
        let library = json!({"profile": {"test": false}, "executable": null});
        assert_eq!(Built::of(&library), None);
        assert_eq!(Built::of(&json!({"reason": "build-finished"})), None);
        let program = json!({"profile": {"test": false}, "executable": "/root/ringscrape"});
        let expected = Built::Program("/root/ringscrape".into());
        assert_eq!(Built::of(&program), Some(expected));
    }

    #[test]
    fn a_suite_runs_in_its_folder_and_a_benchmark_without_arguments() {
        let id = "path+file:///root/some#ringscrape-some@0.1.0";
        let command = suite(id, "x", "test").command(&Environment::default());
        assert_eq!(command.get_current_dir(), Some(Path::new("/root/some")));
        assert!(command.get_args().any(|word| word == "--report-time"));
        let command = suite(id, "x", "bench").command(&Environment::default());
        let program = "/root/target/checked/deps/x-1";
        assert_eq!(command.get_args().last(), Some(program.as_ref()));
    }

    #[test]
    fn the_large_end_to_end_suites_are_one_group() {
        let group = |package, name| suite(&format!("/x#{package}@0.1.0"), name, "test").group();
        assert_eq!(group(DRIVING, "cluster"), Group::Large);
        assert_eq!(group(DRIVING, "surface"), Group::Large);
        assert_eq!(group(DRIVING, "crash"), Group::Small);
        assert_eq!(group("ringscrape-micro", "cluster"), Group::Unit);
    }
}
