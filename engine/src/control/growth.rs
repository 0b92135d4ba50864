//! Replaces the shards with a larger number of them while the process runs.
//!
//! The old WALs are set aside and sent first, as after a restart with another shard count. All
//! other state is passed on in memory. A scrape that becomes due meanwhile is made late.

use super::Control;
use super::clustering::Clustering;
use super::shards::ClockSteps;
use crate::options::RunError;
use crate::storage::former_wals;
use ringscrape_shard::internal::Message;
use std::time::Instant;
use tracing::{info, warn};

impl Control {
    /// Starts more shards if the load needs them, unless a handover, a leave or a lack of resources
    /// prevents that.
    ///
    /// # Errors
    /// The old shards did not stop or the new ones did not start, so the process has to stop.
    pub(super) async fn grow_if_busy(&mut self) -> Result<(), RunError> {
        let before = self.shards.len();
        let Some((count, is_urgent)) = self.scaling.measure(before, self.jobs.active_count())
        else {
            return Ok(());
        };
        let is_possible = self.clustering.iter().all(Clustering::can_replace_shards)
            && self.shards.can_retire(is_urgent).await
            && self.scaling.has_capacity();
        let endpoints = match is_possible.then(|| self.endpoints.new_posters()) {
            Some(Ok(endpoints)) if self.aggregation.expect_new_shards().await => endpoints,
            Some(Err(error)) => {
                warn!(%error, "cannot start more shards while an endpoint is unusable");
                return Ok(());
            }
            _ => return Ok(()),
        };
        let custody = match &self.adopted_wals {
            Some(adopted) => Some(adopted.custodian.begin_shard_replacement(count).await),
            None => None,
        };

        self.keep_continued_series().await;
        let began = Instant::now();
        let retired = self.shards.retire().await?;
        let former = former_wals(&self.options.storage_path, count, false)?.into();
        let rules = &self.aggregation;
        let inherit = || Some(Message::Inherit(retired.clone(), rules.settings()));
        let shards = self.launcher.start(&self.options, count, former, inherit)?;
        self.shards.replace_with(shards);
        let pause_ms = began.elapsed().as_millis();

        self.jobs.shard_count = count;
        self.aggregation
            .replace_shards(self.shards.aggregation_recipients());
        let links = self.endpoints.create_links(endpoints, count);
        self.shards.send_endpoints(Some(links)).await;
        // Connect the new shards to `Custody` only now. Without their endpoints they would have
        // told other nodes that nothing is unsent.
        if let Some(custody) = custody {
            let _ = custody.send(self.shards.mailboxes());
        }
        let shards = &self.shards;
        match &self.clustering {
            Some(clustering) => clustering.configure_new_shards(shards).await,
            None => shards.broadcast(|| Message::ShareTimestamps(true)).await,
        }
        let steps = std::mem::replace(&mut self.clock_steps, ClockSteps::new(shards));
        self.clock_steps.count = steps.count;
        info!(shards = count, before, pause_ms, "started more shards");
        Ok(())
    }
}
