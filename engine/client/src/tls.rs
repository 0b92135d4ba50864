//! Builds rustls settings from `tls_config`, and rebuilds them when one of its files changes.

use crate::cache::Cache;
use crate::crypto::{client_provider, private_key};
use crate::files::{Files, name_of};
use crate::rustls::client::Resumption;
use crate::rustls::client::danger::ServerCertVerifier;
use crate::rustls::pki_types::ServerName;
use crate::rustls::sign::{CertifiedKey, SingleCertAndKey};
use crate::rustls::version::{TLS12, TLS13};
use crate::rustls::{ClientConfig, Error, InconsistentKeys};
pub use crate::verify::provider;
use crate::verify::{AnyCertificate, Authorities};
use crate::{pem, system};
use ringscrape_model::http_client::{Secret, Source, TlsConfig, TlsVersions};
use std::sync::Arc;

/// The settings for opening a TLS connection.
#[derive(Debug)]
pub struct Tls {
    /// The rustls configuration. It has ALPN protocols only for a job whose scrapes may use
    /// HTTP/2.
    pub config: Arc<ClientConfig>,
    /// The configured `server_name`, which is used instead of the URL's host for SNI and for
    /// verifying the certificate.
    pub server_name: Option<ServerName<'static>>,
}

impl Tls {
    /// The name that the certificate of `host` must have; an IPv6 address may be in brackets.
    ///
    /// # Errors
    /// Fails if `host` is neither a DNS name nor an IP address.
    pub fn name_for(&self, host: &str) -> Result<ServerName<'static>, String> {
        match &self.server_name {
            Some(name) => Ok(name.clone()),
            None => server_name(host.trim_matches(['[', ']'])),
        }
    }
}

/// Parses the name that a server's certificate must have.
///
/// # Errors
/// Fails if `text` is neither a DNS name nor an IP address.
pub fn server_name(text: &str) -> Result<ServerName<'static>, String> {
    let name = ServerName::try_from(text.to_owned());
    name.map_err(|_| format!("{text:?} is not a valid TLS server name"))
}

/// A `tls_config` with a cache of the settings last built from it.
#[derive(Debug)]
pub(crate) struct TlsSource {
    config: TlsConfig,
    /// Whether the settings name HTTP/2 and HTTP/1.1 as ALPN protocols.
    pub(crate) allows_http2: bool,
    files: Files,
    built: Cache<Option<(PemTexts, Arc<Tls>)>>,
}

/// The PEM contents of `ca`, `cert` and `key`; each is empty if it is not configured.
#[derive(Debug, Default, PartialEq)]
struct PemTexts {
    ca: Secret,
    cert: Secret,
    key: Secret,
}

impl TlsSource {
    pub(crate) fn new(config: TlsConfig) -> Self {
        Self {
            config,
            allows_http2: false,
            files: Files::default(),
            built: Cache::default(),
        }
    }

    /// Returns the current settings, which are the same `Arc` until a file changes.
    pub(crate) async fn current(&self) -> Result<Arc<Tls>, String> {
        let texts = self.texts().await?;
        if let Some(tls) = self.cached_for(&texts) {
            return Ok(tls);
        }
        let _renewal = self.built.begin_renewal().await;
        // Read again, so that older contents never replace newer ones.
        let texts = self.texts().await?;
        if let Some(tls) = self.cached_for(&texts) {
            return Ok(tls);
        }
        let tls = Arc::new(self.make(&texts).await?);
        *self.built.value() = Some((texts, tls.clone()));
        Ok(tls)
    }

    fn cached_for(&self, texts: &PemTexts) -> Option<Arc<Tls>> {
        let built = self.built.value();
        let (_, tls) = built.as_ref().filter(|(known, _)| known == texts)?;
        Some(tls.clone())
    }

    async fn texts(&self) -> Result<PemTexts, String> {
        let mut texts = PemTexts::default();
        if let Some(ca) = &self.config.ca {
            texts.ca = self.files.text(ca).await?;
        }
        if let Some((cert, key)) = &self.config.identity {
            texts.cert = self.files.text(cert).await?;
            texts.key = self.files.text(key).await?;
        }
        Ok(texts)
    }

    async fn make(&self, texts: &PemTexts) -> Result<Tls, String> {
        let verifier: Arc<dyn ServerCertVerifier> = match &self.config.ca {
            _ if self.config.insecure_skip_verify => Arc::new(AnyCertificate),
            Some(ca) => Authorities::new(texts.ca.expose().as_bytes())
                .map_err(|cause| format!("{}: {cause}", name_of(ca, "ca")))?,
            None => system::authorities().await?,
        };
        let versions: &[_] = match self.config.versions {
            TlsVersions::Both => &[&TLS13, &TLS12],
            TlsVersions::Tls12 => &[&TLS12],
            TlsVersions::Tls13 => &[&TLS13],
        };
        let builder = ClientConfig::builder_with_provider(client_provider())
            .with_protocol_versions(versions)
            .map_err(|error| error.to_string())?
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        let mut config = match &self.config.identity {
            Some((cert, key)) => builder.with_client_cert_resolver(identity(cert, key, texts)?),
            None => builder.with_no_client_auth(),
        };
        // Each connection is given the `Session` of its server.
        config.resumption = Resumption::disabled();
        if self.allows_http2 {
            config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        }
        Ok(Tls {
            config: Arc::new(config),
            server_name: self
                .config
                .server_name
                .as_deref()
                .map(server_name)
                .transpose()?,
        })
    }
}

fn identity(
    cert: &Source,
    key: &Source,
    texts: &PemTexts,
) -> Result<Arc<SingleCertAndKey>, String> {
    let cert = name_of(cert, "cert");
    let key = name_of(key, "key");
    let chain = pem::certificates(texts.cert.expose().as_bytes())
        .map_err(|cause| format!("{cert}: {cause}"))?;
    let private = pem::private_key(texts.key.expose().as_bytes())
        .map_err(|cause| format!("{key}: {cause}"))?;
    let signer = private_key::load(&private).map_err(|cause| format!("{key}: {cause}"))?;
    let pair = CertifiedKey::new(chain, signer);
    // Ignore other errors: rustls cannot parse X.509 v1 certificates, but a server may accept them.
    if pair.keys_match() == Err(Error::InconsistentKeys(InconsistentKeys::KeyMismatch)) {
        return Err(format!("{key} is not the key of {cert}"));
    }
    Ok(Arc::new(pair.into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rustls::RootCertStore;
    use std::net::Ipv6Addr;

    #[test]
    fn an_ipv6_host_is_verified_by_its_address() {
        let config = ClientConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(RootCertStore::empty())
            .with_no_client_auth();
        let tls = Tls {
            config: Arc::new(config),
            server_name: None,
        };
        assert_eq!(tls.name_for("[::1]"), Ok(Ipv6Addr::LOCALHOST.into()));
    }
}
