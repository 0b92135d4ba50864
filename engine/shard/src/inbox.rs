//! Defines and handles further messages for a shard, most of them about the cluster.
//!
//! They have a mailbox of their own, because `ToShard` is public API and cannot get new variants. A
//! shard handles them before it applies new endpoints or stops.

use crate::interface::CompactAssignment;
use crate::interface::Condition;
use crate::interface::figures::ShardFigures;
use crate::log::folder::Folder;
use ringscrape_cluster::now::{Now, SetBack};
use ringscrape_remote_write::post::ShardPoster;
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
    Inspect(crate::inspection::Task),
    /// Post the requests that this shard puts into the channel of a new or changed endpoint.
    Post(ShardPoster),
    /// A message about the limits on series.
    SeriesLimits(crate::scraping::series_limits::Message),
    /// Asks for the state of the endpoints with `tenant`, `rate_limit` or `fresh_first`.
    Routing(oneshot::Sender<Vec<crate::delivery::routing::Figures>>),
    /// A message about aggregation.
    Aggregation(crate::delivery::aggregating::Message),
}
