//! `cargo xtask test --deep`: runs every test and check, or some parts of them.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::mpsc;

use crate::dist::{image, program::Program};
use crate::instructions::{self, Purpose};
use crate::nextest::Programs;
use crate::report::Report;
use crate::test::{self, Settings};
use crate::{checked, deny, fuzz, lint, packages, public_items, released, run, simulations};

/// The variables that make the randomised tests run more cases. Property tests draw new cases, but
/// keep their own counts, because some have far more costly cases than others.
const MORE_CASES: [(&str, &str); 4] = [
    ("RINGSCRAPE_TEST_SENDER_SEEDS", "1000"),
    ("RINGSCRAPE_TEST_KILLS", "200"),
    ("RINGSCRAPE_POWER_CASES", "200"),
    ("RINGSCRAPE_TEST_OUTAGE_S", "120"),
];
/// The variables that name the current programs with which ringscrape is compared.
const PEERS: [(&str, &str); 2] = [
    ("RINGSCRAPE_TEST_PROMETHEUS", "prometheus"),
    ("RINGSCRAPE_TEST_VMAGENT", "vmagent"),
];

/// Runs all parts. Those that mostly wait run beside those that compute at idle priority.
pub(crate) fn run(root: &Path, report: &mut Report) {
    let Some(suites) = test::build_suites(root, report) else {
        return;
    };
    let settings = prepare(root, report);
    let (units_running, units_ended) = mpsc::channel::<()>();
    let waiting = |report: &mut Report| {
        end_to_end(&suites, &settings, report);
        over_epoll(root, &suites, report);
        // The unit tests do not run at idle priority, so the heavy tests would miss scrapes.
        let _closed = units_ended.recv();
        heavy(root, &suites, &settings, report);
    };
    let computing = |report: &mut Report| {
        test::units(root, &settings, report);
        drop(units_running);
        report.side_by_side(
            |report| simulations::run(root, report),
            |report| checks(root, report),
        );
    };
    report.side_by_side(waiting, computing);
    report.timed("fuzzing", |report| fuzz::run(root, fuzz::SECONDS, report));
}

/// The part with this name.
pub(crate) fn part(name: &str) -> Option<fn(&Path, &mut Report)> {
    Some(match name {
        "end-to-end" => |root, report| {
            if let Some(suites) = test::build_suites(root, report) {
                end_to_end(&suites, &prepare(root, report), report);
            }
        },
        "epoll" => |root, report| {
            if let Some(suites) = test::build_suites(root, report) {
                over_epoll(root, &suites, report);
            }
        },
        "heavy" => |root, report| {
            if let Some(suites) = test::build_suites(root, report) {
                heavy(root, &suites, &prepare(root, report), report);
            }
        },
        "unit" => |root, report| {
            if test::build_suites(root, report).is_some() {
                test::units(root, &prepare(root, report), report);
            }
        },
        "simulations" => simulations::run,
        "instructions" => |root, report| instructions::run(root, Purpose::Compare, report),
        "public-items" => public_items::run,
        "fuzz" => |root, report| fuzz::run(root, fuzz::SECONDS, report),
        _ => return None,
    })
}

/// Gets the servers and the programs that the tests marked `#[ignore]` need.
fn prepare(root: &Path, report: &mut Report) -> Settings {
    let servers = run::cache_dir(root).join("servers");
    let peers = run::cache_dir(root).join("peers");
    report.timed("servers", |report| {
        packages::install_servers(&servers, report);
        packages::fetch_peers(root, &peers, report);
    });
    report.attempt("releases", || released::build(root));

    let mut settings = Settings::new(root, &MORE_CASES);
    settings.nextest_flags.push("--run-ignored=all".to_owned());
    let mut path = std::env::var_os("PATH").unwrap_or_default();
    path.push(":");
    path.push(servers.join("bin"));
    settings.variables.push(("PATH", path));
    settings.set_default("RINGSCRAPE_TEST_RELEASES", released::programs(root));
    if let Ok(seed) = simulations::first_seed(root) {
        settings.set_default("RINGSCRAPE_TEST_SENDER_FIRST", seed.to_string());
        settings.set_default("RINGSCRAPE_POWER_FIRST", seed.to_string());
    }
    for (variable, name) in PEERS {
        let program = peers.join("usr/bin").join(name);
        if program.exists() {
            settings.set_default(variable, program);
        }
    }
    settings
}

fn end_to_end(suites: &Programs, settings: &Settings, report: &mut Report) {
    suites.run("end-to-end", |command| settings.apply(command), report);
}

/// Runs the usual tests of `crash` and `surface` with epoll instead of io_uring.
fn over_epoll(root: &Path, suites: &Programs, report: &mut Report) {
    let settings = Settings::new(root, &[("RINGSCRAPE_TEST_IO", "epoll")]);
    suites.run("epoll", |command| settings.apply(command), report);
}

/// Runs the tests that would make others miss scrapes, one after another.
fn heavy(root: &Path, suites: &Programs, settings: &Settings, report: &mut Report) {
    let image = report.attempt("image", || pack_image(root));
    let finish = |mut command: Command| {
        command.envs(image.map(|archive| ("RINGSCRAPE_TEST_IMAGE", archive)));
        settings.apply(command)
    };
    suites.run("heavy", finish, report);
}

fn pack_image(root: &Path) -> Result<PathBuf, String> {
    let program = Program::read(&checked::program(root, "ringscrape"))?;
    let image = image::pack(root, &[program], &checked::program(root, "image"))?;
    Ok(image.archive)
}

/// Runs the checks that need builds of their own.
fn checks(root: &Path, report: &mut Report) {
    lint::run(root, report);
    deny::advisories(root, report);
    if cfg!(target_arch = "x86_64") {
        report.attempt("code for arm64", || check_for_arm64(root));
    }
    report.timed("instructions", |report| {
        instructions::run(root, Purpose::CompareIfInstalled, report);
    });
    report.timed("public items", |report| public_items::run(root, report));
    // The fuzzing builds its targets again, and reports any error.
    report.timed("fuzz build", |_| fuzz::build(root));
}

/// Compiles the parser's NEON code, which otherwise only a release would.
fn check_for_arm64(root: &Path) -> Result<(), String> {
    let mut check = run::script(root, "cross-cargo");
    check.args(["aarch64", "check", "--package=ringscrape-exposition"]);
    run::checked(&mut run::in_idle_time(&check))
}
