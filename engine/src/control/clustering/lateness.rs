//! Describes the endpoints that are behind, and forecasts when their backlogs run out of room.

use crate::options::Options;
use crate::task;
use ringscrape_api::cluster::fitness::{Backlog, Problem};
use ringscrape_metrics::ShardFigures;
use ringscrape_metrics::endpoints::{EndpointParts, books_by_identity, by_identity};
use ringscrape_shard::internal::routing::{Figures, summarize};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;

/// From this lag on, an endpoint is a problem.
const LATE_MS: u64 = 60_000;
/// A tenant that gets errors is named as soon as other nodes say that they wait for its samples.
const FAILING_MS: u64 = 30_000;
/// From this lag on, a receiver's errors are worth a warning.
const WARNING_MS: u64 = 10_000;
const DISK_TIMEOUT: Duration = Duration::from_millis(500);

/// The limits of all backlogs on this node.
#[derive(Clone, Default)]
pub(in crate::control) struct Room {
    /// It is locked while the disk is asked, so that a hung disk holds only one thread.
    folder: Arc<Mutex<PathBuf>>,
    /// In bytes and in milliseconds; 0 is no limit.
    retention: (u64, u64),
}

impl Room {
    pub(in crate::control) fn new(options: &Options) -> Self {
        Self {
            folder: Arc::new(options.storage_path.clone().into()),
            retention: (options.retention_bytes_max, options.retention_age_ms_max),
        }
    }

    pub(super) async fn free_bytes(&self) -> Option<u64> {
        let asked = async {
            let folder = self.folder.clone().lock_owned().await;
            let disk = task::blocking(move || rustix::fs::statvfs(&*folder)).await;
            (disk.ok()?.ok()).map(|disk| disk.f_bavail.saturating_mul(disk.f_frsize))
        };
        tokio::time::timeout(DISK_TIMEOUT, asked).await.ok()?
    }

    /// One problem for each endpoint that is behind, which names its latest tenant.
    pub(super) fn late(
        &self,
        shards: &[ShardFigures],
        queues: &[Vec<Figures>],
        free_bytes: Option<u64>,
    ) -> Vec<Problem> {
        let (routed, books) = (summarize(queues), books_by_identity(queues));
        let mut problems = Vec::new();
        for (name, parts) in by_identity(shards) {
            let own = routed.iter().filter(|one| one.name == name);
            let tenants = own.flat_map(|one| &one.tenants).flat_map(|all| &all.late);
            let tenant = tenants.max_by_key(|one| one.lag_ms);
            let whose = tenant.map_or(String::new(), |one| format!("the tenant {} of ", one.id));
            let of_tenant = tenant.and_then(|one| one.status.filter(|status| *status >= 300));
            let last = parts.latest(|part| &part.answer);
            let (status, error) = match (of_tenant, last.map(|one| (one.status, &one.text))) {
                (Some(status), _) => (status, format!("it answers {status}")),
                (_, None | Some((200..300, _))) => (0, String::new()),
                (_, Some((status @ 1.., text))) if text.is_empty() => {
                    (status, format!("it answers {status}"))
                }
                (_, Some((0, text))) => (0, text.to_string()),
                (_, Some((status, text))) => (status, format!("it answers {status} ({text})")),
            };
            let lag_ms = parts.lag_ms();
            let is_warning = lag_ms < of_tenant.map_or(LATE_MS, |_| FAILING_MS);
            if is_warning && (error.is_empty() || lag_ms < WARNING_MS) {
                continue;
            }
            let queue = queues.iter().flatten().find(|one| one.books().0 == name);
            let backlog = Backlog {
                samples: books.get(name).map_or(0, |own| own.0.pending),
                lag_ms,
                status,
                gone_in_s: (parts.seconds_left().filter(|_| error.is_empty())).map(|it| it as u64),
                full: self.first_full(&parts, queue.map_or((0, 0), Figures::caps), free_bytes),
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

    /// The seconds until a backlog reaches its first limit, and the name of that. It assumes that
    /// the backlog's bytes and its age go on growing in proportion to its samples.
    fn first_full(
        &self,
        parts: &EndpointParts<'_>,
        caps: (u64, u64),
        free_bytes: Option<u64>,
    ) -> Option<(u64, String)> {
        let more_per_s: f64 = parts.0.iter().map(|part| -part.samples_fewer_per_s).sum();
        let doubles_in_s = parts.sum(&|part| part.left.samples) as f64 / more_per_s;
        let (bytes, age_ms) = (parts.sum(&|part| part.left.bytes), parts.lag_ms());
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
    use ringscrape_metrics::EndpointFigures;

    #[test]
    fn the_nearest_limit_is_forecast() {
        let room = Room {
            retention: (20_000, 0),
            ..Room::default()
        };
        for (more_per_s, caps, free_bytes, expected) in [
            (10.0, (0, 0), Some(6_000), Some((300, "the disk"))),
            (5.0, (0, 0), Some(6_000), Some((600, "the disk"))),
            (10.0, (0, 0), None, Some((900, "--storage.retention-bytes"))),
            (10.0, (1_000, 0), None, Some((0, "max_disk_usage"))),
            (10.0, (0, 150_000), None, Some((50, "sample_age_limit"))),
            (-1.0, (0, 0), Some(6_000), None),
        ] {
            let mut part = EndpointFigures::default();
            (part.left.samples, part.left.bytes) = (1_000, 2_000);
            (part.lag_ms, part.samples_fewer_per_s) = (100_000, -more_per_s);
            let found = room.first_full(&EndpointParts(vec![&part]), caps, free_bytes);
            assert_eq!(found.as_ref().map(|one| (one.0, &*one.1)), expected);
        }
    }
}
