//! Takes the settings of an HTTP client, and gives credentials, TLS settings and the choice of a
//! proxy to all who speak HTTP, and a whole client to discovery and remote write.

pub mod credentials;
pub mod explain;
mod files;
pub mod pem;
pub mod proxy;
pub mod reach;
mod sessions;
pub mod tls;
pub mod verify;

pub use tokio_rustls::rustls;
