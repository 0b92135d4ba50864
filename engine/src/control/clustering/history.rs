//! Logs and counts cluster events, and keeps the history of recent target moves.

use super::peer_lines::PeerLogBatcher;
use crate::control::cluster_stats::EventCounts;
use crate::control::jobs::Jobs;
use ringscrape_api::cluster::moves::MoveLog;
use ringscrape_cluster::Timeline;
use ringscrape_cluster::state::{Death, Event};
use ringscrape_runtime::clock;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use tracing::{debug, info, warn};

const CRASH_RETENTION_MS: i64 = 3_600_000;

/// What has happened in the cluster, for the status pages and the metrics.
#[derive(Default)]
pub(super) struct ClusterHistory {
    pub(super) moves: MoveLog,
    pub(super) counts: EventCounts,
    /// The node name and time of each recent crash, to tell crashes from planned leaves.
    crashes: BTreeSet<(Arc<str>, i64)>,
    peer_log: PeerLogBatcher,
}

impl ClusterHistory {
    pub(super) fn record_moves(&mut self, timeline: &Timeline, jobs: &Jobs, now_ms: i64) {
        let has_crashed = |name: &str, at_ms: i64| self.crashes.contains(&(name.into(), at_ms));
        self.moves
            .observe_among(timeline, has_crashed, || jobs.targets(), now_ms);
    }

    pub(super) fn record(&mut self, event: Event) {
        match event {
            Event::TimelineChanged | Event::Refused(_) => {}
            Event::Died {
                reason,
                incarnation,
            } => {
                self.counts.times_declared_dead += 1;
                log_own_death(&reason, incarnation);
            }
            Event::IncarnationRaised(incarnation) => debug!(incarnation, "incarnation raised"),
            Event::Founded(founder) => {
                info!(
                    id = format_args!("{:016x}", founder.id),
                    "cluster bootstrapped"
                );
            }
            Event::Joined(founder) => {
                info!(id = format_args!("{:016x}", founder.id), "cluster found");
            }
            Event::Resumed { former } => {
                info!(
                    former,
                    "this node resumes its membership from before its restart"
                );
            }
            Event::Isolated(true) => warn!(
                "this node reaches fewer than half of the members seen in the last hour; their \
                 targets may be unscraped until `ringscrape cluster forget NODE` is run or \
                 --cluster.forget-after expires"
            ),
            Event::Isolated(false) => info!("this node is no longer isolated"),
            Event::StoodStill { late_ms } => {
                self.counts.stalls += 1;
                warn!(
                    pause = ?Duration::from_millis(late_ms),
                    "the process stalled; scraping is paused until another node responds"
                );
            }
            Event::GoOn => {
                info!("scraping has resumed");
            }
            Event::SkewWarning { name, skew_ms } => self.peer_log.add("skew", &name, move |node| {
                warn!(
                    %node, skew = %format_args!("{skew_ms:+}ms"),
                    "the clock of another node differs from this one's, which shifts scrape times \
                     when targets move between them; sync both to the same time servers"
                );
            }),
            Event::Proposed { from_ms, others } => {
                debug!(from = %format_time(from_ms), others, "change proposed to the cluster");
            }
            Event::Agreed { from_ms, after_ms } => {
                info!(
                    from = %format_time(from_ms), took = ?Duration::from_millis(after_ms),
                    "the cluster has agreed to this node's proposed change"
                );
            }
            Event::Accused { name, until_ms, .. } => {
                self.peer_log.add("dead", &name, move |node| {
                    warn!(%node, since = %format_time(until_ms), "another node is dead");
                })
            }
            Event::Forgot { name, by_command } => {
                let cause = if by_command {
                    "command"
                } else {
                    "--cluster.forget-after"
                };
                self.peer_log.add(cause, &name, move |node| {
                    warn!(
                        %node, cause,
                        "a silent node is forgotten and its targets are taken over; if it is only \
                         cut off, they are scraped twice until the network heals"
                    );
                });
            }
            Event::Crashed { name, until_ms, .. } => {
                self.crashes.insert((name, until_ms));
                let oldest_ms = clock::now_ms() - CRASH_RETENTION_MS;
                self.crashes.retain(|(_, until_ms)| *until_ms > oldest_ms);
            }
        }
    }
}

/// Formats a time, which may come from a peer's wrong clock, as RFC 3339.
fn format_time(unix_ms: i64) -> humantime::Rfc3339Timestamp {
    const END_OF_9999_MS: i64 = 253_402_300_799_999;
    let since_epoch = Duration::from_millis(unix_ms.clamp(0, END_OF_9999_MS).unsigned_abs());
    humantime::format_rfc3339_millis(UNIX_EPOCH + since_epoch)
}

fn log_own_death(reason: &Death, incarnation: u64) {
    match reason {
        Death::Accused { by, until_ms } => warn!(
            %by, since = %format_time(*until_ms), incarnation,
            "other nodes declared this node dead and took over its targets; it stops scraping and \
             rejoins"
        ),
        Death::Merged { into } => warn!(
            founded = %format_time(into.founded_ms),
            incarnation, "an older cluster was found: this node joins it"
        ),
    }
}
