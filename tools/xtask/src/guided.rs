//! Builds the program with profile-guided optimisation, as `target/guided/ringscrape`.
//!
//! Only this workspace's crates get the profile. The compiler optimises code that the training does
//! not reach for size, which would slow down libraries such as those for TLS and JSON.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::report::Report;
use crate::run::{self, checked};

/// The arguments that all loads of the training have in common.
const TRAINING: &str = "--agent ringscrape --scrape-interval 1s";
/// The other arguments of each.
const LOADS: [&str; 5] = [
    "--scenario real --scenario real-snappy --scenario real-protobuf --record-interval 1s \
     --targets 200 --window-seconds 10",
    "--scenario 1000x1000 --scenario 5000x100 --scenario churn --scenario busy \
     --scenario 1000x1000-https --scenario aggregate --targets 100 --window-seconds 6",
    "--scenario ksm --unlike --targets 2 --window-seconds 4",
    "--scenario 1000x1000 --remote-write-2.0 --targets 200 --window-seconds 4",
    "--scenario real --scenario real-snappy --pages containers --targets 20 --window-seconds 6",
];
/// With fewer targets, listing them would count as rare beside the loads, and get slower.
const LISTS: &str = "load listed --targets 200000 --source file --source kubernetes";

/// Runs the compiler for the workspace's crates. With link-time optimisation, all machine code is
/// made when the program is compiled.
///
/// Intel's cores from Skylake to Cascade Lake decode a jump anew each time if it touches a multiple
/// of 32 bytes. The padding that avoids this is ignored for other architectures.
const RUSTC_WRAPPER: &str = r#"#!/bin/sh
exec "$@" "$GUIDED_FLAG" -Cllvm-args=-x86-branches-within-32B-boundaries
"#;
/// Pads the jumps of the compression libraries in the same way, if the assembler can.
const CC_WRAPPER: &str = r#"#!/bin/sh
case $CARGO_PKG_NAME in libdeflate-sys | zstd-sys)
    $GUIDED_CC -Wa,-mbranches-within-32B-boundaries "$@" 2>/dev/null && exit
esac
exec $GUIDED_CC "$@"
"#;

/// The commands that build a program which runs on this host.
pub(crate) struct Recipe {
    /// Deletes what has been built of the workspace's crates.
    pub(crate) clean: Command,
    pub(crate) build: Command,
    /// Where `build` leaves the program.
    pub(crate) program: PathBuf,
}

pub(crate) fn run(root: &Path, report: &mut Report) {
    let recipe = Recipe {
        clean: run::cargo(root, &["clean", "--release", "--workspace"]),
        build: run::cargo(root, &["build", "--release", "--locked"]),
        program: run::target_dir(root).join("release/ringscrape"),
    };
    if let Some(program) = report.attempt("guided build", || train_and_build(root, recipe)) {
        run::say(&program.display().to_string());
    }
}

/// Returns the path of the optimised program.
pub(crate) fn train_and_build(root: &Path, mut recipe: Recipe) -> Result<PathBuf, String> {
    let merger = profile_merger()?;
    let folder = run::target_dir(root).join("guided");
    let raw = folder.join("raw");
    let merged = folder.join("merged.profdata");
    let _ = fs::remove_dir_all(&folder);
    fs::create_dir_all(&folder).map_err(|error| about(&folder, &error))?;

    let flag = format!("-Cprofile-generate={}", raw.display());
    let counting = build(&mut recipe, &flag, &folder.join("counting"))?;
    write_containers(&folder.join("containers"))?;
    for load in LOADS {
        compare(&counting, load)?;
    }
    checked(Command::new(&counting).args(LISTS.split_whitespace()))?;
    checked(
        Command::new(merger)
            .args(["merge", "-o"])
            .arg(&merged)
            .arg(&raw),
    )?;
    let flag = format!("-Cprofile-use={}", merged.display());
    build(&mut recipe, &flag, &folder.join("ringscrape"))
}

/// Writes a recording like that of a kubelet's cAdvisor, which needs containers to run. No other
/// load has timestamps.
fn write_containers(folder: &Path) -> Result<(), String> {
    let hex = |number: u128| number.wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835);
    let mut page = String::new();
    for family in 1..=50 {
        let name = format!("container_{:x}_total", hex(family) >> (64 + family));
        page += &format!("# TYPE {name} counter\n");
        for container in 1..=50 {
            let [pod, id] = [hex(100 + container / 2), hex(container)];
            let value = (hex(family * container) >> 100) * (family % 2);
            page += &format!(
                "{name}{{container=\"\",id=\"/kubepods/burstable/pod{pod:x}/{id}\",\
                 image=\"pause:3.10\",name=\"{id}\",namespace=\"default\"}} {value} 1\n"
            );
        }
    }
    fs::create_dir_all(folder)
        .and_then(|()| fs::write(folder.join("00.txt"), page))
        .map_err(|error| about(folder, &error))
}

/// Runs `load compare` with the arguments in `load`. An agent that counts is slow, so its scrapes
/// may time out. The comparison then fails, which does not matter if it has reported on every
/// scenario.
fn compare(program: &Path, load: &str) -> Result<(), String> {
    let report = program.with_file_name("training.json");
    let _ = fs::remove_file(&report);
    let mut command = Command::new(program);
    command.current_dir(report.with_file_name(""));
    command.args(["load", "compare", "--warmup=2s", "--windows=1"]);
    command.args(TRAINING.split_whitespace());
    command.args(load.split_whitespace());
    let result = checked(command.arg("--report").arg(&report));
    let text = fs::read_to_string(&report).unwrap_or_default();
    let written: serde_json::Value = serde_json::from_str(&text).unwrap_or_default();
    match written["scenarios"].as_array().map(Vec::len) {
        Some(count) if count == load.matches("--scenario ").count() => Ok(()),
        _ => result,
    }
}

/// Builds the program with one more flag for the workspace's crates, and copies it to `to`.
fn build(recipe: &mut Recipe, flag: &str, to: &Path) -> Result<PathBuf, String> {
    // The wrapper's path goes into the names of symbols, so both builds must have the same one.
    let wrapper = script(to.with_file_name("rustc-wrapper"), RUSTC_WRAPPER)?;
    // Cargo does not see that the flag changes.
    checked(&mut recipe.clean)?;
    let cargo = &mut recipe.build;
    cargo.env("CARGO_PROFILE_RELEASE_LTO", "thin");
    cargo.env("RUSTC_WORKSPACE_WRAPPER", &wrapper);
    cargo.env("CC", script(to.with_file_name("cc-wrapper"), CC_WRAPPER)?);
    cargo.env("GUIDED_CC", std::env::var_os("CC").unwrap_or("cc".into()));
    checked(cargo.env("GUIDED_FLAG", flag))?;
    fs::copy(&recipe.program, to).map_err(|error| about(to, &error))?;
    Ok(to.to_owned())
}

/// Writes an executable file, and returns its path.
fn script(path: PathBuf, text: &str) -> Result<PathBuf, String> {
    fs::write(&path, text)
        .and_then(|()| fs::set_permissions(&path, fs::Permissions::from_mode(0o755)))
        .map_err(|error| about(&path, &error))?;
    Ok(path)
}

/// Where the toolchain keeps the LLVM program with this name.
fn in_toolchain(name: &str) -> Result<PathBuf, String> {
    let libraries = run::output(Command::new("rustc").args(["--print", "target-libdir"]))?;
    Ok(Path::new(libraries.trim()).with_file_name("bin").join(name))
}

/// Finds an `llvm-profdata` of the compiler's version of LLVM, in the toolchain or in `PATH`.
fn profile_merger() -> Result<PathBuf, String> {
    let compiler = run::output(Command::new("rustc").args(["--version", "--verbose"]))?;
    let major = llvm_major(&compiler).ok_or("rustc does not name its version of LLVM")?;
    let own = in_toolchain("llvm-profdata")?;
    let fits = |program: &PathBuf| {
        let version = run::output(Command::new(program).args(["merge", "--version"]));
        version.is_ok_and(|version| llvm_major(&version) == Some(major))
    };
    let found = [own, "llvm-profdata".into()].into_iter().find(fits);
    found.ok_or_else(|| {
        format!("llvm-profdata of LLVM {major} is missing; run: rustup component add llvm-tools")
    })
}

fn llvm_major(version: &str) -> Option<u32> {
    let (_, rest) = version.split_once("LLVM version")?;
    let (major, _) = rest.trim_start_matches([':', ' ']).split_once('.')?;
    major.parse().ok()
}

fn about(path: &Path, error: &std::io::Error) -> String {
    format!("cannot write {}: {error}", path.display())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_tools_name_their_version() {
        assert_eq!(
            llvm_major("release: 1.95.0\nLLVM version: 22.1.2\n"),
            Some(22)
        );
        assert_eq!(llvm_major("LLVM:\n  LLVM version 14.0.6\n"), Some(14));
        assert_eq!(llvm_major("llvm-profdata: Unknown command!"), None);
    }
}
