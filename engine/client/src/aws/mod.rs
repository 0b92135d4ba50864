//! AWS authentication (`sigv4`): signs requests with keys that are renewed as needed.

mod keys;
mod profile;
mod signature;

use crate::Pending;
use crate::tokens::issuer::Machine;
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
    Box::pin(async move { keys::region(&Machine::new(networks), settings).await })
}

/// Signs the requests of one endpoint.
#[derive(Debug)]
pub(crate) struct Signer {
    settings: SigV4,
    pub(crate) machine: Machine,
    /// The current keys and the region.
    keys: Renewal<(Keys, String)>,
}

impl Signer {
    pub(crate) fn new(settings: &SigV4, networks: Option<Arc<Networks>>) -> Self {
        Self {
            settings: settings.clone(),
            machine: Machine::new(networks),
            keys: Renewal::default(),
        }
    }

    pub(crate) async fn sign(&self, request: &mut Request) -> Result<(), String> {
        let finding = Box::pin(keys::find(&self.machine, &self.settings));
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
