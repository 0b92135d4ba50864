//! Makes the cargo commands that share the tests' build, so that nothing is compiled twice.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::run;

/// The cargo profile of the tests.
pub(crate) const PROFILE: &str = "checked";
/// The script that leaves most test programs unoptimised.
const RUSTC_WRAPPER: &str = "tools/xtask/rustc-wrapper";
/// These give each dependency the features that the whole workspace needs, whichever packages are
/// selected. The option is unstable, so cargo takes it only with `RUSTC_BOOTSTRAP`.
const SAME_FEATURES: [(&str, &str); 3] = [
    ("RUSTC_BOOTSTRAP", "1"),
    ("CARGO_UNSTABLE_FEATURE_UNIFICATION", "true"),
    ("CARGO_RESOLVER_FEATURE_UNIFICATION", "workspace"),
];

/// A cargo command with the tests' profile.
pub(crate) fn cargo(root: &Path, words: &[&str]) -> Command {
    let mut command = run::cargo(root, words);
    share_build(root, command.args(["--profile", PROFILE]));
    command
}

/// Gives a command that builds with the tests' profile the environment of that build.
pub(crate) fn share_build(root: &Path, command: &mut Command) {
    command.env("RUSTC_WORKSPACE_WRAPPER", root.join(RUSTC_WRAPPER));
    command.envs(SAME_FEATURES);
}

/// The path of a program of this build.
pub(crate) fn program(root: &Path, name: &str) -> PathBuf {
    run::target_dir(root).join(PROFILE).join(name)
}
