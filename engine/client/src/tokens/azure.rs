//! Fetches Microsoft Entra ID tokens for `azuread`.
//!
//! The environment variables are those of the Azure SDKs.

use super::issuer::{CredentialSources, METADATA_SERVICE, bearer, form};
use super::jwt;
use super::renewal::Lease;
use crate::files::name_of;
use crate::pem;
use crate::transport::Request;
use base64::Engine;
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD};
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};
use ringscrape_model::cloud::{AzureAd, AzureIdentity, AzureProof};
use ringscrape_model::http_client::{JwtAlgorithm, Secret, Source};
use serde_json::json;

const FEDERATED_VARIABLE: &str = "AZURE_FEDERATED_TOKEN_FILE";
const FEDERATED_PATH: &str = "/var/run/secrets/azure/tokens/azure-identity-token";
const ASSERTION_TYPE: &str = "urn:ietf:params:oauth:client-assertion-type:jwt-bearer";

pub(super) async fn token(
    sources: &CredentialSources,
    settings: &AzureAd,
) -> Result<Lease<Secret>, String> {
    let response = match &settings.identity {
        AzureIdentity::Managed(client) => {
            managed_identity_token(sources, settings, client.as_deref()).await
        }
        AzureIdentity::Application {
            client_id,
            tenant_id,
            proof,
        } => application_token(sources, settings, client_id, tenant_id, proof).await,
        AzureIdentity::Sdk(tenant) => {
            let tenant = tenant
                .clone()
                .or_else(|| sources.variable("AZURE_TENANT_ID"));
            match (
                sources.variable("AZURE_CLIENT_ID"),
                tenant,
                proof_of_environment(sources),
            ) {
                (Some(client), Some(tenant), Some(proof)) => {
                    application_token(sources, settings, &client, &tenant, &proof).await
                }
                (client, ..) => managed_identity_token(sources, settings, client.as_deref()).await,
            }
        }
    };
    bearer(&response?)
}

fn file_of(sources: &CredentialSources, key: &'static str) -> Option<Source> {
    sources.variable(key).map(|path| Source::File {
        key,
        path: path.into(),
    })
}

fn proof_of_environment(sources: &CredentialSources) -> Option<AzureProof> {
    if let Some(secret) = sources.variable("AZURE_CLIENT_SECRET") {
        return Some(AzureProof::Secret(Secret::new(secret)));
    }
    if let Some(key) = file_of(sources, "AZURE_CLIENT_CERTIFICATE_PATH") {
        let chain = sources.variable("AZURE_CLIENT_SEND_CERTIFICATE_CHAIN");
        let send_chain = matches!(chain.as_deref(), Some("1" | "true"));
        return Some(AzureProof::Certificate {
            certificate: key.clone(),
            key,
            send_chain,
        });
    }
    file_of(sources, FEDERATED_VARIABLE).map(|file| AzureProof::Federated(Some(file)))
}

async fn application_token(
    sources: &CredentialSources,
    settings: &AzureAd,
    client: &str,
    tenant: &str,
    proof: &AzureProof,
) -> Result<String, String> {
    let authority = sources.base_url("AZURE_AUTHORITY_HOST", settings.authority);
    let url = format!("{authority}/{tenant}/oauth2/v2.0/token");
    let text = proof_text(sources, client, &url, proof).await?;
    let mut fields = vec![
        ("grant_type", "client_credentials"),
        ("client_id", client),
        ("scope", &settings.scope),
    ];
    match proof {
        AzureProof::Secret(_) => fields.push(("client_secret", text.expose())),
        _ => fields.extend([
            ("client_assertion_type", ASSERTION_TYPE),
            ("client_assertion", text.expose()),
        ]),
    }
    Ok(sources.request_token(form(&url, &fields)?).await?)
}

/// Returns an application's client secret or client assertion. Reads files but contacts no server.
pub(crate) async fn proof_text(
    sources: &CredentialSources,
    client: &str,
    url: &str,
    proof: &AzureProof,
) -> Result<Secret, String> {
    let files = &sources.files;
    match proof {
        AzureProof::Secret(secret) => Ok(secret.clone()),
        AzureProof::Federated(file) => match file
            .clone()
            .or_else(|| file_of(sources, FEDERATED_VARIABLE))
        {
            Some(file) => files.text(&file).await,
            None => files.read("token_file_path", FEDERATED_PATH.as_ref()).await,
        },
        AzureProof::Certificate {
            certificate,
            key,
            send_chain,
        } => {
            let chain = pem::certificates(files.text(certificate).await?.expose().as_bytes())
                .map_err(|cause| {
                    let name = name_of(certificate, "certificate");
                    format!("{name}: {cause}; convert PFX to PEM with `openssl pkcs12 -nodes`")
                })?;
            let key = jwt::key(files.text(key).await?.expose(), &name_of(key, "key"))?;
            let thumbprint = digest(&SHA1_FOR_LEGACY_USE_ONLY, &chain[0]);
            let mut head = json!({"x5t": BASE64_URL_SAFE_NO_PAD.encode(thumbprint)});
            if *send_chain {
                head["x5c"] = chain
                    .iter()
                    .map(|der| BASE64_STANDARD.encode(der))
                    .collect();
            }
            let mut claims = jwt::claims(client, url)?;
            claims["nbf"] = claims["iat"].clone();
            jwt::sign(&key, JwtAlgorithm::Rs256, head, &claims).map(Secret::new)
        }
    }
}

async fn managed_identity_token(
    sources: &CredentialSources,
    settings: &AzureAd,
    client: Option<&str>,
) -> Result<String, String> {
    let [endpoint, secret, older] =
        ["IDENTITY_ENDPOINT", "IDENTITY_HEADER", "MSI_ENDPOINT"].map(|name| sources.variable(name));
    let (mut request, version) = match (endpoint, secret, older) {
        // Azure App Service and Container Apps provide a token endpoint and a secret in environment
        // variables.
        (Some(endpoint), Some(secret), _) => {
            let mut request = Request::get(&endpoint)?;
            request.add("x-identity-header", &secret, true)?;
            (request, "2019-08-01")
        }
        (None, _, None) => {
            let service = sources.base_url("AZURE_POD_IDENTITY_AUTHORITY_HOST", METADATA_SERVICE);
            let mut request = Request::get(&format!("{service}/metadata/identity/oauth2/token"))?;
            request.add("metadata", "true", false)?;
            (request, "2018-02-01")
        }
        _ => {
            return Err(
                "the managed identities of Azure Arc, Azure ML and Cloud Shell are not \
                         supported: use `oauth` or `certificate`"
                    .to_owned(),
            );
        }
    };
    request
        .url
        .query_pairs_mut()
        .append_pair("api-version", version)
        .append_pair("resource", settings.scope.trim_end_matches("/.default"))
        .extend_pairs(client.map(|client| ("client_id", client)));
    sources.request_metadata(request).await
}
