//! Finds the slots in which no node scraped a target, and checks them against rule 1.

use std::collections::BTreeMap;

use super::{Case, Rule, Verdict};
use crate::faults::evidence::{INTERVAL, Ms, Scrape};

/// How far scrapes that are on time may be spread.
const JITTER: Ms = 100;

/// A target's slots shift when its URL or its labels change.
fn version(scrape: &Scrape) -> (u32, u32) {
    (scrape.url, scrape.rollout)
}

/// The time within the interval at which most scrapes of each version of a target come.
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
    // The slots that were missed for certain, and the number of those that may have been.
    let (mut missed, mut doubtful) = (Vec::new(), 0);
    for (target, scrapes) in case.scrapes.iter().enumerate() {
        let phases = phases(scrapes);
        for pair in scrapes.windows(2).filter(|pair| pair[1].at >= 0) {
            let (before, after) = (&pair[0], &pair[1]);
            let count = if version(before) == version(after) {
                let phase = phases[&version(before)];
                let slot = |at: Ms| (at - phase + JITTER).div_euclid(INTERVAL);
                slot(after.at) - slot(before.at) - 1
            } else {
                doubtful += i64::from(after.at - before.at > INTERVAL);
                (after.at - before.at - JITTER) / INTERVAL - 1
            };
            missed.extend((1..=count).map(|slot| (target, before.at + slot * INTERVAL)));
        }
        // Discovery takes its time, so the slots at the edges of a target's life are doubtful.
        let life = evidence.targets[target];
        let end = life.removed.unwrap_or(evidence.end);
        let first = scrapes.first().map_or(end, |scrape| scrape.at);
        let last = scrapes.last().map_or(end, |scrape| scrape.at);
        doubtful += (first - life.added.max(0)).max(0) / INTERVAL + (end - last).max(0) / INTERVAL;
    }
    let (least, counted) = (missed.len() as u64, evidence.counted.slots);
    if !(least..=least + doubtful as u64).contains(&counted) {
        let text = format!(
            "{least} slots were missed (and perhaps {doubtful} more) but {counted} are counted"
        );
        verdict.add(Rule::Books, text, &missed, evidence.end);
    }
    verdict
        .figures
        .insert(1, format!("{least} slots missed, {counted} counted"));
}
