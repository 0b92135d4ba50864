//! Defines and handles further messages for a shard, most of them about the cluster.
//!
//! They have a mailbox of their own, because `ToShard` is public API and cannot get new variants. A
//! shard handles them before it applies new endpoints or stops.

use crate::Shard;
use crate::assignment::CompactAssignment;
use crate::figures::ShardFigures;
use crate::log::folder::Folder;
use crate::status::Health;
use ringscrape_cluster::now::{Now, SetBack};
use ringscrape_remote_write::post::ShardPoster;
use ringscrape_runtime::task;
use ringscrape_wal::scrape::Scrape;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};

/// A message from the control loop to a shard.
#[derive(Debug)]
#[non_exhaustive]
pub enum Order {
    /// Like `ToShard::Add`. It takes effect with the empty `ToShard::Add` that follows it, and so
    /// keeps its place among the messages of the mailbox.
    Add(Vec<CompactAssignment>),
    /// Write staleness markers for the series of these handed-over targets, which no node
    /// continues.
    EndSeries(Vec<Arc<Scrape>>),
    /// The endpoints that were down when the previous run ended. Must be sent before
    /// `ToShard::Endpoints`.
    WereDown(Arc<[String]>),
    /// Other nodes may have sent newer samples of this log's targets. So a record beyond the saved
    /// cursor that a receiver refuses counts as lost, not as resent. Must be sent before
    /// `ToShard::Endpoints`.
    TrustCursors,
    /// Asks for the shard's health: how many targets are up and down, and whether the log can be
    /// written.
    Condition(oneshot::Sender<Condition>),
    /// Asks for the shard's counters and gauges at the moment that it stops.
    LastFigures(oneshot::Sender<ShardFigures>),
    /// Watch the log's files, which lie in this folder.
    WatchLog(Arc<dyn Folder>),
    /// Report the steps back of the wall clock since this reading.
    WatchClock(mpsc::UnboundedSender<SetBack>, Now),
    /// Work on this question between scrapes.
    Inspect(crate::slices::Task),
    /// Post the requests that this shard puts into the channel of a new or changed endpoint.
    Post(ShardPoster),
    /// A message about the limits on series.
    SeriesLimits(crate::series_limits::Message),
    /// Asks for the state of the endpoints with `tenant`, `rate_limit` or `fresh_first`.
    Routing(oneshot::Sender<Vec<crate::routing::Figures>>),
    /// A message about aggregation.
    Aggregation(crate::aggregating::Message),
}

/// A shard's health counters, by which a node compares itself with its peers.
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct Condition {
    /// Targets whose last scrape succeeded, among the jobs that the cluster shares.
    pub targets_up: u64,
    /// Targets whose last scrape failed, among the jobs that the cluster shares.
    pub targets_down: u64,
    /// Counts the failed writes to the log.
    pub write_failures: u64,
    /// Whether writing is paused after a failure.
    pub is_log_suspended: bool,
}

impl Shard {
    pub(super) fn take_orders(&mut self) {
        while let Some(order) = self.order.take().or_else(|| self.orders.try_recv().ok()) {
            match order {
                Order::Add(assignments) => self.assignments.push_back(assignments),
                Order::EndSeries(scrapes) => {
                    scrapes
                        .iter()
                        .for_each(|one| self.scrapes.end_unclaimed(one));
                }
                Order::WereDown(endpoints) => self.sending.were_down = endpoints,
                Order::TrustCursors => self.sending.trusts_cursors = true,
                // Ignore the error: the requester may have stopped waiting.
                Order::Condition(answer) => drop(answer.send(self.condition())),
                Order::Routing(answer) => drop(answer.send(self.routing_figures())),
                Order::Inspect(task) => self.slices.add(task),
                Order::SeriesLimits(message) => {
                    let scrapes = &mut self.scrapes;
                    (scrapes.limits).handle(message, &scrapes.targets, &scrapes.handovers);
                }
                Order::Aggregation(message) => self.take_aggregation_message(message),
                Order::WatchLog(folder) => self.driver.watch(folder),
                Order::WatchClock(reports, since) => self.watch_clock(reports, since),
                Order::Post(poster) => drop(task::spawn(poster.run())),
                Order::LastFigures(answer) => self.last_figures = Some(answer),
            }
        }
    }

    fn condition(&self) -> Condition {
        let log = self.log.borrow();
        let stats = log.stats();
        let mut condition = Condition {
            write_failures: stats.failures_no_space
                + stats.failures_sync
                + stats.failures_io
                + stats.failures_slow,
            is_log_suspended: log.suspended(),
            ..Condition::default()
        };
        for (_, entry) in &self.scrapes.targets.slab {
            if entry.is_active()
                && entry.target.scrape_config.is_clustered
                && !entry.lifecycle.is_removed()
            {
                condition.targets_up += u64::from(entry.health == Health::Up);
                condition.targets_down += u64::from(entry.health == Health::Down);
            }
        }
        condition
    }
}
