//! Describes this node's cluster membership, for the API and the metrics.

use super::Clustering;
use crate::control::cluster_stats::ClusterStats;
use crate::control::jobs::Jobs;
use ringscrape_api::Readiness;
use ringscrape_api::cluster::{Fleet, status};
use ringscrape_runtime::clock;

impl Clustering {
    /// A node is ready once it has its share of the targets.
    pub(in crate::control) fn readiness(&self) -> Readiness {
        let view = self.applied_timeline.view_at(clock::now_ms());
        match view.index_of(self.applied_timeline.me()) {
            None => Readiness::Starting,
            Some(_) if self.is_isolated => Readiness::Isolated,
            Some(_) => Readiness::Ready,
        }
    }

    /// A snapshot of who owns which targets.
    pub(in crate::control) fn fleet(&self, jobs: &Jobs) -> Fleet {
        Fleet {
            me: self.timeline.me().clone(),
            now_ms: clock::now_ms(),
            targets: Vec::new(),
            timeline: Some(self.timeline.clone()),
            local_jobs: jobs.local_names(),
            peers: Some(self.gossip.peers()),
        }
    }

    /// Fetches the members, without target counts, and the gossip counters. Returns `None` if the
    /// gossip thread does not respond.
    pub(in crate::control) fn stats(
        &self,
        jobs: &Jobs,
    ) -> impl Future<Output = Option<ClusterStats>> + Send + use<> {
        let options = self.gossip.options.clone();
        let timeline = self.timeline.clone();
        let move_log = &self.history.moves;
        let events = self.history.counts;
        let moves = move_log.moves();
        let moved = move_log.totals().clone();
        let jobs = jobs.names();
        let asked = self.gossip.status();
        async move {
            let gossip = asked.await?;
            let setup = status::Setup {
                name: &options.cluster_name,
                minimum_size: options.wait_for_size,
                jobs: &Vec::from_iter(jobs.iter().map(String::as_str)),
            };
            let view = timeline.view_at(gossip.now_ms);
            Some(ClusterStats {
                view: status::of_snapshot(&gossip.snapshot, view, setup, moves, gossip.now_ms),
                moved,
                packets: gossip.counters,
                streams: gossip.streams,
                events,
            })
        }
    }
}
