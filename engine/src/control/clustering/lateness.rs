//! Describes the endpoints that lag, and forecasts when their backlogs will reach a size or age
//! limit.

use crate::options::EngineOptions;
use crate::task;
use ringscrape_api::cluster::fitness::{Backlog, Problem};
use ringscrape_metrics::ShardStats;
use ringscrape_metrics::endpoints::{EndpointParts, books_by_identity, by_endpoint};
use ringscrape_shard::internal::routing::{RoutedQueueStats, summarize};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;

/// An endpoint that lags this much is reported as a problem.
const PROBLEM_LAG_MS: u64 = 60_000;
/// Replaces `PROBLEM_LAG_MS` for a tenant that gets errors. Other nodes report after the same time
/// that they wait for its samples, so the cause is shown along with the symptom.
const FAILING_TENANT_LAG_MS: u64 = 30_000;
/// An endpoint that gets errors and lags this much is reported as a warning.
const WARNING_LAG_MS: u64 = 10_000;
const DISK_TIMEOUT: Duration = Duration::from_millis(500);

/// The size and age limits that apply to all backlogs on this node.
#[derive(Clone, Default)]
pub(in crate::control) struct BacklogLimits {
    /// The storage directory. It is locked while its free space is read, so that a hung disk blocks
    /// only one thread.
    storage_path: Arc<Mutex<PathBuf>>,
    /// The retention limits in bytes and in milliseconds; 0 means no limit.
    retention: (u64, u64),
}

impl BacklogLimits {
    pub(in crate::control) fn new(options: &EngineOptions) -> Self {
        Self {
            storage_path: Arc::new(options.storage_path.clone().into()),
            retention: (options.retention_bytes_max, options.retention_age_ms_max),
        }
    }

    pub(super) async fn free_bytes(&self) -> Option<u64> {
        let asked = async {
            let folder = self.storage_path.clone().lock_owned().await;
            let disk = task::blocking(move || rustix::fs::statvfs(&*folder)).await;
            disk.ok()?
                .ok()
                .map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize))
        };
        tokio::time::timeout(DISK_TIMEOUT, asked).await.ok()?
    }

    /// Returns one problem for each endpoint that lags. The problem names the tenant that lags
    /// most.
    pub(super) fn lag_problems(
        &self,
        shards: &[ShardStats],
        queues: &[Vec<RoutedQueueStats>],
        free_bytes: Option<u64>,
    ) -> Vec<Problem> {
        let routed = summarize(queues);
        let books = books_by_identity(queues);
        let mut problems = Vec::new();
        for (name, parts) in by_endpoint(shards) {
            let own = routed.iter().filter(|summary| summary.name == name);
            let tenants = own
                .flat_map(|summary| &summary.tenants)
                .flat_map(|all| &all.late);
            let tenant = tenants.max_by_key(|tenant| tenant.lag_ms);
            let whose = tenant.map_or(String::new(), |tenant| {
                format!("the tenant {} of ", tenant.id)
            });
            let tenant_status =
                tenant.and_then(|tenant| tenant.status.filter(|status| *status >= 300));
            let last = parts.latest(|part| &part.answer);
            let (status, error) = match (
                tenant_status,
                last.map(|response| (response.status, &response.text)),
            ) {
                (Some(status), _) => (status, format!("it responds with {status}")),
                (_, None | Some((200..300, _))) => (0, String::new()),
                (_, Some((status @ 1.., text))) if text.is_empty() => {
                    (status, format!("it responds with {status}"))
                }
                (_, Some((0, text))) => (0, text.to_string()),
                (_, Some((status, text))) => {
                    (status, format!("it responds with {status} ({text})"))
                }
            };
            let lag_ms = parts.lag_ms();
            let is_warning =
                lag_ms < tenant_status.map_or(PROBLEM_LAG_MS, |_| FAILING_TENANT_LAG_MS);
            if is_warning && (error.is_empty() || lag_ms < WARNING_LAG_MS) {
                continue;
            }
            let queue = queues
                .iter()
                .flatten()
                .find(|stats| stats.books().0 == name);
            let backlog = Backlog {
                samples: books.get(name).map_or(0, |book| book.0.pending),
                lag_ms,
                status,
                gone_in_s: parts
                    .seconds_left()
                    .filter(|_| error.is_empty())
                    .map(|seconds| seconds as u64),
                full: self.first_limit_reached(
                    &parts,
                    queue.map_or((0, 0), RoutedQueueStats::caps),
                    free_bytes,
                ),
                error,
            };
            let seconds = lag_ms / 1_000;
            let text = format!("is {seconds} s behind with {whose}the endpoint {name}");
            let mut problem = Problem::of_endpoint(name, text, Some(backlog));
            problem.is_warning = is_warning;
            problems.push(problem);
        }
        problems
    }

    /// Forecasts which limit a backlog reaches first, and returns the seconds until then and the
    /// limit's name. Assumes that the backlog's bytes and age keep growing in proportion to its
    /// samples.
    fn first_limit_reached(
        &self,
        parts: &EndpointParts<'_>,
        caps: (u64, u64),
        free_bytes: Option<u64>,
    ) -> Option<(u64, String)> {
        let more_per_s: f64 = parts.0.iter().map(|part| -part.samples_fewer_per_s).sum();
        let doubles_in_s = parts.sum(&|part| part.left.samples) as f64 / more_per_s;
        let bytes = parts.sum(&|part| part.left.bytes);
        let age_ms = parts.lag_ms();
        let limits = [
            (
                "the disk",
                bytes,
                free_bytes.map_or(0, |free| free.saturating_add(bytes)),
            ),
            ("--storage.retention-bytes", bytes, self.retention.0),
            ("--storage.retention-hours", age_ms, self.retention.1),
            ("max_disk_usage", bytes, caps.0),
            ("sample_age_limit", age_ms, caps.1),
        ];
        let times = limits.into_iter().filter_map(|(name, used, max)| {
            let seconds = doubles_in_s * max.saturating_sub(used) as f64 / used as f64;
            (more_per_s > 0.0 && used > 0 && max > 0).then(|| (seconds as u64, name.to_owned()))
        });
        times.min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringscrape_metrics::EndpointStats;

    #[test]
    fn the_nearest_limit_is_forecast() {
        let backlog_limits = BacklogLimits {
            retention: (20_000, 0),
            ..BacklogLimits::default()
        };
        for (more_per_s, caps, free_bytes, expected) in [
            (10.0, (0, 0), Some(6_000), Some((300, "the disk"))),
            (5.0, (0, 0), Some(6_000), Some((600, "the disk"))),
            (10.0, (0, 0), None, Some((900, "--storage.retention-bytes"))),
            (10.0, (1_000, 0), None, Some((0, "max_disk_usage"))),
            (10.0, (0, 150_000), None, Some((50, "sample_age_limit"))),
            (-1.0, (0, 0), Some(6_000), None),
        ] {
            let mut part = EndpointStats::default();
            part.left.samples = 1_000;
            part.left.bytes = 2_000;
            part.lag_ms = 100_000;
            part.samples_fewer_per_s = -more_per_s;
            let found =
                backlog_limits.first_limit_reached(&EndpointParts(vec![&part]), caps, free_bytes);
            assert_eq!(found.as_ref().map(|limit| (limit.0, &*limit.1)), expected);
        }
    }
}
