//! Warns if a clustered job has a loopback target, which is a different process on each node.

use super::version::Version;
use crate::target::Target;
use ringscrape_assignment::Ownership;
use std::net::IpAddr;
use tracing::warn;

/// The state of one job's warning.
#[derive(Default)]
pub(super) struct LoopbackWarning {
    has_warned: bool,
    /// Whether the job's present targets have been checked.
    is_checked: bool,
}

impl LoopbackWarning {
    pub(super) fn note_new_targets(&mut self) {
        self.is_checked = self.has_warned;
    }

    pub(super) fn warn_once(&mut self, newest: &Version, ownership: Ownership<'_>) {
        let Some(timeline) = ownership.timeline else {
            return;
        };
        let is_shared = timeline.view_at(ownership.now_ms).members().len() > 1;
        if self.is_checked || !is_shared || !newest.config.is_clustered {
            return;
        }
        self.is_checked = true;
        if let Some(target) = newest.found.values().find(|target| is_loopback(target)) {
            self.has_warned = true;
            warn!(
                job = newest.config.job_name,
                target = target.scrape_url,
                "a loopback address refers to a different process on each node, but only one node \
                 scrapes it; set `clustering: {{enabled: false}}` in the job to make each node \
                 scrape its own"
            );
        }
    }
}

fn is_loopback(target: &Target) -> bool {
    let host = target.url.host.trim_matches(['[', ']']);
    match host.parse::<IpAddr>() {
        Ok(address) => address.is_loopback(),
        Err(_) => host == "localhost" || host.ends_with(".localhost"),
    }
}
