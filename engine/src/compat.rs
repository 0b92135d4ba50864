//! Keeps the released paths of this crate working, whichever crate defines an item today.
//!
//! Every name is listed, so an item that becomes `pub` in another crate does not appear here by
//! itself. When a released item is renamed, its deprecated alias goes into the module of its path.

mod samples;
mod serving;
mod targets;

pub use samples::{fetch, log, matcher, memory, parse, remote_write, schedule, scrape};
pub use serving::{api, metrics, service};
pub use targets::{client, config, discovery, labels, relabel, target};

/// Entry points for fuzzers.
pub mod fuzz {
    pub use ringscrape_exposition::fuzz::{openmetrics, text};
    pub use ringscrape_fetch::fuzz::http_response;
    pub use ringscrape_scrape::fuzz::protobuf;
}

/// Builds the TLS settings of a client from files. New code uses [`ringscrape_client`].
pub mod tls {
    use ringscrape_client::pem::{certificates, private_key, roots, system_authorities};
    use ringscrape_client::rustls::ClientConfig;
    use ringscrape_client::tls::provider;
    pub use ringscrape_client::tls::server_name;
    use std::path::{Path, PathBuf};

    /// The PEM files of a TLS client.
    #[derive(Debug, Clone, Default)]
    pub struct ClientFiles {
        /// The trusted authorities. The default is those of the system.
        pub authorities: Option<PathBuf>,
        /// The client certificate, which needs `key`.
        pub certificate: Option<PathBuf>,
        /// The certificate's key.
        pub key: Option<PathBuf>,
    }

    /// A client's settings for HTTP/1.1. Blocks on the disk.
    ///
    /// # Errors
    /// A file that cannot be used, or a certificate without its key.
    pub fn client_config(files: &ClientFiles) -> Result<ClientConfig, String> {
        let authorities = files
            .authorities
            .clone()
            .map_or_else(system_authorities, Ok)?;
        let builder = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .with_root_certificates(read(&authorities, roots)?);
        let mut config = match (&files.certificate, &files.key) {
            (Some(certificate), Some(key)) => {
                let chain = read(certificate, certificates)?;
                let config = builder.with_client_auth_cert(chain, read(key, private_key)?);
                config.map_err(|error| format!("{}: {error}", key.display()))?
            }
            (None, None) => builder.with_no_client_auth(),
            _ => return Err("a certificate and its key belong together".to_owned()),
        };
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        Ok(config)
    }

    fn read<T>(path: &Path, parse: fn(&[u8]) -> Result<T, String>) -> Result<T, String> {
        let text = std::fs::read(path).map_err(|error| error.to_string());
        let parsed = text.and_then(|text| parse(&text));
        parsed.map_err(|reason| format!("{}: {reason}", path.display()))
    }
}
