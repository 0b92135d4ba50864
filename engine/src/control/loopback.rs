//! Warns if a clustered job has a loopback target, which is a different process on each node.

use super::version::Version;
use ringscrape_assignment::Ownership;
use tracing::warn;

/// The state of one job's warning.
#[derive(Default)]
pub(super) struct LoopbackWarning {
    has_warned: bool,
}

impl LoopbackWarning {
    pub(super) fn warn_once(&mut self, newest: &Version, ownership: Ownership<'_>) {
        let Some(timeline) = ownership.timeline else {
            return;
        };
        let is_shared = timeline.view_at(ownership.now_ms).members().len() > 1;
        if self.has_warned || !is_shared || !newest.config.is_clustered {
            return;
        }
        if let Some(target) = newest.found.loopback() {
            self.has_warned = true;
            warn!(
                job = newest.config.job_name,
                target = target.scrape_url(),
                "a loopback address refers to a different process on each node, but only one node \
                 scrapes it; set `clustering: {{enabled: false}}` in the job to make each node \
                 scrape its own"
            );
        }
    }
}
