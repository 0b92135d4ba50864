//! Provides the single-threaded HTTP server of the simulated targets and of the receiver, and a
//! client for their reports.

pub(crate) mod client;
mod connection;
pub(crate) mod request;
pub(crate) mod server;
mod stream;
pub(crate) mod thread;
