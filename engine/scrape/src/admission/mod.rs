//! Keeps a target's series within a limit, by leaving out the lines of those that have no place.
//!
//! The series that have a place are those of the last successful scrape's record. So a target under
//! its limit needs no list of its own, and the list reaches the next run and the next owner with
//! that record. Refused lines are removed before anything is built from them: they reach neither
//! the caches nor the log, and cannot go stale.

mod selection;

use crate::matcher::{Derivation, Filter, Layout, Matcher};
use crate::need::Need;
use crate::outcome::Outcome;
use ahash::RandomState;
use ringscrape_base::series::AUTOMATIC_NAMES;
use ringscrape_model::settings::ScrapeRules;
use ringscrape_wal::definition::{self as wal, Run, Target};
use ringscrape_wal::scrape::{OptionalColumns, Scrape};
use selection::{Keyer, Selection};
use std::rc::Rc;
use std::sync::Arc;

/// While a body is read, it is filtered whenever it has at least this many more new lines.
const PART_LINES_MIN: usize = if cfg!(test) { 4 } else { 8_192 };

/// The samples that one scrape left out.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Refused {
    /// The number of samples.
    pub samples: u32,
    /// The few metrics with the most of them, in descending order. A histogram or summary is named
    /// by its first series.
    pub by_metric: Vec<(Box<str>, u32)>,
}

/// What a target with a limit keeps between scrapes.
#[derive(Debug, Default)]
pub struct Admitted {
    /// `series_limit`, or `u32::MAX`.
    own_limit: u32,
    /// What the target's budgets allow it, if it has any.
    share: Option<u32>,
    /// The series of the last successful scrape, followed by the automatic ones. A failed scrape
    /// frees no place, because the target's next body is likely to have the same series.
    held: Option<Arc<wal::Layout>>,
    /// Whether `held` is from before a restart or from another node.
    is_inherited: bool,
    /// A record whose series go before `held` in the next successful scrape.
    claim: Option<Arc<Scrape>>,
    refused: Refused,
}

impl Admitted {
    /// The state for `rules`, given that for the previous rules.
    pub(crate) fn under(rules: &ScrapeRules, before: Option<Box<Self>>) -> Option<Box<Self>> {
        let limits = rules.series_limits();
        let mut admitted = limits.any().then(|| before.unwrap_or_default())?;
        admitted.own_limit = Some(limits.per_target)
            .filter(|n| *n > 0)
            .unwrap_or(u32::MAX);
        admitted.share = admitted.share.filter(|_| limits.has_budget());
        Some(admitted)
    }

    /// Gives places to the series of a record from the log or from the previous owner.
    pub(crate) fn inherit(&mut self, scrape: &Scrape) {
        (self.held, self.is_inherited) = (Some(scrape.layout.clone()), true);
    }

    /// Gives places to the series of a record from before the target had a limit.
    pub(crate) fn hold(&mut self, record: Arc<wal::Layout>) {
        self.held = Some(record);
    }

    /// Gives places back to the series of a record that was not at hand when `held` was chosen.
    pub(crate) fn set_claim(&mut self, record: Arc<Scrape>) {
        self.claim = Some(record);
    }

    /// Removes the claim that no successful scrape has met yet.
    pub fn take_claim(&mut self) -> Option<Arc<Scrape>> {
        self.claim.take()
    }

    /// Sets how many series the target's budgets allow it.
    pub fn set_share(&mut self, series: u32) {
        self.share = Some(series);
    }

    /// The most series that a scrape admits.
    pub fn limit(&self) -> u32 {
        self.own_limit.min(self.share.unwrap_or(u32::MAX))
    }

    /// The number of series that have a place.
    pub fn series(&self) -> u32 {
        self.held.as_deref().map_or(0, exposed_series)
    }

    /// The series that have a place, if any are left out or half of the places are taken. A target
    /// with more room than that is likely to get its places again without a list.
    pub fn scarce_places(&self) -> Option<&Arc<wal::Layout>> {
        let is_scarce = is_scarce(self.limit(), self.series(), self.refused.samples);
        self.held.as_ref().filter(|_| is_scarce)
    }

    /// The number of series that the target would have without its budgets.
    pub fn wanted(&self) -> u32 {
        let exposed = self.series().saturating_add(self.refused.samples);
        exposed.min(self.own_limit)
    }

    /// What the last successful scrape left out.
    pub fn refused(&self) -> &Refused {
        &self.refused
    }

    /// The series that have a place.
    pub(crate) fn runs(&self) -> &[Run] {
        exposed_runs(self.held.as_deref())
    }

    /// Notes a scrape's series, and completes its automatic ones.
    pub(crate) fn conclude(&mut self, outcome: &mut Outcome, refused: Option<Refused>) {
        let refused = refused.unwrap_or_default();
        let (stats, values) = (&mut outcome.stats, &mut outcome.values);
        stats.samples_scraped += refused.samples;
        stats.samples_post_relabel += refused.samples;
        // The automatic series begin with `up` and `scrape_duration_seconds`.
        let first = exposed_series(&outcome.layout) as usize;
        values[first + 2] = stats.samples_scraped.into();
        values[first + 3] = stats.samples_post_relabel.into();
        let mut dropped = 0;
        if outcome.error.is_none() {
            (self.held, self.is_inherited) = (Some(outcome.layout.clone()), false);
            self.claim = None;
            dropped = refused.samples;
            self.refused = refused;
        }
        values.extend([self.limit(), self.series(), dropped].map(f64::from));
        debug_assert_eq!(values.len(), outcome.layout.len as usize);
    }

    /// Adds the series that have a place to the record of a failed scrape, as values that are not
    /// sent, so that a restart still finds them. Does nothing if the target had room for all.
    pub fn add_to_failure(&mut self, outcome: &mut Outcome) {
        let is_needed = outcome.error.is_some() && (self.is_inherited || self.refused.samples > 0);
        let series = self.series();
        let ([automatic], true) = (&*outcome.layout.runs, is_needed && series > 0) else {
            return;
        };
        let is_current = |held: &Arc<wal::Layout>| {
            let last = held.runs.last();
            last.is_some_and(|run| Arc::ptr_eq(&run.block, &automatic.block))
        };
        let layout = self.held.clone().filter(is_current).unwrap_or_else(|| {
            wal::Layout::new(self.runs().iter().chain([automatic]).cloned().collect())
        });
        self.held = Some(layout.clone());
        outcome.layout = layout;
        let unsent = std::iter::repeat_n(0.0, series as usize);
        outcome.values.splice(0..0, unsent);
        outcome.sides = Some(Box::new(OptionalColumns {
            skipped: (0..series).collect(),
            ..OptionalColumns::default()
        }));
    }

    /// The lines of `layout` before `to` whose series have no place, in ascending order.
    pub(crate) fn lines_without_place(
        &self,
        layout: &Layout,
        to: u32,
        target: &Arc<Target>,
        hasher: &RandomState,
    ) -> Vec<u32> {
        let mut keyer = Keyer::new(target.clone(), hasher.clone());
        let held = keyer.set_of(self.runs(), |keys| keys.series);
        let mut is_held = |(block, index): (&Arc<wal::Block>, u32)| {
            held.contains(&keyer.keys(block, index).series)
        };
        let lacks_place = |raw: &u32| layout.kept(*raw).is_some_and(|series| !is_held(series));
        (0..to).filter(lacks_place).collect()
    }
}

/// The number of series in a record, without the automatic ones.
pub fn exposed_series(layout: &wal::Layout) -> u32 {
    layout.len - layout.runs.last().map_or(0, |run| run.to - run.from)
}

fn exposed_runs(layout: Option<&wal::Layout>) -> &[Run] {
    let runs = layout.and_then(|layout| layout.runs.split_last());
    runs.map_or(&[], |(_, exposed)| exposed)
}

fn is_scarce(limit: u32, series: u32, refused: u32) -> bool {
    refused > 0 || series >= limit / 2
}

/// What [`Admitted::scarce_places`] returned when a record was logged. A cluster that stops as a
/// whole ends all series, so for a target's end these are the series that it marks stale.
pub fn scarce_places_in(record: &Scrape) -> Option<Arc<wal::Layout>> {
    let layout = match record.values[..] {
        [] => wal::Layout::new(record.stale.clone()),
        [.., limit, series, refused] if is_scarce(limit as u32, series as u32, refused as u32) => {
            record.layout.clone()
        }
        _ => return None,
    };
    let automatic = layout.runs.last()?;
    let mut keyer = Keyer::new(record.target.clone(), RandomState::new());
    keyer.keys(&automatic.block, automatic.to.checked_sub(1)?);
    let has_limit = AUTOMATIC_NAMES.last() == Some(&&*keyer.name());
    (has_limit && exposed_series(&layout) > 0).then_some(layout)
}

/// Applies the limit to one body.
#[derive(Debug)]
pub(crate) struct Admission {
    limit: u32,
    claimed: Option<Arc<wal::Layout>>,
    held: Option<Arc<wal::Layout>>,
    derivation: Rc<Derivation>,
    target: Arc<Target>,
    /// Set once the body may have too many series.
    filtering: Option<Box<(Filter, Selection)>>,
    /// The number of lines that remained when refused ones were last removed.
    remaining: usize,
}

impl Admission {
    pub(crate) fn new(
        admitted: &Admitted,
        derivation: Rc<Derivation>,
        target: Arc<Target>,
    ) -> Box<Self> {
        Box::new(Self {
            limit: admitted.limit(),
            claimed: admitted.claim.as_ref().map(|claim| claim.layout.clone()),
            held: admitted.held.clone(),
            derivation,
            target,
            filtering: None,
            remaining: 0,
        })
    }

    pub(crate) fn is_filtering(&self) -> bool {
        self.filtering.is_some()
    }

    /// Whether the lines read so far may be more series than the limit allows. Cheap to compute.
    fn may_exceed(&self, matcher: &Matcher) -> bool {
        let (lines, fresh) = (matcher.scratch.values.len(), matcher.scratch.fresh.len());
        let expect = matcher.expect.as_ref();
        let alike = expect.filter(|old| old.derivation.id == self.derivation.id);
        let most = alike.map_or(lines, |old| lines.min(old.kept as usize + fresh as usize));
        self.is_filtering() || most > self.limit as usize
    }

    /// Removes refused lines from a body that is still being read, if many new ones have gathered.
    pub(crate) fn filter_if_due(&mut self, matcher: &mut Matcher) {
        let fresh = &matcher.scratch.fresh;
        let is_due = fresh.len() as usize >= PART_LINES_MIN || fresh.is_seal_due();
        if is_due && self.may_exceed(matcher) {
            self.filter(matcher, false);
        }
    }

    fn filter(&mut self, matcher: &mut Matcher, is_last: bool) {
        let (filter, selection) = &mut **self.filtering.get_or_insert_with(|| {
            let [claimed, held] = [&self.claimed, &self.held].map(|it| exposed_runs(it.as_deref()));
            let keyer = Keyer::new(self.target.clone(), RandomState::new());
            let selection = Selection::new(keyer, claimed, held);
            Box::new((Filter::default(), selection))
        });
        filter.take(matcher, &self.derivation, &mut |block, index| {
            selection.add(block, index)
        });
        // Removing lines copies the remaining ones, so it gets rarer as they grow.
        if is_last || filter.len() >= self.remaining + self.remaining / 2 {
            selection.cut(self.limit);
            filter.retain(matcher, &self.derivation, is_last, |group| {
                selection.keeps(group)
            });
            self.remaining = filter.len();
        }
    }

    /// Removes the refused lines from a body that has ended. Returns what was refused and the
    /// number of all samples after relabelling, or `None` if the lines were left untouched.
    pub(crate) fn finish(
        mut self,
        matcher: &mut Matcher,
        admitted: Option<&Admitted>,
    ) -> Option<(Refused, u32)> {
        self.limit = admitted.map_or(u32::MAX, Admitted::limit);
        if self.may_exceed(matcher) {
            self.filter(matcher, true);
        }
        let (filter, selection) = *self.filtering?;
        filter.put_back(matcher);
        Some(selection.finish())
    }

    /// How many lines of the body the matcher no longer has.
    pub(crate) fn lines_taken(&self, matcher: &Matcher) -> u64 {
        let filtering = self.filtering.as_ref();
        filtering.map_or(0, |both| both.0.lines_taken(matcher))
    }

    /// The memory needed besides that of the matcher.
    pub(crate) fn need(&self, matcher: &Matcher, line_bytes: usize) -> Need {
        self.filtering.as_ref().map_or(Need::default(), |both| {
            let values = size_of_val(&*matcher.scratch.values);
            both.0.need(line_bytes) + Need::buffer(both.1.memory_bytes() + values)
        })
    }
}
