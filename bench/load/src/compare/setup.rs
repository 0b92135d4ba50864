//! Turns the flags common to all agent runs into a list of agents and a working directory.

use std::path::{Path, PathBuf};

use tempfile::TempDir;

use super::agents::{self, Agent};
use crate::error::Error;
use crate::{output, sys};

/// The agents of `--agent` with their versions, or else the built-in ones. With `skip_missing`,
/// built-in agents that are not installed are skipped.
///
/// # Errors
/// A flag is malformed or a program is missing.
pub(super) fn agents(
    flags: &[String],
    versions: &[String],
    skip_missing: bool,
) -> Result<Vec<Agent>, Error> {
    let mut chosen = Vec::new();
    for mut agent in agents::select(flags)? {
        match agent.identify(versions) {
            Ok(()) => chosen.push(agent),
            Err(_) if skip_missing && flags.is_empty() => {}
            Err(error) => return Err(error),
        }
    }
    Ok(chosen)
}

/// The directory for the agents' data.
pub(super) struct WorkDir {
    dir: PathBuf,
    /// Deletes a temporary directory on drop.
    _temporary: Option<TempDir>,
}

impl WorkDir {
    /// The directory of `--dir`, or a temporary one.
    ///
    /// # Errors
    /// The directory cannot be created or made absolute.
    pub(super) fn new(dir: Option<&Path>) -> Result<WorkDir, Error> {
        let temporary = match dir {
            Some(_) => None,
            None => Some(tempfile::tempdir().map_err(Error::io("create a temporary directory"))?),
        };
        let made = temporary.as_ref().map(TempDir::path);
        Ok(WorkDir {
            // Agents resolve relative paths in a configuration against that file's directory.
            dir: std::path::absolute(dir.or(made).unwrap_or(Path::new(".")))
                .map_err(Error::io("find the directory of --dir"))?,
            _temporary: temporary,
        })
    }

    /// The directory of one run.
    pub(super) fn of(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }
}

/// If the agent failed, converts the error into a result by calling `failed`, so that the other
/// agents still run.
///
/// # Errors
/// The failure is not the agent's, or a signal was received.
pub(super) fn outcome<T>(
    run: Result<T, Error>,
    failed: impl FnOnce(String) -> T,
) -> Result<T, Error> {
    if sys::signalled() {
        let text = "interrupted before all agents had run";
        return Err(Error::Child(text.into()));
    }
    match run {
        Err(Error::Child(complaint)) => {
            output::note(&complaint);
            Ok(failed(complaint))
        }
        run => run,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_that_was_asked_for_must_be_there() {
        let flags = ["x=/nowhere/prometheus".to_owned()];
        assert!(agents(&flags, &[], true).is_err());
        assert!(agents(&["x".to_owned()], &[], true).is_err());
    }

    #[test]
    fn the_directory_is_absolute_and_deleted_only_if_temporary() {
        let work_dir = WorkDir::new(None).unwrap();
        let dir = work_dir.of("x").parent().unwrap().to_owned();
        assert!(dir.exists());
        drop(work_dir);
        assert!(!dir.exists());
        let named = tempfile::tempdir().unwrap();
        let work_dir = WorkDir::new(Some(named.path())).unwrap();
        assert_eq!(work_dir.of("x"), named.path().join("x"));
        drop(work_dir);
        assert!(named.path().exists());
        let relative = WorkDir::new(Some(Path::new("data"))).unwrap();
        assert!(relative.of("run").is_absolute());
    }

    #[test]
    fn an_agents_fault_is_a_finding_and_another_one_an_error() {
        let failed = |complaint: String| format!("failed: {complaint}");
        let outcome = |run| outcome(run, failed).map_err(|error| error.to_string());
        assert_eq!(outcome(Ok("fine".into())), Ok("fine".into()));
        let fault = Err(Error::Child("it died".into()));
        assert_eq!(outcome(fault), Ok("failed: it died".into()));
        let other = Err(Error::Invalid("no port".into()));
        assert_eq!(outcome(other), Err("no port".into()));
    }
}
