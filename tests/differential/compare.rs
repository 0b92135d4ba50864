//! Diffs the samples that two engines sent for one test case.
//!
//! A sample becomes the line `SERIES @WHEN VALUE`. WHEN is the index of the scrape within its
//! target (absolute times differ between runs), or `T0+N` for a timestamp that the body gave.
//! VALUE is the float, or its bits for a NaN; scrape durations always vary, so they print as
//! `time`. A *collapsed* case has no fixed number of scrapes: consecutive equal values count as
//! one, and WHEN is the index in that deduplicated sequence. A sample with an explicit timestamp
//! counts once however many scrapes resend it.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use ringscrape_tests::recorder::Sample;

use crate::case::Case;
use crate::script;

/// Formats a case's samples as lines, sorted by series and then by arrival.
///
/// # Panics
/// If a timestamp placeholder such as `<T0+N>` in the case's bodies has a malformed offset.
pub(crate) fn lines(case: &Case, samples: &[Sample], start_ms: i64, port: u16) -> Vec<String> {
    let explicit: BTreeSet<i64> = script::explicit_times(case).into_iter().collect();
    let clock = Clock::new(samples, start_ms, &explicit);
    let mut by_series: BTreeMap<String, Vec<&Sample>> = BTreeMap::new();
    for sample in samples {
        let series = series_text(&sample.labels).replace(&format!(":{port}"), ":PORT");
        by_series.entry(series).or_default().push(sample);
    }
    let mut lines = Vec::new();
    for (series, samples) in by_series {
        let mut values: Vec<(String, String)> = Vec::new();
        for sample in samples {
            let value = value_text(sample);
            if case.collapsed {
                if values.last().is_none_or(|(_, last)| *last != value) {
                    values.push((format!("{}", values.len() + 1), value));
                }
            } else if let Some(when) = clock.when(case, sample) {
                let entry = (when, value);
                if !(entry.0.starts_with("T0") && values.contains(&entry)) {
                    values.push(entry);
                }
            }
        }
        lines.extend(
            values
                .into_iter()
                .map(|(when, value)| format!("{series} @{when} {value}")),
        );
    }
    lines
}

/// Returns the series whose samples arrived out of time order. Samples with explicit timestamps are
/// skipped, since the response body dictates their order.
pub(crate) fn disorder(case: &Case, samples: &[Sample], start_ms: i64) -> Vec<String> {
    let explicit = script::explicit_times(case);
    let mut last: HashMap<String, i64> = HashMap::new();
    let mut found = Vec::new();
    for sample in samples {
        if explicit.contains(&(sample.timestamp_ms - start_ms)) {
            continue;
        }
        let series = series_text(&sample.labels);
        let before = last.insert(series.clone(), sample.timestamp_ms);
        if before.is_some_and(|before| before > sample.timestamp_ms) {
            found.push(series);
        }
    }
    found
}

/// Whether a scrape time coincides with an explicit timestamp in a body. The two then cannot be
/// told apart, so the run is inconclusive.
pub(crate) fn is_ambiguous(case: &Case, samples: &[Sample], start_ms: i64) -> bool {
    let explicit = script::explicit_times(case);
    let mut ups = samples.iter().filter(|sample| sample.name() == "up");
    ups.any(|up| explicit.contains(&(up.timestamp_ms - start_ms)))
}

/// Returns lines only in `reference` as `- LINE`, and lines only in `subject` as `+ LINE`. This is
/// a multiset difference: each surplus occurrence is listed.
pub(crate) fn difference(reference: &[String], subject: &[String]) -> Vec<String> {
    let mut counts: BTreeMap<&str, i64> = BTreeMap::new();
    for line in reference {
        *counts.entry(line).or_insert(0) -= 1;
    }
    for line in subject {
        *counts.entry(line).or_insert(0) += 1;
    }
    let mut lines = Vec::new();
    for (line, count) in counts {
        let sign = if count < 0 { '-' } else { '+' };
        lines.extend((0..count.unsigned_abs()).map(|_| format!("{sign} {line}")));
    }
    lines
}

/// The scrape times of each target, from `up`.
struct Clock<'a> {
    start_ms: i64,
    explicit: &'a BTreeSet<i64>,
    /// Sorted scrape times by instance. If no `up` arrived, all sample times are under the key "".
    times: BTreeMap<String, Vec<i64>>,
}

impl<'a> Clock<'a> {
    fn new(samples: &[Sample], start_ms: i64, explicit: &'a BTreeSet<i64>) -> Self {
        let mut times: BTreeMap<String, Vec<i64>> = BTreeMap::new();
        let has_up = samples.iter().any(|sample| sample.name() == "up");
        for sample in samples {
            let is_explicit = explicit.contains(&(sample.timestamp_ms - start_ms));
            if sample.name() == "up" || !has_up && !is_explicit {
                let instance = if has_up {
                    sample.label("instance")
                } else {
                    None
                };
                let instance = instance.unwrap_or_default().to_owned();
                times.entry(instance).or_default().push(sample.timestamp_ms);
            }
        }
        for list in times.values_mut() {
            list.sort_unstable();
            list.dedup();
        }
        Self {
            start_ms,
            explicit,
            times,
        }
    }

    /// Formats a sample's time as a scrape index or an offset from the run's start. Returns `None`
    /// for scrapes after the last compared one.
    fn when(&self, case: &Case, sample: &Sample) -> Option<String> {
        let time = sample.timestamp_ms;
        let index_in = |times: &Vec<i64>| times.binary_search(&time).ok().map(|at| at as u64 + 1);
        let own = self.times.get(sample.label("instance").unwrap_or_default());
        let index = own
            .and_then(index_in)
            .or_else(|| self.times.values().filter_map(index_in).min());
        match index {
            Some(index) if index > case.scrapes => None,
            Some(index) => Some(index.to_string()),
            None if self.explicit.contains(&(time - self.start_ms)) => {
                Some(format!("T0{:+}", time - self.start_ms))
            }
            None => {
                // Ignore scrapes after the last `up` sample received.
                let last = self.times.values().filter_map(|times| times.last()).max();
                if last.is_some_and(|last| time > *last) {
                    return None;
                }
                Some(format!("T0{:+}?", time - self.start_ms))
            }
        }
    }
}

fn series_text(labels: &[(String, String)]) -> String {
    let pairs: Vec<String> = labels
        .iter()
        .map(|(n, value)| format!("{n}={value:?}"))
        .collect();
    format!("{{{}}}", pairs.join(","))
}

fn value_text(sample: &Sample) -> String {
    if sample.is_stale() {
        "STALE".to_owned()
    } else if sample.name() == "scrape_duration_seconds" {
        "time".to_owned()
    } else if sample.value().is_nan() {
        format!("NaN:{:016x}", sample.value_bits)
    } else {
        format!("{:?}", sample.value())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use ringscrape_tests::recorder::STALE_BITS;

    use super::*;
    use crate::case;

    fn sample(name: &str, time: i64, value_bits: u64) -> Sample {
        let labels =
            [("__name__", name), ("instance", "a:77")].map(|(n, v)| (n.to_owned(), v.to_owned()));
        Sample {
            labels: Arc::new(labels.to_vec()),
            value_bits,
            timestamp_ms: time,
        }
    }

    fn two_scrapes(base: i64, second: u64) -> Vec<Sample> {
        let one = 1f64.to_bits();
        [
            ("up", 0, one),
            ("x", 0, one),
            ("up", 1000, one),
            ("x", 1000, second),
            ("up", 2000, one),
        ]
        .map(|(name, time, bits)| sample(name, base + time, bits))
        .to_vec()
    }

    fn case() -> Case {
        case::parse("c", "# t\nscrapes=2\n--- body 1\nx 1\n").unwrap()
    }

    #[test]
    fn runs_at_other_times_are_equal() {
        let one = lines(&case(), &two_scrapes(1000, STALE_BITS), 0, 77);
        let two = lines(&case(), &two_scrapes(9017, STALE_BITS), 500, 77);
        assert_eq!(one, two);
        assert!(one.contains(&"{__name__=\"x\",instance=\"a:PORT\"} @2 STALE".to_owned()));
        assert_eq!(one.len(), 4, "the third scrape is not compared");
    }

    #[test]
    fn each_kind_of_change_shows() {
        let base = two_scrapes(1000, 2f64.to_bits());
        let reference = lines(&case(), &base, 0, 77);
        let changed = |change: &dyn Fn(&mut Vec<Sample>)| {
            let mut samples = base.clone();
            change(&mut samples);
            difference(&reference, &lines(&case(), &samples, 0, 77))
        };
        assert_eq!(changed(&|_| ()), Vec::<String>::new());
        assert_eq!(changed(&|s| s[3].value_bits = (-2f64).to_bits()).len(), 2);
        assert_eq!(changed(&|s| s[3].value_bits = STALE_BITS).len(), 2);
        assert_eq!(changed(&|s| drop(s.remove(3))).len(), 1);
        assert_eq!(changed(&|s| s.push(s[3].clone())).len(), 1);
        assert_eq!(changed(&|s| s[3].timestamp_ms += 1).len(), 2);
        let renamed = |s: &mut Vec<Sample>| s[3] = sample("y", 2000, s[3].value_bits);
        assert_eq!(changed(&renamed).len(), 2);
    }

    #[test]
    fn scrapes_at_times_that_bodies_give_are_ambiguous() {
        let case = case::parse("c", "# t\nscrapes=1\n--- body 1\nx 1 <T0+1000>\n").unwrap();
        let samples = two_scrapes(5_000, 2f64.to_bits());
        assert!(!is_ambiguous(&case, &samples, 5_001));
        assert!(is_ambiguous(&case, &samples, 5_000));
        let lines = lines(&case, &samples, 5_000, 77);
        assert!(!lines.iter().any(|line| line.contains("T0")), "{lines:?}");
    }

    #[test]
    fn going_back_in_time_shows() {
        let mut samples = two_scrapes(1000, 2f64.to_bits());
        assert!(disorder(&case(), &samples, 0).is_empty());
        samples.swap(1, 3);
        assert_eq!(disorder(&case(), &samples, 0).len(), 1);
    }
}
