//! Fetches and renews the tokens for `oauth2`, `azuread` and `google_iam`.

pub(crate) mod azure;
mod federation;
pub(crate) mod google;
pub(crate) mod issuer;
pub(crate) mod jwt;
mod oauth2;
pub(crate) mod renewal;

use crate::Pending;
use crate::transport::Transport;
use federation::SignForAws;
use issuer::CredentialSources;
use renewal::Renewal;
use ringscrape_model::cloud::AzureAd;
use ringscrape_model::http_client::{Auth, HttpClientConfig, Secret, Source};
use ringscrape_model::networks::Networks;
use std::sync::Arc;

/// Fetches and caches the token of one client.
#[derive(Debug)]
pub(crate) struct Tokens {
    kind: Kind,
    sources: CredentialSources,
    renewal: Renewal<Secret>,
}

#[derive(Debug)]
enum Kind {
    OAuth2(oauth2::Flow),
    Azure(Box<AzureAd>),
    /// Google's credentials file, if one is configured, and the OAuth scope.
    Google(Option<Source>, &'static str, SignForAws),
}

impl Tokens {
    /// Returns `None` if the authentication method needs no token.
    pub(crate) fn new(
        auth: &Auth,
        networks: Option<Arc<Networks>>,
        sign_for_aws: SignForAws,
    ) -> Option<Box<Self>> {
        let mut sources = CredentialSources::new(networks.clone());
        let kind = match auth {
            Auth::OAuth2(settings) => {
                let own = HttpClientConfig {
                    tls: settings.tls.clone(),
                    proxy: settings.proxy.clone(),
                    ..Default::default()
                };
                sources.token_transport = Transport::new(&own, networks);
                Kind::OAuth2(oauth2::Flow::new(settings.clone()))
            }
            Auth::AzureAd(settings) => Kind::Azure(settings.clone()),
            Auth::GoogleIam(file) => Kind::Google(file.clone(), google::MONITORING, sign_for_aws),
            Auth::Basic { .. } | Auth::Authorization { .. } | Auth::SigV4(_) => return None,
        };
        Some(Box::new(Self {
            kind,
            sources,
            renewal: Renewal::default(),
        }))
    }

    pub(crate) fn of_google(
        scope: &'static str,
        networks: Option<Arc<Networks>>,
        sign_for_aws: SignForAws,
    ) -> Box<Self> {
        Box::new(Self {
            kind: Kind::Google(None, scope, sign_for_aws),
            sources: CredentialSources::new(networks),
            renewal: Renewal::default(),
        })
    }

    /// Returns the current `Authorization` value. The future is boxed so that it is compiled once
    /// here, not in each calling crate.
    pub(crate) fn authorization(&self) -> Pending<'_, Secret> {
        Box::pin(self.current())
    }

    pub(crate) fn renew(&self) {
        self.renewal.make_due();
    }

    async fn current(&self) -> Result<Secret, String> {
        let sources = &self.sources;
        // The configured secret, if any. A new token is fetched when it changes.
        let secret = match &self.kind {
            Kind::OAuth2(flow) => sources.files.bytes(flow.secret()).await?,
            _ => Default::default(),
        };
        let (key, fetch): (_, Pending<'_, _>) = match &self.kind {
            Kind::OAuth2(flow) => ("oauth2", Box::pin(flow.token(sources, &secret))),
            Kind::Azure(settings) => ("azuread", Box::pin(azure::token(sources, settings))),
            Kind::Google(file, scope, sign_for_aws) => (
                "google_iam",
                Box::pin(google::token(sources, file.as_ref(), scope, *sign_for_aws)),
            ),
        };
        let version = Secret::new(crate::hex(&secret.0));
        let token = self.renewal.current(&version, fetch).await;
        token.map_err(|cause| format!("{key}: cannot get a token: {cause}"))
    }
}
