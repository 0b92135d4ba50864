//! Gets a Google access token for an `external_account` file, which names an identity that Google
//! did not issue: <https://google.aip.dev/auth/4117>.

use super::issuer::{CredentialSources, bearer, form};
use super::renewal::Lease;
use crate::Pending;
use crate::basic_auth::basic;
use crate::transport::Request;
use ringscrape_model::http_client::Secret;
use serde_json::{Value, json};
use std::time::SystemTime;

const TOKEN_URL: &str = "https://sts.googleapis.com/v1/token";
const TOKEN_EXCHANGE: &str = "urn:ietf:params:oauth:grant-type:token-exchange";
const ACCESS_TOKEN: &str = "urn:ietf:params:oauth:token-type:access_token";
/// The scope of a token that is only used to impersonate a service account.
const CLOUD_PLATFORM: &str = "https://www.googleapis.com/auth/cloud-platform";
const LIFE_DEFAULT_S: u64 = 3600;

/// Signs a request with the machine's AWS keys, given its URL with `{region}`, if there is one, and
/// the audience. It is passed in because the code for AWS itself depends on this module's parent.
pub(crate) type SignForAws =
    for<'a> fn(&'a CredentialSources, Option<&'a str>, &'a str) -> Pending<'a, Request>;

/// Where the token comes from that is exchanged for Google's.
enum SubjectTokenSource {
    File(String),
    Url(Box<Request>),
    Aws,
}

/// The checked content of an `external_account` file.
pub(crate) struct ExternalAccount {
    /// The file's name for error messages.
    name: String,
    file: Value,
    origin: SubjectTokenSource,
}

fn text(value: &Value) -> Option<&str> {
    value.as_str().filter(|text| !text.is_empty())
}

impl ExternalAccount {
    pub(super) fn new(name: String, file: Value) -> Result<Self, String> {
        for key in ["audience", "subject_token_type"] {
            text(&file[key]).ok_or_else(|| format!("{name} has no `{key}`"))?;
        }
        let source = &file["credential_source"];
        let origin = if source["environment_id"] == "aws1" {
            SubjectTokenSource::Aws
        } else if let Some(path) = text(&source["file"]) {
            SubjectTokenSource::File(path.to_owned())
        } else if let Some(url) = text(&source["url"])
            && source["environment_id"].is_null()
        {
            let in_file = |cause| format!("{name}: `credential_source`: {cause}");
            let mut request = Request::get(url).map_err(in_file)?;
            for (header, value) in source["headers"].as_object().into_iter().flatten() {
                let value = value.as_str().unwrap_or_default();
                request.add(header, value, true).map_err(in_file)?;
            }
            SubjectTokenSource::Url(Box::new(request))
        } else {
            return Err(format!(
                "{name}: `credential_source` must have `file`, `url` or the `environment_id` \
                 \"aws1\"; programs and certificates are not supported"
            ));
        };
        Ok(Self { name, file, origin })
    }

    pub(super) async fn token(
        &self,
        sources: &CredentialSources,
        scope: &str,
        sign_for_aws: SignForAws,
    ) -> Result<Lease<Secret>, String> {
        let field = |key: &str| text(&self.file[key]);
        let subject = self.subject_token(sources, sign_for_aws).await;
        let subject = subject.map_err(|cause| format!("{}: {cause}", self.name))?;
        let impersonation = field("service_account_impersonation_url");
        let mut fields = vec![
            ("grant_type", TOKEN_EXCHANGE),
            ("requested_token_type", ACCESS_TOKEN),
            ("scope", impersonation.map_or(scope, |_| CLOUD_PLATFORM)),
            ("subject_token", &subject),
        ];
        for key in ["audience", "subject_token_type"] {
            fields.push((key, field(key).unwrap_or_default()));
        }
        // A client's id already tells Google the project.
        let project = field("workforce_pool_user_project").filter(|_| field("client_id").is_none());
        let options = project.map(|project| json!({"userProject": project}).to_string());
        fields.extend(options.as_deref().map(|options| ("options", options)));
        let mut request = form(field("token_url").unwrap_or(TOKEN_URL), &fields)?;
        if let Some((id, secret)) = field("client_id").zip(field("client_secret")) {
            request.add("authorization", basic(id, secret).expose(), true)?;
        }
        let federated = bearer(&sources.request_token(request).await?)?;
        match impersonation {
            Some(url) => self.impersonate(sources, url, scope, &federated.0).await,
            None => Ok(federated),
        }
    }

    async fn subject_token(
        &self,
        sources: &CredentialSources,
        sign_for_aws: SignForAws,
    ) -> Result<String, String> {
        let source = &self.file["credential_source"];
        let content = match &self.origin {
            SubjectTokenSource::File(path) => {
                let content = sources.files.read("credential_source.file", path.as_ref());
                content.await?.expose().to_owned()
            }
            SubjectTokenSource::Url(request) => {
                sources.request_token(Request::clone(request)).await?
            }
            SubjectTokenSource::Aws => {
                let url = text(&source["regional_cred_verification_url"]);
                let audience = text(&self.file["audience"]).unwrap_or_default();
                return Ok(subject_token_of(
                    &sign_for_aws(sources, url, audience).await?,
                ));
            }
        };
        if source["format"]["type"] != "json" {
            return Ok(content.trim().to_owned());
        }
        let key = text(&source["format"]["subject_token_field_name"]).unwrap_or_default();
        let content: Value = content.parse().unwrap_or_default();
        let token = text(&content[key]).map(str::to_owned);
        token.ok_or_else(|| format!("`credential_source` gives no JSON with the field {key:?}"))
    }

    /// Gets the token of a service account that the external identity may act as.
    async fn impersonate(
        &self,
        sources: &CredentialSources,
        url: &str,
        scope: &str,
        authorization: &Secret,
    ) -> Result<Lease<Secret>, String> {
        let life_s = self.file["service_account_impersonation"]["token_lifetime_seconds"].as_u64();
        let life_s = life_s
            .filter(|life_s| *life_s > 0)
            .unwrap_or(LIFE_DEFAULT_S);
        let mut request = Request::get(url)?;
        request.method = http::Method::POST;
        request.add("content-type", "application/json", false)?;
        request.add("authorization", authorization.expose(), true)?;
        let body = json!({"scope": [scope], "lifetime": format!("{life_s}s")});
        request.body = body.to_string().into();
        let response = sources.request_token(request).await.map_err(|refusal| {
            let cause = String::from(refusal);
            format!(
                "{}: cannot impersonate the service account: {cause}",
                self.name
            )
        })?;
        let response: Value = response.parse().unwrap_or_default();
        let token = text(&response["accessToken"]).ok_or("the response has no `accessToken`")?;
        let end = text(&response["expireTime"]).filter(|end| end.is_ascii());
        let end = end.and_then(|end| humantime::parse_rfc3339_weak(end).ok());
        let left = end.and_then(|end| end.duration_since(SystemTime::now()).ok());
        let life_s = left.map_or(life_s, |left| left.as_secs().clamp(1, life_s));
        bearer(&json!({"access_token": token, "expires_in": life_s}).to_string())
    }
}

/// A signed request to AWS as a subject token. Google sends it to learn who signed it.
fn subject_token_of(request: &Request) -> String {
    let mut headers = vec![json!({"key": "host", "value": request.authority()})];
    for (name, value) in &request.headers {
        let key = match name.as_str() {
            "authorization" => "Authorization",
            name => name,
        };
        headers.push(json!({"key": key, "value": value.to_str().unwrap_or_default()}));
    }
    let request = json!({"url": request.url.as_str(), "method": "POST", "headers": headers});
    crate::escape(&request.to_string())
}
