//! Runs every check and test of the repository and counts the results.
//!
//! End-to-end suites spend most of their time waiting, so they run in parallel as soon as the
//! program is built. Unit tests and the rest of the build run alongside them at lower priority.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread::{self, ScopedJoinHandle};
use std::time::Duration;

use crate::dist::{image, program::Program};
use crate::instructions::{self, Purpose};
use crate::report::Report;
use crate::suites::{self, Built, Environment, Group, Suite};
use crate::{deny, fuzz, packages, public_items, released, run, simulations, tidy};

/// The cargo profile of all builds and tests. Using only one means that nothing is built twice.
const PROFILE: &str = "checked";
/// The script that leaves most test programs unoptimised.
const RUSTC_WRAPPER: &str = "tools/xtask/rustc-wrapper";

/// Which checks and tests to run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Extent {
    /// Skips the end-to-end suites, which start real processes.
    Quick,
    /// All tests that are not marked `#[ignore]`.
    Usual,
    /// All tests with more random cases, and simulations, fuzzing and instruction counts.
    Deep,
}

/// Cargo arguments that build everything at once. Separate builds would recompile dependencies with
/// different features.
const ALL: [&str; 5] = ["build", "--workspace", "--bins", "--tests", "--examples"];
/// The binary that the end-to-end suites run.
const PROGRAM: &str = "ringscrape";
/// A fixed proptest seed for runs without `--deep`, so that a new failure points to a code change.
const SAME_CASES: (&str, &str) = ("PROPTEST_RNG_SEED", "1");
/// Environment variables that make the randomised tests run more cases with `--deep`. Values that
/// are already set are kept.
const DEEP: [(&str, &str); 5] = [
    ("RINGSCRAPE_TEST_SENDER_SEEDS", "2000"),
    ("PROPTEST_CASES", "500"),
    ("RINGSCRAPE_TEST_KILLS", "200"),
    ("RINGSCRAPE_POWER_CASES", "600"),
    ("RINGSCRAPE_TEST_OUTAGE_S", "120"),
];
/// The variable with the first of those seeds.
const SENDER_FIRST: &str = "RINGSCRAPE_TEST_SENDER_FIRST";
/// The variables that name the current programs with which `--deep` compares ringscrape.
const PEERS: [(&str, &str); 2] = [
    ("RINGSCRAPE_TEST_PROMETHEUS", "prometheus"),
    ("RINGSCRAPE_TEST_VMAGENT", "vmagent"),
];
/// The timeout of one suite, so that a hung test is reported by name instead of blocking the run.
/// The slowest suite takes about 8 minutes.
const TIME_LIMIT: Duration = Duration::from_secs(20 * 60);
/// The timeout of one suite with `--deep`, where the slowest takes about 20 minutes.
const DEEP_TIME_LIMIT: Duration = Duration::from_secs(60 * 60);

/// Runs all steps. A failed step does not stop later ones, except that tests need a successful
/// build.
pub(crate) fn run(root: &Path, extent: Extent, report: &mut Report) {
    report.timed("packages", |report| {
        packages::run(report);
        components(report);
    });
    report.timed("format, tidy, licences", |report| {
        let mut format = run::cargo(root, &["fmt", "--all", "--check"]);
        report.step("format", &run::shown(&mut format));
        tidy::run(root, report);
        deny::licences(root, report);
        if extent == Extent::Deep {
            deny::advisories(root, report);
        }
    });
    if extent == Extent::Deep {
        prepare_deep(root, report);
    }
    tests(root, extent, report);
    if extent == Extent::Deep {
        report.timed("fuzzing", |report| fuzz::run(root, fuzz::SECONDS, report));
    } else if report.ignored > 0 {
        report.note(&format!("{} more tests run with --deep", report.ignored));
    }
}

/// The part of `--deep` with this name. A whole run has several at a time.
pub(crate) fn part(name: &str) -> Option<fn(&Path, &mut Report)> {
    Some(match name {
        "suites" => |root, report| {
            prepare_deep(root, report);
            let environment = environment(root, Extent::Deep);
            let suites = build(root, report).unwrap_or_default();
            report.merge(suites::one_after_another(suites, &environment));
        },
        "epoll" => |root, report| {
            if build(root, report).is_some() {
                over_epoll(root, DEEP_TIME_LIMIT, report);
            }
        },
        "heavy" => |root, report| {
            prepare_deep(root, report);
            if build(root, report).is_some() {
                heavy(root, report);
            }
        },
        "simulations" => |root, report| {
            if build(root, report).is_some() {
                simulations::run(root, &programs(root), DEEP_TIME_LIMIT, report);
            }
        },
        "instructions" => |root, report| instructions::run(root, Purpose::Compare, report),
        "public-items" => public_items::run,
        "fuzz" => |root, report| fuzz::run(root, fuzz::SECONDS, report),
        _ => return None,
    })
}

/// Gets the servers and the programs that the tests marked `#[ignore]` need.
fn prepare_deep(root: &Path, report: &mut Report) {
    report.timed("servers", |report| {
        packages::install_servers(&servers(root), report);
        packages::fetch_peers(root, &peers(root), report);
    });
    report.timed("releases", |report| {
        report.step("releases", &Vec::from_iter(released::build(root).err()));
    });
}

/// Builds everything, and returns the suites unless that fails.
fn build(root: &Path, report: &mut Report) -> Option<Vec<Suite>> {
    packages::run(report);
    let mut all = Vec::new();
    let complaints = suites::build(&mut cargo(root, &ALL), |built, _| {
        if let Built::Tests(suite) = built {
            all.push(suite);
        }
    });
    report.step("build", &complaints);
    complaints.is_empty().then_some(all)
}

/// Builds and runs all tests, each suite as soon as it is built.
fn tests(root: &Path, extent: Extent, report: &mut Report) {
    let environment = environment(root, extent);
    let limit = environment.time_limit;
    let (large, large_queue) = mpsc::channel();
    let (small, small_queue) = mpsc::channel();
    let (unit, unit_queue) = mpsc::channel();
    thread::scope(|scope| {
        let queues = [large_queue, small_queue, unit_queue];
        let mut threads = vec![scope.spawn(|| run_suites(root, queues, &environment))];
        let mut dispatcher = Dispatcher {
            extent,
            large,
            small,
            unit,
            early: Vec::new(),
            is_program_built: false,
        };
        let is_built = report.timed("build", |report| {
            let mut command = cargo(root, &ALL);
            let complaints =
                suites::build(&mut command, |built, cargo| dispatcher.take(built, cargo));
            report.step("build", &complaints);
            complaints.is_empty()
        });
        drop(dispatcher);
        if is_built {
            report.timed("clippy", |report| {
                let mut clippy = cargo(root, &["clippy", "--workspace", "--all-targets"]);
                clippy.args(["--quiet", "--", "--deny=warnings"]);
                report.step("clippy", &run::shown(&mut run::in_idle_time(&clippy)));
            });
            let words = ["test", "--workspace", "--doc"];
            let mut command = run::in_idle_time(&cargo(root, &words));
            suites::run("documentation", &mut command, limit, report);
        }
        if is_built && extent == Extent::Deep {
            threads.push(scope.spawn(|| {
                let mut report = Report::default();
                simulations::run(root, &programs(root), limit, &mut report);
                report
            }));
            report.timed("instructions", |report| {
                instructions::run(root, Purpose::CompareIfInstalled, report);
            });
            report.timed("public items", |report| public_items::run(root, report));
            // Build the fuzz targets now, while the CPU is partly idle. Errors are ignored here,
            // because the fuzzing step builds them again and reports failures.
            report.timed("fuzz build", |_| fuzz::build(root));
        }
        threads.into_iter().for_each(|thread| join(thread, report));
    });
}

/// Runs the suites of each [`Group`] as they are built. With `--deep` the heavy tests follow,
/// beside which only work of idle priority is left.
fn run_suites(root: &Path, queues: [Receiver<Suite>; 3], environment: &Environment) -> Report {
    let ([large, small, unit], is_deep) = (queues, environment.includes_ignored);
    let run = |queue| suites::one_after_another(queue, environment);
    let mut report = thread::scope(|scope| {
        let others = [small, unit].map(|queue| scope.spawn(move || run(queue)));
        let mut report = run(large);
        if is_deep {
            over_epoll(root, environment.time_limit, &mut report);
        }
        others.into_iter().for_each(|one| join(one, &mut report));
        report
    });
    if is_deep {
        heavy(root, &mut report);
    }
    report
}

fn join(thread: ScopedJoinHandle<'_, Report>, report: &mut Report) {
    match thread.join() {
        Ok(counted) => report.merge(counted),
        Err(_) => report.step("runner", &["panicked".to_owned()]),
    }
}

/// Runs the tests that would make others miss scrapes, one after another.
fn heavy(root: &Path, report: &mut Report) {
    let mut command = cargo(root, &["test", "--workspace"]);
    command.args(["--test=surface", "--", "--ignored", "--test-threads=1"]);
    command.arg("--show-output").args(suites::HEAVY);
    command.envs(environment(root, Extent::Deep).variables);
    let folder = programs(root).join("image");
    let program = Program::read(&programs(root).join(PROGRAM));
    match program.and_then(|program| image::pack(root, &[program], &folder)) {
        Ok(image) => _ = command.env("RINGSCRAPE_TEST_IMAGE", image.archive),
        Err(error) => report.step("image", &[error]),
    }
    suites::run("heavy tests", &mut command, DEEP_TIME_LIMIT, report);
}

/// Reruns the `crash` and `surface` suites with epoll instead of io_uring.
fn over_epoll(root: &Path, limit: Duration, report: &mut Report) {
    let mut command = cargo(root, &["test", "--workspace"]);
    command
        .args([
            "--test=crash",
            "--test=surface",
            "--",
            "--show-output",
            &suites::test_threads(),
        ])
        .env("RINGSCRAPE_BIN", programs(root).join(PROGRAM))
        .env("RINGSCRAPE_TEST_IO", "epoll");
    suites::run("crash and surface over epoll", &mut command, limit, report);
}

/// Sends each newly built test suite to the queue of its [`Group`].
struct Dispatcher {
    extent: Extent,
    large: Sender<Suite>,
    small: Sender<Suite>,
    unit: Sender<Suite>,
    /// Suites that are held back until the `ringscrape` binary is built, because they may run it.
    early: Vec<Suite>,
    is_program_built: bool,
}

impl Dispatcher {
    /// Handles a newly built executable. `cargo` is the PID of the build, which is still running.
    fn take(&mut self, built: Built, cargo: u32) {
        match built {
            Built::Program(path) if path.ends_with(PROGRAM) => {
                self.is_program_built = true;
                if self.extent != Extent::Quick {
                    run::make_idle(cargo);
                }
            }
            Built::Program(_) => {}
            Built::Tests(suite) => self.early.push(suite),
        }
        if !self.is_program_built {
            return;
        }
        for suite in self.early.drain(..) {
            let queue = match suite.group() {
                Group::Unit => &self.unit,
                _ if self.extent == Extent::Quick => continue,
                Group::Large => &self.large,
                Group::Small => &self.small,
            };
            let _runner_is_gone = queue.send(suite);
        }
    }
}

/// Builds a cargo command that uses the tests' build profile.
fn cargo(root: &Path, words: &[&str]) -> Command {
    let mut command = run::cargo(root, words);
    command.args(["--profile", PROFILE]);
    command.env("RUSTC_WORKSPACE_WRAPPER", root.join(RUSTC_WRAPPER));
    command
}

/// The environment variables and settings for running the test suites.
fn environment(root: &Path, extent: Extent) -> Environment {
    let program = programs(root).join(PROGRAM).into_os_string();
    let mut all = vec![("RINGSCRAPE_BIN", program)];
    let set: &[(&str, &str)] = match extent {
        Extent::Deep => &DEEP,
        Extent::Quick | Extent::Usual => &[SAME_CASES],
    };
    let is_unset = |(name, _): &&(&str, &str)| std::env::var_os(name).is_none();
    let set = set.iter().filter(is_unset);
    all.extend(set.map(|(name, value)| (*name, OsString::from(value))));
    if extent == Extent::Deep {
        let mut path = std::env::var_os("PATH").unwrap_or_default();
        path.push(":");
        path.push(servers(root).join("bin"));
        all.push(("PATH", path));
        all.push(("RINGSCRAPE_TEST_RELEASES", released::programs(root).into()));
        if std::env::var_os(SENDER_FIRST).is_none() {
            let seed = simulations::first_seed(root);
            all.extend(seed.map(|seed| (SENDER_FIRST, seed.to_string().into())));
        }
        for (name, program) in PEERS.iter().filter(is_unset) {
            let program = peers(root).join("usr/bin").join(program);
            all.extend(program.exists().then(|| (*name, program.into())));
        }
    }
    Environment {
        variables: all,
        includes_ignored: extent == Extent::Deep,
        time_limit: match extent {
            Extent::Deep => DEEP_TIME_LIMIT,
            Extent::Quick | Extent::Usual => TIME_LIMIT,
        },
    }
}

/// The folder of the servers that only `--deep` uses.
fn servers(root: &Path) -> PathBuf {
    run::target_dir(root).join("servers")
}

/// The folder of the `PEERS`.
fn peers(root: &Path) -> PathBuf {
    run::target_dir(root).join("peers")
}

/// Installs rustfmt and clippy with rustup if they are missing.
fn components(report: &mut Report) {
    for (program, component) in [("cargo-fmt", "rustfmt"), ("cargo-clippy", "clippy")] {
        if run::output(Command::new(program).arg("--version")).is_err() {
            let complaints =
                run::shown(Command::new("rustup").args(["component", "add", component]));
            if !complaints.is_empty() {
                report.note(&format!(
                    "{component} is missing and rustup could not add it"
                ));
            }
        }
    }
}

/// The folder of the built programs.
fn programs(root: &Path) -> PathBuf {
    run::target_dir(root).join(PROFILE)
}
