//! `cargo xtask tidy`: checks the repository rules that no other tool enforces.

mod circles;
mod layers;
mod lines;
mod links;
mod pure;
mod root;
mod version;

use std::path::{Path, PathBuf};

use crate::report::Report;
use crate::{cost, released, run};

/// A text file of the repository.
#[derive(Debug)]
pub(crate) struct File {
    /// The path relative to the repository root, with `/` as separator.
    path: String,
    text: String,
}

/// Runs all checks as one step.
pub(crate) fn run(root: &Path, report: &mut Report) {
    let mut complaints = Vec::new();
    match std::fs::read_dir(root) {
        Ok(entries) => {
            let names = entries
                .flatten()
                .map(|e| e.file_name().to_string_lossy().into_owned());
            complaints.extend(root::check(names));
        }
        Err(error) => complaints.push(format!("cannot list {}: {error}", root.display())),
    }
    let files = files(root, &mut complaints);
    for file in &files {
        complaints.extend(lines::check(file));
    }
    complaints.extend(links::check(&files, |path| root.join(path).exists()));
    complaints.extend(pure::check(&files));
    complaints.extend(circles::check(&files));
    complaints.extend(version::check(
        env!("CARGO_PKG_VERSION"),
        released::commits(),
        &files,
    ));
    complaints.extend(cost::stale(root));
    match run::metadata(root, &["--no-deps"]) {
        Ok(metadata) => complaints.extend(layers::check(&metadata)),
        Err(error) => complaints.push(error),
    }
    report.step("tidy", &complaints);
}

/// Reads the repository's `.rs`, `.md` and `.toml` files, sorted by path.
fn files(root: &Path, complaints: &mut Vec<String>) -> Vec<File> {
    let mut paths = Vec::new();
    walk(root, &root.join("target"), &mut paths);
    paths.sort();
    let mut files = Vec::new();
    for path in paths {
        let name = path
            .strip_prefix(root)
            .unwrap_or(&path)
            .to_string_lossy()
            .into_owned();
        match std::fs::read_to_string(&path) {
            Ok(text) => files.push(File { path: name, text }),
            Err(error) => complaints.push(format!("{name}: cannot read: {error}")),
        }
    }
    files
}

/// Collects the files to check, recursively. Skips `.git`, the target directory `build`, and other
/// workspaces' target directories, which cargo marks with `CACHEDIR.TAG`.
fn walk(folder: &Path, build: &Path, paths: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
        let path = entry.path();
        let name = entry.file_name();
        if path.is_dir() {
            let is_build = path == build || path.join("CACHEDIR.TAG").exists();
            if !is_build && name != ".git" {
                walk(&path, build, paths);
            }
        } else if path
            .extension()
            .is_some_and(|end| end == "rs" || end == "md" || end == "toml")
        {
            paths.push(path);
        }
    }
}

/// The index of the line where a file's inline `mod tests` begins, or the line count if it has
/// none.
fn code_end(text: &str) -> usize {
    let lines: Vec<&str> = text.lines().collect();
    lines
        .windows(2)
        .position(|pair| pair[0] == "#[cfg(test)]" && pair[1] == "mod tests {")
        .unwrap_or(lines.len())
}

/// Whether a file holds tests and nothing else.
fn is_test_file(path: &str) -> bool {
    path.ends_with("/tests.rs") || path.contains("/tests/") || path.starts_with("tests/")
}
