//! Decides whether a server's certificate is trusted.
//!
//! OpenSSL validates a chain (`libcrypto`). Targets are set up to work with Prometheus, and so with
//! Go, so the other modules cover where Go differs: it tries every issuer with the right name
//! (`chain`), and it accepts other algorithms, usages and dates (`rules`).

mod algorithms;
pub(crate) mod certificate;
mod chain;
mod constraints;
pub mod fuzz;
#[allow(unsafe_code)]
mod libcrypto;
pub(crate) mod names;
pub(crate) mod refusal;
pub(crate) mod roots;
mod rules;
mod schema;
