//! Decides whether a server's or a client's certificate is trusted.
//!
//! OpenSSL validates a chain (`libcrypto`). Targets are set up to work with Prometheus, and so with
//! Go, so the other modules cover where Go differs: it tries every issuer with the right name
//! (`chain`), and it accepts other algorithms, usages and dates (`rules`). What they say of the
//! server holds for a client too, unless they ask for the [`Peer`].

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

/// Whose certificate is checked.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Peer {
    #[default]
    Server,
    Client,
}
