//! Locates the programs that tests need, and skips a test if one is missing.

use std::path::PathBuf;

/// The path of an installed program, looked up in `PATH` and `/usr/sbin`.
///
/// If it is missing, prints why and returns `None`; the caller should then skip its test.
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

/// Prints that a test is skipped and why. `cargo xtask test` counts these lines.
pub fn skip(reason: &str) {
    eprintln!("skipped: {reason}");
}

/// The program of the release with this commit. If it is missing, prints why and returns `None`.
pub fn released(commit: &str) -> Option<PathBuf> {
    let folder = std::env::var_os("RINGSCRAPE_TEST_RELEASES");
    if folder.is_none() {
        skip("RINGSCRAPE_TEST_RELEASES is not set; `cargo xtask test --deep` sets it");
    }
    Some(PathBuf::from(folder?).join(commit))
}
