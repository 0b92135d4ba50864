//! Gets the source of the last release from git, and builds its program.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::run;

/// The commit of the last release.
pub(crate) const RELEASE: &str = "0b7c0af";

/// Extracts the release's source into a subfolder of `folder`, and returns that.
pub(crate) fn source(root: &Path, folder: &Path) -> Result<PathBuf, String> {
    let (source, archive) = (folder.join("source"), folder.join("source.tar"));
    let _ = std::fs::remove_dir_all(&source);
    std::fs::create_dir_all(&source).map_err(|error| error.to_string())?;
    let mut git = Command::new("git");
    git.current_dir(root).args(["archive", RELEASE, "--output"]);
    run::output(git.arg(&archive))?;
    // Extract with current modification times (`-m`). Otherwise cargo could reuse a build of the
    // current crates instead of building the release's.
    let mut tar = Command::new("tar");
    run::output(tar.arg("-xmf").arg(&archive).current_dir(&source))?;
    Ok(source)
}

/// Where `build` puts the release's program.
pub(crate) fn program(root: &Path) -> PathBuf {
    run::target_dir(root).join("released").join(RELEASE)
}

/// Builds the release's program, unless it exists. It is not optimised, to save time.
pub(crate) fn build(root: &Path) -> Result<(), String> {
    let program = program(root);
    if program.exists() {
        return Ok(());
    }
    let folder = program.with_file_name("build");
    let words = [
        "build",
        "--quiet",
        "--locked",
        "--bin=ringscrape",
        "--target-dir",
    ];
    let mut command = run::cargo(&source(root, &folder)?, &words);
    command.arg(&folder).env("CARGO_INCREMENTAL", "0");
    command.env("CARGO_PROFILE_DEV_OPT_LEVEL", "0");
    run::output(command.env("CARGO_PROFILE_DEV_DEBUG", "false"))?;
    std::fs::rename(folder.join("debug/ringscrape"), program)
        .and_then(|()| std::fs::remove_dir_all(folder))
        .map_err(|error| error.to_string())
}
