//! The error type for configuration files, which lists each problem with its line and column.

use super::yaml::At;
use ringscrape_model::shown;
use std::fmt;
use std::path::{Path, PathBuf};

/// A configuration file that can't be used. Prints one line per problem, `FILE:LINE:COL: message`;
/// `{:#}` prints all of them. Control characters in names and messages are escaped.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigError {
    path: PathBuf,
    /// Sorted by position; never empty.
    problems: Vec<Problem>,
}

/// One problem in a configuration.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Problem {
    /// The line and column of the faulty key or value.
    pub at: At,
    /// What is wrong.
    pub message: String,
}

/// Prints no file name, since stored configurations have none.
impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.at {
            At { line: 0, .. } => f.write_str(&self.message),
            At { line, column } => write!(f, "line {line}, column {column}: {}", self.message),
        }
    }
}

/// How many problems are printed; the rest are only counted.
const PROBLEMS_SHOWN_MAX: usize = 20;

impl ConfigError {
    /// Creates an error about the file as a whole, without a position.
    pub fn of_file(file: &Path, message: String) -> Self {
        let at = At::default();
        Self::new(file, vec![Problem { at, message }])
    }

    pub(crate) fn new(path: &Path, mut problems: Vec<Problem>) -> Self {
        problems.sort();
        problems.dedup();
        Self {
            path: path.to_owned(),
            problems,
        }
    }

    /// How many problems were found.
    pub fn problem_count(&self) -> usize {
        self.problems.len()
    }

    /// The problems, sorted by position.
    pub fn problems(&self) -> &[Problem] {
        &self.problems
    }
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = self.path.to_string_lossy();
        let path = shown::line(&path);
        for (index, Problem { at, message }) in self.problems.iter().enumerate() {
            if index > 0 {
                writeln!(f)?;
            }
            if index == PROBLEMS_SHOWN_MAX && !f.alternate() {
                return write!(f, "{path}: and {} more", self.problems.len() - index);
            }
            let message = shown::line(message);
            match at {
                At { line: 0, .. } => write!(f, "{path}: {message}")?,
                At { line, column } => write!(f, "{path}:{line}:{column}: {message}")?,
            }
        }
        Ok(())
    }
}

impl std::error::Error for ConfigError {}
