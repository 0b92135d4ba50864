//! Applies compiled relabelling rules to a label set, and keeps or drops it.
//!
//! Source of the semantics: Prometheus model/relabel/relabel.go. Deviation: if `labelmap` maps two
//! names to one, the later name in byte order wins. In Prometheus the result depends on the order
//! in which labels were set, which is random for discovered labels.

mod block_relabeller;
mod case;
mod extension;
mod graphite;
mod limit;
mod rule;
#[doc(hidden)]
pub mod shaping;
mod template;
#[cfg(test)]
mod tests;

pub use crate::expression::with_regex_bytes_max;
pub use rule::{Action, RuleConfig};
#[doc(hidden)]
pub use {
    crate::expression::{FILE_REGEX_BYTES_MAX, STORED_REGEX_BYTES_MAX, with_regex_total_max},
    block_relabeller::BlockRelabeller,
    extension::{Extension, ExtraAction},
    limit::{Limit, LimitExceeded},
};

use crate::labels::LabelsBuilder;
use crate::names::Validation;
use limit::RemainingBudget;
use rule::Rule;
use std::any::Any;
use std::fmt::Debug;
use std::hash::{Hash, Hasher};
use std::panic::RefUnwindSafe;
use std::sync::Arc;

/// Relabelling rules in configuration order. Cheap to clone. Equal configurations compare equal, so
/// results derived from rules survive a reload.
#[derive(Debug, Clone, Default)]
pub struct Rules {
    /// The compiled rules, or `None` if there are none.
    inner: Option<Arc<Inner>>,
    /// Job or endpoint settings that the module `compat` stores here. The rules never read them,
    /// but they count in comparisons.
    pub(crate) attached: Option<Arc<dyn Attachment>>,
}

/// Any value that can be compared.
pub(crate) trait Attachment: Any + Debug + Send + Sync + RefUnwindSafe {
    fn equals(&self, other: &dyn Any) -> bool;
}

impl<T: Any + Debug + Send + Sync + RefUnwindSafe + Eq> Attachment for T {
    fn equals(&self, other: &dyn Any) -> bool {
        other.downcast_ref() == Some(self)
    }
}

impl PartialEq for dyn Attachment {
    fn eq(&self, other: &Self) -> bool {
        self.equals(other)
    }
}

#[derive(Debug)]
struct Inner {
    /// A hash of the rules' configuration for quick comparison, valid only in this process.
    hash: u64,
    rules: Vec<Rule>,
}

/// What relabelling decided.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The labels, possibly changed, are kept.
    Keep,
    /// The target or series is dropped.
    Drop,
}

/// A rule that can't be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("rule {}: {cause}", index + 1)]
pub struct RuleError {
    /// Index of the rule.
    pub index: usize,
    /// What is wrong with the rule, including the name of the faulty field.
    pub cause: String,
}

impl Rules {
    /// Validates and compiles rules.
    ///
    /// # Errors
    /// The first rule that Prometheus would refuse, or whose expression is too large to compile.
    pub fn new(configs: Vec<RuleConfig>) -> Result<Self, RuleError> {
        Self::with_validation(configs, Validation::Utf8)
    }

    /// Like [`Rules::new`], for rules that may only set label names that `validation` allows.
    ///
    /// # Errors
    /// As [`Rules::new`].
    pub fn with_validation(
        configs: Vec<RuleConfig>,
        validation: Validation,
    ) -> Result<Self, RuleError> {
        let plain = |config| (config, Extension::default());
        Self::with_extensions(configs.into_iter().map(plain).collect(), validation)
    }

    fn of(rules: Vec<Rule>) -> Self {
        let mut hasher = std::hash::DefaultHasher::new();
        for rule in &rules {
            (&rule.config, &rule.extension).hash(&mut hasher);
        }
        let hash = hasher.finish();
        Self {
            inner: (!rules.is_empty()).then(|| Arc::new(Inner { hash, rules })),
            attached: None,
        }
    }

    /// Applies all rules in order, each seeing the result of the one before. After `Drop` the
    /// labels are in an unspecified state. The result is also `Drop` if a rule makes the labels
    /// exceed the size limit of a target (see `docs/limits.md`).
    pub fn apply(&self, labels: &mut LabelsBuilder) -> Verdict {
        self.apply_observed(labels, &mut |_, _, _| {})
    }

    /// As [`Rules::apply`], and calls `observe` with each rule that ran and its result.
    pub fn apply_observed(
        &self,
        labels: &mut LabelsBuilder,
        observe: &mut dyn FnMut(&RuleConfig, &LabelsBuilder, Verdict),
    ) -> Verdict {
        let limit = Limit::of_target(labels);
        self.run(labels, limit, observe).unwrap_or(Verdict::Drop)
    }

    fn run(
        &self,
        labels: &mut LabelsBuilder,
        limit: Limit,
        observe: &mut dyn FnMut(&RuleConfig, &LabelsBuilder, Verdict),
    ) -> Result<Verdict, LimitExceeded> {
        if self.is_empty() {
            return Ok(Verdict::Keep);
        }
        let mut allowance = RemainingBudget::new(limit, self.rules().len());
        for rule in self.rules() {
            allowance.rule += 1;
            let verdict = rule.apply(labels, &mut allowance);
            observe(&rule.config, labels, verdict.unwrap_or(Verdict::Drop));
            if verdict != Ok(Verdict::Keep) {
                return verdict;
            }
        }
        Ok(Verdict::Keep)
    }

    /// Whether a rule may read or copy the value of label `name`: as a source label, as the
    /// `target_label` of a comparison, in `if` or `{{name}}`, or because a labelmap matches it.
    /// Only labels for which this is false may be passed as placeholders (`Value::Target`).
    pub fn reads(&self, name: &str) -> bool {
        self.rules().iter().any(|rule| rule.reads(name))
    }

    /// Whether there are no rules.
    pub fn is_empty(&self) -> bool {
        self.inner.is_none()
    }

    /// The rules as configured, in order.
    pub fn configs(&self) -> impl ExactSizeIterator<Item = &RuleConfig> {
        self.rules().iter().map(|rule| &rule.config)
    }

    /// The validation scheme for label names that the rules set, or the default if there are no
    /// rules.
    pub fn validation(&self) -> Validation {
        self.rules()
            .first()
            .map(|rule| rule.validation)
            .unwrap_or_default()
    }

    fn rules(&self) -> &[Rule] {
        self.inner.as_deref().map_or(&[], |inner| &inner.rules)
    }
}

#[doc(hidden)]
impl Rules {
    /// Like [`Rules::with_validation`], for rules that may use what vmagent adds.
    ///
    /// # Errors
    /// The first rule that is invalid.
    pub fn with_extensions(
        configs: Vec<(RuleConfig, Extension)>,
        validation: Validation,
    ) -> Result<Self, RuleError> {
        let rules = (0..).zip(configs).map(|(index, (config, extension))| {
            let rule = Rule::extended(config, extension, validation);
            rule.map_err(|cause| RuleError { index, cause })
        });
        rules.collect::<Result<_, _>>().map(Self::of)
    }

    /// Splits the list into single rules, without compiling them again.
    pub fn each(&self) -> impl Iterator<Item = Self> {
        self.rules().iter().map(|rule| Self::of(vec![rule.clone()]))
    }

    /// As [`Rules::apply`], within `limit`.
    ///
    /// # Errors
    /// The labels outgrow `limit`. They are then in an unspecified state.
    pub fn apply_within(
        &self,
        labels: &mut LabelsBuilder,
        limit: Limit,
    ) -> Result<Verdict, LimitExceeded> {
        self.run(labels, limit, &mut |_, _, _| {})
    }

    /// Whether the value of label `name` may be copied into a label, rather than only decide which
    /// rules take effect. This is a heuristic for what is worth sharing, and no result may depend
    /// on it.
    pub fn copies(&self, name: &str) -> bool {
        self.rules().iter().any(|rule| rule.copies(name))
    }

    /// Applies the rules to the labels of a series as if none of them dropped it.
    ///
    /// # Errors
    /// As [`Rules::apply_within`].
    pub fn apply_changes(&self, labels: &mut LabelsBuilder) -> Result<(), LimitExceeded> {
        let mut allowance = RemainingBudget::new(Limit::of_series(labels), self.rules().len());
        for rule in self.rules() {
            allowance.rule += 1;
            rule.apply(labels, &mut allowance)?;
        }
        Ok(())
    }

    /// The vmagent extension of each rule in [`Rules::configs`].
    pub fn extensions(&self) -> impl ExactSizeIterator<Item = &Extension> {
        let rules = self.rules().iter();
        rules.map(|rule| rule.extension.as_deref().unwrap_or(Extension::NONE))
    }
}

impl PartialEq for Rules {
    fn eq(&self, other: &Self) -> bool {
        if self.attached.as_deref() != other.attached.as_deref() {
            return false;
        }
        match (&self.inner, &other.inner) {
            (None, None) => true,
            (Some(a), Some(b)) => {
                Arc::ptr_eq(a, b)
                    || (a.hash == b.hash
                        && self.validation() == other.validation()
                        && self.configs().eq(other.configs())
                        && self.extensions().eq(other.extensions()))
            }
            _ => false,
        }
    }
}

impl Eq for Rules {}

impl Hash for Rules {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.inner.as_ref().map_or(0, |inner| inner.hash));
    }
}
