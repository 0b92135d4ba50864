//! AWS authentication (`sigv4`): signs requests with keys that are renewed as needed.

mod hosts;
mod keys;
mod profile;
mod signature;

pub use hosts::aws_host;

use crate::Pending;
use crate::tokens::issuer::CredentialSources;
use crate::tokens::renewal::Renewal;
use crate::transport::Request;
use ringscrape_model::cloud::SigV4;
use ringscrape_model::http_client::Secret;
use ringscrape_model::networks::Networks;
use signature::Keys;
use std::sync::Arc;
use std::time::SystemTime;

/// Finds the AWS region: in the settings, the environment, the profile or the EC2 instance
/// metadata, in that order.
pub fn aws_region(settings: &SigV4, networks: Option<Arc<Networks>>) -> Pending<'_, String> {
    Box::pin(async move { keys::region(&CredentialSources::new(networks), settings).await })
}

/// Whether the settings, the environment or the profile ask for FIPS endpoints.
pub fn aws_uses_fips(settings: &SigV4, networks: Option<Arc<Networks>>) -> Pending<'_, bool> {
    Box::pin(async move { Ok(keys::uses_fips(&CredentialSources::new(networks), settings).await) })
}

/// Signs, but does not send, a request that asks STS who the machine is. Google takes that as proof
/// of an identity at AWS. `url` may contain `{region}`.
pub(crate) fn sign_for_google<'a>(
    sources: &'a CredentialSources,
    url: Option<&'a str>,
    audience: &'a str,
) -> Pending<'a, Request> {
    Box::pin(async move {
        let mut settings = SigV4 {
            region: None,
            keys: None,
            profile: None,
            role_arn: None,
            external_id: None,
            service_name: "sts".to_owned(),
            use_fips_sts_endpoint: false,
        };
        settings.region = Some(keys::region(sources, &settings).await?);
        let ((keys, region), _) = keys::find(sources, &settings).await?;
        let mut request = Request::get(&match url {
            Some(url) => url.replace("{region}", &region),
            None => format!(
                "https://{}/?Action=GetCallerIdentity&Version=2011-06-15",
                aws_host("sts", &region, false)
            ),
        })?;
        request.method = http::Method::POST;
        request.add("x-goog-cloud-target-resource", audience, false)?;
        signature::sign(&mut request, &keys, &region, "sts", SystemTime::now())?;
        Ok(request)
    })
}

/// Signs the requests of one endpoint.
#[derive(Debug)]
pub(crate) struct Signer {
    settings: SigV4,
    pub(crate) sources: CredentialSources,
    /// The current keys and the region.
    keys: Renewal<(Keys, String)>,
}

impl Signer {
    pub(crate) fn new(settings: &SigV4, networks: Option<Arc<Networks>>) -> Self {
        Self {
            settings: settings.clone(),
            sources: CredentialSources::new(networks),
            keys: Renewal::default(),
        }
    }

    pub(crate) fn renew(&self) {
        self.keys.make_due();
    }

    pub(crate) async fn sign(&self, request: &mut Request) -> Result<(), String> {
        let finding = Box::pin(keys::find(&self.sources, &self.settings));
        let (keys, region) = self.keys.current(&Secret::default(), finding).await?;
        signature::sign(
            request,
            &keys,
            &region,
            &self.settings.service_name,
            SystemTime::now(),
        )
    }
}
