//! Takes the settings of `sigv4` and a request, and signs it with current keys of AWS.

mod keys;
mod profile;
mod signature;

use crate::tokens::issuer::Machine;
use crate::tokens::renewal::Renewal;
use crate::transport::Request;
use ringscrape_model::cloud::SigV4;
use ringscrape_model::http_client::Secret;
use ringscrape_model::networks::Networks;
use signature::Keys;
use std::sync::Arc;
use std::time::SystemTime;

/// Signs the requests of one endpoint.
#[derive(Debug)]
pub(crate) struct Signer {
    settings: SigV4,
    machine: Machine,
    /// With the region.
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
