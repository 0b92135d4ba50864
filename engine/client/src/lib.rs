//! Implements HTTP client settings: credentials, TLS and proxies for scrapes, and a complete HTTP
//! client for everything else.

#![deny(unsafe_code)]

mod aws;
mod basic_auth;
mod cache;
pub mod check;
mod client;
mod connect;
pub mod credentials;
mod crypto;
pub mod explain;
mod files;
mod multiplex;
pub mod pem;
pub mod proxy;
pub mod reach;
mod redact;
mod sessions;
pub mod signatures;
mod system;
pub mod tls;
mod tokens;
mod transport;
pub mod verify;
mod x509;
pub mod xml;

pub use aws::aws_region;
pub use client::Client;
pub use tokio_rustls::rustls;
pub use transport::{Failure, Request, Response};
#[doc(hidden)]
pub use {
    aws::{aws_host, aws_uses_fips},
    sessions::Session,
    x509::fuzz,
};

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};

/// A boxed future whose error is a message.
type Pending<'a, T> = std::pin::Pin<Box<dyn Future<Output = Result<T, String>> + Send + 'a>>;

/// Percent-encodes all but the unreserved characters of RFC 3986.
pub fn escape(segment: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'_')
        .remove(b'.')
        .remove(b'~');
    utf8_percent_encode(segment, RESERVED).to_string()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
