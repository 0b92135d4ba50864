//! Takes the settings of an HTTP client, and gives credentials, TLS settings and the choice of a
//! proxy to all who speak HTTP, and a whole client to discovery and remote write.

mod aws;
pub mod check;
mod client;
mod connect;
pub mod credentials;
pub mod explain;
mod files;
pub mod pem;
pub mod proxy;
pub mod reach;
mod redact;
mod sessions;
pub mod tls;
mod tokens;
mod transport;
pub mod verify;

pub use client::Client;
pub use tokio_rustls::rustls;
pub use transport::{Failure, Request, Response};
