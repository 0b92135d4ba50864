//! Logs the remote write events of all shards (outages, rejections, dropped samples), rate-limited
//! by endpoint and cause.

use ringscrape_config::EndpointConfig;
use ringscrape_remote_write::Notice;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, PoisonError};
use tracing::{info, warn};

/// How long to wait before logging the same cause again for an endpoint.
const REPEAT_INTERVAL_MS: u64 = 10 * 60_000;
/// A new outage within this time after a recovery is not logged, so that a flapping receiver does
/// not flood the log.
const FLAPPING_MS: u64 = 60_000;
const REJECTION: &str = "configuration";
const OUTAGE: &str = "outage";

/// What has been logged recently. Shared by all shards, because they send to the same receivers.
/// Locked only when there is an event to log.
#[derive(Default)]
pub(crate) struct NoticeLimiter(Mutex<LimiterState>);

/// The rate-limiting state, keyed by endpoint identity.
#[derive(Default)]
struct LimiterState(BTreeMap<String, EndpointNotices>);

#[derive(Default)]
struct EndpointNotices {
    /// For each cause, the monotonic time before which it is not logged again.
    quiet_until_ms: BTreeMap<&'static str, u64>,
    /// An outage has been logged, but no recovery yet.
    is_down: bool,
    /// The shards whose requests fail.
    failing_shards: BTreeSet<usize>,
}

impl LimiterState {
    /// Whether `notice` should be logged. If so, records it as logged.
    fn should_log(&mut self, identity: &str, shard: usize, notice: &Notice, now_ms: u64) -> bool {
        if !self.0.contains_key(identity) {
            // Drop old entries, so that the map does not grow as configurations are added and
            // deleted through the API.
            let is_recent = |until_ms: &u64| now_ms < until_ms + REPEAT_INTERVAL_MS;
            self.0
                .retain(|_, logged| logged.quiet_until_ms.values().any(is_recent));
        }
        let logged = self.0.entry(identity.to_owned()).or_default();
        let cause = match notice {
            Notice::Recovered => {
                logged.failing_shards.remove(&shard);
                if !logged.failing_shards.is_empty() {
                    return false;
                }
                if logged.is_down {
                    for cause in [OUTAGE, REJECTION] {
                        let quiet = logged.quiet_until_ms.entry(cause);
                        quiet.and_modify(|until_ms| *until_ms = now_ms + FLAPPING_MS);
                    }
                }
                return std::mem::take(&mut logged.is_down);
            }
            Notice::Retrying { .. } => {
                logged.failing_shards.insert(shard);
                OUTAGE
            }
            Notice::ConfigFault { .. } => {
                logged.failing_shards.insert(shard);
                REJECTION
            }
            Notice::FellBack { .. } => "fallback",
            Notice::NotWritten { .. } => "partly written",
            Notice::Dropped { cause, .. } => cause.name(),
        };
        let quiet_until_ms = logged.quiet_until_ms.entry(cause).or_default();
        if now_ms < *quiet_until_ms {
            return false;
        }
        *quiet_until_ms = now_ms + REPEAT_INTERVAL_MS;
        logged.is_down |= cause == OUTAGE || cause == REJECTION;
        true
    }
}

/// Logs an event of an endpoint's queue, unless the same cause was logged recently.
pub(super) fn report(
    notices: &NoticeLimiter,
    endpoint: &EndpointConfig,
    shard: usize,
    notice: &Notice,
    now_ms: u64,
) {
    let mut logged = notices.0.lock().unwrap_or_else(PoisonError::into_inner);
    if !logged.should_log(&endpoint.identity, shard, notice, now_ms) {
        return;
    }
    drop(logged);
    let name = endpoint.identity.as_str();
    let url = endpoint.display_url();
    // An endpoint without a name is identified by its URL.
    let url = Some(url.as_str()).filter(|url| *url != name);
    match notice {
        Notice::ConfigFault { code, reason } => warn!(
            endpoint = name,
            url,
            code,
            reason,
            "the receiver rejects our requests: check the URL, credentials and tenant of this \
             remote_write; retrying, and no samples are lost meanwhile"
        ),
        Notice::Retrying { answer } => warn!(
            endpoint = name,
            url,
            answer,
            "the receiver takes no requests at the moment; retrying, and buffering new samples on \
             disk"
        ),
        Notice::Recovered => info!(endpoint = name, url, "the receiver has recovered"),
        Notice::FellBack { answer } => warn!(
            endpoint = name,
            url,
            answer,
            "the receiver does not take remote write 2.0; using 1.0 for these and later samples; \
             set protobuf_message to prometheus.WriteRequest, or enable 2.0 on the receiver"
        ),
        Notice::NotWritten {
            samples: 0, answer, ..
        } => warn!(
            endpoint = name,
            url, answer, "the receiver has taken all samples, with a warning"
        ),
        Notice::NotWritten {
            samples,
            of,
            answer,
        } => warn!(
            endpoint = name,
            url,
            samples,
            of,
            answer,
            "the receiver reports that it wrote only some of a request's samples"
        ),
        Notice::Dropped {
            cause,
            samples,
            series,
            answer,
        } => warn!(
            endpoint = name,
            url,
            cause = cause.name(),
            samples,
            series,
            answer,
            "dropped samples that cannot be delivered"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_and_its_end_are_logged_once_for_all_shards() {
        let mut logged = LimiterState(BTreeMap::new());
        let down = Notice::Retrying {
            answer: "503".into(),
        };
        let up = Notice::Recovered;
        for (endpoint, notice, now_s, is_logged) in [
            ("a", &down, 0, true),
            ("b", &down, 0, true),
            ("a", &down, 599, false),
            ("a", &down, 600, true),
            ("a", &up, 610, true),
            ("a", &up, 610, false),
            ("a", &down, 620, false),
            ("a", &up, 621, false),
            ("a", &down, 670, true),
        ] {
            assert_eq!(
                logged.should_log(endpoint, 0, notice, now_s * 1_000),
                is_logged,
                "{now_s} s"
            );
        }
        assert!(!logged.should_log("a", 1, &down, 671_000));
        assert!(
            !logged.should_log("a", 0, &up, 672_000),
            "another shard is stuck"
        );
        assert!(logged.should_log("a", 1, &up, 673_000));
        let code = 404;
        let reason = String::new();
        assert!(logged.should_log("c", 0, &Notice::ConfigFault { code, reason }, 680_000));
        assert!(logged.should_log("c", 0, &up, 710_000));
    }
}
