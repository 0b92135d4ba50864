//! A wrapper that keeps credentials out of logs, and the source (inline or file) of a credential.

use std::fmt;
use std::path::PathBuf;

/// What is shown in place of a secret.
pub const HIDDEN: &str = "<secret>";

/// A string that is never printed: it has no `Display`, and its `Debug` shows [`HIDDEN`].
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct Secret(String);

impl Secret {
    /// Wraps a string as a secret.
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    /// Returns the secret value, for sending or signing.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(HIDDEN)
    }
}

/// Where a value comes from: `password` or `password_file`, `ca` or `ca_file`, and so on.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Source {
    /// The value is written directly in the configuration.
    Inline(Secret),
    /// A file, which may change while the process runs.
    File {
        /// The configuration key that names the file, for error messages.
        key: &'static str,
        /// The path of the file.
        path: PathBuf,
    },
}

/// The default is an empty inline value.
impl Default for Source {
    fn default() -> Self {
        Self::Inline(Secret::default())
    }
}
