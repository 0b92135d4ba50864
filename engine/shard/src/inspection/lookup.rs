//! Finds the target that a question is about, and its last scrape.

use super::View;
use crate::clock;
use crate::targets::cardinality::census::Scraped;
use crate::targets::{TargetEntry, Targets};
use ringscrape_config::ScrapeConfig;

/// Why a question has no answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum InspectError {
    /// The shard has ended.
    #[error("it is stopping")]
    Stopping,
    /// No shard has the target.
    #[error("it does not scrape this target; the target may have just moved")]
    NoSuchTarget,
    /// The question asks for the content of a response that must not be quoted.
    #[error("the target is of a stored configuration, whose responses are never quoted")]
    Stored,
}

pub(super) fn find(targets: &Targets, key: u64) -> Result<&TargetEntry, InspectError> {
    let entry = targets.find(key).map(|index| &targets[index]);
    let entry = entry.filter(|entry| !entry.lifecycle.is_removed());
    entry.ok_or(InspectError::NoSuchTarget)
}

/// A target's last scrape. After a move that is the previous owner's, until the first one here.
pub(super) fn scraped<'a>(shard: &'a View, entry: &'a TargetEntry) -> Option<Scraped<'a>> {
    let (target, recent) = (&entry.target, &entry.recent);
    if let Some((logged, state)) = recent.layout.as_ref().zip(entry.known_state()) {
        return Some(Scraped {
            target,
            own: state.target(),
            logged,
            body: recent.has_scrape().then_some((state, recent)),
        });
    }
    let last = shard.scrapes.handovers.last_scrape(target.key.0)?;
    (entry.from_ms <= clock::now_ms()).then(|| Scraped {
        target,
        own: &last.target,
        logged: &last.layout,
        body: None,
    })
}

pub(super) fn quotable(config: &ScrapeConfig) -> Result<(), InspectError> {
    match config.rules.is_stored() {
        true => Err(InspectError::Stored),
        false => Ok(()),
    }
}
