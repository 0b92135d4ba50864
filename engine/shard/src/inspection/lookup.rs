//! Finds the target that a request is about, and its last scrape.

use super::ShardView;
use crate::clock;
use crate::targets::cardinality::census::ScrapedTarget;
use crate::targets::{TargetEntry, Targets};
use ringscrape_config::ScrapeConfig;

/// Why a request about a target failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InspectError {
    /// The shard has ended.
    #[error("it is stopping")]
    Stopping,
    /// No shard has the target.
    #[error("it does not scrape this target; the target may have just moved")]
    NoSuchTarget,
    /// The request asks for the response body of a target from a stored configuration, which must
    /// not be revealed.
    #[error("the target is of a stored configuration, whose responses are never quoted")]
    StoredConfig,
}

pub(super) fn find(targets: &Targets, key: u64) -> Result<&TargetEntry, InspectError> {
    let entry = targets.find(key).map(|index| &targets[index]);
    let entry = entry.filter(|entry| !entry.lifecycle.is_removed());
    entry.ok_or(InspectError::NoSuchTarget)
}

/// A target's last scrape. For a target that has moved here and has not been scraped yet, this is
/// the previous owner's last scrape.
pub(super) fn last_scrape_of<'a>(
    shard: &'a ShardView,
    entry: &'a TargetEntry,
) -> Option<ScrapedTarget<'a>> {
    let target = &entry.target;
    let recent = &entry.recent;
    if let Some((logged, state)) = recent.layout.as_ref().zip(entry.known_state()) {
        return Some(ScrapedTarget {
            target,
            labels: state.target(),
            layout: logged,
            body: recent.has_scrape().then_some((state, recent)),
        });
    }
    let last = shard.scrapes.handovers.last_scrape(target.key.0)?;
    (entry.from_ms <= clock::now_ms()).then(|| ScrapedTarget {
        target,
        labels: &last.target,
        layout: &last.layout,
        body: None,
    })
}

pub(super) fn check_may_show_body(config: &ScrapeConfig) -> Result<(), InspectError> {
    match config.rules.is_stored() {
        true => Err(InspectError::StoredConfig),
        false => Ok(()),
    }
}
