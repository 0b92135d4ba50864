//! Finds the scraped samples that the receiver lacks, and checks that the nodes counted them as
//! lost (rule 1) and that a fault excuses them (rule 2).

use std::collections::BTreeMap;

use super::{Case, Rule, Spot, Verdict};
use crate::faults::evidence::{AUTOMATIC, Evidence, INTERVAL, Ms, SECOND, Scrape, exposed};
use crate::faults::plan::Kind;

/// The most samples that one scrape produces, including the staleness markers of a failed scrape.
const SAMPLES_MAX: u64 = AUTOMATIC.len() as u64 + 3;

/// The samples that the receiver has for one label set of a target at one time.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct StoredScrape {
    pub(super) rollout: u32,
    pub(super) timestamp: Ms,
    /// The scrape's sequence number, read from the value of an exposed series. `None` if the
    /// receiver has no such sample.
    pub(super) number: Option<u64>,
    /// Whether `up` is 0.
    pub(super) failed: bool,
    automatic: u64,
}

/// The stored scrapes of each target, in the order of time.
pub(super) fn group(evidence: &Evidence) -> Vec<Vec<StoredScrape>> {
    let mut targets = vec![BTreeMap::new(); evidence.targets.len()];
    for (series, samples) in &evidence.stored {
        let Some(scrapes) = targets.get_mut(series.target) else {
            continue;
        };
        for &(timestamp, value) in samples {
            let rollout = series.rollout;
            let empty = StoredScrape {
                rollout,
                timestamp,
                ..StoredScrape::default()
            };
            let scrape = scrapes.entry((timestamp, rollout)).or_insert(empty);
            if AUTOMATIC.contains(&series.name.as_str()) {
                scrape.automatic += 1;
                scrape.failed |= series.name == "up" && value == 0.0;
            } else {
                scrape.number = Some(value as u64);
            }
        }
    }
    targets
        .into_iter()
        .map(|scrapes| scrapes.into_values().collect())
        .collect()
}

/// Returns how many samples of a scrape are certainly missing, and the most that a node may count
/// as lost.
///
/// The second number can be higher for two reasons. If a target was scraped twice for one scheduled
/// time, samples that the scraper adds (such as `up`) could be from either scrape. And a lost
/// scrape may have carried staleness markers. `present` is how many of the exposed samples the
/// receiver has.
fn missing(scrape: &Scrape, stored: &[StoredScrape], present: u64) -> (u64, u64) {
    let automatic = AUTOMATIC.len() as u64;
    let near = || {
        stored.iter().filter(|other| {
            other.rollout == scrape.rollout && (other.timestamp - scrape.at).abs() < INTERVAL / 2
        })
    };
    let is_reported_down = near().any(|other| other.failed);
    let Some(number) = scrape.number else {
        return (0, if is_reported_down { 0 } else { SAMPLES_MAX });
    };
    let names = exposed(scrape.target, number);
    let missing = (names.len() as u64).saturating_sub(present);
    let own = stored.iter().find(|other| other.number == Some(number));
    if own.is_none() && is_reported_down {
        // The exporter answered, but too late for the node, which reported the failure with `up` =
        // 0.
        return (0, 0);
    }
    let found = own.or_else(|| near().max_by_key(|other| other.automatic));
    let certain = missing + automatic.saturating_sub(found.map_or(0, |found| found.automatic));
    if certain == 0 {
        return (0, 0);
    }
    let before = exposed(scrape.target, number - 1);
    let ended = before.iter().filter(|name| !names.contains(name)).count() as u64;
    (
        certain,
        missing + automatic.saturating_sub(own.map_or(0, |scrape| scrape.automatic)) + ended,
    )
}

/// The missing samples of a run.
#[derive(Default)]
struct Tally {
    all: u64,
    /// The most samples that the nodes may correctly count as lost.
    countable: u64,
    /// The samples that the nodes must count as lost. `spots` has the target and time of their
    /// scrapes.
    due: u64,
    spots: Vec<Spot>,
    /// The number of samples that the nodes must count as lost because the receiver refused them.
    refused: u64,
    /// Scrapes with missing samples that no nearby fault excuses, which violates rule 2.
    lost: Vec<Spot>,
}

fn tally(case: &Case<'_>) -> Tally {
    let evidence = case.evidence;
    let mut present: BTreeMap<(usize, u64), u64> = BTreeMap::new();
    for (series, samples) in &evidence.stored {
        if !AUTOMATIC.contains(&series.name.as_str()) {
            for (_, value) in samples {
                *present.entry((series.target, *value as u64)).or_default() += 1;
            }
        }
    }
    // Allow a tenth more than the nodes reported, because their gauge of unsent samples is an
    // estimate.
    let mut stranded = evidence.stranded.clone();
    stranded
        .values_mut()
        .for_each(|samples| *samples += *samples / 10);
    let mut tally = Tally::default();
    let scrapes = case.scrapes.iter().flatten();
    for scrape in scrapes.filter(|scrape| (-super::AROUND..=evidence.end).contains(&scrape.at)) {
        let key = (scrape.target, scrape.number.unwrap_or(0));
        let present = present.get(&key).copied().unwrap_or(0);
        let (mut certain, countable) = missing(scrape, &case.stored[scrape.target], present);
        tally.all += certain;
        tally.countable += countable;
        let spot = (scrape.target, scrape.at);
        let harms = [Kind::Kill, Kind::KillForGood, Kind::Pause, Kind::FullDisk];
        if certain > 0 && !case.is_around(&harms, scrape.at, true) {
            tally.lost.push(spot);
        }
        let is_unwritten = evidence.faults.iter().any(|fault| {
            matches!(fault.kind, Kind::Kill | Kind::KillForGood)
                && fault.node == scrape.node
                && (fault.from - SECOND..=fault.from + 100).contains(&scrape.at)
        });
        if is_unwritten {
            continue;
        }
        if let Some(reported) = stranded.get_mut(&scrape.node) {
            let waiting = certain.min(*reported);
            *reported -= waiting;
            certain -= waiting;
        }
        if certain > 0 {
            tally.due += certain;
            tally.spots.push(spot);
            tally.refused += if evidence.traffic.refused.contains(&key) {
                certain
            } else {
                0
            };
        }
    }
    tally
}

/// Checks that missing samples were counted (rule 1) and are excused by a fault (rule 2).
/// `unmarked` is the number of series that ended without a staleness marker; the nodes may have
/// counted those markers as lost.
pub(super) fn check(case: &Case<'_>, unmarked: u64, verdict: &mut Verdict) {
    let evidence = case.evidence;
    let Tally {
        all,
        countable,
        due,
        spots,
        refused,
        lost,
    } = tally(case);
    let traffic = &evidence.traffic;
    let most =
        countable + unmarked + traffic.refused_markers.difference(&traffic.markers).count() as u64;
    let counts = evidence.counted;
    let counted = counts.refused + counts.dropped;
    let causes = format!(
        "{} refused, {} dropped; {} called resent",
        counts.refused, counts.dropped, counts.resent
    );
    let complaint = if counted < due {
        Some(format!(
            "{due} samples are missing but the nodes counted {counted} as lost ({causes})"
        ))
    } else if counted > most {
        Some(format!(
            "at most {most} samples are missing but the nodes counted {counted} as lost ({causes})"
        ))
    } else if counts.refused < refused {
        Some(format!(
            "{refused} samples were refused but not counted as refused ({causes})"
        ))
    } else {
        None
    };
    if let Some(text) = complaint {
        verdict.add(Rule::Books, text, &spots, evidence.end);
    }
    verdict.add_runs(Rule::Loss, "scrapes lack samples at the receiver", lost);
    let scrapes = evidence.scrapes.len();
    verdict.summary_stats.insert(
        0,
        format!("{scrapes} scrapes; {all} samples missing, {counted} counted"),
    );
}
