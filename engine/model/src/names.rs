//! Validation and escaping schemes for metric and label names.

/// The names that `metric_name_validation_scheme` allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Validation {
    /// Any non-empty UTF-8 string.
    #[default]
    Utf8,
    /// ASCII letters, digits and `_`, not starting with a digit. Metric names may also contain `:`.
    Legacy,
}

impl Validation {
    /// Whether `name` is a valid label name.
    pub fn allows_label(self, name: &str) -> bool {
        self.allows(name, b"_")
    }

    /// Whether `name` is a valid metric name.
    pub fn allows_metric(self, name: &str) -> bool {
        self.allows(name, b"_:")
    }

    fn allows(self, name: &str, signs: &[u8]) -> bool {
        let Some(first) = name.bytes().next() else {
            return false;
        };
        let is_legacy = |byte: u8| byte.is_ascii_alphanumeric() || signs.contains(&byte);
        self == Self::Utf8 || (!first.is_ascii_digit() && name.bytes().all(is_legacy))
    }
}

/// The error message for a name that only [`Validation::Utf8`] allows.
pub fn not_legacy(name: &str) -> String {
    let name: String = name.chars().take(100).collect();
    format!("{name:?} is not a valid name with `metric_name_validation_scheme: legacy`")
}

/// `metric_name_escaping_scheme`: how targets are asked to escape names that are not valid legacy
/// names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
#[allow(missing_docs)]
pub enum Escaping {
    #[default]
    AllowUtf8,
    Underscores,
    Dots,
    Values,
}

impl Escaping {
    /// The scheme's name in the configuration and in the `Accept` header.
    pub fn name(self) -> &'static str {
        match self {
            Self::AllowUtf8 => "allow-utf-8",
            Self::Underscores => "underscores",
            Self::Dots => "dots",
            Self::Values => "values",
        }
    }
}
