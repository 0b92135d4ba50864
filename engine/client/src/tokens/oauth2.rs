//! Fetches `oauth2` tokens with client credentials (RFC 6749, section 4.4) or a signed assertion
//! (RFC 7523).

use super::issuer::{CredentialSources, IssueError, bearer, form, form_encoded};
use super::jwt;
use super::renewal::Lease;
use crate::basic_auth::basic;
use crate::files::{SecretBytes, name_of};
use crate::redact;
use crate::transport::Request;
use ringscrape_model::http_client::{Grant, JWT_BEARER, OAuth2, Secret, Source};
use serde_json::json;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

#[derive(Debug)]
pub(super) struct Flow {
    settings: Box<OAuth2>,
    /// Whether the server last accepted the secret in the form body rather than as basic
    /// authentication.
    is_secret_in_form: AtomicBool,
}

impl Flow {
    pub(super) fn new(settings: Box<OAuth2>) -> Self {
        Self {
            settings,
            is_secret_in_form: AtomicBool::new(false),
        }
    }

    /// The client's secret or key.
    pub(super) fn secret(&self) -> &Source {
        let (Grant::ClientCredentials(secret) | Grant::JwtBearer { key: secret, .. }) =
            &self.settings.grant;
        secret
    }

    pub(super) async fn token(
        &self,
        sources: &CredentialSources,
        bytes: &SecretBytes,
    ) -> Result<Lease<Secret>, String> {
        let settings = &self.settings;
        let text = bytes.text();
        let secret = text.expose();
        let Grant::JwtBearer {
            key,
            key_id,
            algorithm,
            claims: more,
        } = &settings.grant
        else {
            let encoded: String = url::form_urlencoded::byte_serialize(&bytes.0).collect();
            let response = self.by_secret(sources, &encoded).await;
            let hide = |refusal| redact::redact(&String::from(refusal), vec![secret, &encoded]);
            return bearer(&response.map_err(hide)?);
        };
        let mut claims = jwt::claims(&settings.client_id, settings.token_url.expose())?;
        if !settings.scopes.is_empty() {
            claims["scope"] = settings.scopes.join(" ").into();
        }
        for (name, value) in more {
            claims[name] = value.expose().parse().unwrap_or_default();
        }
        let head = key_id.as_ref().map_or(json!({}), |id| json!({"kid": id}));
        let key = jwt::key(secret, &name_of(key, "client_certificate_key"))?;
        let assertion = jwt::sign(&key, *algorithm, head, &claims)?;
        let request = self.request(&[("grant_type", JWT_BEARER), ("assertion", &assertion)])?;
        bearer(&sources.request_token(request).await?)
    }

    /// Requests a token with the client secret. Servers expect it either as basic authentication or
    /// in the form body, so after a rejection the other way is tried. `secret` is form-encoded.
    async fn by_secret(
        &self,
        sources: &CredentialSources,
        secret: &str,
    ) -> Result<String, IssueError> {
        let is_in_form = self.is_secret_in_form.load(Relaxed);
        let first = match sources
            .request_token(self.with_secret(secret, is_in_form)?)
            .await
        {
            Err(IssueError::Refused(first)) => first,
            result => return result,
        };
        match sources
            .request_token(self.with_secret(secret, !is_in_form)?)
            .await
        {
            Ok(response) => {
                self.is_secret_in_form.store(!is_in_form, Relaxed);
                Ok(response)
            }
            // Only the method that the server expects yields the real error, and it is unknown
            // which one that is.
            Err(second) => Err(IssueError::Refused(match String::from(second) {
                second if second == first => first,
                second if is_in_form => format!("{first}; with the secret in a header: {second}"),
                second => format!("{first}; with the secret in the form: {second}"),
            })),
        }
    }

    fn with_secret(&self, secret: &str, is_in_form: bool) -> Result<Request, String> {
        let grant = ("grant_type", "client_credentials");
        let id = &self.settings.client_id;
        if is_in_form {
            let mut request = self.request(&[grant, ("client_id", id)])?;
            let more = &self.settings.endpoint_params;
            if !secret.is_empty() && more.iter().all(|(name, _)| name != "client_secret") {
                let field = [&request.body[..], b"&client_secret=", secret.as_bytes()];
                request.body = field.concat().into();
            }
            return Ok(request);
        }
        let mut request = self.request(&[grant])?;
        let credentials = basic(&form_encoded(id), secret);
        request.add("authorization", credentials.expose(), true)?;
        Ok(request)
    }

    /// Builds a token request whose form holds the fields in `own` and the configured `scopes` and
    /// `endpoint_params`.
    fn request(&self, own: &[(&str, &str)]) -> Result<Request, String> {
        let scope = self.settings.scopes.join(" ");
        let more = &self.settings.endpoint_params;
        let mut fields = [own, &[("scope", &scope)]].concat();
        fields.retain(|(name, value)| {
            !value.is_empty() && more.iter().all(|(other, _)| other != name)
        });
        fields.extend(
            more.iter()
                .map(|(name, value)| (name.as_str(), value.expose())),
        );
        form(self.settings.token_url.expose(), &fields)
    }
}
