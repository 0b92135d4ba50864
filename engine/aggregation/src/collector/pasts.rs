//! Tells which targets lack their inputs, and which inputs may be given up without a handover.
//!
//! When all nodes stop, each *keeps* its targets: they count there until any node scrapes them.

use super::{Collector, LATE_MS, Parcel, Process};
use crate::coverage::Facts;
use crate::sources::Source;
use crate::takeovers::RETURN_MS;
use crate::want::{Reason, Want};
use crate::{LOOKBACK_MS, Takeovers, record};
use ringscrape_wal::scrape::Scrape;

impl Process {
    /// The state of the cluster, if all nodes have stopped and this one has returned in time.
    pub(crate) fn resumed(&self) -> Option<&Takeovers> {
        (self.takeovers.as_deref()).filter(|own| own.is_resumed(self.started_ms))
    }
}

impl Collector {
    /// The timestamp of a target's last known scrape, if it has been here.
    pub(crate) fn last_ms(&self, key: u64) -> Option<i64> {
        Some(self.sources[self.sources.of(key)?].last_ms)
    }

    /// Whether every node scrapes its own target with this key, so that inputs are never shared.
    pub(crate) fn is_local(&self, key: u64) -> bool {
        (self.sources.of(key)).is_some_and(|number| self.sources[number].is_local)
    }

    pub(crate) fn has_left_within(&self, key: u64, time_ms: i64) -> bool {
        let left_ms = self
            .sources
            .of(key)
            .and_then(|number| self.sources[number].left_ms);
        left_ms.is_some_and(|at_ms| at_ms.abs_diff(self.process.now_ms) < time_ms as u64)
    }

    /// Whether a scrape has inputs, or has failed and cannot tell.
    pub(crate) fn may_match(&mut self, scrape: &Scrape) -> bool {
        !record::is_up(scrape) || !self.plans.of(&self.rule, scrape).positions.is_empty()
    }

    /// What to ask for before a scrape is added, if another node may have its target's inputs.
    #[inline]
    pub(crate) fn want_for(&self, scrape: &Scrape, facts: Facts) -> Option<Want> {
        let (key, at_ms) = (scrape.target.key, scrape.timestamp_ms);
        let takeovers = self.process.takeovers.as_ref()?;
        if !facts.may_have_moved()
            || facts.is_local
            || at_ms - facts.interval_ms - takeovers.delay_ms <= self.process.reloaded_ms
        {
            return None;
        }
        // Others may have had the targets of a crashed run before all stopped.
        let may_be_old =
            takeovers.has_crashed && takeovers.was_among_last(self.process.previous_ms);
        let has_past = |own: &Source| {
            self.is_past(at_ms, own.last_ms)
                || own.is_expected && own.is_next(at_ms)
                || self.goes_on(own, at_ms)
                    && !own.is_blank()
                    && (own.is_of_this_run || !may_be_old)
        };
        let source = self.sources.of(key).map(|number| &self.sources[number]);
        (!source.is_some_and(has_past)).then_some(Want {
            at_ms,
            key,
            reason: Reason::Scraped,
        })
    }

    /// Starts a source for a target whose inputs no node has sent. If no other node knows the
    /// target (`is_unknown`), series that appear later are new. If its earlier inputs were lost
    /// (`is_lost`), such series may be old.
    pub(crate) fn begin_alone(
        &mut self,
        scrape: &Scrape,
        facts: Facts,
        (is_unknown, is_lost): (bool, bool),
    ) {
        let key = scrape.target.key;
        let mut source = self.new_source((key, scrape.timestamp_ms), facts);
        let known = self.sources.of(key).map(|number| &self.sources[number]);
        if known.is_some_and(|own| self.goes_on(own, scrape.timestamp_ms) && !own.is_blank()) {
            return;
        }
        if is_unknown && known.is_none_or(Source::is_blank) {
            (source.taken_ms, source.sum_from_ms) = (None, 0);
        } else if is_lost {
            // A node with an empty disk cannot tell a restart of all from the cluster's beginning.
            source.taken_ms = Some(scrape.timestamp_ms);
        }
        source.is_of_this_run = true;
        self.sources.add(source);
    }

    /// Imports the parcel that answers `want`. If this node has forwarded a promise for the target,
    /// `passed_ms` says when.
    pub(crate) fn import_asked(&mut self, mut parcel: Parcel, want: Want, passed_ms: i64) {
        if parcel.inputs.is_empty() && !want.is_promised() {
            // That node has counted nothing, even if it has closed the interval of this scrape.
            parcel.source.from_ms = parcel.source.from_ms.min(want.at_ms - 1);
        }
        parcel
            .source
            .begin_by(want.at_ms, self.closed_ms, self.interval_ms);
        let from_ms = parcel.source.from_ms;
        // That node may have ended the series since, which must not hide the samples here.
        for saved in parcel.inputs.iter_mut().filter(|_| !want.is_promised()) {
            saved.input.at_ms = saved.input.at_ms.min(want.at_ms - 1);
        }
        parcel.pass_on(passed_ms);
        self.import(parcel, from_ms);
    }

    /// Whether this node had the target when all nodes stopped, and none has scraped it since.
    pub(super) fn is_kept(&self, source: &Source) -> bool {
        let stopped = self.process.resumed().zip(self.dropped_ms(source));
        source.left_ms.is_none() && stopped.is_some_and(|(own, at_ms)| own.was_among_last(at_ms))
    }

    /// Whether results here depend on when another node first scrapes a target.
    fn is_disputed(&self, source: &Source) -> bool {
        self.is_kept(source) && source.removed.is_none() && source.last_ms > 0 && !source.is_local
    }

    /// The time up to which intervals may be closed, or `i64::MAX` if there is no limit. After a
    /// restart of all nodes, results are delayed by `RETURN_MS` while a peer may still ask for a
    /// kept target, or while a peer that has not returned may still come back.
    pub(crate) fn undisputed_ms(&self) -> i64 {
        let now_ms = self.process.now_ms;
        let late_ms = |own: &Takeovers| now_ms - own.founded_ms - RETURN_MS;
        let resumed = self.process.resumed();
        let Some(takeovers) = resumed.filter(|own| late_ms(own) < LOOKBACK_MS) else {
            return i64::MAX;
        };
        let is_open = |(_, own): (u32, &Source)| {
            self.is_disputed(own) && late_ms(takeovers) < own.interval_ms + LATE_MS
        };
        match late_ms(takeovers) < 0 && takeovers.lacks_nodes() || self.sources.iter().any(is_open)
        {
            true => now_ms - RETURN_MS,
            false => i64::MAX,
        }
    }

    /// By when the next owners should have scraped a target, if it is disputed.
    fn due_ms(&self, source: &Source) -> Option<i64> {
        let founded_ms = self.process.resumed()?.founded_ms;
        self.is_disputed(source)
            .then_some(founded_ms + source.interval_ms)
    }

    /// The kept targets that another node should have asked for by now.
    pub(crate) fn overdue(&self) -> Vec<Want> {
        let want = |(_, own): (u32, &Source)| {
            let (at_ms, key, reason) = (own.last_ms, own.key, Reason::Kept);
            (self.due_ms(own)? + LATE_MS < self.process.now_ms).then_some(Want {
                at_ms,
                key,
                reason,
            })
        };
        self.sources.iter().filter_map(want).collect()
    }

    /// Stops counting a kept target, because another node has `removed` it, or else scrapes it now.
    pub(crate) fn stop_keeping(&mut self, key: u64, removed: Option<(i64, bool)>) {
        if let Some(number) = self.sources.of(key)
            && let Some(due_ms) = self.due_ms(&self.sources[number])
        {
            match removed {
                Some(_) => self.sources[number].removed = removed,
                None => self.sources[number].left_ms = Some(due_ms),
            }
        }
    }

    /// When the cluster got owners again, if this run still keeps a target that none has asked for.
    pub(crate) fn overtaken_ms(&self) -> Option<i64> {
        let is_open = |(_, own): (u32, &Source)| own.is_of_this_run && self.is_disputed(own);
        let founded_ms = self.process.resumed()?.founded_ms;
        self.sources
            .iter()
            .any(is_open)
            .then_some(founded_ms.max(self.closed_ms + 1))
    }

    /// Gives a target to the node that asks for it, which has closed its intervals up to
    /// `closed_ms`. Returns false if a third node may have counted the target in between. The check
    /// is stricter if some node has recently lost its inputs, at `lost_ms`.
    pub(crate) fn cede(&mut self, want: Want, closed_ms: i64, lost_ms: Option<i64>) -> bool {
        let Some(number) = self.sources.of(want.key) else {
            return false;
        };
        let own = &self.sources[number];
        if own.is_blank()
            || !(own.last_ms + 1..self.process.now_ms + LOOKBACK_MS).contains(&want.at_ms)
        {
            return false;
        }
        let delay_ms = self.process.takeovers.as_ref().map_or(0, |it| it.delay_ms);
        let is_before_loss = lost_ms.is_some_and(|at_ms| own.last_ms <= at_ms + delay_ms);
        let is_idle = own.is_expected || self.dropped_ms(own).is_some();
        let has_ended = own.removed.is_some() || own.is_of_this_run && own.dropped_ms.is_some();
        let is_latest = match own.left_ms {
            Some(_) => !is_before_loss && own.is_next(want.at_ms),
            None => {
                self.goes_on(own, want.at_ms)
                    && (self.is_kept(own) || has_ended || is_idle && !is_before_loss)
            }
        };
        if is_latest {
            let closed_ms = closed_ms.min(self.process.now_ms + LATE_MS);
            let left_ms = self.closed_ms.max(closed_ms).max(want.at_ms - 1);
            // It now counts as handed over, so this node fills no gap if the target comes back.
            let own = &mut self.sources[number];
            (own.left_ms, own.dropped_ms) = (own.left_ms.or(Some(left_ms)), None);
        }
        is_latest
    }
}
