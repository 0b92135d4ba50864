//! Fetches Google Cloud access tokens.
//!
//! Without a credentials file it uses Application Default Credentials:
//! <https://google.aip.dev/auth/4110>.

use super::federation::{ExternalAccount, SignForAws};
use super::issuer::{CredentialSources, METADATA_SERVICE, bearer, form};
use super::jwt;
use super::renewal::Lease;
use crate::files::name_of;
use crate::transport::Request;
use ringscrape_model::http_client::{JWT_BEARER, JwtAlgorithm, Secret, Source};
use serde_json::{Value, json};
use std::path::Path;

/// The OAuth scope for remote write.
pub(crate) const MONITORING: &str = "https://www.googleapis.com/auth/monitoring.write";
const TOKEN_URL: &str = "https://oauth2.googleapis.com/token";

/// How the credentials of a file lead to a token.
pub(crate) enum Login {
    Request(Box<Request>),
    External(ExternalAccount),
}

pub(super) async fn token(
    sources: &CredentialSources,
    file: Option<&Source>,
    scope: &str,
    sign_for_aws: SignForAws,
) -> Result<Lease<Secret>, String> {
    if let Some(file) = file.cloned().or_else(|| default_file(sources)) {
        return match login(sources, &file, scope).await? {
            Login::Request(request) => bearer(&sources.request_token(*request).await?),
            Login::External(account) => account.token(sources, scope, sign_for_aws).await,
        };
    }
    let service = sources
        .variable("GCE_METADATA_HOST")
        .map(|host| format!("http://{host}"));
    let service = service.as_deref().unwrap_or(METADATA_SERVICE);
    let mut request = Request::get(&format!(
        "{service}/computeMetadata/v1/instance/service-accounts/default/token"
    ))?;
    request.url.query_pairs_mut().append_pair("scopes", scope);
    request.add("metadata-flavor", "Google", false)?;
    let response = sources.request_metadata(request).await;
    bearer(
        &response.map_err(|cause| {
            format!("no credentials file, and no identity of the machine: {cause}")
        })?,
    )
}

fn default_file(sources: &CredentialSources) -> Option<Source> {
    let key = "GOOGLE_APPLICATION_CREDENTIALS";
    let of_gcloud = || {
        let path = Path::new(&sources.variable("HOME")?)
            .join(".config/gcloud/application_default_credentials.json");
        path.exists().then_some(path)
    };
    let path = sources.variable(key).map(Into::into).or_else(of_gcloud)?;
    Some(Source::File { key, path })
}

/// Reads and checks a credentials file.
pub(crate) async fn login(
    sources: &CredentialSources,
    file: &Source,
    scope: &str,
) -> Result<Login, String> {
    let name = name_of(file, "credentials");
    let account: Value = sources
        .files
        .text(file)
        .await?
        .expose()
        .parse()
        .map_err(|_| format!("{name} is not JSON"))?;
    let field = |key: &str| {
        account[key]
            .as_str()
            .ok_or_else(|| format!("{name} has no `{key}`"))
    };
    let url = field("token_uri").unwrap_or(TOKEN_URL);
    let request = match field("type")? {
        "service_account" => {
            let mut claims = jwt::claims(field("client_email")?, url)?;
            claims["scope"] = scope.into();
            // Remove the `sub` claim, which Google treats as a request to impersonate a user.
            claims
                .as_object_mut()
                .and_then(|claims| claims.remove("sub"));
            let head = field("private_key_id").map_or(json!({}), |id| json!({"kid": id}));
            let key = jwt::key(field("private_key")?, &name)?;
            let assertion = jwt::sign(&key, JwtAlgorithm::Rs256, head, &claims)?;
            form(
                url,
                &[("grant_type", JWT_BEARER), ("assertion", &assertion)],
            )
        }
        "authorized_user" => {
            let mut fields = vec![("grant_type", "refresh_token")];
            for key in ["client_id", "client_secret", "refresh_token"] {
                fields.push((key, field(key)?));
            }
            form(url, &fields)
        }
        "external_account" => return ExternalAccount::new(name, account).map(Login::External),
        other => Err(format!(
            "{name}: type {other:?} is not supported: give the key of a service account"
        )),
    };
    Ok(Login::Request(Box::new(request?)))
}
