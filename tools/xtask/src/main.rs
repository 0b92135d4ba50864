//! `cargo xtask`: runs the repository's tests, checks and packaging, and prints a summary line.

#![forbid(unsafe_code)]

mod admission;
mod bounded;
mod checked;
mod cost;
mod deep;
mod deny;
mod dist;
mod fuzz;
mod guided;
mod instructions;
mod junit;
mod lint;
mod nextest;
mod packages;
mod public_items;
mod released;
mod report;
mod run;
mod simulations;
mod test;
mod tidy;
mod tools;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use instructions::Purpose;
use report::Report;

const USAGE: &str = "\
Usage: cargo xtask COMMAND

Commands:
  test [--quick]   run the tests. --quick skips those that start whole processes
  test CRATE [FILTER...]
                   run the tests of one crate whose names contain a filter. The end-to-end tests
                   are the crate `tests`
  test --deep [PART...]
                   run lint and all tests, with more random cases, long simulations and fuzzing; or
                   only these parts: end-to-end, epoll, heavy, unit, simulations, instructions,
                   public-items, fuzz
  lint             check format, tidy, licences and clippy, and run each benchmark once
  tidy             check the rules of this repository that no other tool checks
  deny             check the licences and security advisories of dependencies, with cargo-deny
  public-items     compare the crates' public items with the last release, with cargo-semver-checks,
                   and compile the command line of each release against them
  fuzz [SECONDS]   run each fuzz target (default: 20 seconds each)
  cost             write the README's headline, and the tables and chart of bench/records
  instructions [--update]
                   compare the hot paths' instructions per sample with
                   bench/micro/instructions.toml, or update that file; needs valgrind
  packages         install the Debian packages that the tests use
  licences FILE    write the licence texts of the program's dependencies to a file
  guided           build the program with profile-guided optimisation, under target/guided
  dist [IMAGE]     make a release for amd64 and arm64, under target/dist. IMAGE is the repository
                   from which its chart takes the image
  deb [PROGRAM]    build a Debian package of the program (or of this build), under target/debian
  image [PROGRAM]  build a container image of the program (or of this build), under target/image
";

fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let root = root();
    let mut report = Report::default();
    match words.as_slice() {
        ["test"] => test::usual(&root, &mut report),
        ["test", "--quick"] => test::quick(&root, &mut report),
        ["test", "--deep"] => deep::run(&root, &mut report),
        ["test", "--deep", names @ ..] => match names
            .iter()
            .map(|name| deep::part(name))
            .collect::<Option<Vec<_>>>()
        {
            Some(parts) => parts.iter().for_each(|part| part(&root, &mut report)),
            None => return usage(),
        },
        ["test", name, filters @ ..] if !name.starts_with('-') => {
            test::one_crate(&root, name, filters, &mut report);
        }
        ["lint"] => {
            packages::run(&mut report);
            lint::run(&root, &mut report);
        }
        ["tidy"] => tidy::run(&root, &mut report),
        ["deny"] => {
            deny::licences(&root, &mut report);
            deny::advisories(&root, &mut report);
        }
        ["public-items"] => public_items::run(&root, &mut report),
        ["licences", file] => {
            let written = dist::licences::write(&root, Path::new(file));
            report.step("licence texts", written.err().as_slice());
        }
        ["instructions"] => instructions::run(&root, Purpose::Compare, &mut report),
        ["instructions", "--update"] => instructions::run(&root, Purpose::Update, &mut report),
        ["cost"] => cost::write(&root, &mut report),
        ["dist", image @ ..] if image.len() < 2 => {
            let made = dist::release(&root, image.first().unwrap_or(&dist::LOCAL_IMAGE));
            report.step("release", made.err().as_slice());
        }
        ["deb", program @ ..] if program.len() < 2 => {
            let made = dist::local_deb(&root, program.first().copied());
            report.step("package", made.err().as_slice());
        }
        ["image", program @ ..] if program.len() < 2 => {
            let made = dist::local_image(&root, program.first().copied());
            report.step("image", made.err().as_slice());
        }
        ["guided"] => guided::run(&root, &mut report),
        ["packages"] => packages::run(&mut report),
        ["fuzz"] => fuzz::run(&root, fuzz::SECONDS, &mut report),
        ["fuzz", seconds] => match seconds.parse() {
            Ok(seconds) => fuzz::run(&root, seconds, &mut report),
            Err(_) => return usage(),
        },
        _ => return usage(),
    }
    if std::env::var("CI").as_deref() == Ok("true") {
        report.fail_skips();
    }
    report.print();
    if report.failed() == 0 {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

fn usage() -> ExitCode {
    run::say(USAGE.trim_end());
    ExitCode::from(2)
}

/// The workspace root. Prefers the run-time value of `CARGO_MANIFEST_DIR` to the compile-time
/// value, because the binary may have been built in another checkout.
fn root() -> PathBuf {
    let built = || env!("CARGO_MANIFEST_DIR").into();
    let package = std::env::var_os("CARGO_MANIFEST_DIR").unwrap_or_else(built);
    let root = Path::new(&package).ancestors().nth(2);
    root.expect("BUG: the xtask crate is not in tools/xtask")
        .to_owned()
}
