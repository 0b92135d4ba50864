//! Sends requests to token and metadata services. Error messages are stripped of secrets.

use super::renewal::Lease;
use crate::files::Files;
use crate::transport::{Request, Transport};
use crate::{explain, redact};
use ringscrape_model::http_client::{HttpClientConfig, Secret};
use ringscrape_model::networks::Networks;
use serde_json::Value;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use url::form_urlencoded;

/// The address of the instance metadata service at AWS, Azure and Google.
pub(crate) const METADATA_SERVICE: &str = "http://169.254.169.254";
const RESPONSE_BYTES_MAX: usize = 1 << 20;
/// The assumed lifetime of a token that states none.
const LIFE_DEFAULT_S: u64 = 3600;
/// Form fields whose values are not secret and may appear in error messages.
const NON_SECRET_FIELDS: [&str; 5] = ["grant_type", "client_id", "scope", "Action", "RoleArn"];

/// Access to the files, environment variables and services that credentials come from.
#[derive(Debug)]
pub(crate) struct CredentialSources {
    pub(crate) files: Files,
    /// Connects to token services. Like the cloud SDKs, it uses the proxy set in the environment.
    pub(crate) token_transport: Transport,
    /// Connects to metadata services, never through a proxy.
    metadata_transport: Transport,
    /// Whether the credentials are for a configuration from the scraping service's store. Such a
    /// configuration may not read the environment, use metadata services or see the body of an
    /// error response.
    is_stored_config: bool,
}

/// Why no credentials were issued.
pub(crate) enum IssueError {
    /// The server responded with an error.
    Refused(String),
    /// There was no complete response.
    Failed(String),
}

impl From<String> for IssueError {
    fn from(message: String) -> Self {
        Self::Failed(message)
    }
}

impl From<IssueError> for String {
    fn from(error: IssueError) -> Self {
        let (IssueError::Refused(message) | IssueError::Failed(message)) = error;
        message
    }
}

impl CredentialSources {
    pub(crate) fn new(networks: Option<Arc<Networks>>) -> Self {
        let is_stored_config = networks.is_some();
        let mut config = HttpClientConfig::default();
        let local = Transport::new(&config, networks.clone());
        config.proxy.from_environment = !is_stored_config;
        Self {
            files: Files::default(),
            token_transport: Transport::new(&config, networks),
            metadata_transport: local,
            is_stored_config,
        }
    }

    /// Reads an environment variable. Returns `None` if it is empty or this is a stored
    /// configuration.
    pub(crate) fn variable(&self, name: &str) -> Option<String> {
        std::env::var(name)
            .ok()
            .filter(|value| !value.is_empty() && !self.is_stored_config)
    }

    /// The base URL in an environment variable, or else `default`, without a trailing slash.
    pub(crate) fn base_url(&self, variable: &str, default: &str) -> String {
        let url = self.variable(variable).unwrap_or(default.to_owned());
        url.trim_end_matches('/').to_owned()
    }

    /// The text of the file that an environment variable names.
    pub(crate) async fn named_file(&self, variable: &str) -> Result<Option<Secret>, String> {
        match self.variable(variable) {
            Some(path) => self.files.read(variable, path.as_ref()).await.map(Some),
            None => Ok(None),
        }
    }

    /// Sends a request to a token service and returns the response body. Follows no redirects.
    pub(crate) async fn request_token(&self, request: Request) -> Result<String, IssueError> {
        Box::pin(self.exchange(&self.token_transport, request)).await
    }

    /// Sends a request to a metadata service and returns the response body.
    pub(crate) async fn request_metadata(&self, request: Request) -> Result<String, String> {
        if self.is_stored_config {
            return Err("stored configurations cannot use the node's identity".to_owned());
        }
        Ok(Box::pin(self.exchange(&self.metadata_transport, request)).await?)
    }

    async fn exchange(
        &self,
        transport: &Transport,
        request: Request,
    ) -> Result<String, IssueError> {
        let server = request.authority().to_owned();
        let form = request.body.clone();
        let failed = |cause: String| format!("{server}: {cause}");
        let mut response = transport
            .send(request)
            .await
            .map_err(|failure| failed(failure.message))?;
        let mut body = Vec::new();
        if !response
            .read(&mut body, RESPONSE_BYTES_MAX)
            .await
            .map_err(failed)?
        {
            return Err(failed(format!(
                "the response has more than {RESPONSE_BYTES_MAX} bytes"
            ))
            .into());
        }
        let body = String::from_utf8_lossy(&body).into_owned();
        // Some OAuth 2.0 servers report errors with status 200.
        let reply = fields(&body);
        let is_error = reply["error"].is_string() && reply["access_token"].is_null();
        if response.status.is_success() && !is_error {
            return Ok(body);
        }
        let mut message = format!("{server} responds with {}", response.status);
        if let Some(advice) = explain::tls_complaint(response.status.as_u16(), &body) {
            message = format!("{message}: {advice}");
        } else if let Some(reason) = reason(&body).filter(|_| !self.is_stored_config) {
            let fields = form_urlencoded::parse(&form)
                .filter(|(name, _)| !NON_SECRET_FIELDS.contains(&name.as_ref()));
            let values: Vec<_> = fields
                .flat_map(|(_, value)| [form_encoded(&value), value.into_owned()])
                .collect();
            let sent = response
                .sent_secrets
                .iter()
                .map(|(_, value)| value.expose());
            let reason = redact::redact(
                &reason,
                sent.chain(values.iter().map(String::as_str)).collect(),
            );
            message = format!("{message}: {:.400}", reason.replace(char::is_control, " "));
        }
        Err(IssueError::Refused(message))
    }
}

/// Reads a response that is JSON or form-encoded.
fn fields(body: &str) -> Value {
    body.parse()
        .unwrap_or_else(|_| form_urlencoded::parse(body.trim().as_bytes()).collect())
}

/// Extracts the OAuth 2.0 (RFC 6749, section 5.2) or AWS STS error from a response body.
fn reason(body: &str) -> Option<String> {
    let json = fields(body);
    let code = json["error"].as_str().or_else(|| element(body, "Code"))?;
    let description = json["error_description"].as_str();
    let description = description.or_else(|| element(body, "Message"));
    Some(description.map_or(code.to_owned(), |text| format!("{code}: {text}")))
}

/// The text of the first XML element of this name.
pub(crate) fn element<'a>(xml: &'a str, name: &str) -> Option<&'a str> {
    let (_, content) = xml.split_once(&format!("<{name}>"))?;
    Some(content.split_once('<')?.0.trim())
}

pub(crate) fn form_encoded(text: &str) -> String {
    form_urlencoded::byte_serialize(text.as_bytes()).collect()
}

/// Builds a POST request with `fields` as a URL-encoded form.
pub(crate) fn form(url: &str, fields: &[(&str, &str)]) -> Result<Request, String> {
    let mut request = Request::get(url)?;
    request.method = http::Method::POST;
    request.add("content-type", "application/x-www-form-urlencoded", false)?;
    request.body = form_urlencoded::Serializer::new(String::new())
        .extend_pairs(fields)
        .finish()
        .into();
    Ok(request)
}

/// Parses a token response (JSON or form-encoded) into an `Authorization` value and its lifetime.
pub(crate) fn bearer(body: &str) -> Result<Lease<Secret>, String> {
    let response = fields(body);
    let text = |name: &str| response[name].as_str().filter(|text| !text.is_empty());
    let seconds = |name: &str| {
        let number = response[name].as_f64().or_else(|| text(name)?.parse().ok());
        number
            .filter(|number| *number != 0.0)
            .map(|number| number as u64)
    };
    let token = text("access_token").ok_or("the response has no `access_token`")?;
    let kind = text("token_type").filter(|kind| !kind.eq_ignore_ascii_case("bearer"));
    let value = format!("{} {token}", kind.unwrap_or("Bearer"));
    http::HeaderValue::from_str(&value).map_err(|_| "the token has control characters")?;
    let life_s =
        seconds("expires_in").or_else(|| Some(seconds("expires_on")?.saturating_sub(unix_s())));
    Ok((
        Secret::new(value),
        Duration::from_secs(life_s.unwrap_or(LIFE_DEFAULT_S)),
    ))
}

pub(crate) fn unix_s() -> u64 {
    SystemTime::UNIX_EPOCH
        .elapsed()
        .map_or(0, |since| since.as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_are_read_as_issuers_write_them() {
        for (body, value, life_s) in [
            (
                r#"{"access_token":"t","token_type":"bearer","expires_in":7}"#,
                "Bearer t",
                7,
            ),
            (
                r#"{"access_token":"t","token_type":"MAC","expires_in":"7"}"#,
                "MAC t",
                7,
            ),
            (r#"{"access_token":"t","expires_on":"1"}"#, "Bearer t", 0),
            (r#"{"access_token":"t","expires_in":-1}"#, "Bearer t", 0),
            ("access_token=t%2B&scope=a", "Bearer t+", 3600),
        ] {
            assert_eq!(
                bearer(body),
                Ok((Secret::new(value), Duration::from_secs(life_s))),
                "{body}"
            );
        }
        for body in ["", "[1]", "<html>", r#"{"access_token":"t\r\nX: 1"}"#] {
            assert!(bearer(body).is_err(), "{body}");
        }
    }
}
