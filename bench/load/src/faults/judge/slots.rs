//! Finds the scheduled scrapes that no node performed, and checks that the nodes counted them as
//! missed (rule 1).

use std::collections::BTreeMap;

use super::{Case, Rule, Verdict};
use crate::faults::evidence::{INTERVAL, Ms, Scrape};
use crate::faults::plan::Kind;

/// How far the timing of a scrape may vary while it still counts as on time.
const JITTER: Ms = 100;
/// The longest time between two contacts of healthy nodes: the default `--cluster.detection-time`.
const CONTACT_GAP: Ms = 2_000;

/// The version numbers of the target's URL and of its labels. The target's scrape times shift when
/// either changes.
fn version(scrape: &Scrape) -> (u32, u32) {
    (scrape.url, scrape.rollout)
}

/// For each version of a target's URL and labels, the time of one typical scrape: one whose offset
/// within the scrape interval is the most common.
fn phases(scrapes: &[Scrape]) -> BTreeMap<(u32, u32), Ms> {
    let mut times: BTreeMap<_, Vec<Ms>> = BTreeMap::new();
    for scrape in scrapes {
        times.entry(version(scrape)).or_default().push(scrape.at);
    }
    let phase = |times: &[Ms]| {
        let followers = |start: &Ms| {
            times
                .iter()
                .filter(|at| (*at - start).rem_euclid(INTERVAL) < JITTER)
                .count()
        };
        times.iter().copied().max_by_key(followers).unwrap_or(0)
    };
    times
        .iter()
        .map(|(version, times)| (*version, phase(times)))
        .collect()
}

pub(super) fn check(case: &Case<'_>, verdict: &mut Verdict) {
    let evidence = case.evidence;
    // The scrapes that were certainly missed, and the number of those that may have been.
    let mut missed = Vec::new();
    let mut doubtful = 0;
    for (target, scrapes) in case.scrapes.iter().enumerate() {
        let phases = phases(scrapes);
        let life = evidence.targets[target];
        for (index, pair) in scrapes
            .windows(2)
            .enumerate()
            .filter(|(_, pair)| pair[1].at >= 0)
        {
            let before = &pair[0];
            let after = &pair[1];
            let count = if version(before) == version(after) {
                let phase = phases[&version(before)];
                let slot = |at: Ms| (at - phase + JITTER).div_euclid(INTERVAL);
                // A very late scrape looks like an early one of the next slot, which then has two.
                let next = scrapes.get(index + 2);
                let is_late = next.is_some_and(|next| next.at - after.at < JITTER);
                slot(after.at) - slot(before.at) - 1 - i64::from(is_late)
            } else {
                doubtful += i64::from(after.at - before.at > INTERVAL);
                (after.at - before.at - JITTER) / INTERVAL - 1
            };
            // A node with late discovery may scrape a target again long after its removal.
            let due = (1..=count).map(|slot| (target, before.at + slot * INTERVAL));
            missed.extend(due.filter(|(_, at)| life.removed.is_none_or(|removed| *at < removed)));
        }
        // Service discovery is not instant, so scrapes just after a target was added or just before
        // it was removed only count as possibly missed.
        let end = life.removed.unwrap_or(evidence.end);
        let first = scrapes.first().map_or(end, |scrape| scrape.at);
        let last = scrapes.last().map_or(end, |scrape| scrape.at);
        doubtful += (first - life.added.max(0)).max(0) / INTERVAL + (end - last).max(0) / INTERVAL;
    }
    // The other nodes date a crash back to their last contact with the node, and count its slots
    // as missed from then on. They cannot know which of them it still scraped.
    let is_after_last_contact = |scrape: &&Scrape| {
        evidence.faults.iter().any(|fault| {
            matches!(fault.kind, Kind::Kill | Kind::KillForGood | Kind::Pause)
                && fault.node == scrape.node
                && (fault.from - CONTACT_GAP..=fault.from + JITTER).contains(&scrape.at)
        })
    };
    doubtful += evidence
        .scrapes
        .iter()
        .filter(is_after_last_contact)
        .count() as i64;
    let least = missed.len() as u64;
    let counted = evidence.counted.slots;
    if !(least..=least + doubtful as u64).contains(&counted) {
        let text = format!(
            "{least} scrapes were missed (perhaps {doubtful} more) but the nodes counted {counted}"
        );
        verdict.add(Rule::Books, text, &missed, evidence.end);
    }
    verdict
        .summary_stats
        .insert(1, format!("{least} slots missed, {counted} counted"));
}
