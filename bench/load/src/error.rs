//! Defines the load tool's errors. Each says what was tried and why it failed.

use std::io;

/// Any failure of the load tool. Each message names what was tried, on what, and why it failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// An operation on a socket or file, or another system call, failed. The message reads "cannot"
    /// followed by `action`.
    #[error("cannot {action}: {source}")]
    Io {
        /// Verb and object, e.g. `listen on 127.0.0.1:9100`.
        action: String,
        /// The underlying error.
        source: io::Error,
    },
    /// The arguments contradict each other or exceed a resource limit of this process.
    #[error("{0}")]
    Invalid(String),
    /// A child process or server thread failed or timed out, or the run was interrupted.
    #[error("{0}")]
    Child(String),
    /// An HTTP request failed.
    #[error("cannot read {url}: {reason}")]
    Http {
        /// The requested URL.
        url: String,
        /// Why the request failed.
        reason: String,
    },
}

impl Error {
    /// Makes a closure for `map_err` from a verb phrase such as `write /tmp/sd.json`.
    pub(crate) fn io(action: impl Into<String>) -> impl FnOnce(io::Error) -> Error {
        let action = action.into();
        move |source| Error::Io { action, source }
    }
}
