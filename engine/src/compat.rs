//! Keeps the public items of this crate's releases working, whichever crate defines them. The
//! engine itself uses nothing from here.
//!
//! Names are listed explicitly, so making an item `pub` in another crate does not export it here.
//! When a released item is renamed, add its deprecated alias to the module in which it was
//! released.

pub(crate) mod command_lines;
pub(crate) mod running;
mod samples;
mod serving;
mod targets;

pub use samples::{fetch, log, matcher, memory, parse, remote_write, schedule, scrape};
pub use serving::{api, metrics, service};
pub use targets::{client, config, discovery, labels, relabel, target};

// These are not promised, but the command line of a release needs them to compile.
#[doc(hidden)]
pub use {
    crate::run::set_memory_limit, command_lines::send_log,
    ringscrape_api::cluster::fitness::FitnessView, ringscrape_kubernetes::read_monitors_once,
    ringscrape_shard::internal::trial_scrape as scrape_once, running::run_or_join_ring,
};

/// Entry points for fuzzers.
pub mod fuzz {
    pub use ringscrape_exposition::fuzz::{openmetrics, text};
    pub use ringscrape_fetch::fuzz::http_response;
    pub use ringscrape_scrape::fuzz::protobuf;
}

/// Builds a TLS client configuration from files. New code should use [`ringscrape_client`].
pub mod tls {
    use ringscrape_client::pem::{certificates, private_key, system_authorities};
    use ringscrape_client::rustls::ClientConfig;
    use ringscrape_client::rustls::client::Resumption;
    use ringscrape_client::tls::provider;
    pub use ringscrape_client::tls::server_name;
    use ringscrape_client::verify::server_verifier;
    use std::path::{Path, PathBuf};

    /// The PEM files of a TLS client.
    #[derive(Debug, Clone, Default)]
    pub struct ClientFiles {
        /// The trusted CA certificates. Defaults to the system's.
        pub authorities: Option<PathBuf>,
        /// The client certificate, which needs `key`.
        pub certificate: Option<PathBuf>,
        /// The certificate's key.
        pub key: Option<PathBuf>,
    }

    /// Builds a TLS client configuration for HTTP/1.1. Reads the files with blocking I/O.
    ///
    /// # Errors
    /// A file is unreadable or invalid, or only one of `certificate` and `key` is set.
    pub fn client_config(files: &ClientFiles) -> Result<ClientConfig, String> {
        let authorities = files
            .authorities
            .clone()
            .map_or_else(system_authorities, Ok)?;
        let builder = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .dangerous()
            .with_custom_certificate_verifier(read(&authorities, server_verifier)?);
        let mut config = match (&files.certificate, &files.key) {
            (Some(certificate), Some(key)) => {
                let chain = read(certificate, certificates)?;
                let config = builder.with_client_auth_cert(chain, read(key, private_key)?);
                config.map_err(|error| format!("{}: {error}", key.display()))?
            }
            (None, None) => builder.with_no_client_auth(),
            _ => return Err("set both the client certificate and its key".to_owned()),
        };
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        // The cache of rustls would keep a session beyond the expiry of its certificate.
        config.resumption = Resumption::disabled();
        Ok(config)
    }

    fn read<T>(path: &Path, parse: fn(&[u8]) -> Result<T, String>) -> Result<T, String> {
        use ringscrape_config::text::{SMALL_BYTES_MAX, read_bytes};
        let text = read_bytes(path, SMALL_BYTES_MAX).map_err(|error| error.to_string());
        let parsed = text.and_then(|text| parse(&text));
        parsed.map_err(|reason| format!("{}: {reason}", path.display()))
    }
}
