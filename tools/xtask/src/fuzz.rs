//! Builds the fuzz targets with coverage and the address sanitizer, and runs each for a while.
//!
//! cargo-fuzz is not needed: libFuzzer comes with the `libfuzzer-sys` crate, and the stable
//! compiler has the instrumentation. `RUSTC_BOOTSTRAP` unlocks `-Zsanitizer` for these builds only.
//! The compiler flags are the ones that cargo-fuzz passes.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::report::Report;
use crate::run::{self, say};

/// How long each fuzz target runs by default.
pub(crate) const SECONDS: u32 = 20;

const TARGETS: &[&str] = &[
    "text",
    "openmetrics",
    "protobuf",
    "converted",
    "pushed",
    "http_response",
    "wal_directory",
    "wal_reader",
    "agent_log",
    "gossip_packet",
    "exchange_frames",
    "tls_records",
    "zstd_encoder",
    "compressor",
    "certificates",
];
const PLATFORM: &str = if cfg!(target_arch = "aarch64") {
    "aarch64-unknown-linux-gnu"
} else {
    "x86_64-unknown-linux-gnu"
};
const FLAGS: &str = "-Zsanitizer=address -Cpasses=sancov-module \
    -Cllvm-args=-sanitizer-coverage-level=4 \
    -Cllvm-args=-sanitizer-coverage-inline-8bit-counters \
    -Cllvm-args=-sanitizer-coverage-pc-table \
    -Cllvm-args=-sanitizer-coverage-trace-compares \
    -Cforce-frame-pointers -Ccodegen-units=1";
/// Turns off the address sanitizer's check for duplicate definitions. gcc merges two equal
/// constants of libdeflate, which that check would report.
const SANITIZER_OPTIONS: &str = "detect_odr_violation=0";

/// Builds all fuzz targets and runs them two at a time. Failing inputs are saved in `target/fuzz`.
pub(crate) fn run(root: &Path, seconds: u32, report: &mut Report) {
    let complaints = build(root);
    if !complaints.is_empty() {
        report.step("fuzz build", &complaints);
        return;
    }
    for pair in TARGETS.chunks(2) {
        std::thread::scope(|scope| {
            let start = |&name| (name, scope.spawn(move || fuzz(root, name, seconds)));
            for (name, thread) in Vec::from_iter(pair.iter().map(start)) {
                let complaints = thread.join().expect("BUG: a fuzzing thread panicked");
                report.step(&format!("fuzz {name} for {seconds} s"), &complaints);
            }
        });
    }
}

fn folder(root: &Path) -> PathBuf {
    root.join("target").join("fuzz")
}

/// Builds all fuzz targets at idle priority, and returns any error messages.
pub(crate) fn build(root: &Path) -> Vec<String> {
    let project = root.join("tests/fuzz");
    // Use the same dependency versions as the main workspace.
    if let Err(error) = std::fs::copy(root.join("Cargo.lock"), project.join("Cargo.lock")) {
        return vec![format!("cannot copy Cargo.lock: {error}")];
    }
    let mut command = run::cargo(&project, &["build", "--release", "--bins"]);
    command.args(["--target", PLATFORM]);
    command.arg("--target-dir").arg(folder(root));
    command.env("RUSTFLAGS", FLAGS).env("RUSTC_BOOTSTRAP", "1");
    run::shown(&mut run::in_idle_time(&command))
}

fn fuzz(root: &Path, name: &str, seconds: u32) -> Vec<String> {
    let folder = folder(root);
    let corpus = folder.join("corpus").join(name);
    let findings = folder.join("findings").join(name);
    for dir in [&corpus, &findings] {
        if let Err(error) = std::fs::create_dir_all(dir) {
            return vec![format!("cannot create {}: {error}", dir.display())];
        }
    }
    let mut command = Command::new(folder.join(PLATFORM).join("release").join(name));
    command
        .env("ASAN_OPTIONS", SANITIZER_OPTIONS)
        .arg(format!("-max_total_time={seconds}"))
        .arg("-timeout=10")
        .arg("-rss_limit_mb=2048")
        .arg("-print_final_stats=1")
        .arg(format!("-artifact_prefix={}/", findings.display()))
        .arg(corpus)
        .arg(root.join("tests").join("fuzz").join("seeds").join(name));
    let output = match command.output() {
        Ok(output) => output,
        Err(error) => return vec![format!("cannot start: {error}")],
    };
    let text = String::from_utf8_lossy(&output.stderr);
    if output.status.success() {
        let runs = text
            .lines()
            .find_map(|l| l.strip_prefix("stat::number_of_executed_units:"));
        say(&format!("fuzz {name}: {} runs", runs.unwrap_or("?").trim()));
        return Vec::new();
    }
    let lines: Vec<&str> = text.lines().collect();
    let from = lines.len().saturating_sub(40);
    let mut complaints = vec![format!("failed; inputs saved in {}", findings.display())];
    complaints.extend(lines[from..].iter().map(|line| (*line).to_owned()));
    complaints
}
