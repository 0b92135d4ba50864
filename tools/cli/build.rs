//! Finds the commit that is being built, for `--version`.

use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-env-changed=RINGSCRAPE_COMMIT");
    let given = std::env::var("RINGSCRAPE_COMMIT").ok();
    let commit = given.filter(|commit| !commit.is_empty()).or_else(head);
    let commit = commit.as_deref().unwrap_or("unknown");
    println!("cargo::rustc-env=RINGSCRAPE_COMMIT={commit}");
}

fn head() -> Option<String> {
    // A source archive may be unpacked inside an unrelated repository.
    git(&["ls-files", "--error-unmatch", "Cargo.toml"])?;
    for name in ["HEAD", "logs/HEAD"] {
        let path = git(&["rev-parse", "--git-path", name])?;
        if Path::new(&path).exists() {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "--short=7", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}
