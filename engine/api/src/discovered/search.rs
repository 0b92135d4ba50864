//! Searches all discovered targets and returns one page of matches.
//!
//! The control loop keeps little data about inactive targets, so they are relabelled again here.
//! Active targets come first, and the search stops when the page is full.

use crate::DiscoveredJob;
use crate::cluster::{
    FleetTargets, TargetQuery, by_url, first_sorted, labels_contain, target_contains,
};
use crate::parameters::{Parameters, number, parameter};
use ahash::{AHashMap, AHashSet};
use ringscrape_target::{CompactTarget, Discovered, TargetList};
use std::collections::HashMap;

const LIMIT_MAX: usize = 100;
const STATES: [&str; 4] = ["active", "dropped", "invalid", "duplicate"];

#[derive(Default)]
pub(super) struct Search {
    job: Option<String>,
    state: Option<String>,
    /// Lower-case text to search for in label values and the URL.
    text: Option<String>,
    target: Option<TargetQuery>,
    offset: usize,
    pub(super) limit: usize,
}

pub(super) struct TargetMatch<'a> {
    pub(super) job: &'a DiscoveredJob,
    pub(super) discovered: Discovered,
    pub(super) state: TargetState<'a>,
}

pub(super) enum TargetState<'a> {
    /// An active target, given as its replicas (at least one).
    Active(Vec<&'a CompactTarget>),
    Dropped,
    Invalid(String),
    Duplicate,
}

impl TargetState<'_> {
    pub(super) fn name(&self) -> &'static str {
        match self {
            Self::Active(_) => "active",
            Self::Dropped => "dropped",
            Self::Invalid(_) => "invalid",
            Self::Duplicate => "duplicate",
        }
    }
}

pub(super) fn discovered_count(job: &DiscoveredJob) -> usize {
    job.groups.iter().map(|group| group.target_count()).sum()
}

impl Search {
    pub(super) fn of(target: TargetQuery, limit: usize) -> Self {
        Self {
            target: Some(target),
            limit,
            ..Self::default()
        }
    }

    pub(super) fn parse(parameters: &Parameters) -> Result<Self, String> {
        let state = parameter(parameters, "state");
        if let Some(state) = state.filter(|state| !STATES.contains(state)) {
            return Err(format!(
                "state={state:?} must be one of {}",
                STATES.join(", ")
            ));
        }
        Ok(Self {
            job: parameter(parameters, "job").map(str::to_owned),
            state: state.map(str::to_owned),
            text: parameter(parameters, "search").map(str::to_lowercase),
            target: parameter(parameters, "target")
                .map(TargetQuery::parse)
                .transpose()?,
            offset: number(parameters, "offset", 0)?,
            limit: number(parameters, "limit", LIMIT_MAX)?.clamp(1, LIMIT_MAX),
        })
    }

    /// Returns the page, plus one extra target if more match; `None` on timeout.
    pub(super) fn run<'a>(
        &self,
        jobs: &'a [DiscoveredJob],
        active: &'a FleetTargets,
        has_time: &dyn Fn() -> bool,
    ) -> Option<Vec<TargetMatch<'a>>> {
        let jobs = jobs.iter().filter(|job| {
            self.job
                .as_ref()
                .is_none_or(|name| *name == job.config.job_name)
        });
        let by_name: HashMap<_, _> = jobs
            .clone()
            .map(|job| (job.config.job_name.as_str(), job))
            .collect();
        let mut page = Vec::new();
        let mut to_skip = self.offset;
        let mut fills_page = |job, discovered, state: TargetState<'a>| {
            if self.selects_state(state.name()) {
                match to_skip {
                    0 => page.push(TargetMatch {
                        job,
                        discovered,
                        state,
                    }),
                    _ => to_skip -= 1,
                }
            }
            page.len() > self.limit
        };
        for list in active
            .jobs()
            .iter()
            .filter(|_| self.selects_state("active"))
        {
            let Some(&job) = by_name.get(list.job_name()) else {
                continue;
            };
            for replicas in self.first_active(job, list) {
                if fills_page(job, replicas[0].discovered(), TargetState::Active(replicas)) {
                    return Some(page);
                }
            }
        }
        for job in jobs.filter(|job| self.needs_inactive_targets(job)) {
            // The active targets by key, until they have been seen. Other discovered targets with
            // the same key are duplicates.
            let mut originals = AHashMap::new();
            if (self.selects_state("duplicate") || self.selects_state("invalid"))
                && let Some(list) = active.of_job(&job.config.job_name)
            {
                originals.extend(
                    list.iter()
                        .map(|target| (target.common_key, Some(&**target))),
                );
            }
            for discovered in job.groups.iter().flat_map(|group| group.discovered()) {
                if !has_time() {
                    return None;
                }
                if !self.matches(job, &|| discovered.clone(), None) {
                    continue;
                }
                let is_original = |target: &CompactTarget| target.discovered() == discovered;
                let state = match discovered.key(&job.config) {
                    Ok(Some(_))
                        if !self.selects_state("duplicate") && !self.selects_state("invalid") =>
                    {
                        continue;
                    }
                    Ok(Some(key))
                        if originals
                            .get(&key)
                            .copied()
                            .flatten()
                            .is_some_and(is_original) =>
                    {
                        originals.insert(key, None);
                        continue;
                    }
                    Ok(Some(key)) if !originals.contains_key(&key) => discovered
                        .capacity_error(&job.config)
                        .map_or(TargetState::Duplicate, TargetState::Invalid),
                    Ok(Some(_)) => TargetState::Duplicate,
                    Ok(None) => TargetState::Dropped,
                    Err(reason) => TargetState::Invalid(reason),
                };
                if fills_page(job, discovered, state) {
                    return Some(page);
                }
            }
        }
        Some(page)
    }

    /// The first matching targets of a job that the page may need, each as its replicas.
    fn first_active<'a>(
        &self,
        job: &DiscoveredJob,
        list: &'a TargetList,
    ) -> Vec<Vec<&'a CompactTarget>> {
        let all = || list.iter().map(|target| &**target);
        let factor = all()
            .next()
            .map_or(1, |target| target.placement_key.replica.count.max(1));
        let needed = self.offset.saturating_add(self.limit + 1);
        let mut first = first_sorted(
            all(),
            needed.saturating_mul(factor.into()),
            |a, b| by_url(a, b),
            |target| self.matches(job, &|| target.discovered(), Some(target)),
        );
        if factor > 1 {
            let keys = AHashSet::from_iter(first.iter().map(|target| target.common_key));
            first = all()
                .filter(|target| keys.contains(&target.common_key))
                .collect();
            first.sort_unstable_by(|a, b| by_url(a, b));
        }
        let targets = first.chunk_by(|a, b| a.common_key == b.common_key);
        targets.map(<[_]>::to_vec).collect()
    }

    fn selects_state(&self, state: &str) -> bool {
        self.state.as_ref().is_none_or(|wanted| wanted == state)
    }

    fn needs_inactive_targets(&self, job: &DiscoveredJob) -> bool {
        let has_duplicates =
            discovered_count(job) as u64 > job.active as u64 + job.dropped + job.invalid;
        !matches!(self.target, Some(TargetQuery::Key(_)))
            && (self.selects_state("dropped") && job.dropped > 0
                || self.selects_state("invalid") && job.invalid > 0
                || self.selects_state("duplicate") && has_duplicates)
    }

    fn matches(
        &self,
        job: &DiscoveredJob,
        discovered: &dyn Fn() -> Discovered,
        target: Option<&CompactTarget>,
    ) -> bool {
        let labels = || discovered().labels(&job.config);
        let has_text = |text: &String| {
            target.is_some_and(|target| target_contains(target, text))
                || labels_contain(&labels(), text)
        };
        let is_target = |query: &TargetQuery| {
            target.is_some_and(|target| query.matches_target(target))
                || query.matches_discovered(&labels)
        };
        self.text.as_ref().is_none_or(has_text) && self.target.as_ref().is_none_or(is_target)
    }
}
