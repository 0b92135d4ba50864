//! Finds the cargo tools that checks use, and installs missing ones in the cache.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::run;

/// A program from crates.io, at the version that the checks are written for.
pub(crate) struct Tool {
    pub(crate) name: &'static str,
    pub(crate) version: &'static str,
    /// Whether a later version on `PATH` will do.
    pub(crate) may_be_newer: bool,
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
        let folder = run::cache_dir(root).join("tools").join(name);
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
        said.is_ok_and(|text| text.split_whitespace().any(|word| self.accepts(word)))
    }

    fn accepts(&self, version: &str) -> bool {
        let numbers = |text: &str| -> Option<Vec<u32>> {
            text.split('.').map(|number| number.parse().ok()).collect()
        };
        version == self.version || self.may_be_newer && numbers(version) > numbers(self.version)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_by_their_numbers() {
        let tool = |may_be_newer| Tool {
            name: "tool",
            version: "0.9.132",
            may_be_newer,
            is_prebuilt: false,
        };
        let words = ["0.9.132", "0.10.0", "0.9.99", "tool"];
        let accepted = |tool: Tool| words.map(|word| tool.accepts(word));
        assert_eq!(accepted(tool(true)), [true, true, false, false]);
        assert_eq!(accepted(tool(false)), [true, false, false, false]);
    }
}
