//! Decides when a starting node joins its cluster: once discovery and the configuration store have
//! answered, or after a timeout.

use crate::control::jobs::Jobs;
use std::time::{Duration, Instant};
use tracing::warn;

/// How long a starting node waits for discovery before it joins anyway.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a starting node waits for the configuration store, and for discovery of the jobs
/// defined there. This timeout is shorter because a stored configuration may name a service that
/// never answers, and must not keep nodes from joining. So may a Kubernetes ScrapeConfig.
const STORE_TIMEOUT: Duration = Duration::from_secs(10);

/// Delays joining until the node knows the targets that it would be assigned.
pub(super) struct Joining {
    /// When the wait began; `None` once it is over.
    started: Option<Instant>,
}

impl Joining {
    pub(super) fn new() -> Self {
        Self {
            started: Some(Instant::now()),
        }
    }

    /// When the next timeout expires.
    pub(super) fn due(&self) -> Option<Instant> {
        self.started.map(|at| at + next_timeout(at.elapsed()))
    }

    /// Whether the node may join. Once true, it stays true.
    pub(super) fn is_over(&mut self, jobs: &Jobs, knows_stored: bool) -> bool {
        if self
            .started
            .is_some_and(|at| joins(at.elapsed(), jobs, knows_stored))
        {
            self.started = None;
            if !knows_stored {
                warn!(
                    "the store of configurations has not answered; joining the cluster with the \
                     configurations known so far, and applying the rest once it answers"
                );
            }
            let unanswered = jobs.unanswered(true);
            if !unanswered.is_empty() {
                warn!(
                    jobs = unanswered.join(", "),
                    "discovery of some jobs has not answered; joining the cluster without their \
                     targets, which will be scraped once they are discovered"
                );
            }
        }
        self.started.is_none()
    }
}

/// Whether the node knows its targets or has waited long enough. `knows_stored` is true if the
/// store has answered, or there is none.
fn joins(waited: Duration, jobs: &Jobs, knows_stored: bool) -> bool {
    let with_stored = waited < STORE_TIMEOUT;
    let knows_jobs = knows_stored || !with_stored;
    waited >= DISCOVERY_TIMEOUT || knows_jobs && jobs.have_answered(with_stored)
}

/// The next timeout after `waited`.
fn next_timeout(waited: Duration) -> Duration {
    match waited < STORE_TIMEOUT {
        true => STORE_TIMEOUT,
        false => DISCOVERY_TIMEOUT,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::jobs::tests::{configured, found};

    #[test]
    fn a_server_that_an_object_names_is_waited_for_like_a_stored_one() {
        let mut object = configured("object, http_sd_configs: [url: 'http://sd.test']", None);
        let source = &mut std::sync::Arc::make_mut(&mut object.config).http_sd_configs[0];
        source.networks = Some(Default::default());
        let mut jobs = Jobs::new(1);
        jobs.apply(&[object], 0, 0);
        assert!(!joins(Duration::from_secs(9), &jobs, true));
        assert!(joins(Duration::from_secs(10), &jobs, true));
    }

    #[test]
    fn the_file_is_waited_for_longer_than_what_is_stored() {
        let mut jobs = Jobs::new(1);
        let seconds = Duration::from_secs;
        assert!(joins(seconds(0), &jobs, true), "there is no job");
        let all = [configured("own", None), configured("stored", Some("x"))];
        jobs.apply(&all, 0, 0);
        assert!(!joins(seconds(59), &jobs, true));
        assert!(joins(seconds(60), &jobs, true));
        jobs.update(found("own", 1), 1);
        assert!(!joins(seconds(9), &jobs, true));
        assert!(joins(seconds(10), &jobs, true));
        jobs.update(found("stored", 1), 1);
        assert!(joins(seconds(0), &jobs, true));
        assert!(
            !joins(seconds(9), &jobs, false),
            "what is stored is not known"
        );
        assert!(joins(seconds(10), &jobs, false));
        assert_eq!(
            [0, 9, 10, 60].map(|waited| next_timeout(seconds(waited)).as_secs()),
            [10, 10, 60, 60]
        );
    }
}
