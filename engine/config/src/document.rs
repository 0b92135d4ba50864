//! Holds one configuration file while it is read: its YAML tree with variables replaced, and the
//! problems found.

use super::error::{ConfigError, Problem};
use super::section::Problems;
use super::variables::{Expansion, Lookup, Variables, parse_with_references};
use super::yaml::{self, Node};
use super::{Features, agent_file, other_formats};
use std::path::Path;

pub(crate) struct Document<'a> {
    pub(crate) path: &'a Path,
    pub(crate) root: Node,
    pub(crate) problems: Problems,
    text: &'a str,
    variables: Variables,
}

impl<'a> Document<'a> {
    /// Fails if `text` is not YAML.
    pub(crate) fn parse(
        path: &'a Path,
        text: &'a str,
        features: Features,
        lookup: Lookup<'_>,
    ) -> Result<Self, ConfigError> {
        let parsed = match features.expands_env {
            true => parse_with_references(text),
            false => yaml::parse(text),
        };
        let mut root = parsed.map_err(|(at, message)| {
            let message = format!("not YAML: {message}");
            refusal(path, text, vec![Problem { at, message }])
        })?;
        let expansion = features.expands_env.then(|| Expansion {
            lookup,
            halves_dollars: agent_file::is_agent_file(&root),
        });
        let problems = Problems::default();
        let variables = Variables::read(&mut root, expansion, &problems);
        Ok(Self {
            path,
            root,
            problems,
            text,
            variables,
        })
    }

    pub(crate) fn notes(&self) -> Vec<String> {
        self.variables.notes(self.path).collect()
    }

    /// Fails if a problem was found.
    pub(crate) fn finish(self) -> Result<(), ConfigError> {
        let path = self.path;
        let text = self.text;
        let variables = self.variables;
        let finished = self.problems.finish();
        finished.map_err(|problems| refusal(path, text, variables.explain(problems)))
    }

    /// Like `finish`, but ignores the problems of values that came from variables.
    pub(crate) fn finish_without_variables(self) -> Result<(), ConfigError> {
        let mut problems = self.problems.finish().err().unwrap_or_default();
        // Keep the problems where a list or a mapping is needed, because no value of a variable
        // could fix them.
        let is_of_shape = |problem: &Problem| problem.message.contains(" must be a ");
        problems.retain(|problem| is_of_shape(problem) || !self.variables.is_replaced(problem.at));
        match problems.is_empty() {
            true => Ok(()),
            false => Err(refusal(self.path, self.text, problems)),
        }
    }
}

fn refusal(path: &Path, text: &str, problems: Vec<Problem>) -> ConfigError {
    ConfigError::new(path, other_formats::explain(path, text, problems))
}
