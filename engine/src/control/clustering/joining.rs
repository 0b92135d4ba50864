//! Checks whether a starting node may join its cluster. Warns if it joins before its discovery or
//! the configuration store has responded.

use crate::control::jobs::Jobs;
use ringscrape_cluster::Now;
use ringscrape_custody::Run;
use tracing::warn;

/// Calls [`Run::may_join`], and logs what is still unknown when the wait ends. `knows_stored` says
/// whether the configuration store has responded.
pub(super) fn may_join(
    run: &mut Run,
    jobs: &Jobs,
    knows_stored: bool,
    has_given_up: impl FnOnce() -> bool,
    now: Now,
) -> bool {
    let was_waiting = run.join_wait_ms(now).is_some();
    let may_join = run.may_join(
        knows_stored,
        |includes_stored| jobs.is_discovery_complete(includes_stored),
        has_given_up,
        now,
    );
    if was_waiting && run.join_wait_ms(now).is_none() {
        warn_of_unknown(jobs, knows_stored);
    }
    may_join
}

fn warn_of_unknown(jobs: &Jobs, knows_stored: bool) {
    if !knows_stored {
        warn!(
            "the store of configurations has not responded; joining the cluster with the \
             configurations known so far, and applying the rest once it responds"
        );
    }
    let unanswered = jobs.names_awaiting_discovery(true);
    if !unanswered.is_empty() {
        warn!(
            jobs = unanswered.join(", "),
            "discovery of some jobs has not responded; joining the cluster without their \
             targets, which will be scraped once they are discovered"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::jobs::tests::{configured, found};

    fn seconds(count: u64) -> Now {
        Now {
            unix_ms: 0,
            monotonic_ms: count * 1_000,
        }
    }

    fn run() -> Run {
        Run::new("a", Default::default(), 0, seconds(0))
    }

    fn joins(now: Now, jobs: &Jobs, knows_stored: bool) -> bool {
        may_join(&mut run(), jobs, knows_stored, || false, now)
    }

    #[test]
    fn a_server_that_an_object_names_is_waited_for_like_a_stored_one() {
        let mut object = configured("object, http_sd_configs: [url: 'http://sd.test']", None);
        let source = &mut std::sync::Arc::make_mut(&mut object.config).http_sd_configs[0];
        source.networks = Some(Default::default());
        let mut jobs = Jobs::new(1);
        jobs.apply(&[object], 0, 0);
        assert!(!joins(seconds(9), &jobs, true));
        assert!(joins(seconds(10), &jobs, true));
    }

    #[test]
    fn the_file_is_waited_for_longer_than_what_is_stored() {
        let mut jobs = Jobs::new(1);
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
            [0, 9, 10, 60]
                .map(|waited| waited + run().join_wait_ms(seconds(waited)).unwrap() / 1_000),
            [10, 10, 60, 60]
        );
    }
}
