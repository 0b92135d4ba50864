//! Checks the files, certificates and keys that an HTTP client's settings refer to, without opening
//! any connection.

use crate::files::{Files, name_of};
use crate::tls::TlsSource;
use crate::tokens::issuer::CredentialSources;
use crate::tokens::{azure, google, jwt};
use ringscrape_model::cloud::AzureIdentity;
use ringscrape_model::http_client::{Auth, Grant, HttpClientConfig, TlsConfig};
use ringscrape_runtime::task;

/// Returns one message for each problem. Blocks on file I/O; do not call it inside an async
/// runtime.
pub fn problems(config: &HttpClientConfig) -> Vec<String> {
    match tokio::runtime::Builder::new_current_thread().build() {
        Ok(runtime) => task::block_on(&runtime, find(config)),
        Err(error) => vec![format!("cannot check its files: {error}")],
    }
}

async fn find(config: &HttpClientConfig) -> Vec<String> {
    let mut found = tls_problems(&config.tls).await;
    if let Some(Auth::OAuth2(settings)) = &config.auth {
        found.extend(tls_problems(&settings.tls).await);
    }
    if let Some(auth) = &config.auth {
        found.extend(check_auth(auth).await.err());
    }
    let files = Files::default();
    for header in &config.headers {
        found.extend(files.line(&header.value, "http_headers").await.err());
    }
    found
}

/// Checks the CA and the client certificate separately, to report problems of both.
async fn tls_problems(config: &TlsConfig) -> Vec<String> {
    let mut found = Vec::new();
    for (ca, identity) in [(config.ca.clone(), None), (None, config.identity.clone())] {
        // If no CA is configured, turn verification off for this check, so that the system's CA
        // bundle is not loaded.
        let insecure_skip_verify = config.insecure_skip_verify || ca.is_none();
        let part = TlsSource::new(TlsConfig {
            ca,
            identity,
            insecure_skip_verify,
            ..Default::default()
        });
        found.extend(part.current().await.err());
    }
    found
}

async fn check_auth(auth: &Auth) -> Result<(), String> {
    let sources = CredentialSources::new(None);
    let files = &sources.files;
    match auth {
        Auth::Basic { username, password } => {
            files.text(username).await?;
            files.text(password).await.map(drop)
        }
        Auth::Authorization { credentials, .. } => {
            files.line(credentials, "credentials").await.map(drop)
        }
        Auth::OAuth2(settings) => match &settings.grant {
            Grant::ClientCredentials(secret) => files.text(secret).await.map(drop),
            Grant::JwtBearer { key, .. } => jwt::key(
                files.text(key).await?.expose(),
                &name_of(key, "client_certificate_key"),
            )
            .map(drop),
        },
        Auth::AzureAd(settings) => match &settings.identity {
            AzureIdentity::Application { proof, .. } => {
                azure::proof_text(&sources, "", "", proof).await.map(drop)
            }
            AzureIdentity::Managed(_) | AzureIdentity::Sdk(_) => Ok(()),
        },
        Auth::GoogleIam(Some(file)) => google::login(&sources, file, google::MONITORING)
            .await
            .map(drop),
        Auth::GoogleIam(None) | Auth::SigV4(_) => Ok(()),
    }
}
