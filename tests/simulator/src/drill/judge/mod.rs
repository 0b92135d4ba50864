//! Checks a run: the books, the losses, freshness, staleness markers, and which nodes stepped back.

mod excuses;
mod freshness;
mod markers;
mod plain;
mod pushes;
mod requests;
mod results;
mod samples;
mod slots;
mod steps;
#[cfg(test)]
mod tests;

use super::books::{Record, RecordId};
use super::limits::Limit;
use super::node::{Node, Process};
use super::plan::{Fault, Kind};
use super::receiver::SeriesId;
use super::targets::tenant_of;
use super::{Drill, Ms, SECOND, seconds};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// For how long before and after a fault its effects are put down to it.
pub(super) const AROUND_MS: Ms = 10 * SECOND;
/// How long after an outage of the receiver the nodes may still have a backlog.
const CATCH_UP_MS: Ms = 30 * SECOND;
/// How long the cluster may take to work around a sick node.
const SICK_MS: Ms = 60 * SECOND;
/// A node that cannot reach its targets has to take them back to find out more. It may do so after
/// this time.
const RETRY_MS: Ms = 120 * SECOND;
/// What was scraped this shortly before the end of a run need not have arrived.
const DRAIN_MS: Ms = 10 * SECOND;
/// In a run that is only [`Verdict::Inexact`], no target is late for longer than this,
const LATE_MS_MAX: Ms = 60 * SECOND;
/// and none has more miscounted slots than this.
const MISCOUNTED_SLOTS_MAX: usize = 5;

/// A way in which a run can fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rule {
    /// A record is neither at the receiver, nor refused, nor on a lost disk.
    Unsent,
    /// A WAL stays behind, although a peer that its node knows of could have taken it.
    NotAdopted,
    /// A record ended with its process, and is older than the moment before a kill.
    Unwritten,
    /// The receiver refused a sample, and has none for its slot.
    Refused,
    /// A sample came for another tenant, or a series to two URLs.
    Misrouted,
    /// The counters show fewer samples as lost or doubtful than were refused, or more as sent than
    /// were taken.
    LossHidden,
    /// The counters show more samples as lost than were refused.
    LossInvented,
    /// Fewer slots are counted as missed than were.
    Uncounted,
    /// More slots are counted as missed than were.
    Overcounted,
    /// A target has no recent sample at the receiver.
    Stale,
    /// A series ended without a staleness marker.
    NoMarker,
    /// A target that goes on has staleness markers.
    FalseMarker,
    /// A healthy node gives up targets.
    NeedlessStep,
    /// A node gives up its targets twice for one fault.
    Flapping,
    /// More than half of the nodes have given up a job.
    TooManySteps,
    /// A dead node keeps its targets, or a healthy one has none.
    Unshared,
    /// The nodes' results of an interval do not add up to a plain computation.
    WrongResult,
    /// A running total has counted an increase that never was.
    TotalJumps,
    /// Downsampling has left a series no sample in an interval in which it had a new one.
    Thinned,
    /// It has left more than one without a cause.
    NotThinned,
    /// A pushed sample got a 204, and is neither at the receiver nor on a lost disk.
    PushLost,
    /// A sender is still behind long after the last fault.
    PushesRefused,
    /// A node of a large cluster has made more requests than its budget allows.
    TooManyRequests,
    /// One still has a fence long after the last fault.
    FenceLeft,
    /// An assertion of the product or of the model has failed.
    Panicked,
}

/// How well a run has kept the rules.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// No rule was broken.
    Passed,
    /// Samples were a little late, or a few slots were miscounted. A small share of runs may be so.
    Inexact,
    /// Any other rule was broken, or one of those by more.
    Failed,
}

/// The result of one run.
#[derive(Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The seed, which decides all.
    pub seed: u64,
    /// The number of scrapes, and of records with only staleness markers.
    pub records: usize,
    /// The known limits of the product that the run has met, and the samples that each has cost.
    pub limits: BTreeMap<Limit, usize>,
    /// How many requests the nodes of a large cluster have made in each part of the run.
    pub costs: Vec<String>,
    breaches: Breaches,
    faults: Vec<String>,
    story: String,
}

/// For each broken rule, the instances or nodes concerned and the times.
type Breaches = BTreeMap<Rule, Vec<(usize, Ms)>>;

/// What the checks have seen so far.
#[derive(Debug, Default)]
pub(super) struct Watch {
    breaches: Breaches,
    limits: BTreeMap<Limit, usize>,
    steps: Vec<steps::Step>,
    /// What each store has got, and what the nodes have counted.
    counts: Vec<String>,
    costs: Vec<String>,
    /// When records were last held back for each of these limits.
    held_for: BTreeMap<Limit, Ms>,
    /// When a node that could not reach its targets last had too few of them to step back.
    few_down_ms: Ms,
}

impl Watch {
    /// Records that a rule is broken for an instance or a node, unless a known limit explains it.
    fn add(&mut self, rule: Rule, spot: (usize, Ms), limit: Option<Limit>) {
        let is_loss = matches!(rule, Rule::Unsent | Rule::Unwritten | Rule::Refused);
        match limit {
            Some(limit) => *self.limits.entry(limit).or_default() += usize::from(is_loss),
            None => self.breaches.entry(rule).or_default().push(spot),
        }
    }
}

impl Drill {
    /// The checks that run once a second.
    pub(super) fn observe(&mut self) {
        let is_skipped = self.step_ms > super::STEP_MS && self.now_ms % self.world.interval_ms != 0;
        if self.database.is_some() || is_skipped {
            return;
        } else if self.setup.is_long {
            self.check_shares();
        }
        self.note_causes();
        self.check_freshness();
        self.check_share_given_up();
        self.check_requests();
    }

    /// The processes that could adopt a WAL of node `from` now. That node cannot ask one of whose
    /// return it has not heard yet.
    pub(super) fn adopters(&self, from: usize) -> Vec<Process> {
        let known = self.running_in_order(from);
        let is_able = |(id, node): &(usize, &Node)| {
            let is_staying = node.proposed.as_ref().is_some_and(|state| state.is_active);
            is_staying
                && known.contains(&(node.name.clone(), true))
                && node.is_serving()
                && node.is_ready(self.now_ms)
                && self.can_store(*id)
                && self.fault(Kind::Partition, *id).is_none()
        };
        let able = self.nodes.iter().enumerate().filter(is_able);
        able.map(|(_, node)| node.process()).collect()
    }

    /// Checks a node's word that no peer has taken a WAL.
    pub(super) fn check_not_adopted(&mut self, id: usize) {
        if self
            .adopters(id)
            .iter()
            .any(|adopter| self.nodes[id].adopters.contains(adopter))
        {
            self.watch.add(Rule::NotAdopted, (id, self.now_ms), None);
        }
    }

    pub(super) fn judge(&mut self, seed: u64) -> Outcome {
        for id in 0..self.nodes.len() {
            let fences = format!("{:?}", self.nodes[id].custody);
            self.note(id, format_args!("ends with the fences {fences}"));
            for wal in self.nodes[id].wals.values() {
                wal.add_to(&mut self.books, self.now_ms);
            }
        }
        let mut watch = std::mem::take(&mut self.watch);
        if let Some(database) = &self.database {
            self.check_results(database, &mut watch);
        } else {
            self.check_samples(&mut watch);
            self.check_slots(&mut watch);
            self.check_markers(&mut watch);
            self.check_steps(&mut watch);
        }
        let mut story = self.story.take();
        if let Some(story) = &mut story {
            let spots = watch.breaches.values().flatten();
            let shown = BTreeSet::from_iter(spots.map(|spot| spot.0));
            for (id, record) in self.books.records.iter().enumerate() {
                if self.database.is_some() || shown.contains(&record.target.instance) {
                    *story += &self.tell_of(id, record);
                }
            }
            story.extend(self.database.as_ref().map(ToString::to_string));
            *story += &format!(
                "{:?}\n{:?}\n{}\n",
                self.setup,
                self.long,
                watch.counts.join("\n")
            );
        }
        Outcome {
            seed,
            records: self.books.records.len(),
            limits: watch.limits,
            costs: watch.costs,
            breaches: watch.breaches,
            faults: self.faults.iter().map(ToString::to_string).collect(),
            story: story.unwrap_or_default(),
        }
    }

    /// The outcome of a run that has ended early.
    pub(super) fn panicked(self, seed: u64) -> Outcome {
        Outcome {
            seed,
            records: self.books.records.len(),
            limits: BTreeMap::new(),
            costs: Vec::new(),
            breaches: [(Rule::Panicked, vec![(0, self.now_ms)])].into(),
            faults: self.faults.iter().map(ToString::to_string).collect(),
            story: self.story.unwrap_or_default(),
        }
    }

    /// A line on a record, and on when each store took its first sample.
    fn tell_of(&self, id: RecordId, record: &Record) -> String {
        let fates = self.stores.iter().flat_map(|store| {
            let sample = record.all_samples(id).next()?;
            Some(match store.search(sample.0, sample.1) {
                Ok(at) => format!(
                    "stored at {}",
                    seconds(store.samples(sample.0)[at].stored_ms)
                ),
                Err(_) if store.refused.contains(&sample) => "refused".to_owned(),
                Err(_) => format!("missing {:?}", record.end),
            })
        });
        let fates = fates.chain((!record.continues).then(|| "without a handover".to_owned()));
        let at = seconds(record.timestamp_ms);
        let target = record.target;
        format!(
            "{at:7.2} node-{} t{} {:x}: samples {:03b} markers {:03b} {}\n",
            record.node,
            target.instance,
            target.key,
            record.samples,
            record.markers,
            Vec::from_iter(fates).join(", ")
        )
    }

    /// Whether all stores have something of a record's time.
    fn is_delivered(&self, record: &Record) -> bool {
        let up = SeriesId {
            instance: record.target.instance,
            is_relabelled: record.target.is_relabelled,
            name: 0,
        };
        self.stores
            .iter()
            .all(|store| store.value(up, record.timestamp_ms).is_some())
    }

    /// The outage in which no node can send an instance's samples to a store.
    fn outage_of(&self, store: usize, instance: usize) -> Option<&Fault> {
        let url = self.stores[store].urls.get(&instance).copied();
        let to = (store, url.unwrap_or(0));
        let tenant = Some(tenant_of(instance));
        let mut outages = self
            .faults
            .iter()
            .filter(|fault| fault.kind == Kind::ReceiverAll);
        outages.find(|fault| fault.affects(&self.setup, to, tenant))
    }

    /// Whether a fault of one of these kinds may have harmed what was scraped at `at_ms`. A later
    /// fault counts if an outage of the receiver may have kept it unsent until then.
    fn is_around(&self, kinds: &[Kind], at_ms: Ms) -> bool {
        let mut unsent_until_ms = at_ms + AROUND_MS;
        for fault in &self.faults {
            let is_outage = matches!(fault.kind, Kind::ReceiverAll | Kind::ReceiverOne);
            if is_outage && fault.from_ms <= unsent_until_ms && at_ms <= fault.to_ms + CATCH_UP_MS {
                unsent_until_ms = unsent_until_ms.max(fault.to_ms + CATCH_UP_MS);
            }
        }
        let kind = |fault: &Fault| {
            if fault.kills_all() {
                Kind::Kill
            } else {
                fault.kind
            }
        };
        let mut faults = self
            .faults
            .iter()
            .filter(|fault| kinds.contains(&kind(fault)));
        faults.any(|fault| fault.from_ms <= unsent_until_ms && at_ms <= fault.to_ms + AROUND_MS)
    }
}

impl Outcome {
    /// How well the run has kept the rules.
    pub fn verdict(&self) -> Verdict {
        let is_small = |(rule, spots): (&Rule, &Vec<(usize, Ms)>)| {
            let mut spots = spots.clone();
            spots.sort_unstable();
            let mut targets = spots.chunk_by(|a, b| a.0 == b.0);
            targets.all(|spots| match rule {
                Rule::Stale => spots[spots.len() - 1].1 - spots[0].1 < LATE_MS_MAX,
                Rule::Uncounted | Rule::Overcounted => spots.len() <= MISCOUNTED_SLOTS_MAX,
                _ => false,
            })
        };
        if self.breaches.is_empty() {
            Verdict::Passed
        } else if self.breaches.iter().all(is_small) {
            Verdict::Inexact
        } else {
            Verdict::Failed
        }
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            to,
            "{}seed {}: {}",
            self.story,
            self.seed,
            self.faults.join(", ")
        )?;
        for (rule, spots) in &self.breaches {
            let times = || spots.iter().map(|spot| spot.1);
            let [from, until] = [times().min(), times().max()].map(|at| at.map_or(0.0, seconds));
            let concerned = BTreeSet::from_iter(spots.iter().map(|spot| spot.0));
            writeln!(
                to,
                "  {rule:?}: {} times at {from}..{until} s, {concerned:?}",
                spots.len()
            )?;
        }
        Ok(())
    }
}
