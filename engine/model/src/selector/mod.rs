//! Tests labels against a series selector such as `name{a="1", b=~"x.*" or c!=""}`.
//!
//! Source of the syntax and the semantics: VictoriaMetrics lib/promrelabel/if_expression.go.

mod syntax;
#[cfg(test)]
mod tests;

use crate::expression::{self, Expression};
use crate::shown::shortened;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// How much of a selector a message quotes.
const SHOWN_BYTES_MAX: usize = 200;

/// A compiled selector. Cheap to clone. Selectors with the same text are equal.
#[derive(Debug, Clone)]
pub struct Selector(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    text: String,
    /// The parts between `or`. All filters of one part must match.
    alternatives: Vec<Vec<Filter>>,
}

#[derive(Debug)]
struct Filter {
    label: String,
    is_negated: bool,
    test: Test,
}

#[derive(Debug)]
enum Test {
    Equals(String),
    Matches(Arc<Expression>),
}

/// A text that is not a selector.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a selector such as `name{{label=\"value\"}}`: {cause}")]
pub struct SelectorError {
    text: String,
    cause: String,
}

impl Selector {
    /// Reads and compiles a selector.
    ///
    /// # Errors
    /// The syntax is wrong, or a regular expression is invalid or too large.
    pub fn parse(text: &str) -> Result<Self, SelectorError> {
        let compile = |part: Vec<_>| part.into_iter().map(Filter::new).collect();
        let compiled = syntax::parse(text).and_then(|all| all.into_iter().map(compile).collect());
        let alternatives = compiled.map_err(|cause| SelectorError {
            text: shortened(text, SHOWN_BYTES_MAX).into_owned(),
            cause,
        })?;
        let text = text.to_owned();
        Ok(Self(Arc::new(Inner { text, alternatives })))
    }

    /// Whether the labels match. `value_of` returns a label's value, or `""` if it is absent. As in
    /// vmagent, `{}` matches nothing.
    pub fn matches<'a>(&self, value_of: impl Fn(&str) -> &'a str) -> bool {
        let passes = |filter: &Filter| filter.passes(value_of(&filter.label));
        let mut alternatives = self.0.alternatives.iter();
        alternatives.any(|filters| filters.iter().all(passes))
    }

    /// The labels whose values [`Selector::matches`] may ask for. A name may be repeated.
    pub fn labels(&self) -> impl Iterator<Item = &str> {
        let filters = self.0.alternatives.iter().flatten();
        filters.map(|filter| filter.label.as_str())
    }

    /// Whether `name` is one of [`Selector::labels`].
    pub fn reads(&self, name: &str) -> bool {
        self.labels().any(|label| label == name)
    }

    /// The selector as it was written.
    pub fn as_str(&self) -> &str {
        &self.0.text
    }
}

impl Filter {
    fn new(written: syntax::Filter) -> Result<Self, String> {
        Ok(Self {
            label: written.label,
            is_negated: written.is_negated,
            test: match written.is_regex {
                true => Test::Matches(expression::compile(&written.value, false)?),
                false => Test::Equals(written.value),
            },
        })
    }

    fn passes(&self, value: &str) -> bool {
        let is_found = match &self.test {
            Test::Equals(wanted) => value == wanted,
            Test::Matches(expression) => expression.is_match(value),
        };
        is_found != self.is_negated
    }
}

impl PartialEq for Selector {
    fn eq(&self, other: &Self) -> bool {
        self.as_str() == other.as_str()
    }
}

impl Eq for Selector {}

impl Hash for Selector {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.as_str().hash(state);
    }
}
