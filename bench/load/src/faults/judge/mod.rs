//! Checks the records of a fault-injection run against four rules (loss accounting, no loss,
//! freshness, staleness markers), and formats the result.

mod freshness;
mod markers;
mod samples;
mod slots;

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use super::evidence::{Evidence, Ms, SECOND, Scrape};
use super::plan::Kind;

/// For how long before and after a node is killed, paused or out of disk space the effects of that
/// fault are tolerated.
const AROUND: Ms = 10 * SECOND;
/// How long after the end of a receiver outage the nodes may still have a backlog.
const CATCH_UP: Ms = 30 * SECOND;
/// The most targets that are listed in the report of one rule violation.
const LISTED_MAX: usize = 12;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rule {
    Books,
    Loss,
    Freshness,
    Markers,
    Processes,
}

impl Rule {
    fn name(self) -> &'static str {
        match self {
            Rule::Books => "1 books",
            Rule::Loss => "2 loss",
            Rule::Freshness => "3 freshness",
            Rule::Markers => "4 markers",
            Rule::Processes => "processes",
        }
    }
}

/// A target and a time at which something was wrong with it.
type Spot = (usize, Ms);

#[derive(Debug)]
struct Breach {
    rule: Rule,
    text: String,
    targets: BTreeSet<usize>,
    from: Ms,
    to: Ms,
}

/// The result of checking one run: the rule violations and summary statistics.
#[derive(Debug, Default)]
pub(super) struct Verdict {
    breaches: Vec<Breach>,
    /// Statistics for the report's summary line.
    summary_stats: Vec<String>,
}

/// Checks the records of a run against all rules: loss accounting, no loss, freshness and staleness
/// markers.
pub(super) fn judge(evidence: &Evidence) -> Verdict {
    let mut scrapes = vec![Vec::new(); evidence.targets.len()];
    for scrape in &evidence.scrapes {
        if let Some(list) = scrapes.get_mut(scrape.target) {
            list.push(*scrape);
        }
    }
    let case = Case {
        evidence,
        scrapes,
        stored: samples::group(evidence),
    };
    let mut verdict = Verdict::default();
    let unmarked = markers::check(&case, &mut verdict);
    samples::check(&case, unmarked, &mut verdict);
    slots::check(&case, &mut verdict);
    freshness::check(evidence, &mut verdict);
    for (at, text) in &evidence.incidents {
        verdict.breaches.push(Breach {
            rule: Rule::Processes,
            text: text.clone(),
            targets: BTreeSet::new(),
            from: *at,
            to: *at,
        });
    }
    verdict
        .breaches
        .sort_by_key(|breach| (breach.rule, breach.from));
    verdict
}

/// The records of a run, with the scrapes and the stored samples grouped by target.
struct Case<'a> {
    evidence: &'a Evidence,
    scrapes: Vec<Vec<Scrape>>,
    stored: Vec<Vec<samples::StoredScrape>>,
}

impl Case<'_> {
    /// Whether time `at` is close to a fault of one of the given `kinds`.
    ///
    /// With `backlog`, a later fault also counts if a receiver outage may have kept samples scraped
    /// at `at` unsent until that fault.
    fn is_around(&self, kinds: &[Kind], at: Ms, backlog: bool) -> bool {
        let faults = &self.evidence.faults;
        let mut unsent_until = at + AROUND;
        // Faults are sorted by start time, so one pass is enough to extend `unsent_until` across
        // several consecutive outages.
        for fault in faults {
            let is_outage = matches!(fault.kind, Kind::ReceiverAll | Kind::ReceiverOne);
            if backlog && is_outage && fault.from <= unsent_until && at <= fault.to + CATCH_UP {
                unsent_until = unsent_until.max(fault.to + CATCH_UP);
            }
        }
        let is_near = |from: Ms, to: Ms| from <= unsent_until && at <= to + AROUND;
        faults
            .iter()
            .filter(|fault| kinds.contains(&fault.kind))
            .any(|fault| match fault.kind {
                Kind::KillForGood => is_near(fault.from, fault.from),
                Kind::Kill => {
                    is_near(fault.from, fault.from) || (fault.to..=fault.to + AROUND).contains(&at)
                }
                _ => is_near(fault.from, fault.to),
            })
    }
}

impl Verdict {
    pub(super) fn passed(&self) -> bool {
        self.breaches.is_empty()
    }

    /// Records one rule violation at the targets and times in `spots`. If `spots` is empty, the
    /// violation applies to the whole run, which lasted until `end`.
    fn add(&mut self, rule: Rule, text: String, spots: &[Spot], end: Ms) {
        let times = || spots.iter().map(|spot| spot.1);
        let targets = spots.iter().map(|spot| spot.0).collect();
        let from = times().min().unwrap_or(0);
        let to = times().max().unwrap_or(end);
        self.breaches.push(Breach {
            rule,
            text,
            targets,
            from,
            to,
        });
    }

    /// Groups `spots` (target and time) that are close in time, and records one rule violation per
    /// group. Its message is the group's size followed by `what`.
    fn add_runs(&mut self, rule: Rule, what: &str, mut spots: Vec<Spot>) {
        spots.sort_by_key(|spot| spot.1);
        for run in spots.chunk_by(|a, b| b.1 - a.1 <= AROUND) {
            self.add(rule, format!("{} {what}", run.len()), run, 0);
        }
    }

    /// Formats one line for each rule violation, and a summary line.
    pub(super) fn report(&self, seed: u64, evidence: &Evidence) -> String {
        let mut out = String::new();
        let mut rules = BTreeMap::new();
        for breach in &self.breaches {
            rules.insert(breach.rule, breach.rule.name());
            let from = breach.from as f64 / 1e3;
            let to = breach.to as f64 / 1e3;
            out += &format!(
                "  rule {}: {}; at {from:.1}..{to:.1} s",
                breach.rule.name(),
                breach.text
            );
            if !breach.targets.is_empty() {
                let listed: String = breach
                    .targets
                    .iter()
                    .take(LISTED_MAX)
                    .map(|target| format!(" t{target}"))
                    .collect();
                let more = if breach.targets.len() > LISTED_MAX {
                    " ..."
                } else {
                    ""
                };
                out += &format!("; {} targets:{listed}{more}", breach.targets.len());
            }
            let near = evidence.faults.iter().filter(|fault| {
                fault.from <= breach.to + AROUND && breach.from <= fault.to + CATCH_UP
            });
            let near = Vec::from_iter(near.map(ToString::to_string)).join(", ");
            out += &format!(
                "; faults: {}\n",
                if near.is_empty() { "none" } else { &near }
            );
        }
        let outcome = match self.passed() {
            true => "passed".to_owned(),
            false => format!(
                "BREACHED {}",
                Vec::from_iter(rules.into_values()).join(", ")
            ),
        };
        out + &format!(
            "seed {seed}: {outcome} ({})\n",
            self.summary_stats.join("; ")
        )
    }
}
