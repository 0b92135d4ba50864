//! Defines and handles the messages that a shard gets only in a cluster.
//!
//! They have a mailbox of their own, because `ToShard` is a released type and cannot grow. A shard
//! takes its orders before it applies new endpoints or stops.

use crate::Shard;
use crate::figures::ShardFigures;
use crate::status::Health;
use ringscrape_wal::scrape::Scrape;
use std::sync::Arc;
use tokio::sync::oneshot;

/// A message from the control loop to a shard.
#[derive(Debug)]
#[non_exhaustive]
pub enum Order {
    /// Write staleness markers for the series of these handed-over targets, which no node
    /// continues.
    EndSeries(Vec<Arc<Scrape>>),
    /// These endpoints were down when the previous run ended. Must precede `ToShard::Endpoints`.
    WereDown(Arc<[String]>),
    /// Asks how the shard fares.
    Condition(oneshot::Sender<Condition>),
    /// Asks for the shard's figures at the moment that it stops.
    LastFigures(oneshot::Sender<ShardFigures>),
}

/// The figures by which a node compares itself with its peers.
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct Condition {
    /// Targets of clustered jobs whose last scrape succeeded.
    pub targets_up: u64,
    /// Targets of clustered jobs whose last scrape failed.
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
                Order::EndSeries(scrapes) => {
                    scrapes
                        .iter()
                        .for_each(|one| self.scrapes.end_unclaimed(one));
                }
                Order::WereDown(endpoints) => self.sending.were_down = endpoints,
                // The requester may be gone.
                Order::Condition(answer) => drop(answer.send(self.condition())),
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
            if entry.target.scrape_config.is_clustered && !entry.lifecycle.is_removed() {
                condition.targets_up += u64::from(entry.health == Health::Up);
                condition.targets_down += u64::from(entry.health == Health::Down);
            }
        }
        condition
    }
}
