//! Converts between the released `Endpoint`, which a parsed configuration holds, and the
//! `EndpointConfig` that the engine uses.

use crate::settings_hash::hash_endpoint;
use crate::{Config, Destination, Endpoint, EndpointConfig};
use std::sync::Arc;

#[doc(hidden)]
impl Config {
    /// The endpoints of `remote_write`.
    pub fn endpoints(&self) -> Vec<Arc<EndpointConfig>> {
        EndpointConfig::of_all(&self.remote_write)
    }

    /// Lets `edit` change the endpoints of `remote_write`, and returns its result.
    pub fn edit_endpoints<T>(&mut self, edit: impl FnOnce(&mut [Arc<EndpointConfig>]) -> T) -> T {
        let mut endpoints = self.endpoints();
        let result = edit(&mut endpoints);
        self.remote_write = Endpoint::of_all(&endpoints);
        result
    }
}

/// Hashes a remote-write endpoint's settings, except its `identity` and allowed networks.
pub fn endpoint_hash(endpoint: &Endpoint) -> u64 {
    hash_endpoint(&endpoint.into())
}

/// Lets endpoints keep their positions in the write-ahead log when their names or URLs change.
pub fn succeed(before: &[Arc<Endpoint>], now: &mut [Arc<Endpoint>]) {
    let mut successors = EndpointConfig::of_all(now);
    Destination::assign_identities(
        &Destination::of_all(&EndpointConfig::of_all(before)),
        &mut successors,
    );
    now.clone_from_slice(&Endpoint::of_all(&successors));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_that_a_program_copies_keeps_its_tenants() {
        let text = "remote_write: [{url: 'http://a/', tenant: {label: team}}]";
        let config = Config::parse("/r.yml".as_ref(), text, &|_| None).unwrap();
        let copy = Endpoint {
            remote_timeout_ms: 7,
            ..Endpoint::clone(&config.remote_write[0])
        };
        let converted = EndpointConfig::from(&copy);
        assert_eq!(converted.routing.tenants.as_ref().unwrap().label, "team");
        assert_eq!(converted.remote_timeout_ms, 7);
        assert_eq!(converted.write_relabel_configs, Default::default());
        assert_eq!(Endpoint::from(&converted), copy);
    }
}
