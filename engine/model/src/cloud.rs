//! The settings with which remote write authenticates at AWS and Azure.

use crate::http_client::{Secret, Source};

/// `sigv4`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct SigV4 {
    /// `region`; `None`: that of the environment or the profile.
    pub region: Option<String>,
    /// `access_key` and `secret_key`; `None`: those of the machine.
    pub keys: Option<(Secret, Secret)>,
    /// `profile`.
    pub profile: Option<String>,
    /// `role_arn`.
    pub role_arn: Option<String>,
    /// `external_id`.
    pub external_id: Option<Secret>,
    /// `service_name`, default `aps`.
    pub service_name: String,
    /// `use_fips_sts_endpoint`.
    pub use_fips_sts_endpoint: bool,
}

/// `azuread`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct AzureAd {
    /// The login service of `cloud`.
    pub authority: &'static str,
    /// `scope`, or that of `cloud`.
    pub scope: String,
    /// Who asks for tokens.
    pub identity: AzureIdentity,
}

/// Who asks Microsoft Entra ID for tokens.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum AzureIdentity {
    /// `managed_identity`, with its `client_id`.
    Managed(Option<String>),
    /// `oauth`, `workload_identity` or `certificate`.
    Application {
        /// `client_id`.
        client_id: String,
        /// `tenant_id`.
        tenant_id: String,
        /// How it proves who it is.
        proof: AzureProof,
    },
    /// `sdk`, with its `tenant_id`: one of the others, as the environment says.
    Sdk(Option<String>),
}

/// How an application proves who it is.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum AzureProof {
    /// `client_secret`.
    Secret(Secret),
    /// A token of Kubernetes, in `token_file_path` or the usual place.
    Federated(Option<Source>),
    /// A certificate.
    Certificate {
        /// `certificate_path`.
        certificate: Source,
        /// `certificate_key_path`, else the same file.
        key: Source,
        /// `send_certificate_chain`.
        send_chain: bool,
    },
}
