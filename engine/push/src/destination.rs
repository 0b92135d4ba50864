//! Says where pushed samples go: to which endpoints, for which tenants, and through which shards.

use crate::Refusal;
use ringscrape_aggregation::Coverage;
use ringscrape_model::division::SeriesDivision;
use ringscrape_model::routing::{TENANT_ID_RULE, is_tenant_id};
use ringscrape_model::settings::{EndpointConfig, ProtobufMessage};
use ringscrape_wal::definition::{Route, Target};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Where pushed samples go, as derived from the endpoints of the configuration file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Destination {
    /// The entries of the route that pushed records get.
    route_entries: BTreeSet<Box<str>>,
    /// The target labels in which endpoints look for the tenant.
    tenant_labels: BTreeSet<Box<str>>,
    needs_tenant: bool,
    /// Whether any endpoint uses a protocol that sends metadata with each series: remote write 2.0
    /// or OTLP.
    pub(crate) needs_families: bool,
    pub(crate) tenants_max: Option<usize>,
    pub(crate) shard_count: usize,
}

impl Destination {
    /// Creates a destination in which all these endpoints get every pushed sample, without
    /// aggregation or downsampling.
    pub fn new(endpoints: &[Arc<EndpointConfig>], shard_count: usize) -> Self {
        let entries = endpoints.iter().flat_map(|endpoint| {
            let entries = [
                endpoint.identity.as_str().into(),
                Coverage::unshaped_entry(&endpoint.identity).into(),
            ];
            entries
                .into_iter()
                .chain(SeriesDivision::route_entry(endpoint))
        });
        let tenants = || {
            endpoints
                .iter()
                .filter_map(|endpoint| endpoint.routing.tenants.as_ref())
        };
        Self {
            route_entries: entries.collect(),
            tenant_labels: tenants()
                .map(|tenants| tenants.label.as_str().into())
                .collect(),
            needs_tenant: tenants().any(|tenants| tenants.default.is_none()),
            needs_families: endpoints.iter().any(|endpoint| {
                endpoint.otlp.is_some() || endpoint.protobuf_message == ProtobufMessage::Version2
            }),
            tenants_max: tenants().map(|tenants| tenants.count_max as usize).min(),
            shard_count,
        }
    }

    /// One endpoint without settings, for the fuzzer.
    pub(crate) fn for_fuzzing() -> Self {
        Self {
            route_entries: ["receiver".into()].into(),
            needs_families: true,
            shard_count: 2,
            ..Self::default()
        }
    }

    /// Refuses a push whose samples would be dropped after being acknowledged, because there is no
    /// endpoint or the tenant is missing or invalid.
    pub(crate) fn check(&self, tenant: &str) -> Result<(), Refusal> {
        let problem = match tenant {
            _ if self.route_entries.is_empty() => return Err(Refusal::NoEndpoint),
            "" if self.needs_tenant => "the request has no tenant: send the header that \
                --web.remote-write-receiver.tenant-header names, or set `tenant.default`"
                .to_owned(),
            _ if tenant.is_empty() || is_tenant_id(tenant) => return Ok(()),
            _ => format!("the request's tenant is not a valid id, which is {TENANT_ID_RULE}"),
        };
        Err(Refusal::Malformed(problem))
    }

    pub(crate) fn route(&self, may_repeat: bool) -> Arc<Route> {
        let mut entries = BTreeSet::from_iter(self.route_entries.iter().map(|entry| &**entry));
        entries.insert(Route::PUSHED);
        entries.extend(may_repeat.then_some(Route::MAY_REPEAT));
        Route::new(entries)
    }

    /// Builds the synthetic target for pushed series. Its labels are not added to the series, and
    /// only select the tenant.
    pub(crate) fn target(&self, hash: u64, tenant: &str) -> Arc<Target> {
        let names = self.tenant_labels.iter().filter(|_| !tenant.is_empty());
        // Clear a bit that is set in all reserved keys: those of aggregation's records, and the key
        // that stands for all targets.
        Target::new(
            hash & !0b10,
            names.map(|name| (name.clone(), tenant.into())).collect(),
        )
    }
}
