//! Locates the Debian programs that tests need, and skips a test if one is missing.

use std::path::PathBuf;

/// The path of an installed program, looked up in `PATH` and `/usr/sbin`.
///
/// If it is missing, prints why and returns `None`; the caller should then skip its test.
///
/// # Panics
/// If the program is missing and `CI=true` is set, since CI must not skip tests silently.
pub fn program(name: &str, package: &str) -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let found = std::env::split_paths(&path)
        .chain(["/usr/sbin".into()])
        .map(|dir| dir.join(name))
        .find(|p| p.is_file());
    if found.is_none() {
        let reason = format!(
            "{name} is not installed (Debian package {package}; `cargo xtask test` installs it)"
        );
        skip(&reason);
    }
    found
}

/// Prints that a test is skipped and why.
///
/// # Panics
/// If the environment has `CI=true`.
pub fn skip(reason: &str) {
    assert!(
        std::env::var("CI").as_deref() != Ok("true"),
        "cannot run under CI=true: {reason}"
    );
    eprintln!("skipped: {reason}");
}
