//! Checks a run: the books, the losses, freshness, staleness markers, and which nodes stepped back.

mod excuses;
mod freshness;
mod markers;
mod samples;
mod slots;
mod steps;
#[cfg(test)]
mod tests;

use super::limits::Limit;
use super::plan::Kind;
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

/// A way in which a run can fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rule {
    /// A record is neither at the receiver, nor counted, nor on a lost disk.
    Unsent,
    /// A record ended with its process, and is older than the second before a kill.
    Unwritten,
    /// The receiver refused a scrape, and no kill, pause or full disk was near.
    Refused,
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
}

/// The result of one run.
#[derive(Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The seed, which decides all.
    pub seed: u64,
    /// The number of scrapes, and of records with only staleness markers.
    pub records: usize,
    /// The known limits of the product that the run has met.
    pub limits: BTreeSet<Limit>,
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
    limits: BTreeSet<Limit>,
    steps: Vec<steps::Step>,
    /// When records were last held back for each of these limits.
    held_for: BTreeMap<Limit, Ms>,
    /// When a node that could not reach its targets last had too few of them to step back.
    few_down_ms: Ms,
}

impl Watch {
    /// Records that a rule is broken for an instance or a node, unless a known limit explains it.
    fn add(&mut self, rule: Rule, spot: (usize, Ms), limit: Option<Limit>) {
        match limit {
            Some(limit) => _ = self.limits.insert(limit),
            None => self.breaches.entry(rule).or_default().push(spot),
        }
    }
}

impl Drill {
    /// The checks that run once a second.
    pub(super) fn observe(&mut self) {
        self.note_causes();
        self.check_freshness();
        self.check_share_given_up();
    }

    pub(super) fn judge(mut self, seed: u64) -> Outcome {
        let mut watch = std::mem::take(&mut self.watch);
        self.check_samples(&mut watch);
        self.check_slots(&mut watch);
        self.check_markers(&mut watch);
        self.check_steps(&mut watch);
        let mut story = self.story.take();
        if let Some(story) = &mut story {
            let spots = watch.breaches.values().flatten();
            let shown = BTreeSet::from_iter(spots.map(|spot| spot.0));
            let records = self.books.records.iter();
            for one in records.filter(|one| shown.contains(&one.target.instance)) {
                let (at, target) = (seconds(one.timestamp_ms), one.target);
                *story += &format!(
                    "{at:7.2} node-{} t{} {:x}: samples {:03b} markers {:03b} {:?}\n",
                    one.node, target.instance, target.key, one.samples, one.markers, one.fate
                );
            }
        }
        Outcome {
            seed,
            records: self.books.records.len(),
            limits: watch.limits,
            breaches: watch.breaches,
            faults: self.faults.iter().map(ToString::to_string).collect(),
            story: story.unwrap_or_default(),
        }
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
        let mut faults = self.faults.iter().filter(|one| kinds.contains(&one.kind));
        faults.any(|one| one.from_ms <= unsent_until_ms && at_ms <= one.to_ms + AROUND_MS)
    }
}

impl Outcome {
    /// Whether no rule was broken.
    pub fn has_passed(&self) -> bool {
        self.breaches.is_empty()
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
