//! Finds the cargo tools that checks use, and installs missing ones under `target/tools`.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::run;

/// A program from crates.io, at the version that the checks are written for.
pub(crate) struct Tool {
    pub(crate) name: &'static str,
    pub(crate) version: &'static str,
    /// Whether conda-forge has a build of it, which saves minutes of compiling.
    pub(crate) is_prebuilt: bool,
}

impl Tool {
    /// The path of the program: on `PATH` if that has the right version, else installed here.
    ///
    /// # Errors
    /// It could not be installed.
    pub(crate) fn find(&self, root: &Path) -> Result<PathBuf, String> {
        let Self { name, version, .. } = self;
        let folder = run::target_dir(root).join("tools").join(name);
        let own = folder.join("bin").join(name);
        let mut known = [PathBuf::from(name), own.clone()].into_iter();
        if let Some(program) = known.find(|program| self.is_at(program)) {
            return Ok(program);
        }
        if self.is_prebuilt {
            let mut conda = Command::new("micromamba");
            conda.args(["create", "--quiet", "--yes", "--channel", "conda-forge"]);
            conda.arg("--prefix").arg(&folder);
            if run::output(conda.arg(format!("{name}={version}"))).is_ok() && self.is_at(&own) {
                return Ok(own);
            }
        }
        let mut install = run::cargo(root, &["install", "--locked", "--force", "--root"]);
        install.arg(&folder).arg(format!("{name}@{version}"));
        // The tool runs for seconds, so a quick build matters more than a fast program.
        install.env("CARGO_PROFILE_RELEASE_OPT_LEVEL", "1");
        install.env("CARGO_PROFILE_RELEASE_LTO", "off");
        match run::shown(&mut run::in_idle_time(&install)).first() {
            Some(complaint) => Err(format!("cannot install {name} {version}: {complaint}")),
            None => Ok(own),
        }
    }

    fn is_at(&self, program: &Path) -> bool {
        let said = run::output(Command::new(program).arg("--version"));
        said.is_ok_and(|text| text.split_whitespace().any(|word| word == self.version))
    }
}
