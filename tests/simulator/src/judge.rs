//! Checks each past slot (one scheduled scrape of a target): it was scraped exactly once, or an
//! injected fault excuses the deviation, or a guarantee is broken.

use crate::ledger::Slot;
use crate::network::NodeId;
use crate::scraper::view_at;
use crate::time::{EPOCH_MS, MILLI, Micros};
use crate::views::{ViewId, Views};
use std::collections::BTreeMap;

/// A period in which an injected fault makes missed or doubled scrapes acceptable.
#[derive(Debug)]
pub(crate) struct Excuse {
    /// A short name of the fault, for the report.
    pub(crate) cause: &'static str,
    /// The earliest scheduled time of a scrape that may be doubled, in ms since the Unix epoch.
    pub(crate) doubled_from_ms: i64,
    /// The earliest scheduled time of a scrape that may be missed.
    pub(crate) missed_from_ms: i64,
    /// The latest scheduled time of a scrape that may be missed or doubled; `None` until the end of
    /// the period is known.
    pub(crate) until_ms: Option<i64>,
    pub(crate) of: Scope,
}

/// Which scheduled scrapes may be missed or doubled because of an injected fault.
#[derive(Debug)]
pub(crate) enum Scope {
    AllSlots,
    /// The scrapes that one node owned, or should have made up for after another node's crash.
    Of(Victim),
    /// The scrapes for which nodes saw different owners, or none, because their membership tables
    /// differed.
    Disputed,
}

/// A node that was hit by a fault, and the target assignments that it knew at the time.
#[derive(Debug)]
pub(crate) struct Victim {
    pub(crate) node: NodeId,
    /// The node's target assignments (views), each with the scrape time from which it applies.
    pub(crate) views: Vec<(i64, ViewId)>,
}

/// What went wrong with a scheduled scrape.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    /// No node performed the scrape.
    Missed,
    /// Two or more processes performed the scrape.
    Doubled,
    /// One process performed the scrape twice.
    Repeated,
}

/// Counts of the checked scrapes, and of those that went wrong.
#[derive(Debug, Default, Clone)]
pub(crate) struct Tally {
    pub(crate) slots: u64,
    /// Scrapes that another node performed late, after a crash.
    pub(crate) late: u64,
    /// Missed or doubled scrapes that an injected fault explains, by kind and cause.
    pub(crate) faults: BTreeMap<(Fault, &'static str), u64>,
    /// Scrapes that went wrong although no injected fault explains it.
    pub(crate) breaches: u64,
}

/// Checks each scheduled scrape, allowing for recently injected faults, and counts the results.
#[derive(Debug, Default)]
pub(crate) struct Judge {
    excuses: Vec<Excuse>,
    /// The results so far.
    pub(crate) tally: Tally,
    /// Scrapes scheduled before this time are not checked, because the cluster had not formed yet.
    pub(crate) since_ms: Option<i64>,
}

/// How long a period of tolerated missed or doubled scrapes (`Excuse`) is kept after it ends; by
/// then all scrapes in it have been checked.
const KEEP_MS: i64 = 300_000;

impl Judge {
    /// Adds a period in which missed or doubled scrapes are acceptable.
    pub(crate) fn add(&mut self, excuse: Excuse, now: Micros) {
        let now_ms = unix_ms(now);
        self.excuses
            .retain(|t| t.until_ms.is_none_or(|until| until + KEEP_MS > now_ms));
        self.excuses.push(excuse);
    }

    /// Ends at `until_ms` every still open period in which missed or doubled scrapes are tolerated.
    pub(crate) fn end_all(&mut self, until_ms: i64) {
        for excuse in &mut self.excuses {
            excuse.until_ms.get_or_insert(until_ms);
        }
    }

    /// Checks one scheduled scrape. Returns what went wrong, unless an injected fault explains it.
    pub(crate) fn judge(&mut self, slot: &Slot, views: &Views) -> Option<Fault> {
        if self.since_ms.is_none_or(|since_ms| slot.unix_ms < since_ms) {
            return None;
        }
        self.tally.slots += 1;
        self.tally.late += u64::from(slot.scrapes.iter().any(|scrape| scrape.is_late));
        let fault = fault(slot)?;
        let mut of_slot = self.excuses.iter().filter(|excuse| {
            let from_ms = match fault {
                Fault::Missed => excuse.missed_from_ms,
                Fault::Doubled => excuse.doubled_from_ms,
                Fault::Repeated => return false,
            };
            let is_then = from_ms <= slot.unix_ms
                && excuse.until_ms.is_none_or(|until| slot.unix_ms <= until);
            is_then
                && match &excuse.of {
                    Scope::AllSlots => true,
                    Scope::Of(victim) => victim.owns(slot, views),
                    Scope::Disputed => slot.named.len() != 1,
                }
        });
        let Some(excuse) = of_slot.next() else {
            self.tally.breaches += 1;
            return Some(fault);
        };
        *self.tally.faults.entry((fault, excuse.cause)).or_default() += 1;
        None
    }
}

impl Victim {
    fn owns(&self, slot: &Slot, views: &Views) -> bool {
        let view = view_at(&self.views, slot.unix_ms);
        let is_owner = views.owner(view, slot.target) == Some(self.node);
        is_owner || slot.named.contains(&self.node)
    }
}

/// Converts a true time to ms since the Unix epoch.
pub(crate) fn unix_ms(at: Micros) -> i64 {
    EPOCH_MS + (at / MILLI) as i64
}

fn fault(slot: &Slot) -> Option<Fault> {
    let scrapes = &slot.scrapes;
    match scrapes.as_slice() {
        [] => Some(Fault::Missed),
        [_] => None,
        [first, others @ ..] => {
            let is_repeated = others
                .iter()
                .any(|scrape| (scrape.node, scrape.life) == (first.node, first.life));
            Some(if is_repeated {
                Fault::Repeated
            } else {
                Fault::Doubled
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ledger::Scrape;

    fn slot(unix_ms: i64, nodes: &[NodeId]) -> Slot {
        let scrape = |node: &NodeId| Scrape {
            node: *node,
            life: 1,
            view: 0,
            at: 0,
            is_late: false,
        };
        Slot {
            unix_ms,
            target: 0,
            number: 0,
            scrapes: nodes.iter().map(scrape).collect(),
            named: Vec::new(),
        }
    }

    #[test]
    fn faults_need_an_excuse() {
        let views = Views::new(&[]);
        let mut judge = Judge::default();
        assert_eq!(judge.judge(&slot(5, &[]), &views), None, "before all began");
        judge.since_ms = Some(10);
        assert_eq!(judge.judge(&slot(11, &[1]), &views), None);
        assert_eq!(judge.judge(&slot(11, &[]), &views), Some(Fault::Missed));
        assert_eq!(
            judge.judge(&slot(11, &[1, 2]), &views),
            Some(Fault::Doubled)
        );
        assert_eq!(
            judge.judge(&slot(11, &[1, 1]), &views),
            Some(Fault::Repeated)
        );
        let excuse = Excuse {
            cause: "test",
            doubled_from_ms: 20,
            missed_from_ms: 30,
            until_ms: None,
            of: Scope::AllSlots,
        };
        judge.add(excuse, 0);
        assert_eq!(judge.judge(&slot(25, &[]), &views), Some(Fault::Missed));
        assert_eq!(judge.judge(&slot(25, &[1, 2]), &views), None);
        assert_eq!(judge.judge(&slot(30, &[]), &views), None);
        assert_eq!(
            judge.judge(&slot(30, &[1, 1]), &views),
            Some(Fault::Repeated)
        );
        let disputed = Excuse {
            cause: "test",
            doubled_from_ms: i64::MAX,
            missed_from_ms: 30,
            until_ms: None,
            of: Scope::Disputed,
        };
        let mut strict = Judge {
            since_ms: Some(10),
            ..Judge::default()
        };
        strict.add(disputed, 0);
        let mut missed = slot(31, &[]);
        missed.name(1);
        assert_eq!(strict.judge(&missed, &views), Some(Fault::Missed));
        missed.name(2);
        assert_eq!(strict.judge(&missed, &views), None, "two were named");
        judge.end_all(40);
        assert_eq!(judge.judge(&slot(41, &[]), &views), Some(Fault::Missed));
        assert_eq!(judge.tally.slots, 9);
        assert_eq!(judge.tally.breaches, 6);
    }
}
