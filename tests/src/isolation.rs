//! Runs a test in Linux namespaces of its own, for servers that would otherwise change the host.
//!
//! The test has a network with no way out, and its own mounts, host name, process ids and view of
//! the cgroups. When it ends, the kernel kills whatever it has started.

use std::path::Path;
use std::process::Command;

use crate::files::temp_dir;

/// Is set for the test when it runs inside the namespaces.
const INSIDE: &str = "RINGSCRAPE_TEST_ISOLATED";

/// Runs the calling test again inside new namespaces, where `test` is called in an empty working
/// directory. If it fails, the ends of the files `*.log` in that directory are shown.
///
/// # Panics
/// If `test` panics.
pub fn isolated(test: fn()) {
    if std::env::var_os(INSIDE).is_some() {
        return test();
    }
    let mut probe = Command::new("unshare");
    probe.args(["--net", "--cgroup", "true"]);
    if !probe.status().expect("cannot start unshare").success() {
        return eprintln!("skipped by the kernel: this test needs the right to make namespaces");
    }
    let folder = temp_dir();
    let thread = std::thread::current();
    let output = Command::new("sh")
        .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("src/isolation.sh"))
        .arg("outside")
        .arg(std::env::current_exe().expect("the test is a file"))
        .args(["--exact", "--include-ignored", "--nocapture"])
        .arg(thread.name().expect("a test's thread has its name"))
        .env(INSIDE, "1")
        .env("RINGSCRAPE_BIN", crate::engine::ringscrape())
        .current_dir(&folder)
        .output()
        .expect("cannot start a shell");
    let printed = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success() && printed.contains(" 1 passed"),
        "{printed}"
    );
    for line in printed.lines().filter(|line| line.starts_with("skipped")) {
        eprintln!("{line}");
    }
}

/// Runs `script` and returns its output.
///
/// # Errors
/// If a command of it fails; the text has all output.
pub fn try_shell(script: &str) -> Result<String, String> {
    let mut shell = Command::new("sh");
    shell.args(["-ec", &format!("PATH=$PATH:/usr/sbin\n{script}")]);
    let output = crate::command::run(&mut shell);
    match output.code {
        Some(0) => Ok(output.stdout),
        _ => Err(output.text()),
    }
}

/// Runs `script` and returns its output.
///
/// # Panics
/// If a command of it fails.
#[track_caller]
pub fn shell(script: &str) -> String {
    try_shell(script).unwrap_or_else(|printed| panic!("{script}\n{printed}"))
}
