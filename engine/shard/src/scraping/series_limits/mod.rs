//! Gives a shard's targets their share of the series budgets, and reports the series that limits
//! refuse.
//!
//! A series that a limit has let through is *admitted*, and stays so while the target exposes it.
//! The control loop divides the budgets in *rounds*: it collects how many series the targets want,
//! and then sends each shard an allowance per budget.

mod claims;
mod places;
mod shares;

pub use places::{AdmittedSeries, COPY_RETENTION_MS};
pub use ringscrape_scrape::admission::Refused;
pub use shares::{Allowance, Demand, LevelHistory};

use super::handovers::Handovers;
use crate::clock;
use crate::targets::{TargetEntry, Targets};
use ahash::{AHashMap, AHashSet};
use claims::AdmissionClaims;
use places::AdmittedCopies;
use ringscrape_model::series_limits::{Budget, SeriesLimits};
use ringscrape_scrape::Outcome;
use ringscrape_scrape::admission::{AdmissionState, exposed_series};
use ringscrape_target::CompactTarget;
use ringscrape_wal::scrape::Scrape;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::oneshot;
use tracing::warn;

/// A target's first scrape waits for the WAL of the previous run for at most this long, or half its
/// interval, in steps of `POSTPONEMENT_STEP_MS`.
const POSTPONEMENT_MS_MAX: i64 = 5_000;
const POSTPONEMENT_STEP_MS: i64 = 20;
/// The minimum time between two warnings of a shard.
const WARNING_INTERVAL_NS: u64 = 60_000_000_000;

/// For each budget, how many series its targets want.
pub type Demands = BTreeMap<Budget, Demand>;
/// The allowance of each budget. All shards of a node share it.
pub type Allowances = BTreeMap<Budget, Arc<Allowance>>;

/// A message from the control loop.
#[derive(Debug)]
pub enum LimitsMessage {
    /// Begins a round: counts how many series the targets want.
    Count(oneshot::Sender<Demands>),
    /// Asks for the result of the last count, for another node.
    LastCount(oneshot::Sender<Demands>),
    /// Ends the round with the new allowances.
    Allow(Allowances),
    /// Asks for the stats of `/metrics`.
    Stats(oneshot::Sender<SeriesLimitStats>),
    /// Asks for the lists of admitted series that other nodes should have a copy of.
    ListAdmitted(oneshot::Sender<Vec<AdmittedSeries>>),
    /// Stores copies of another node's lists of admitted series.
    StoreCopies(Vec<Arc<Scrape>>),
    /// Reports that no node of the cluster had targets for a while before this Unix time.
    Interrupted(i64),
    /// Takes some of the claims (see the module `claims`) whose targets belong to other nodes.
    TakeClaims(oneshot::Sender<Vec<Arc<Scrape>>>),
    /// Delivers claims from another node for this node's targets.
    Claim(Vec<Arc<Scrape>>),
}

/// What the limits of one shard refuse.
#[derive(Debug, Default)]
pub struct SeriesLimitStats {
    /// Counts the refused samples.
    pub samples: u64,
    /// The targets whose last successful scrape left series out.
    pub targets: Vec<(Arc<CompactTarget>, SeriesUsage)>,
    /// For each budget of each job: the job's name, the scope (`job` or `config`), the budget, and
    /// the number of series wanted.
    pub budgets: Vec<(String, &'static str, u64, u64)>,
}

/// How much of its series limit a target uses.
#[derive(Debug, Clone)]
pub struct SeriesUsage {
    /// The most series that its last scrape could have.
    pub limit: u32,
    /// The configuration key that sets `limit`.
    pub key: &'static str,
    /// The number of admitted series.
    pub series: u32,
    /// What the last successful scrape left out. No metric of a stored configuration is named.
    pub refused: Refused,
}

impl SeriesUsage {
    /// Returns `None` if the target has no limit, or has not been scraped.
    pub(crate) fn of(entry: &TargetEntry) -> Option<Self> {
        let admitted = entry.admitted()?;
        let mut refused = admitted.refused().clone();
        if entry.target.scrape_config.rules.is_stored() {
            refused.by_metric.clear();
        }
        let own = entry.target.histograms.series_limit();
        Some(Self {
            limit: admitted.limit(),
            key: match own > 0 && admitted.limit() == own {
                true => "series_limit",
                false => "series_budget",
            },
            series: admitted.series(),
            refused,
        })
    }
}

/// A shard's state of the limits on series. It has nothing for targets without a limit.
#[derive(Debug, Default)]
pub(crate) struct SeriesLimiter {
    /// Whether the targets' last scrapes have been read from the WAL of the previous run.
    pub(crate) has_read_wal: bool,
    /// False if no target has a budget, so that counting can be skipped.
    may_have_budgets: bool,
    /// False until a target with a limit is scraped, so that listing the admitted series can be
    /// skipped.
    may_have_admitted: bool,
    pub(crate) copies: AdmittedCopies,
    pub(crate) claims: AdmissionClaims,
    allowances: Allowances,
    demands: Demands,
    /// By target key, how many series each target wanted in the round that produced `allowances`,
    /// and in the current round.
    wanted_last_round: AHashMap<u64, u32>,
    wanted_this_round: AHashMap<u64, u32>,
    /// The limits of the jobs that have a budget.
    jobs: BTreeMap<String, SeriesLimits>,
    /// The keys of the targets that have refused series. Some may be gone.
    refusing_targets: AHashSet<u64>,
    refused_samples: u64,
    quiet_until_ns: u64,
}

fn budgets(target: &CompactTarget) -> impl Iterator<Item = Budget> + use<> {
    let limits = target.scrape_config.rules.series_limits();
    [limits.job, limits.config].into_iter().flatten()
}

impl SeriesLimiter {
    /// Call this for each target that is assigned to the shard.
    pub(crate) fn record_assignment(&mut self, target: &CompactTarget) {
        self.may_have_budgets |= budgets(target).next().is_some();
    }

    /// Takes over a retired shard's state for the targets whose keys `is_own` accepts.
    pub(crate) fn inherit(&mut self, old: &Self, is_own: &dyn Fn(u64) -> bool) {
        fn own<T: Clone>(all: &AHashMap<u64, T>, is_own: &dyn Fn(u64) -> bool) -> Vec<(u64, T)> {
            let own = all.iter().filter(|(key, _)| is_own(**key));
            own.map(|(key, value)| (*key, value.clone())).collect()
        }
        self.may_have_budgets |= old.may_have_budgets;
        self.allowances.extend(old.allowances.clone());
        self.wanted_last_round
            .extend(own(&old.wanted_last_round, is_own));
        self.copies.0.extend(own(&old.copies.0, is_own));
        self.claims.waiting.extend(own(&old.claims.waiting, is_own));
        self.claims.interrupted_ms = old.claims.interrupted_ms;
    }

    /// When to retry a due scrape that must wait until the target's admitted series have been read
    /// from the WAL. `None` if it may start now.
    pub(crate) fn postponed_until_ms(&self, entry: &mut TargetEntry, now_ms: i64) -> Option<i64> {
        if self.has_read_wal || entry.last_scrape_ms().is_some() {
            return None;
        }
        entry.state().admitted()?;
        let slot_ms = entry.slots.time_ms(entry.slots.number_at(now_ms));
        let wait_ms = POSTPONEMENT_MS_MAX.min(entry.slots.interval_ms() as i64 / 2);
        Some(now_ms + POSTPONEMENT_STEP_MS).filter(|at_ms| *at_ms < slot_ms + wait_ms)
    }

    /// Sets a target's share of its budgets before a scrape. Returns how many of its series the
    /// budgets have already accounted for, or `None` if it has no limit.
    pub(crate) fn before_scrape(&mut self, entry: &mut TargetEntry) -> Option<u32> {
        let held = entry.admitted()?.series();
        let counted = self
            .wanted_last_round
            .get(&entry.target.key.0)
            .copied()
            .unwrap_or(0);
        let shares = budgets(&entry.target).map(|budget| {
            let initial = || Arc::new(Allowance::initial(budget.series));
            let allowance = self.allowances.entry(budget).or_insert_with(initial);
            allowance.share(held, counted)
        });
        if let Some(share) = shares.min() {
            entry.state().admitted_mut()?.set_budget_share(share);
        }
        Some(held.max(counted))
    }

    /// Records a finished scrape. `accounted` is the result of [`SeriesLimiter::before_scrape`].
    pub(crate) fn after_scrape(
        &mut self,
        entry: &TargetEntry,
        accounted: Option<u32>,
        outcome: &Outcome,
        now_ns: u64,
    ) {
        let (Some(accounted), Some(admitted)) = (accounted, entry.admitted()) else {
            return;
        };
        self.may_have_admitted = true;
        let target = &entry.target;
        if let added @ 1.. = admitted.series().saturating_sub(accounted) {
            let allowances = budgets(target).filter_map(|budget| self.allowances.get(&budget));
            allowances.for_each(|allowance| allowance.take(added));
        }
        let refused = admitted.refused().samples;
        if refused == 0 || outcome.error.is_some() {
            return;
        }
        self.refused_samples += u64::from(refused);
        if self.refusing_targets.insert(target.key.0)
            && now_ns >= self.quiet_until_ns
            && let Some(usage) = SeriesUsage::of(entry)
        {
            self.quiet_until_ns = now_ns + WARNING_INTERVAL_NS;
            warn!(
                job = target.scrape_config.job_name,
                target = target.scrape_url(),
                metric = usage.refused.by_metric.first().map(|(name, _)| &**name),
                series = refused,
                limit = usage.limit,
                "new series are left out: have the target expose fewer, drop them with \
                 `metric_relabel_configs`, or raise `{}`",
                usage.key
            );
        }
    }

    /// Errors from sending replies are ignored: the requester may have stopped waiting.
    pub(crate) fn handle(
        &mut self,
        message: LimitsMessage,
        targets: &Targets,
        handovers: &Handovers,
    ) {
        match message {
            LimitsMessage::Count(reply) => {
                self.refusing_targets
                    .retain(|key| refusing(targets, *key).is_some());
                if self.may_have_budgets {
                    self.count(targets, handovers);
                }
                drop(reply.send(self.demands.clone()));
            }
            LimitsMessage::LastCount(reply) => drop(reply.send(self.demands.clone())),
            LimitsMessage::Allow(allowances) => {
                self.allowances = allowances;
                self.wanted_last_round = std::mem::take(&mut self.wanted_this_round);
            }
            LimitsMessage::Stats(reply) => drop(reply.send(self.stats(targets))),
            LimitsMessage::ListAdmitted(reply) => {
                let places = self
                    .may_have_admitted
                    .then(|| AdmittedSeries::near_limit(targets));
                drop(reply.send(places.unwrap_or_default()));
            }
            LimitsMessage::StoreCopies(copies) => self.copies.keep(copies, clock::monotonic_ms()),
            // Keep the first time. A later one comes from another cluster that this one has merged
            // with.
            LimitsMessage::Interrupted(_) if self.claims.interrupted_ms.is_some() => {}
            LimitsMessage::Interrupted(at_ms) => {
                self.claims.interrupted_ms = Some(at_ms);
                for record in handovers.restored() {
                    self.claims
                        .add_if_missed(record, targets, clock::monotonic_ms());
                }
            }
            LimitsMessage::TakeClaims(reply) => {
                drop(reply.send(self.claims.take_foreign(targets)));
            }
            LimitsMessage::Claim(mut claims) => {
                claims.retain(|claim| targets.find(claim.target.key).is_some());
                for claim in claims {
                    self.claims.insert(claim, clock::monotonic_ms());
                }
            }
        }
    }

    fn count(&mut self, targets: &Targets, handovers: &Handovers) {
        self.demands.clear();
        self.wanted_this_round.clear();
        self.jobs.clear();
        self.may_have_budgets = false;
        for (_, entry) in targets.iter() {
            let job = &entry.target.scrape_config;
            let key = entry.target.key.0;
            let limits = job.rules.series_limits();
            // The assignment that is queued after the current one may have a budget.
            self.may_have_budgets |= limits.has_budget() || entry.lifecycle.until_ms().is_some();
            let has_left = entry.lifecycle.is_removed() || entry.lifecycle.is_past_last_slot();
            if !limits.has_budget() || has_left {
                continue;
            }
            let mut wanted = match entry.last_scrape_ms() {
                Some(_) => entry.admitted().map_or(0, AdmissionState::wanted_series),
                None => handovers
                    .inherited(key)
                    .map_or(0, |last| exposed_series(&last.layout)),
            };
            self.wanted_this_round.insert(key, wanted);
            for budget in budgets(&entry.target) {
                *self
                    .demands
                    .entry(budget)
                    .or_default()
                    .entry(wanted)
                    .or_default() += 1;
                // Series that the job's budget refuses do not count against the configuration's
                // budget.
                let allowance = self.allowances.get(&budget);
                wanted = allowance.map_or(wanted, |allowance| wanted.min(allowance.level()));
            }
            if !self.jobs.contains_key(&job.job_name) {
                self.jobs.insert(job.job_name.clone(), limits);
            }
        }
    }

    /// The targets whose last successful scrape left series out.
    pub(crate) fn refusing_targets(
        &self,
        targets: &Targets,
    ) -> Vec<(Arc<CompactTarget>, SeriesUsage)> {
        let entries = self
            .refusing_targets
            .iter()
            .filter_map(|key| refusing(targets, *key));
        let usages =
            entries.filter_map(|entry| Some((entry.target.clone(), SeriesUsage::of(entry)?)));
        usages.collect()
    }

    fn stats(&self, targets: &Targets) -> SeriesLimitStats {
        let mut budgets = Vec::new();
        for (job, limits) in &self.jobs {
            for (scope, budget) in [("job", limits.job), ("config", limits.config)] {
                if let Some(budget) = budget
                    && let Some(allowance) = self.allowances.get(&budget)
                {
                    budgets.push((job.clone(), scope, budget.series, allowance.wanted));
                }
            }
        }
        SeriesLimitStats {
            samples: self.refused_samples,
            targets: self.refusing_targets(targets),
            budgets,
        }
    }
}

/// The target with this key, if it is scraped here and its last successful scrape left series out.
fn refusing(targets: &Targets, key: u64) -> Option<&TargetEntry> {
    let entry = &targets[targets.find(key)?];
    let has_left = entry.lifecycle.is_removed() || entry.lifecycle.is_past_last_slot();
    (!has_left && entry.admitted()?.refused().samples > 0).then_some(entry)
}
