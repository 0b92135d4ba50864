//! Enforces a target's series limit by removing the lines of series that are not admitted.
//!
//! The *admitted* series are those in the record of the last successful scrape. So a target under
//! its limit needs no separate list, and the record carries the list across a restart and to the
//! next owner. The lines of *refused* series are removed before anything is built from them: they
//! reach neither the caches nor the WAL, and cannot go stale.

mod selection;

use crate::matcher::{Derivation, Layout, LineFilter, Matcher};
use crate::memory_need::MemoryNeed;
use crate::outcome::Outcome;
use ahash::RandomState;
use ringscrape_base::series::AUTOMATIC_NAMES;
use ringscrape_model::settings::ScrapeRules;
use ringscrape_wal::definition::{self as wal, Run, Target};
use ringscrape_wal::scrape::{OptionalColumns, Scrape};
use selection::{KeyBuilder, Selection};
use std::rc::Rc;
use std::sync::Arc;

/// While a body is read, it is filtered whenever it has at least this many more new lines.
const FILTER_STEP_LINES_MIN: usize = if cfg!(test) { 4 } else { 8_192 };

/// The samples that one scrape left out.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Refused {
    /// The number of samples.
    pub samples: u32,
    /// The few metrics with the most refused samples, in descending order. A histogram or summary
    /// is named by its first series.
    pub by_metric: Vec<(Box<str>, u32)>,
}

/// What a target with a limit keeps between scrapes.
#[derive(Debug, Default)]
pub struct AdmissionState {
    /// `series_limit`, or `u32::MAX`.
    series_limit: u32,
    /// The number of series that the target's series budgets allow it, if it has any budgets.
    budget_share: Option<u32>,
    /// The series of the last successful scrape, followed by the automatic ones. A failed scrape
    /// does not change them, because the target's next body is likely to have the same series.
    admitted_layout: Option<Arc<wal::Layout>>,
    /// Whether `held` is from before a restart or from another node.
    is_inherited: bool,
    /// A record whose series are admitted ahead of `admitted_layout` in the next successful scrape.
    priority_record: Option<Arc<Scrape>>,
    refused: Refused,
}

impl AdmissionState {
    /// Returns the admission state for `rules`. `before` is the state under the previous rules.
    pub(crate) fn for_rules(rules: &ScrapeRules, before: Option<Box<Self>>) -> Option<Box<Self>> {
        let limits = rules.series_limits();
        let mut admitted = limits.any().then(|| before.unwrap_or_default())?;
        admitted.series_limit = Some(limits.per_target)
            .filter(|n| *n > 0)
            .unwrap_or(u32::MAX);
        admitted.budget_share = admitted.budget_share.filter(|_| limits.has_budget());
        Some(admitted)
    }

    /// Admits the series of a record from the WAL or from the previous owner.
    pub(crate) fn inherit(&mut self, scrape: &Scrape) {
        self.admitted_layout = Some(scrape.layout.clone());
        self.is_inherited = true;
    }

    /// Admits the series of a record from before the target had a limit.
    pub(crate) fn admit_existing(&mut self, record: Arc<wal::Layout>) {
        self.admitted_layout = Some(record);
    }

    /// Gives priority to the series of a record that was not yet available when the admitted series
    /// were chosen.
    pub(crate) fn set_priority_record(&mut self, record: Arc<Scrape>) {
        self.priority_record = Some(record);
    }

    /// Removes and returns the priority record, if no successful scrape has applied it yet.
    pub fn take_priority_record(&mut self) -> Option<Arc<Scrape>> {
        self.priority_record.take()
    }

    /// Sets how many series the target's budgets allow it.
    pub fn set_budget_share(&mut self, series: u32) {
        self.budget_share = Some(series);
    }

    /// The most series that a scrape admits.
    pub fn limit(&self) -> u32 {
        self.series_limit.min(self.budget_share.unwrap_or(u32::MAX))
    }

    /// The number of admitted series.
    pub fn series(&self) -> u32 {
        self.admitted_layout.as_deref().map_or(0, exposed_series)
    }

    /// The admitted series, if any series were refused or half of the limit is used. A target that
    /// is further below its limit is likely to have all its series admitted again without this
    /// list.
    pub fn series_to_preserve(&self) -> Option<&Arc<wal::Layout>> {
        let is_scarce = is_near_limit(self.limit(), self.series(), self.refused.samples);
        self.admitted_layout.as_ref().filter(|_| is_scarce)
    }

    /// The number of series that the target would have without its budgets.
    pub fn wanted_series(&self) -> u32 {
        let exposed = self.series().saturating_add(self.refused.samples);
        exposed.min(self.series_limit)
    }

    /// What the last successful scrape left out.
    pub fn refused(&self) -> &Refused {
        &self.refused
    }

    /// The admitted series.
    pub(crate) fn runs(&self) -> &[Run] {
        exposed_runs(self.admitted_layout.as_deref())
    }

    /// Remembers which series a scrape admitted, and fills in the automatic series about the limit.
    pub(crate) fn record_outcome(&mut self, outcome: &mut Outcome, refused: Option<Refused>) {
        let refused = refused.unwrap_or_default();
        let stats = &mut outcome.stats;
        let values = &mut outcome.values;
        stats.samples_scraped += refused.samples;
        stats.samples_post_relabel += refused.samples;
        // The automatic series begin with `up` and `scrape_duration_seconds`.
        let first = exposed_series(&outcome.layout) as usize;
        values[first + 2] = stats.samples_scraped.into();
        values[first + 3] = stats.samples_post_relabel.into();
        let mut dropped = 0;
        if outcome.error.is_none() {
            self.admitted_layout = Some(outcome.layout.clone());
            self.is_inherited = false;
            self.priority_record = None;
            dropped = refused.samples;
            self.refused = refused;
        }
        values.extend([self.limit(), self.series(), dropped].map(f64::from));
        debug_assert_eq!(values.len(), outcome.layout.len as usize);
    }

    /// Adds the admitted series to the record of a failed scrape, as values that are not sent, so
    /// that a restart still finds them. Does nothing unless series were refused or the admitted
    /// series are inherited.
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
        let layout = self
            .admitted_layout
            .clone()
            .filter(is_current)
            .unwrap_or_else(|| {
                wal::Layout::new(self.runs().iter().chain([automatic]).cloned().collect())
            });
        self.admitted_layout = Some(layout.clone());
        outcome.layout = layout;
        let unsent = std::iter::repeat_n(0.0, series as usize);
        outcome.values.splice(0..0, unsent);
        outcome.sides = Some(Box::new(OptionalColumns {
            skipped: (0..series).collect(),
            ..OptionalColumns::default()
        }));
    }

    /// The lines of `layout` before `to` whose series are not admitted, in ascending order.
    pub(crate) fn unadmitted_lines(
        &self,
        layout: &Layout,
        to: u32,
        target: &Arc<Target>,
        hasher: &RandomState,
    ) -> Vec<u32> {
        let mut keyer = KeyBuilder::new(target.clone(), hasher.clone());
        let held = keyer.key_set(self.runs(), |keys| keys.series);
        let mut is_held = |(block, index): (&Arc<wal::Block>, u32)| {
            held.contains(&keyer.keys(block, index).series)
        };
        let lacks_place = |line_index: &u32| {
            layout
                .kept(*line_index)
                .is_some_and(|series| !is_held(series))
        };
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

fn is_near_limit(limit: u32, series: u32, refused: u32) -> bool {
    refused > 0 || series >= limit / 2
}

/// What [`AdmissionState::series_to_preserve`] returned when a record was logged. For a target's
/// final record, these are the series that it marks stale, because a cluster that stops as a whole
/// ends all series.
pub fn series_to_preserve_in(record: &Scrape) -> Option<Arc<wal::Layout>> {
    let layout = match record.values[..] {
        [] => wal::Layout::new(record.stale.clone()),
        [.., limit, series, refused]
            if is_near_limit(limit as u32, series as u32, refused as u32) =>
        {
            record.layout.clone()
        }
        _ => return None,
    };
    let automatic = layout.runs.last()?;
    let mut keyer = KeyBuilder::new(record.target.clone(), RandomState::new());
    keyer.keys(&automatic.block, automatic.to.checked_sub(1)?);
    let has_limit = AUTOMATIC_NAMES.last() == Some(&&*keyer.name());
    (has_limit && exposed_series(&layout) > 0).then_some(layout)
}

/// Applies the limit to one body.
#[derive(Debug)]
pub(crate) struct Admission {
    limit: u32,
    priority_layout: Option<Arc<wal::Layout>>,
    admitted_layout: Option<Arc<wal::Layout>>,
    derivation: Rc<Derivation>,
    target: Arc<Target>,
    /// Set once the body may have too many series.
    filtering: Option<Box<(LineFilter, Selection)>>,
    /// The number of lines that remained when refused ones were last removed.
    remaining_lines: usize,
}

impl Admission {
    pub(crate) fn new(
        admitted: &AdmissionState,
        derivation: Rc<Derivation>,
        target: Arc<Target>,
    ) -> Box<Self> {
        Box::new(Self {
            limit: admitted.limit(),
            priority_layout: admitted
                .priority_record
                .as_ref()
                .map(|claim| claim.layout.clone()),
            admitted_layout: admitted.admitted_layout.clone(),
            derivation,
            target,
            filtering: None,
            remaining_lines: 0,
        })
    }

    pub(crate) fn is_filtering(&self) -> bool {
        self.filtering.is_some()
    }

    /// Whether the lines read so far may be more series than the limit allows. Cheap to compute.
    fn may_exceed(&self, matcher: &Matcher) -> bool {
        let lines = matcher.scratch.values.len();
        let new_lines = matcher.scratch.new_lines.len();
        let expect = matcher.expected.as_ref();
        let alike = expect.filter(|old| old.derivation.id == self.derivation.id);
        let most = alike.map_or(lines, |old| {
            lines.min(old.kept as usize + new_lines as usize)
        });
        self.is_filtering() || most > self.limit as usize
    }

    /// Removes refused lines from a body that is still being read, if many new ones have gathered.
    pub(crate) fn filter_if_due(&mut self, matcher: &mut Matcher) {
        let new_lines = &matcher.scratch.new_lines;
        let is_due = new_lines.len() as usize >= FILTER_STEP_LINES_MIN || new_lines.is_seal_due();
        if is_due && self.may_exceed(matcher) {
            self.filter(matcher, false);
        }
    }

    fn filter(&mut self, matcher: &mut Matcher, is_last: bool) {
        let (filter, selection) = &mut **self.filtering.get_or_insert_with(|| {
            let [claimed, held] = [&self.priority_layout, &self.admitted_layout]
                .map(|layout| exposed_runs(layout.as_deref()));
            let keyer = KeyBuilder::new(self.target.clone(), RandomState::new());
            let selection = Selection::new(keyer, claimed, held);
            Box::new((LineFilter::default(), selection))
        });
        filter.take_lines(matcher, &self.derivation, &mut |block, index| {
            selection.add(block, index)
        });
        // Removing lines copies the remaining ones, so it gets rarer as they grow.
        if is_last || filter.len() >= self.remaining_lines + self.remaining_lines / 2 {
            selection.enforce_limit(self.limit);
            filter.retain(matcher, &self.derivation, is_last, |group| {
                selection.is_admitted(group)
            });
            self.remaining_lines = filter.len();
        }
    }

    /// Removes the refused lines from a body that has ended. Returns what was refused and the
    /// number of all samples after relabelling, or `None` if the lines were left untouched.
    pub(crate) fn finish(
        mut self,
        matcher: &mut Matcher,
        admitted: Option<&AdmissionState>,
    ) -> Option<(Refused, u32)> {
        self.limit = admitted.map_or(u32::MAX, AdmissionState::limit);
        if self.may_exceed(matcher) {
            self.filter(matcher, true);
        }
        let (filter, selection) = *self.filtering?;
        filter.put_back(matcher);
        Some(selection.finish())
    }

    /// How many lines of the body the filter has taken out of the matcher.
    pub(crate) fn lines_taken(&self, matcher: &Matcher) -> u64 {
        let filtering = self.filtering.as_ref();
        filtering.map_or(0, |both| both.0.lines_taken(matcher))
    }

    /// The memory needed besides that of the matcher.
    pub(crate) fn memory_need(&self, matcher: &Matcher, line_bytes: usize) -> MemoryNeed {
        self.filtering
            .as_ref()
            .map_or(MemoryNeed::default(), |both| {
                let values = size_of_val(&*matcher.scratch.values);
                both.0.memory_need(line_bytes) + MemoryNeed::buffer(both.1.memory_bytes() + values)
            })
    }
}
