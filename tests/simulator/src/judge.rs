//! Judges each past slot: it was scraped exactly once, or a fault excuses it, or it breaks a
//! guarantee.

use crate::ledger::Slot;
use crate::network::NodeId;
use crate::scraper::view_at;
use crate::time::{EPOCH_MS, MILLI, Micros};
use crate::views::{ViewId, Views};
use std::collections::BTreeMap;

/// A period in which missed or doubled slots are excused.
#[derive(Debug)]
pub(crate) struct Excuse {
    /// A short name of the fault, for the report.
    pub(crate) cause: &'static str,
    /// The first slot time that may be scraped twice, in ms since the Unix epoch.
    pub(crate) doubled_from_ms: i64,
    /// The first slot time that may be missed.
    pub(crate) missed_from_ms: i64,
    /// The last slot time that is excused; `None` while the excuse is still open.
    pub(crate) until_ms: Option<i64>,
    pub(crate) of: Scope,
}

/// The slots that an excuse covers.
#[derive(Debug)]
pub(crate) enum Scope {
    AllSlots,
    /// The slots that one node owned, or should have caught up.
    Of(Victim),
    /// The slots for which nodes saw different owners, or none, because their tables differed.
    Disputed,
}

/// A node that was hit by a fault, and the timeline that it had then.
#[derive(Debug)]
pub(crate) struct Victim {
    pub(crate) node: NodeId,
    /// The node's views, each with the slot time from which it applies.
    pub(crate) views: Vec<(i64, ViewId)>,
}

/// What is wrong with a slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    /// Nobody scraped it.
    Missed,
    /// Two or more processes scraped it.
    Doubled,
    /// One process scraped it twice.
    Repeated,
}

/// Counts of judged slots and their faults.
#[derive(Debug, Default, Clone)]
pub(crate) struct Tally {
    pub(crate) slots: u64,
    /// Slots that were caught up after a crash.
    pub(crate) late: u64,
    /// Excused faults, by cause.
    pub(crate) faults: BTreeMap<(Fault, &'static str), u64>,
    /// Faults without an excuse.
    pub(crate) breaches: u64,
}

/// Checks slots against the recent excuses, and counts the results.
#[derive(Debug, Default)]
pub(crate) struct Judge {
    excuses: Vec<Excuse>,
    /// The results so far.
    pub(crate) tally: Tally,
    /// Slots before this time are not judged, because the cluster had not formed yet.
    pub(crate) since_ms: Option<i64>,
}

/// How long an excuse is kept after it ends; by then all slots that it covers have been judged.
const KEEP_MS: i64 = 300_000;

impl Judge {
    /// Adds an excuse.
    pub(crate) fn add(&mut self, excuse: Excuse, now: Micros) {
        let now_ms = unix_ms(now);
        self.excuses
            .retain(|t| t.until_ms.is_none_or(|until| until + KEEP_MS > now_ms));
        self.excuses.push(excuse);
    }

    /// Ends all open excuses.
    pub(crate) fn end_all(&mut self, until_ms: i64) {
        for excuse in &mut self.excuses {
            excuse.until_ms.get_or_insert(until_ms);
        }
    }

    /// Judges a slot. Returns its fault if nothing excuses it.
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
