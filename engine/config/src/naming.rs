//! Reads the validation and escaping schemes of `global` or of a job.
//!
//! Source: Prometheus config/config.go, `ScrapeConfig.Validate`.

use super::section::{Fields, Key, key};
use ringscrape_model::names::{Escaping, Validation, not_legacy};

pub(crate) const VALIDATION: Key = key(
    "metric_name_validation_scheme",
    "`utf8` or `legacy`",
    "`utf8`; in a job as `global`",
)
.doc(
    "With `legacy`, names consist of ASCII letters, digits and `_` (metric names may also have \
     `:`) and do not start with a digit. Any other name fails the scrape if it remains after \
     `metric_relabel_configs`, and is refused in rules and `external_labels`.",
);
pub(crate) const ESCAPING: Key = key(
    "metric_name_escaping_scheme",
    "`allow-utf-8`, `underscores`, `dots` or `values`",
    "`allow-utf-8`, with `legacy` `underscores`; in a job that sets neither key as `global`",
)
.doc("The escaping of non-legacy names that the `Accept` header requests from targets.");

/// Which metric names are valid, and how targets are asked to escape them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct Naming {
    pub(crate) validation: Validation,
    pub(crate) escaping: Escaping,
}

impl Naming {
    /// Reads the schemes in `fields`, using `self` for those that are not set.
    pub(crate) fn overridden_by(self, fields: &Fields<'_>) -> Self {
        use Escaping::*;
        let validations = [(Validation::Utf8, "utf8"), (Validation::Legacy, "legacy")];
        let escapings =
            [AllowUtf8, Underscores, Dots, Values].map(|escaping| (escaping, escaping.name()));
        let validation = fields.choice_or_empty(VALIDATION.name, &validations);
        let escaping = fields.choice_or_empty(ESCAPING.name, &escapings);
        Self {
            validation: validation.unwrap_or(self.validation),
            escaping: escaping.unwrap_or(match validation {
                None => self.escaping,
                Some(Validation::Utf8) => AllowUtf8,
                Some(Validation::Legacy) => Underscores,
            }),
        }
    }

    /// Rejects a job that requests UTF-8 names but validates them as legacy, which would fail its
    /// scrapes.
    pub(crate) fn check_job(self, job: &Fields<'_>) {
        if (self.validation, self.escaping) == (Validation::Legacy, Escaping::AllowUtf8) {
            let message = "`metric_name_escaping_scheme: allow-utf-8` needs \
                           `metric_name_validation_scheme: utf8`";
            job.refuse(ESCAPING.name, message);
        }
    }

    /// Rejects names in `external_labels` that the validation scheme does not allow.
    pub(crate) fn check_external_labels(self, fields: &Fields<'_>) {
        for label in fields.map("external_labels") {
            if !label.key.is_empty() && !self.validation.allows_label(&label.key) {
                let message = format!("`external_labels`: {}", not_legacy(&label.key));
                fields.refuse_at(label.key_at, message);
            }
        }
    }
}
