//! Decides from when and until when the node takes pushes, and where they go.

use super::clustering::Clustering;
use super::shards::Shards;
use crate::options::{Options, RunError, Tuning};
use ringscrape_api::{Pushes, Readiness};
use ringscrape_config::Endpoint;
use ringscrape_shard::internal::{PushReceiver, Shared};
use std::sync::Arc;
use tracing::warn;

/// The most connections that senders get, which is also at most a quarter of the open files.
const CONNECTIONS_MAX: u64 = 16_384;
/// An estimate of an idle connection's memory. All of them may take a quarter of the limit.
const CONNECTION_BYTES: u64 = 128 << 10;

/// The control loop's side of `--web.enable-remote-write-receiver`.
pub(crate) struct Pushing {
    pub(super) pushes: Arc<Pushes>,
    pub(crate) connections: u64,
    has_tenant_header: bool,
    /// The endpoints and the number of shards that pushes go to, once they are taken.
    opened: Option<(Vec<Arc<Endpoint>>, usize)>,
    is_stopped: bool,
}

impl Pushing {
    /// Returns `None` without the flag.
    pub(crate) fn start(
        options: &Options,
        tuning: &Tuning,
        shared: &Shared,
    ) -> Result<Option<Self>, RunError> {
        if !tuning.takes_pushes {
            return Ok(None);
        }
        let header = tuning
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
        let room = (memory_bytes / CONNECTION_BYTES).min(ringscrape_metrics::nofile_limits().0);
        Ok(Some(Self {
            has_tenant_header: header.is_some(),
            pushes: Arc::new(Pushes::new(receiver, header, memory_bytes)),
            connections: CONNECTIONS_MAX.min(room / 4),
            opened: None,
            is_stopped: false,
        }))
    }

    /// Follows the file's endpoints, which the shards must have been sent.
    pub(super) async fn reconcile(
        &mut self,
        endpoints: &[Arc<Endpoint>],
        shards: &Shards,
        clustering: Option<&Clustering>,
    ) {
        let is_same = |own: &[Arc<Endpoint>]| {
            own.iter()
                .map(Arc::as_ptr)
                .eq(endpoints.iter().map(Arc::as_ptr))
        };
        match (&self.opened, clustering) {
            _ if self.is_stopped => return,
            (Some((own, count)), _) if is_same(own) && *count == shards.len() => return,
            (None, Some(own)) if matches!(own.readiness(), Readiness::Starting) => return,
            (None, Some(own)) => own.follow_moved().await,
            _ => {}
        }
        self.warn(endpoints);
        self.pushes.receiver.open(endpoints, &shards.mailboxes());
        self.opened = Some((endpoints.to_vec(), shards.len()));
    }

    pub(super) fn is_open(&self) -> bool {
        self.opened.is_some()
    }

    pub(super) fn stop(&mut self) {
        self.is_stopped = true;
        self.pushes.receiver.close();
    }

    fn warn(&self, endpoints: &[Arc<Endpoint>]) {
        for one in endpoints {
            let endpoint = one.identity.as_str();
            if one.shaping().is_some() {
                warn!(
                    endpoint,
                    "pushed samples are sent unchanged, without aggregation or downsampling"
                );
            }
            match (&one.routing().tenants, self.has_tenant_header) {
                (None, true) => warn!(
                    endpoint,
                    "this endpoint has no `tenant`, so it gets the pushes of all tenants as one"
                ),
                (Some(own), false) if own.default.is_none() => warn!(
                    endpoint,
                    "all pushes are refused, because they have no tenant: set `tenant.default`, or \
                     --web.remote-write-receiver.tenant-header"
                ),
                _ => {}
            }
        }
    }
}
