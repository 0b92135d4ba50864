//! Parses the `sigv4`, `azuread` and `google_iam` blocks of a `remote_write` entry.

use super::{ClientReader, at_most_one, block, required};
use crate::section::{Fields, Key, Section, key};
use ringscrape_model::cloud::{AzureAd, AzureIdentity, AzureProof, SigV4};
use ringscrape_model::http_client::{Auth, Secret};

pub(crate) const SIGV4: Section = Section::new(
    "sigv4",
    &[
        key("region", "text", "`AWS_REGION`, or the profile's").doc("The AWS region."),
        key("access_key", "secret", "the machine's").doc("The access key ID."),
        key("secret_key", "secret", "the machine's").doc("The secret access key."),
        key("profile", "text", "none").doc("The AWS profile to use."),
        key("role_arn", "text", "none").doc("A role to assume with these keys."),
        key("external_id", "secret", "none").doc("Sent when assuming `role_arn`."),
        key("service_name", "text", "`aps`").doc("The AWS service to sign for."),
        key("use_fips_sts_endpoint", "true or false", "false")
            .doc("Whether roles are assumed at the FIPS endpoint."),
    ],
);

pub(crate) const AZUREAD: Section = Section::new(
    "azuread",
    &[
        key(
            "cloud",
            "`AzurePublic`, `AzureChina` or `AzureGovernment`",
            "`AzurePublic`",
        )
        .doc("The Azure cloud to log in to."),
        key("scope", "text", "Azure Monitor of the cloud").doc("The scope of the tokens."),
        key("managed_identity", "mapping", "none")
            .doc("The machine's identity. Give one of these five."),
        key("workload_identity", "mapping", "none").doc("An application with a Kubernetes token."),
        key("oauth", "mapping", "none").doc("An application with a secret."),
        key("certificate", "mapping", "none").doc("An application with a certificate."),
        key("sdk", "mapping", "none").doc("Chosen by the `AZURE_*` variables."),
    ],
);

const CLIENT_ID: Key = key("client_id", "UUID", "required").doc("The application's ID.");
const TENANT_ID: Key = key("tenant_id", "text", "required").doc("The application's tenant.");

pub(crate) const MANAGED_IDENTITY: Section = Section::new(
    "managed_identity",
    &[key("client_id", "UUID", "the system-assigned one").doc("The identity to use.")],
);

pub(crate) const WORKLOAD_IDENTITY: Section = Section::new(
    "workload_identity",
    &[
        CLIENT_ID,
        TENANT_ID,
        key(
            "token_file_path",
            "path",
            "`AZURE_FEDERATED_TOKEN_FILE`, else where AKS puts it",
        )
        .doc("The file with the federated token."),
    ],
);

pub(crate) const OAUTH: Section = Section::new(
    "oauth",
    &[
        CLIENT_ID,
        TENANT_ID,
        key("client_secret", "secret", "required").doc("The application's secret."),
    ],
);

pub(crate) const CERTIFICATE: Section = Section::new(
    "certificate",
    &[
        CLIENT_ID,
        TENANT_ID,
        key("certificate_path", "path", "required").doc("The certificate, in PEM."),
        key("certificate_key_path", "path", "the same file").doc("Its RSA key, not encrypted."),
        key("send_certificate_chain", "true or false", "false")
            .doc("Whether the certificate chain is sent (`x5c`)."),
    ],
)
.unsupported(&["certificate_password"]);

pub(crate) const SDK: Section = Section::new(
    "sdk",
    &[key("tenant_id", "text", "`AZURE_TENANT_ID`").doc("The tenant.")],
);

pub(crate) const GOOGLE_IAM: Section = Section::new(
    "google_iam",
    &[key(
        "credentials_file",
        "path",
        "Application Default Credentials",
    )
    .doc("A service account key, or the user credentials that `gcloud` has stored.")],
);

/// For each Azure cloud, its login URL and the top-level domain of Azure Monitor.
const CLOUDS: [((&str, &str), &str); 3] = [
    (("https://login.microsoftonline.com", "com"), "AzurePublic"),
    (("https://login.chinacloudapi.cn", "cn"), "AzureChina"),
    (
        ("https://login.microsoftonline.us", "us"),
        "AzureGovernment",
    ),
];

const NODE_IDENTITY_REFUSAL: &str = "cannot use the node's identity";

impl ClientReader<'_> {
    /// Reads the cloud authentication methods of an endpoint, each paired with its configuration
    /// key.
    pub(super) fn cloud_auth_methods(self, endpoint: &Fields<'_>) -> Vec<(&'static str, Auth)> {
        let mut methods = Vec::new();
        if let Some(fields) = block(endpoint, &SIGV4) {
            methods.push(("sigv4", Auth::SigV4(Box::new(self.sigv4(&fields)))));
        }
        if let Some(settings) = block(endpoint, &AZUREAD).and_then(|fields| self.azuread(&fields)) {
            methods.push(("azuread", Auth::AzureAd(Box::new(settings))));
        }
        if let Some(fields) = block(endpoint, &GOOGLE_IAM) {
            self.refuse_stored(endpoint, "google_iam", NODE_IDENTITY_REFUSAL);
            methods.push((
                "google_iam",
                Auth::GoogleIam(self.file(&fields, "credentials_file")),
            ));
        }
        methods
    }

    fn sigv4(self, fields: &Fields<'_>) -> SigV4 {
        let [id, secret, external_id] = ["access_key", "secret_key", "external_id"]
            .map(|key| fields.non_empty(key).map(Secret::new));
        if id.is_some() != secret.is_some() {
            fields.refuse(
                "access_key",
                "give both `access_key` and `secret_key`, or neither",
            );
        }
        let settings = SigV4 {
            region: restricted_text(fields, "region", "-"),
            keys: id.zip(secret),
            profile: fields.non_empty("profile").map(str::to_owned),
            role_arn: fields.non_empty("role_arn").map(str::to_owned),
            external_id,
            service_name: restricted_text(fields, "service_name", "-")
                .unwrap_or_else(|| "aps".to_owned()),
            use_fips_sts_endpoint: fields.flag("use_fips_sts_endpoint").unwrap_or(false),
        };
        if settings.external_id.is_some() && settings.role_arn.is_none() {
            fields.refuse("external_id", "`external_id` needs `role_arn`");
        }
        if settings.profile.is_some() {
            self.refuse_stored(fields, "profile", NODE_IDENTITY_REFUSAL);
        }
        if self.is_stored && (settings.keys.is_none() || settings.region.is_none()) {
            let message = format!(
                "`sigv4` needs `region`, `access_key` and `secret_key` in stored configurations, \
                 which {NODE_IDENTITY_REFUSAL}"
            );
            fields.refuse_at(fields.at, message);
        }
        settings
    }

    fn azuread(self, fields: &Fields<'_>) -> Option<AzureAd> {
        let cloud = fields.choice_or_empty("cloud", &CLOUDS);
        let (authority, domain) = cloud.unwrap_or(CLOUDS[0].0);
        let mut found = Vec::new();
        if let Some(own) = block(fields, &MANAGED_IDENTITY) {
            let client_id = uuid(&own, "client_id");
            found.push((MANAGED_IDENTITY.path, AzureIdentity::Managed(client_id)));
        }
        if let Some(own) = block(fields, &WORKLOAD_IDENTITY) {
            uuid(&own, "tenant_id");
            let proof = AzureProof::Federated(self.file(&own, "token_file_path"));
            found.push((WORKLOAD_IDENTITY.path, application(&own, proof)));
        }
        if let Some(own) = block(fields, &CERTIFICATE) {
            let path = required(&own, "certificate_path");
            let certificate = self.file_at(&own, "certificate_path", &path);
            let proof = AzureProof::Certificate {
                key: self
                    .file(&own, "certificate_key_path")
                    .unwrap_or_else(|| certificate.clone()),
                certificate,
                send_chain: own.flag("send_certificate_chain").unwrap_or(false),
            };
            found.push((CERTIFICATE.path, application(&own, proof)));
        }
        if let Some(own) = block(fields, &SDK) {
            found.push((
                SDK.path,
                AzureIdentity::Sdk(restricted_text(&own, "tenant_id", "-.")),
            ));
        }
        for (key, _) in &found {
            self.refuse_stored(
                fields,
                key,
                &format!("{NODE_IDENTITY_REFUSAL}: give `oauth`"),
            );
        }
        if let Some(own) = block(fields, &OAUTH) {
            let secret = Secret::new(required(&own, "client_secret"));
            found.push((OAUTH.path, application(&own, AzureProof::Secret(secret))));
        }
        if found.is_empty() {
            let message = "`azuread` needs one of `managed_identity`, `workload_identity`, \
                           `oauth`, `certificate` and `sdk`";
            fields.refuse_at(fields.at, message);
        }
        Some(AzureAd {
            authority,
            scope: restricted_text(fields, "scope", " _:/.-")
                .unwrap_or_else(|| format!("https://monitor.azure.{domain}//.default")),
            identity: at_most_one(fields, found)?,
        })
    }
}

fn application(fields: &Fields<'_>, proof: AzureProof) -> AzureIdentity {
    AzureIdentity::Application {
        client_id: uuid(fields, "client_id").unwrap_or_else(|| required(fields, "client_id")),
        tenant_id: restricted_text(fields, "tenant_id", "-.")
            .unwrap_or_else(|| required(fields, "tenant_id")),
        proof,
    }
}

/// Reads a value that may contain only letters, digits and the characters in `signs`, because it
/// goes into a URL or header.
fn restricted_text(fields: &Fields<'_>, key: &str, signs: &str) -> Option<String> {
    let text = fields.non_empty(key)?;
    if !text
        .chars()
        .all(|next| next.is_ascii_alphanumeric() || signs.contains(next))
    {
        fields.refuse(
            key,
            format!("`{key}`: {text:?} may have only letters, digits and {signs:?}"),
        );
    }
    Some(text.to_owned())
}

fn uuid(fields: &Fields<'_>, key: &str) -> Option<String> {
    let text = fields.non_empty(key)?;
    let digits = text.replace('-', "");
    if digits.len() != 32 || !digits.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        fields.refuse(key, format!("`{key}` must be a UUID"));
    }
    Some(text.to_owned())
}
