//! Maps the paths and names of release 0.1.0 to the present crates.
//!
//! When a released item is renamed, its deprecated alias goes into the module of its old path here.

pub use ringscrape_api as api;
pub use ringscrape_config as config;
pub use ringscrape_exposition as parse;
pub use ringscrape_fetch as fetch;
pub use ringscrape_metrics as metrics;
pub use ringscrape_model::{labels, relabel};
pub use ringscrape_scrape::matcher;
pub use ringscrape_shard::memory;

/// Re-exports [`ringscrape_service`].
pub mod service {
    pub use ringscrape_service::*;

    /// Re-exports [`ringscrape_service::apply`].
    pub mod apply {
        pub use ringscrape_service::apply::*;

        /// The former name of [`CatalogEntry`].
        #[deprecated = "renamed to `CatalogEntry`"]
        pub type Known = CatalogEntry;
    }
}

/// Re-exports [`ringscrape_target`].
pub mod target {
    pub use ringscrape_target::*;

    /// The former name of [`TargetCache`].
    #[deprecated = "renamed to `TargetCache`"]
    pub type Known = TargetCache;
}

/// Re-exports [`ringscrape_shard::schedule`].
pub mod schedule {
    #[allow(deprecated)]
    pub use self::slots::Turns;
    pub use ringscrape_shard::schedule::*;

    /// Re-exports [`ringscrape_shard::schedule::slots`].
    pub mod slots {
        pub use ringscrape_shard::schedule::slots::*;

        /// The former name of [`SlotProgress`].
        #[deprecated = "renamed to `SlotProgress`"]
        pub type Turns = SlotProgress;
    }
}

/// Re-exports [`ringscrape_scrape`].
pub mod scrape {
    pub use ringscrape_scrape::*;

    /// The former name of [`BodyReader`].
    #[deprecated = "renamed to `BodyReader`"]
    pub type Walk = BodyReader;
}

/// Re-exports [`ringscrape_shard::log`].
pub mod log {
    pub use ringscrape_shard::log::*;

    /// Re-exports [`ringscrape_shard::log::files`].
    pub mod files {
        pub use ringscrape_shard::log::files::*;

        // A type alias could not be used as the value of this unit struct.
        #[deprecated = "renamed to `FileSystem`"]
        pub use ringscrape_shard::log::files::FileSystem as GlommioDisk;
    }
}

/// Re-exports [`ringscrape_remote_write`].
pub mod remote_write {
    pub use ringscrape_remote_write::*;

    /// Re-exports [`ringscrape_remote_write::post`].
    pub mod post {
        pub use ringscrape_remote_write::post::*;

        /// The former name of [`PosterReply`].
        #[deprecated = "renamed to `PosterReply`"]
        pub type ToShard = PosterReply;
    }
}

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
