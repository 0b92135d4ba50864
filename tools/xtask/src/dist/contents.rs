//! Collects the files that packages and archives contain, where Debian would have them.

use std::path::Path;
use std::process::Command;

use super::licences;
use super::program::Program;
use super::tree::Tree;
use crate::run;

/// The files to package: their paths in the repository and in a package.
const FILES: [(&str, &str); 7] = [
    (
        "tools/deploy/debian/ringscrape.yml",
        "etc/ringscrape/ringscrape.yml",
    ),
    (
        "tools/deploy/systemd/ringscrape.service",
        "lib/systemd/system/ringscrape.service",
    ),
    (
        "tools/deploy/systemd/cluster.conf",
        "usr/share/ringscrape/cluster.conf",
    ),
    (
        "tools/deploy/README.md",
        "usr/share/doc/ringscrape/cluster.md",
    ),
    (
        "engine/docs/configuration.md",
        "usr/share/doc/ringscrape/configuration.md",
    ),
    ("README.md", "usr/share/doc/ringscrape/README.md"),
    ("LICENSE", "usr/share/doc/ringscrape/copyright"),
];

/// Shells, and where each looks for completions.
const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "usr/share/bash-completion/completions/ringscrape"),
    ("zsh", "usr/share/zsh/vendor-completions/_ringscrape"),
    (
        "fish",
        "usr/share/fish/vendor_completions.d/ringscrape.fish",
    ),
];

/// `native` is a build of the same source that runs on this host.
pub(super) fn collect(
    root: &Path,
    program: &Program,
    native: &Path,
    files: &Tree,
) -> Result<(), String> {
    for (from, to) in FILES {
        files.copy(&root.join(from), to, 0o644)?;
    }
    files.copy(&program.path, "usr/bin/ringscrape", 0o755)?;
    licences::write(
        root,
        &files.prepare("usr/share/doc/ringscrape/third-party-licences.txt")?,
    )?;
    for (shell, to) in COMPLETIONS {
        let script = run::output(Command::new(native).args(["generate", "completions", shell]))?;
        files.write(to, script)?;
    }
    let pages = files.prepare("usr/share/man/man1")?;
    run::output(Command::new(native).args(["generate", "man"]).arg(&pages))?;
    run::output(Command::new("gzip").arg("-9nr").arg(&pages))?;
    files.open_to_all()
}
