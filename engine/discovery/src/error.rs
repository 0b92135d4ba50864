//! Describes why a discovery source could not get its targets.

use std::fmt;
use std::time::Duration;

/// A failed request or refresh.
#[derive(Debug, Clone, Default)]
pub struct Error {
    /// The text for the log and the status page.
    pub message: String,
    /// The HTTP status, if the server refused the request.
    pub status: Option<u16>,
    /// Whether the server is throttling requests or has an internal error, in which case a retry
    /// may succeed.
    pub is_temporary: bool,
    /// The value of `Retry-After`.
    pub retry_after: Option<Duration>,
}

/// The outcome of a request or a refresh.
pub type Result<T, E = Error> = std::result::Result<T, E>;

impl From<String> for Error {
    fn from(message: String) -> Self {
        Self {
            message,
            ..Self::default()
        }
    }
}

impl From<&str> for Error {
    fn from(message: &str) -> Self {
        message.to_owned().into()
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}
