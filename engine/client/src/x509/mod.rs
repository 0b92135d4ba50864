//! Decides whether a server's certificate is trusted, by the rules of Go's crypto/x509 (pure).
//!
//! Targets are set up to work with Prometheus, and so with Go. The verifier of rustls follows the
//! rules of the public web instead, which refuse many private certificates and cannot be changed.
//! Where that verifier is more lenient than Go, its rule holds, because releases have used it.

mod algorithms;
pub(crate) mod certificate;
pub(crate) mod chain;
mod constraints;
pub mod fuzz;
pub(crate) mod names;
mod policies;
pub(crate) mod refusal;
mod schema;
