//! Completes ring with the algorithms that Go's TLS client has too.
//!
//! ring does all that it can, because it is faster. The RustCrypto crates do P-521, ECDSA with
//! SHA-512, and the verification of signatures by small RSA keys.

mod key_exchange;
pub(crate) mod private_key;
pub(crate) mod signature;

use crate::rustls::crypto::{CryptoProvider, ring};
use std::sync::Arc;

/// The cipher suites and key exchange groups that a client offers.
pub(crate) fn client_provider() -> Arc<CryptoProvider> {
    let mut provider = ring::default_provider();
    // It is the slowest group, so it comes last.
    provider.kx_groups.push(&key_exchange::P521);
    Arc::new(provider)
}
