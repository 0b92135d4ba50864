//! Defines a fence, which makes targets wait for another log, and how fences are saved.

use crate::protocol::{Mark, Notice, Source};
use ringscrape_cluster::Now;
use ringscrape_wal::scrape::Position;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

/// The keys of targets, by shard.
pub type Targets = Arc<[Arc<[u64]>]>;

/// Holds back the records of some targets until another log has been sent up to a mark.
#[derive(Debug)]
pub(crate) struct Fence {
    /// Names the fence in messages to the shards.
    pub(crate) number: u64,
    pub(crate) targets: Targets,
    /// Where it stands in each shard's log. `None` until the shards have said so.
    pub(crate) from: Option<Arc<[Position]>>,
    /// Where the log with the targets' older samples was at `source_since_ms`, on the wall clock.
    /// The two name that log for good: a node that gives its log away begins another.
    pub(crate) source: Source,
    pub(crate) source_since_ms: i64,
    /// The id under which that log knows the move.
    pub(crate) id: u64,
    /// Where that log ended at the move. `None` until its holder has said so.
    pub(crate) mark: Option<Mark>,
    /// Whether the holder has crashed, and not answered since.
    pub(crate) is_after_crash: bool,
    /// Whether the holder has stopped with the log on its disk, and not answered since.
    pub(crate) is_expected_back: bool,
    /// This time and the next two are monotonic.
    pub(crate) closed_ms: u64,
    pub(crate) answered_ms: u64,
    /// Until then a crashed holder is waited for even if the receivers work.
    pub(crate) patient_until_ms: u64,
}

impl Fence {
    pub(crate) fn new(
        number: u64,
        (source, id): (Source, u64),
        targets: Targets,
        now: Now,
    ) -> Self {
        Self {
            number,
            targets,
            from: None,
            source,
            source_since_ms: now.unix_ms,
            id,
            mark: None,
            is_after_crash: false,
            is_expected_back: false,
            closed_ms: now.monotonic_ms,
            answered_ms: now.monotonic_ms,
            patient_until_ms: now.monotonic_ms,
        }
    }

    pub(crate) fn silent_ms(&self, now: Now) -> u64 {
        now.monotonic_ms.saturating_sub(self.answered_ms)
    }

    pub(crate) fn age_ms(&self, now: Now) -> u64 {
        now.monotonic_ms.saturating_sub(self.closed_ms)
    }

    pub(crate) fn note_answer(&mut self, now: Now) {
        self.answered_ms = now.monotonic_ms;
        (self.is_after_crash, self.is_expected_back) = (false, false);
    }

    /// Takes note of what became of a log at `at_ms`. Returns whether nothing is left to wait for.
    pub(crate) fn hear(&mut self, notice: &Notice, at_ms: i64, now: Now) -> bool {
        // A later fence is for the log of the node's next run.
        if self.source_since_ms >= at_ms {
            return false;
        }
        match notice {
            Notice::Left { node } => return *node == self.source.node,
            Notice::Stays { node } => self.is_expected_back |= *node == self.source.node,
            Notice::Moved { from, to } if *from == self.source => {
                (self.source, self.source_since_ms) = (to.clone(), at_ms.min(now.unix_ms));
                (self.answered_ms, self.is_expected_back) = (now.monotonic_ms, false);
            }
            Notice::Moved { .. } => {}
        }
        false
    }
}

/// The content of `handovers.json`: a log's fences, by the node that they wait for.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct SavedFences(BTreeMap<String, Vec<Saved>>);

/// `0b7c0af` ignores the last three fields.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Saved {
    #[serde(default)]
    id: u64,
    mark: Option<Mark>,
    parts: Vec<Part>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    log: Option<String>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_after_crash: bool,
    #[serde(default)]
    since_ms: Option<i64>,
}

/// One shard's part of a fence.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Part {
    targets: Arc<[u64]>,
    segment: u64,
    offset: u32,
}

impl SavedFences {
    /// Whether the log has no fence.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The name of the node that has adopted the log `id`, if a fence waits for that.
    pub fn holder_of(&self, id: &str) -> Option<&str> {
        let waits = |all: &[Saved]| all.iter().any(|one| one.log.as_deref() == Some(id));
        let found = self.0.iter().find(|(_, all)| waits(all));
        found.map(|(node, _)| node.as_str())
    }

    /// Leaves out the fences whose position is not known yet.
    pub(crate) fn of(fences: &[Fence]) -> Self {
        let mut file = Self::default();
        for fence in fences {
            let Some(from) = &fence.from else {
                continue;
            };
            let part = |(targets, from): (&Arc<[u64]>, &Position)| Part {
                targets: targets.clone(),
                segment: from.segment,
                offset: from.offset,
            };
            (file.0.entry(fence.source.node.clone()).or_default()).push(Saved {
                id: fence.id,
                mark: fence.mark.clone(),
                parts: fence.targets.iter().zip(&**from).map(part).collect(),
                log: fence.source.log.clone(),
                is_after_crash: fence.is_after_crash,
                since_ms: Some(fence.source_since_ms),
            });
        }
        file
    }

    pub(crate) fn restore(self, mut number: impl FnMut() -> u64, now: Now) -> Vec<Fence> {
        let mut fences = Vec::new();
        for (node, all) in self.0 {
            for saved in all {
                let (node, log, parts) = (node.clone(), saved.log, saved.parts.iter());
                let targets = parts.clone().map(|part| part.targets.clone()).collect();
                fences.push(Fence {
                    from: Some((parts.map(|it| Position::new(it.segment, it.offset))).collect()),
                    mark: saved.mark,
                    is_after_crash: saved.is_after_crash,
                    source_since_ms: saved.since_ms.unwrap_or(now.unix_ms),
                    ..Fence::new(number(), (Source { node, log }, saved.id), targets, now)
                });
            }
        }
        fences
    }
}
