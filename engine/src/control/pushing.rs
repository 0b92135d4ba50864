//! Decides when the node starts and stops accepting pushed samples, and to which endpoints they go.

use super::clustering::Clustering;
use super::shards::Shards;
use crate::options::{EngineOptions, RunError};
use ringscrape_api::{PushHandler, Readiness};
use ringscrape_config::EndpointConfig;
use ringscrape_shard::internal::{PushReceiver, Shared};
use std::sync::Arc;
use tracing::warn;

/// The most connections for clients that push. They also get at most a quarter of the open files.
const CONNECTIONS_MAX: u64 = 16_384;
/// The estimated memory of an idle connection. All connections together may take a quarter of the
/// memory limit.
const CONNECTION_BYTES: u64 = 128 << 10;

/// The control loop's side of `--web.enable-remote-write-receiver`.
pub(crate) struct PushControl {
    pub(super) pushes: Arc<PushHandler>,
    pub(crate) connections_max: u64,
    has_tenant_header: bool,
    /// The endpoints and the number of shards that pushes go to; `None` until pushes are accepted.
    destination: Option<(Vec<Arc<EndpointConfig>>, usize)>,
    is_stopped: bool,
}

impl PushControl {
    /// Starts the thread for pushes. Returns `None` without `--web.enable-remote-write-receiver`.
    pub(crate) fn start(
        options: &EngineOptions,
        shared: &Shared,
    ) -> Result<Option<Self>, RunError> {
        if !options.takes_pushes {
            return Ok(None);
        }
        let header = options
            .push_tenant_header
            .as_deref()
            .map(str::parse)
            .transpose();
        let header = header.map_err(|error| {
            RunError::start(
                "with this --web.remote-write-receiver.tenant-header",
                &error,
            )
        })?;
        let receiver = PushReceiver::start(&options.storage_path, shared.budget.clone());
        let receiver =
            receiver.map_err(|error| RunError::start("the thread for pushes", &error))?;
        let memory_bytes = shared.budget.limit().bytes;
        let capacity = (memory_bytes / CONNECTION_BYTES).min(ringscrape_metrics::nofile_limits().0);
        Ok(Some(Self {
            has_tenant_header: header.is_some(),
            pushes: Arc::new(PushHandler::new(receiver, header, memory_bytes)),
            connections_max: CONNECTIONS_MAX.min(capacity / 4),
            destination: None,
            is_stopped: false,
        }))
    }

    /// Starts accepting pushes once the node is ready, and directs them to the file's current
    /// `endpoints`. The shards must already have been sent these endpoints.
    pub(super) async fn reconcile(
        &mut self,
        endpoints: &[Arc<EndpointConfig>],
        shards: &Shards,
        clustering: Option<&Clustering>,
    ) {
        let is_same = |current: &[Arc<EndpointConfig>]| {
            current
                .iter()
                .map(Arc::as_ptr)
                .eq(endpoints.iter().map(Arc::as_ptr))
        };
        match (&self.destination, clustering) {
            _ if self.is_stopped => return,
            (Some((current, count)), _) if is_same(current) && *count == shards.len() => return,
            (None, Some(clustering)) if matches!(clustering.readiness(), Readiness::Starting) => {
                return;
            }
            (None, Some(clustering)) => clustering.wait_for_adopted_wals().await,
            _ => {}
        }
        self.warn_of_settings(endpoints);
        self.pushes.receiver.open(endpoints, &shards.mailboxes());
        self.destination = Some((endpoints.to_vec(), shards.len()));
    }

    pub(super) fn is_open(&self) -> bool {
        self.destination.is_some()
    }

    pub(super) fn stop(&mut self) {
        self.is_stopped = true;
        self.pushes.receiver.close();
    }

    fn warn_of_settings(&self, endpoints: &[Arc<EndpointConfig>]) {
        for other_endpoint in endpoints {
            let endpoint = other_endpoint.identity.as_str();
            if other_endpoint.shaping.is_some() {
                warn!(
                    endpoint,
                    "pushed samples are sent unchanged, without aggregation or downsampling"
                );
            }
            match (&other_endpoint.routing.tenants, self.has_tenant_header) {
                (None, true) => warn!(
                    endpoint,
                    "this endpoint has no `tenant`, so it gets the pushes of all tenants as one"
                ),
                (Some(tenants), false) if tenants.default.is_none() => warn!(
                    endpoint,
                    "all pushes are refused, because they have no tenant: set `tenant.default`, or \
                     --web.remote-write-receiver.tenant-header"
                ),
                _ => {}
            }
        }
    }
}
