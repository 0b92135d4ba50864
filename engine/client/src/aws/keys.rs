//! Finds the AWS keys and region for `sigv4`, looking in the same places as the AWS SDKs.

use super::hosts::aws_host;
use super::profile::Profiles;
use super::signature::{self, Keys};
use crate::tokens::issuer::{CredentialSources, METADATA_SERVICE, element, form, unix_s};
use crate::tokens::renewal::Lease;
use crate::transport::Request;
use ringscrape_model::cloud::SigV4;
use ringscrape_model::http_client::Secret;
use std::time::{Duration, SystemTime};

/// The assumed lifetime of keys that do not expire. They are looked up again after half of this
/// time.
const STATIC_KEY_LIFETIME: Duration = Duration::from_secs(120);
/// The credentials service of ECS.
const CONTAINER_SERVICE: &str = "http://169.254.170.2";
/// Timeout for an IMDSv2 session token. A container behind a network bridge never gets the
/// response, and falls back to requests without a token.
const SESSION_TIMEOUT: Duration = Duration::from_secs(5);
/// The longest chain of `source_profile` that is followed.
const PROFILES_MAX: usize = 5;
/// The environment variables that hold the keys. Profiles use the same names in lower case.
const KEY_NAMES: [&str; 3] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
];
const NO_REGION: &str = "no region: set `region`, or AWS_REGION";

struct CredentialChain<'a> {
    sources: &'a CredentialSources,
    settings: &'a SigV4,
    profiles: Profiles,
    region: String,
}

pub(super) async fn find(
    sources: &CredentialSources,
    settings: &SigV4,
) -> Result<Lease<(Keys, String)>, String> {
    let (profiles, profile, region) = configured(sources, settings).await;
    let region = region.ok_or(NO_REGION)?;
    let chain = CredentialChain {
        sources,
        settings,
        profiles,
        region,
    };
    let (mut keys, mut life) = chain.base_keys(&profile).await?;
    if let Some(role) = &settings.role_arn {
        let external_id = settings.external_id.as_ref().map(Secret::expose);
        (keys, life) = chain.assume(&keys, role, external_id).await?;
    }
    Ok(((keys, chain.region), life))
}

pub(super) async fn region(
    sources: &CredentialSources,
    settings: &SigV4,
) -> Result<String, String> {
    if let (_, _, Some(region)) = configured(sources, settings).await {
        return Ok(region);
    }
    let asking = async {
        let request = metadata_request(sources, "dynamic/instance-identity/document").await?;
        sources.request_metadata(request).await
    };
    let document = tokio::time::timeout(2 * SESSION_TIMEOUT, asking)
        .await
        .unwrap_or_else(|_| Err("no response".to_owned()))
        .map_err(|cause| format!("{NO_REGION}; instance metadata: {cause}"))?;
    let document: serde_json::Value = document.parse().unwrap_or_default();
    Ok(document["region"].as_str().ok_or(NO_REGION)?.to_owned())
}

pub(super) async fn uses_fips(sources: &CredentialSources, settings: &SigV4) -> bool {
    let (profiles, profile, _) = configured(sources, settings).await;
    let of_profile = || {
        profiles
            .value(&profile, "use_fips_endpoint")
            .map(str::to_owned)
    };
    let value = sources
        .variable("AWS_USE_FIPS_ENDPOINT")
        .or_else(of_profile);
    settings.use_fips_sts_endpoint || value.is_some_and(|value| value.eq_ignore_ascii_case("true"))
}

/// Returns AWS's shared configuration files, the profile name and the region, if one is configured.
async fn configured(
    sources: &CredentialSources,
    settings: &SigV4,
) -> (Profiles, String, Option<String>) {
    let profiles = Profiles([
        shared_file(sources, "AWS_SHARED_CREDENTIALS_FILE", "credentials").await,
        shared_file(sources, "AWS_CONFIG_FILE", "config").await,
    ]);
    let profile = settings
        .profile
        .clone()
        .or_else(|| sources.variable("AWS_PROFILE"));
    let profile = profile.as_deref().unwrap_or("default");
    let region = settings
        .region
        .clone()
        .or_else(|| sources.variable("AWS_REGION"))
        .or_else(|| sources.variable("AWS_DEFAULT_REGION"))
        .or_else(|| profiles.value(profile, "region").map(str::to_owned));
    (profiles, profile.to_owned(), region)
}

/// Builds a request to the instance metadata service, with an IMDSv2 token if one can be obtained.
async fn metadata_request(sources: &CredentialSources, path: &str) -> Result<Request, String> {
    if sources
        .variable("AWS_EC2_METADATA_DISABLED")
        .is_some_and(|value| value.eq_ignore_ascii_case("true"))
    {
        return Err("AWS_EC2_METADATA_DISABLED is set".to_owned());
    }
    let service = sources.base_url("AWS_EC2_METADATA_SERVICE_ENDPOINT", METADATA_SERVICE);
    let mut opening = Request::get(&format!("{service}/latest/api/token"))?;
    opening.method = http::Method::PUT;
    opening.add("x-aws-ec2-metadata-token-ttl-seconds", "60", false)?;
    opening.add("content-length", "0", false)?;
    let mut request = Request::get(&format!("{service}/latest/{path}"))?;
    if let Ok(Ok(session)) =
        tokio::time::timeout(SESSION_TIMEOUT, sources.request_metadata(opening)).await
    {
        request.add("x-aws-ec2-metadata-token", session.trim(), true)?;
    }
    Ok(request)
}

/// Reads one of AWS's shared configuration files. An unreadable file counts as empty.
async fn shared_file(sources: &CredentialSources, variable: &str, name: &str) -> Secret {
    let in_home = || Some(format!("{}/.aws/{name}", sources.variable("HOME")?));
    let Some(path) = sources.variable(variable).or_else(in_home) else {
        return Secret::default();
    };
    let text = sources.files.read(variable, path.as_ref()).await;
    text.unwrap_or_default()
}

impl CredentialChain<'_> {
    /// Finds the initial keys, which are then used to assume `role_arn` if that is set.
    async fn base_keys(&self, profile: &str) -> Result<Lease<Keys>, String> {
        if let Some((id, secret)) = self.settings.keys.clone() {
            return Ok((
                Keys {
                    id,
                    secret,
                    session: None,
                },
                STATIC_KEY_LIFETIME,
            ));
        }
        if self.settings.profile.is_none() {
            if let Some(keys) = self.environment_keys() {
                return Ok((keys, STATIC_KEY_LIFETIME));
            }
            if let Some(token) = self
                .sources
                .named_file("AWS_WEB_IDENTITY_TOKEN_FILE")
                .await?
            {
                let role = self
                    .sources
                    .variable("AWS_ROLE_ARN")
                    .ok_or("AWS_WEB_IDENTITY_TOKEN_FILE needs AWS_ROLE_ARN")?;
                return self.web_identity_keys(&role, &token).await;
            }
        }
        self.profile_keys(profile).await
    }

    fn environment_keys(&self) -> Option<Keys> {
        let values = KEY_NAMES.map(|name| self.sources.variable(name));
        Keys::of(values.each_ref().map(Option::as_deref))
    }

    async fn profile_keys<'p>(&'p self, mut profile: &'p str) -> Result<Lease<Keys>, String> {
        let mut roles = Vec::new();
        let mut lease = loop {
            if profile != "default" && self.profiles.entries(profile).is_empty() {
                return Err(format!(
                    "no profile {profile:?} can be read in AWS's `credentials` and `config` files"
                ));
            }
            let value = move |key: &str| self.profiles.value(profile, key);
            if let Some(role) = value("role_arn") {
                if let Some(path) = value("web_identity_token_file") {
                    let token = self
                        .sources
                        .files
                        .read("web_identity_token_file", path.as_ref())
                        .await?;
                    break self.web_identity_keys(role, &token).await?;
                }
                roles.push((role, value("external_id")));
                if roles.len() > PROFILES_MAX {
                    return Err(format!(
                        "profile {profile:?}: `source_profile` leads in a circle"
                    ));
                }
                if let Some(source) = value("source_profile").filter(|source| *source != profile) {
                    profile = source;
                    continue;
                }
            }
            let environment_keys = self
                .environment_keys()
                .filter(|_| value("credential_source") == Some("Environment"));
            if let Some(keys) = Keys::of(KEY_NAMES.map(value)).or(environment_keys) {
                break (keys, STATIC_KEY_LIFETIME);
            }
            for key in ["credential_process", "sso_session", "sso_start_url"] {
                if value(key).is_some() {
                    return Err(format!(
                        "profile {profile:?}: `{key}` is not supported: give keys or a role"
                    ));
                }
            }
            let found = self.metadata_keys().await;
            break found.map_err(|cause| {
                format!("no `access_key`, and no keys in environment, profile or metadata: {cause}")
            })?;
        };
        while let Some((role, external_id)) = roles.pop() {
            lease = self.assume(&lease.0, role, external_id).await?;
        }
        Ok(lease)
    }

    /// Fetches the keys of the container (ECS, EKS Pod Identity), or else of the EC2 instance.
    async fn metadata_keys(&self) -> Result<Lease<Keys>, String> {
        let sources = self.sources;
        let relative = sources
            .variable("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI")
            .map(|path| format!("{CONTAINER_SERVICE}{path}"));
        let url = relative.or_else(|| sources.variable("AWS_CONTAINER_CREDENTIALS_FULL_URI"));
        let request = match url {
            Some(url) => self.container_request(&url).await?,
            None => self.instance_request().await?,
        };
        let body = sources.request_metadata(request).await?;
        let response: serde_json::Value = body.parse().unwrap_or_default();
        temporary_keys(
            ["AccessKeyId", "SecretAccessKey", "Token", "Expiration"]
                .map(|name| response[name].as_str()),
        )
    }

    async fn container_request(&self, url: &str) -> Result<Request, String> {
        const TOKEN: &str = "AWS_CONTAINER_AUTHORIZATION_TOKEN";
        let mut request = Request::get(url)?;
        let in_file = self.sources.named_file(&format!("{TOKEN}_FILE")).await?;
        if let Some(token) = in_file.or_else(|| self.sources.variable(TOKEN).map(Secret::new)) {
            request.add("authorization", token.expose(), true)?;
        }
        Ok(request)
    }

    /// The request for the keys of the instance's role.
    async fn instance_request(&self) -> Result<Request, String> {
        let sources = self.sources;
        let mut request = metadata_request(sources, "meta-data/iam/security-credentials/").await?;
        let roles = sources.request_metadata(request.clone()).await?;
        let role = roles.lines().next().ok_or("the instance has no role")?;
        request
            .url
            .set_path(&format!("{}{role}", request.url.path()));
        Ok(request)
    }

    async fn web_identity_keys(&self, role: &str, token: &Secret) -> Result<Lease<Keys>, String> {
        let fields = [
            ("Action", "AssumeRoleWithWebIdentity"),
            ("WebIdentityToken", token.expose()),
        ];
        self.call_sts(role, &fields, None).await
    }

    async fn assume(
        &self,
        keys: &Keys,
        role: &str,
        external_id: Option<&str>,
    ) -> Result<Lease<Keys>, String> {
        let mut fields = vec![("Action", "AssumeRole"), ("DurationSeconds", "900")];
        fields.extend(external_id.map(|id| ("ExternalId", id)));
        self.call_sts(role, &fields, Some(keys)).await
    }

    async fn call_sts(
        &self,
        role: &str,
        fields: &[(&str, &str)],
        keys: Option<&Keys>,
    ) -> Result<Lease<Keys>, String> {
        let sources = self.sources;
        let is_fips = uses_fips(sources, self.settings).await;
        let url = sources
            .variable("AWS_ENDPOINT_URL_STS")
            .or_else(|| sources.variable("AWS_ENDPOINT_URL"))
            .unwrap_or_else(|| format!("https://{}/", aws_host("sts", &self.region, is_fips)));
        let session = sources
            .variable("AWS_ROLE_SESSION_NAME")
            .unwrap_or_else(|| format!("ringscrape-{}", unix_s()));
        let common = [
            ("Version", "2011-06-15"),
            ("RoleArn", role),
            ("RoleSessionName", &session),
        ];
        let mut request = form(&url, &[fields, &common].concat())?;
        if let Some(keys) = keys {
            signature::sign(&mut request, keys, &self.region, "sts", SystemTime::now())?;
        }
        let response = sources
            .request_token(request)
            .await
            .map_err(|refusal| format!("cannot assume {role}: {}", String::from(refusal)))?;
        temporary_keys(
            [
                "AccessKeyId",
                "SecretAccessKey",
                "SessionToken",
                "Expiration",
            ]
            .map(|name| element(&response, name)),
        )
    }
}

fn temporary_keys([id, secret, session, end]: [Option<&str>; 4]) -> Result<Lease<Keys>, String> {
    let keys = Keys::of([id, secret, session]).ok_or("the response has no keys")?;
    let end = end
        .filter(|end| end.is_ascii())
        .and_then(|end| humantime::parse_rfc3339_weak(end).ok());
    let life = end.and_then(|end| end.duration_since(SystemTime::now()).ok());
    Ok((keys, life.unwrap_or(STATIC_KEY_LIFETIME)))
}
