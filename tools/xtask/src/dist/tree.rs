//! Fills the folders that become packages, archives and images.

use std::ffi::OsString;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::run;

/// A folder that is being filled. Paths are relative to it, even if they start with a slash.
pub(super) struct Tree(PathBuf);

impl Tree {
    /// Creates or empties the folder.
    pub(super) fn new(path: PathBuf) -> Result<Self, String> {
        let _ = fs::remove_dir_all(&path);
        fs::create_dir_all(&path).map_err(|error| format!("{}: {error}", path.display()))?;
        Ok(Self(path))
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }

    /// The sorted names at its top.
    pub(super) fn names(&self) -> Result<Vec<OsString>, String> {
        let entries = fs::read_dir(&self.0).map_err(|error| error.to_string())?;
        let mut names = Vec::from_iter(entries.flatten().map(|entry| entry.file_name()));
        names.sort();
        Ok(names)
    }

    /// Creates the parents of `name`, and returns its full path.
    pub(super) fn prepare(&self, name: &str) -> Result<PathBuf, String> {
        let path = self.0.join(name.trim_start_matches('/'));
        let parent = path.parent().unwrap_or(&self.0);
        fs::create_dir_all(parent).map_err(|error| format!("{}: {error}", parent.display()))?;
        Ok(path)
    }

    pub(super) fn write(&self, name: &str, content: impl AsRef<[u8]>) -> Result<(), String> {
        fs::write(self.prepare(name)?, content).map_err(|error| format!("{name}: {error}"))
    }

    pub(super) fn copy(&self, from: &Path, name: &str, mode: u32) -> Result<(), String> {
        let to = self.prepare(name)?;
        fs::copy(from, &to)
            .and_then(|_| fs::set_permissions(&to, fs::Permissions::from_mode(mode)))
            .map_err(|error| format!("cannot copy {}: {error}", from.display()))
    }

    /// The builder's umask must not keep the program's user out.
    pub(super) fn open_to_all(&self) -> Result<(), String> {
        run::output(Command::new("chmod").args(["-R", "a+rX,go-w"]).arg(&self.0)).map(drop)
    }
}

/// A `tar` command whose output depends only on the names, modes and contents of the files.
pub(super) fn tar(action: &str, archive: &Path, folder: &Path, owner: &str) -> Command {
    let mut command = Command::new("tar");
    command.args([action, "--sort=name", "--mtime=@0", "--numeric-owner"]);
    command.args([&format!("--owner={owner}"), "--group=0"]);
    command.arg("--file").arg(archive);
    command.arg("--directory").arg(folder);
    command
}
