//! Says where pushed samples go: to which endpoints, for which tenants, and through which shards.

use crate::Refusal;
use ringscrape_aggregation::Coverage;
use ringscrape_model::division::Division;
use ringscrape_model::routing::{TENANT_ID_RULE, is_tenant_id};
use ringscrape_model::settings::{Endpoint, ProtobufMessage};
use ringscrape_wal::definition::{Route, Target};
use std::collections::BTreeSet;
use std::sync::Arc;

/// What follows from the endpoints of the configuration file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Destination {
    entries: BTreeSet<Box<str>>,
    /// The target labels in which endpoints look for the tenant.
    tenant_labels: BTreeSet<Box<str>>,
    needs_tenant: bool,
    /// Whether a protocol sends the metadata with each series.
    pub(crate) needs_families: bool,
    pub(crate) tenants_max: Option<usize>,
    pub(crate) shard_count: usize,
}

impl Destination {
    /// All of these endpoints get every pushed sample, without aggregation or downsampling.
    pub fn new(endpoints: &[Arc<Endpoint>], shard_count: usize) -> Self {
        let entries = endpoints.iter().flat_map(|one| {
            let own = [
                one.identity.as_str().into(),
                Coverage::whole(&one.identity).into(),
            ];
            own.into_iter().chain(Division::route_entry(one))
        });
        let tenants = || {
            endpoints
                .iter()
                .filter_map(|one| one.routing().tenants.as_ref())
        };
        Self {
            entries: entries.collect(),
            tenant_labels: tenants().map(|own| own.label.as_str().into()).collect(),
            needs_tenant: tenants().any(|own| own.default.is_none()),
            needs_families: endpoints.iter().any(|one| {
                one.otlp().is_some() || one.protobuf_message == ProtobufMessage::Version2
            }),
            tenants_max: tenants().map(|own| own.count_max as usize).min(),
            shard_count,
        }
    }

    /// One endpoint without settings, for the fuzzer.
    pub(crate) fn of_one_name() -> Self {
        Self {
            entries: ["receiver".into()].into(),
            needs_families: true,
            shard_count: 2,
            ..Self::default()
        }
    }

    /// Refuses what an endpoint would drop after it was acknowledged.
    pub(crate) fn check(&self, tenant: &str) -> Result<(), Refusal> {
        let problem = match tenant {
            _ if self.entries.is_empty() => return Err(Refusal::NoEndpoint),
            "" if self.needs_tenant => "the request has no tenant: send the header that \
                --web.remote-write-receiver.tenant-header names, or set `tenant.default`"
                .to_owned(),
            _ if tenant.is_empty() || is_tenant_id(tenant) => return Ok(()),
            _ => format!("the request's tenant is not a valid id, which is {TENANT_ID_RULE}"),
        };
        Err(Refusal::Malformed(problem))
    }

    pub(crate) fn route(&self, may_repeat: bool) -> Arc<Route> {
        let mut entries = BTreeSet::from_iter(self.entries.iter().map(|one| &**one));
        entries.insert(Route::PUSHED);
        entries.extend(may_repeat.then_some(Route::MAY_REPEAT));
        Route::new(entries)
    }

    /// No series has a hole for the target's labels, so they only choose the tenant.
    pub(crate) fn target(&self, hash: u64, tenant: &str) -> Arc<Target> {
        let names = self.tenant_labels.iter().filter(|_| !tenant.is_empty());
        // The keys of aggregation's records, and the one that stands for all, have this bit.
        Target::new(
            hash & !0b10,
            names.map(|name| (name.clone(), tenant.into())).collect(),
        )
    }
}
