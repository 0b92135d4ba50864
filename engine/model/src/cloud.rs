//! Defines the settings with which remote write authenticates to AWS and Azure.

use crate::secret::{Secret, Source};

/// The `sigv4` section, for signing requests to AWS.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct SigV4 {
    /// `region`. If `None`, it is taken from the environment or the AWS profile.
    pub region: Option<String>,
    /// `access_key` and `secret_key`. If `None`, the machine's default credentials are used.
    pub keys: Option<(Secret, Secret)>,
    /// The AWS profile to read credentials from.
    pub profile: Option<String>,
    /// The role to assume through STS.
    pub role_arn: Option<String>,
    /// The external id passed when assuming the role.
    pub external_id: Option<Secret>,
    /// `service_name`, default `aps`.
    pub service_name: String,
    /// Whether to use the FIPS endpoint of STS.
    pub use_fips_sts_endpoint: bool,
}

/// The `azuread` section, for tokens from Microsoft Entra ID.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct AzureAd {
    /// The Entra ID login endpoint of the configured `cloud`.
    pub authority: &'static str,
    /// `scope`, or the default scope of the configured `cloud`.
    pub scope: String,
    /// The identity that tokens are requested for.
    pub identity: AzureIdentity,
}

/// An identity in Microsoft Entra ID.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum AzureIdentity {
    /// An Azure managed identity (`managed_identity`), with its `client_id` if one is configured.
    Managed(Option<String>),
    /// An application that logs in with its own credential, as set by `oauth`, `workload_identity`
    /// or `certificate`.
    Application {
        /// The application's client id.
        client_id: String,
        /// The tenant that the application belongs to.
        tenant_id: String,
        /// The application's credential.
        proof: AzureProof,
    },
    /// The `sdk` section, with its `tenant_id`. Environment variables decide whether a managed
    /// identity or an application's credential is used.
    Sdk(Option<String>),
}

/// The credential of an Azure application.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum AzureProof {
    /// A shared `client_secret`.
    Secret(Secret),
    /// A Kubernetes service account token, read from `token_file_path` or the default location.
    Federated(Option<Source>),
    /// A client certificate with its private key.
    Certificate {
        /// The file at `certificate_path`.
        certificate: Source,
        /// The file at `certificate_key_path`, which defaults to the certificate's file.
        key: Source,
        /// Whether to send the whole chain (`send_certificate_chain`).
        send_chain: bool,
    },
}
