//! Defines how a fence makes targets wait for another log, and how such waits are saved.

use crate::marks::{id_at, number_of, time_of};
use crate::protocol::{Mark, Notice, Source};
use ringscrape_assignment::shard_of;
use ringscrape_cluster::Now;
use ringscrape_remote_write::internal::{Asker, EVERY_TARGET};
use ringscrape_wal::scrape::Position;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// How long a holder that has crashed is waited for in any case. A supervisor restarts a process in
/// less, and it then sends the last seconds of its log.
pub(crate) const PATIENCE_MS: u64 = 30_000;
/// How long any other silent holder is waited for: about the time that a machine needs to restart.
pub(crate) const SILENCE_MS_MAX: u64 = 5 * 60_000;
/// A holder that has not answered for this long is given up even during an outage.
pub(crate) const GONE_MS: i64 = 7 * 24 * 3_600_000;
/// How long a holder that runs may take to answer.
const ANSWER_MS: u64 = 2_000;
/// After a start, how long this node needs to find its peers and to try its receivers.
pub(crate) const START_MS: u64 = 10_000;

/// The keys of targets, by shard.
pub type Targets = Arc<[Arc<[u64]>]>;

/// The id and the position of fences that are to be closed.
pub(crate) type Place = (u64, Arc<[Position]>);

pub(crate) fn by_shard(keys: &[u64], shard_count: usize) -> Targets {
    if keys.first() == Some(&EVERY_TARGET) {
        return vec![Arc::from([EVERY_TARGET]); shard_count].into();
    }
    let mut targets = vec![Vec::new(); shard_count];
    for key in keys {
        targets[shard_of(*key, shard_count)].push(*key);
    }
    targets.into_iter().map(Arc::from).collect()
}

/// Keeps a fence closed until another log has been sent up to a mark. The waits of one fence have
/// the same number, id, targets and position.
#[derive(Debug)]
pub(crate) struct Wait {
    /// Tells it from all other waits of this run.
    pub(crate) serial: u64,
    /// Names the fence in messages to the shards.
    pub(crate) number: u64,
    pub(crate) targets: Targets,
    /// Where it stands in each shard's log. `None` until the shards have said so.
    pub(crate) from: Option<Arc<[Position]>>,
    /// The log with the targets' older samples, as it was named at `source_since_ms` on the wall
    /// clock. The time is needed because a node that gives its log away begins another.
    pub(crate) source: Source,
    pub(crate) source_since_ms: i64,
    /// Names the fence in questions about that log. It contains the time at which it was closed.
    pub(crate) id: u64,
    /// How far that log must be sent. `None` until its holder has said so.
    pub(crate) mark: Option<Mark>,
    /// When this run has got that mark, on the wall clock.
    pub(crate) marked_ms: Option<i64>,
    pub(crate) holder: Holder,
    pub(crate) basis: Basis,
    pub(crate) stage: Stage,
    /// Whether the older samples of its series have the same keys in the awaited log.
    pub(crate) has_same_keys: bool,
    /// Whether it has opened for some tenants while others failed and the holder was silent.
    pub(crate) goes_by_tenant: bool,
    /// Since when the holder has not answered, on the wall clock.
    pub(crate) unanswered_since_ms: Option<i64>,
    /// This time and the following ones are monotonic.
    pub(crate) closed_ms: u64,
    /// When the holder last answered, unless it still does.
    pub(crate) answered_ms: u64,
    /// Until then a crashed holder is waited for even if the receivers work.
    pub(crate) patient_until_ms: u64,
    /// Until then the holder may take the targets for its own, and so is not asked what it lacks.
    pub(crate) unaware_until_ms: u64,
}

/// What is known of the holder of an awaited log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Holder {
    /// It has answered, and no watch has failed since.
    Answering,
    /// It has not answered yet, or no longer does.
    Silent,
    /// It has stopped with the log on its disk, and is expected back.
    Stopped,
    /// It has crashed, or may have.
    Crashed {
        /// Whether it has also announced such a stop.
        is_expected_back: bool,
    },
}

impl Holder {
    fn new(has_crashed: bool, is_expected_back: bool) -> Self {
        match (has_crashed, is_expected_back) {
            (true, _) => Self::Crashed { is_expected_back },
            (false, true) => Self::Stopped,
            (false, false) => Self::Silent,
        }
    }

    pub(crate) fn has_crashed(self) -> bool {
        matches!(self, Self::Crashed { .. })
    }

    pub(crate) fn is_expected_back(self) -> bool {
        matches!(
            self,
            Self::Stopped
                | Self::Crashed {
                    is_expected_back: true
                }
        )
    }
}

/// Why a fence waits for its log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Basis {
    /// The holder has had the targets, or a node that had them may have waited for it.
    Known,
    /// Nothing shows that. The targets' handover ends such a fence.
    Guess,
}

/// How far a fence has opened because its holder is silent.
#[derive(Debug)]
pub(crate) enum Stage {
    /// Not at all. Only the holder's answers open it.
    Closed,
    /// For all to which this node can send. The sets have endpoints and tenants.
    Opened {
        /// Those for which it has always stayed closed.
        closed: Arc<BTreeSet<String>>,
        /// Those to which this node could not send at the latest look.
        failing: Arc<BTreeSet<String>>,
        /// If nothing fails any more, it is on trial until then.
        trial_until_ms: u64,
    },
    /// It holds nothing back, and is kept until this monotonic time in case requests fail.
    OnTrial { until_ms: u64 },
}

impl Wait {
    pub(crate) fn new(
        serial: u64,
        (source, id): (Source, u64),
        targets: Targets,
        now: Now,
    ) -> Self {
        Self {
            serial,
            number: number_of(id, serial),
            targets,
            from: None,
            source,
            source_since_ms: now.unix_ms,
            id,
            mark: None,
            marked_ms: None,
            holder: Holder::Silent,
            basis: Basis::Known,
            stage: Stage::Closed,
            has_same_keys: false,
            goes_by_tenant: false,
            unanswered_since_ms: None,
            closed_ms: now.monotonic_ms,
            answered_ms: now.monotonic_ms,
            patient_until_ms: now.monotonic_ms + PATIENCE_MS,
            unaware_until_ms: 0,
        }
    }

    /// Treats the holder as having crashed this long ago, until it answers.
    pub(crate) fn set_unheard_for(&mut self, ago_ms: u64, now: Now) {
        let left_ms = PATIENCE_MS.saturating_sub(ago_ms).max(ANSWER_MS);
        self.note_crash(now);
        self.patient_until_ms = now.monotonic_ms + left_ms;
    }

    pub(crate) fn allow_for_start(&mut self, now: Now) {
        self.patient_until_ms = (self.patient_until_ms).max(now.monotonic_ms + START_MS);
    }

    pub(crate) fn is_closed(&self) -> bool {
        matches!(self.stage, Stage::Closed)
    }

    pub(crate) fn is_on_trial(&self) -> bool {
        matches!(self.stage, Stage::OnTrial { .. })
    }

    pub(crate) fn is_guess(&self) -> bool {
        self.basis == Basis::Guess
    }

    pub(crate) fn is_for_all(&self) -> bool {
        self.keys().next() == Some(EVERY_TARGET)
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = u64> {
        self.targets.iter().flat_map(|keys| keys.iter().copied())
    }

    /// When it was closed, on the wall clock.
    pub(crate) fn since_ms(&self) -> i64 {
        time_of(self.id).map_or(self.source_since_ms, |at_ms| at_ms as i64)
    }

    pub(crate) fn silent_ms(&self, now: Now) -> u64 {
        match self.holder {
            Holder::Answering => 0,
            _ => now.monotonic_ms.saturating_sub(self.answered_ms),
        }
    }

    pub(crate) fn age_ms(&self, now: Now) -> u64 {
        now.monotonic_ms.saturating_sub(self.closed_ms)
    }

    pub(crate) fn note_answer(&mut self) {
        self.holder = Holder::Answering;
        self.unanswered_since_ms = None;
    }

    /// Begins the time limits, unless they are running.
    pub(crate) fn fall_silent(&mut self, now: Now) {
        if self.holder == Holder::Answering {
            self.holder = Holder::Silent;
            self.answered_ms = now.monotonic_ms;
            self.patient_until_ms = now.monotonic_ms + PATIENCE_MS;
        }
    }

    pub(crate) fn note_crash(&mut self, now: Now) {
        self.fall_silent(now);
        self.holder = Holder::new(true, self.holder.is_expected_back());
    }

    /// When the holder has been silent for long enough. `None` while it answers.
    pub(crate) fn limit_ms(&self) -> Option<u64> {
        match self.holder {
            Holder::Answering => None,
            Holder::Crashed { .. } => Some(self.patient_until_ms),
            Holder::Silent | Holder::Stopped => Some(self.answered_ms + SILENCE_MS_MAX),
        }
    }

    pub(crate) fn is_overdue(&self, now: Now) -> bool {
        self.limit_ms()
            .is_some_and(|at_ms| at_ms <= now.monotonic_ms)
    }

    /// Whether it matters what became of a log at `at_ms`. A later fence is for the log of the
    /// node's next run.
    pub(crate) fn is_changed_by(&self, notice: &Notice, at_ms: i64) -> bool {
        self.source_since_ms < at_ms
            && match notice {
                Notice::Left { node } => *node == self.source.node,
                Notice::Stays { node } => {
                    *node == self.source.node && !self.holder.is_expected_back()
                }
                Notice::Moved { from, .. } => *from == self.source,
            }
    }

    /// Takes note of that. Returns whether nothing is left to wait for.
    pub(crate) fn hear(&mut self, notice: &Notice, at_ms: i64, now: Now) -> bool {
        self.fall_silent(now);
        match notice {
            Notice::Left { .. } => return true,
            Notice::Stays { .. } => self.holder = Holder::new(self.holder.has_crashed(), true),
            Notice::Moved { to, .. } => {
                // A mark from after the move is a position in the log of the node's next run.
                self.mark.take_if(|_| self.marked_ms > Some(at_ms));
                (self.source, self.source_since_ms) = (to.clone(), at_ms.min(now.unix_ms));
                self.holder = Holder::new(self.holder.has_crashed(), false);
                self.answered_ms = now.monotonic_ms;
                self.unanswered_since_ms = None;
            }
        }
        false
    }
}

/// The content of `handovers.json`: the waits of a log's fences, by the node that they are for.
///
/// A founding is the key `founded ID SEGMENT:OFFSET ...`. It has no fences, so 0.1.1 ignores it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct SavedFences(BTreeMap<String, Vec<Saved>>);

/// `0b7c0af` ignores the fields from `log` on.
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
    /// Whether an older release has closed it at an unknown time.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_undated: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    goes_by_tenant: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    unanswered_since_ms: Option<i64>,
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
        self.0.values().all(Vec::is_empty)
    }

    pub(crate) fn has(&self, id: u64) -> bool {
        self.0.values().flatten().any(|saved| saved.id == id)
    }

    pub(crate) fn with_foundings(mut self, places: &[Place]) -> Self {
        for (id, from) in places {
            let parts = from
                .iter()
                .map(|at| format!(" {}:{}", at.segment, at.offset));
            (self.0).insert(
                format!("founded {id}{}", String::from_iter(parts)),
                Vec::new(),
            );
        }
        self
    }

    pub(crate) fn foundings(&self) -> Vec<Place> {
        let position = |word: &str| {
            let (segment, offset) = word.split_once(':')?;
            Some(Position::new(segment.parse().ok()?, offset.parse().ok()?))
        };
        let place = |key: &String| {
            let (id, from) = key.strip_prefix("founded ")?.split_once(' ')?;
            Some((
                id.parse().ok()?,
                Option::from_iter(from.split(' ').map(position))?,
            ))
        };
        self.0.keys().filter_map(place).collect()
    }

    /// The name of the node that has adopted the log `id`, if a fence waits for that.
    pub fn holder_of(&self, id: &str) -> Option<&str> {
        let waits = |all: &[Saved]| all.iter().any(|one| one.log.as_deref() == Some(id));
        let found = self.0.iter().find(|(_, all)| waits(all));
        found.map(|(node, _)| node.as_str())
    }

    /// Whether all `waits` for `source` are saved as they are.
    pub(crate) fn is_current_for(&self, source: &Source, waits: &[Wait]) -> bool {
        let saved = self.0.get(&source.node).into_iter().flatten();
        let present = Self::of(waits);
        (saved.filter(|one| one.log == source.log)).eq(present.0.values().flatten())
    }

    /// Leaves out the fences whose position is not known yet.
    pub(crate) fn of<'a>(waits: impl IntoIterator<Item = &'a Wait>) -> Self {
        let mut file = Self::default();
        for wait in waits {
            let Some(from) = &wait.from else {
                continue;
            };
            // The number of shards may have changed while the fence was being closed.
            let targets = match wait.targets.len() == from.len() {
                true => wait.targets.clone(),
                false => by_shard(&Vec::from_iter(wait.keys()), from.len()),
            };
            let part = |(targets, from): (&Arc<[u64]>, &Position)| Part {
                targets: targets.clone(),
                segment: from.segment,
                offset: from.offset,
            };
            (file.0.entry(wait.source.node.clone()).or_default()).push(Saved {
                id: wait.id,
                mark: wait.mark.clone(),
                parts: targets.iter().zip(&**from).map(part).collect(),
                log: wait.source.log.clone(),
                is_after_crash: wait.holder.has_crashed(),
                since_ms: Some(wait.source_since_ms),
                goes_by_tenant: wait.goes_by_tenant,
                is_undated: wait.number < number_of(id_at(1), 0),
                unanswered_since_ms: wait.unanswered_since_ms,
            });
        }
        file
    }

    /// Equal entries for several logs become the waits of one fence.
    pub(crate) fn restore(self, mut number: impl FnMut() -> u64, now: Now) -> Vec<Wait> {
        let (mut waits, mut numbers) = (Vec::new(), BTreeMap::new());
        for (node, all) in self.0 {
            for saved in all {
                let (node, log, parts) = (node.clone(), saved.log, saved.parts.iter());
                let targets = parts.clone().map(|part| part.targets.clone()).collect();
                let mut wait = Wait {
                    from: Some((parts.map(|it| Position::new(it.segment, it.offset))).collect()),
                    mark: saved.mark,
                    goes_by_tenant: saved.goes_by_tenant,
                    unanswered_since_ms: saved.unanswered_since_ms,
                    source_since_ms: saved.since_ms.unwrap_or(now.unix_ms),
                    ..Wait::new(number(), (Source { node, log }, saved.id), targets, now)
                };
                // The wait for a silent holder must not begin anew with each restart or move.
                let silent_ms = saved.unanswered_since_ms.map(|it| now.unix_ms.abs_diff(it));
                let silent_ms = silent_ms.unwrap_or(0).min(PATIENCE_MS - ANSWER_MS);
                wait.answered_ms = wait.answered_ms.saturating_sub(silent_ms);
                wait.patient_until_ms -= silent_ms;
                // An older release's id has no time. Once the awaited log has moved, `since_ms` is
                // too late for one, so the fence counts as earlier than all others.
                let is_dated = wait.source.log.is_none() && !saved.is_undated;
                let closed_ms = saved.since_ms.filter(|_| is_dated);
                if let (None, Some(closed_ms)) = (time_of(wait.id), closed_ms) {
                    wait.number = number_of(id_at(closed_ms), number());
                }
                if saved.is_after_crash {
                    wait.set_unheard_for(now.unix_ms.abs_diff(wait.source_since_ms), now);
                }
                let time = wait.number >> Asker::SERIAL_BITS;
                let same = (time, wait.id, wait.from.clone(), wait.targets.clone());
                wait.number = *numbers.entry(same).or_insert(wait.number);
                waits.push(wait);
            }
        }
        waits
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::marks::awaited_below;

    #[test]
    fn a_mark_follows_a_log_only_if_it_is_older_than_the_move() {
        let [from, to] = ["a", "b"].map(Source::own_log_of);
        let now = Now {
            unix_ms: 0,
            monotonic_ms: 0,
        };
        for (marked_ms, is_kept) in [(1, true), (3, false)] {
            let mut wait = Wait::new(1, (from.clone(), 7), by_shard(&[1], 1), now);
            (wait.mark, wait.marked_ms) = (Some(Mark::new(7, &[])), Some(marked_ms));
            let (from, to) = (from.clone(), to.clone());
            wait.hear(&Notice::Moved { from, to }, 2, now);
            assert_eq!(wait.mark.is_some(), is_kept);
        }
    }

    #[test]
    fn a_founding_is_saved_without_a_fence() {
        let places = [(7, [Position::new(1, 8), Position::new(2, 0)].into())];
        let text = serde_json::to_string(&SavedFences::default().with_foundings(&places)).unwrap();
        assert_eq!(text, r#"{"founded 7 1:8 2:0":[]}"#);
        let saved: SavedFences = serde_json::from_str(&text).unwrap();
        assert!(saved.is_empty());
        assert_eq!(saved.foundings(), places);
    }

    /// `0b7c0af` saves no `since_ms`, and `f3ba5ddf` sets it anew when the awaited log moves.
    #[test]
    fn a_fence_of_unknown_age_stays_earlier_than_all_others() {
        let now = Now {
            unix_ms: 1_800_000_060_000,
            monotonic_ms: 0,
        };
        let file = r#"{"a": [{"id": 7, "mark": null, "parts": []},
            {"id": 8, "mark": null, "parts": [], "log": "b", "since_ms": 1800000050000}]}"#;
        let mut saved: SavedFences = serde_json::from_str(file).unwrap();
        for _restart in 0..2 {
            let waits = saved.restore(|| 1, now);
            let asker = awaited_below(id_at(1_800_000_000_000));
            assert_eq!(waits.iter().filter(|one| one.number < asker).count(), 2);
            saved = SavedFences::of(&waits);
        }
    }
}
