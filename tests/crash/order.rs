//! Finds duplicate, out-of-order and mislabelled samples among those received.

use std::collections::HashMap;
use std::sync::Arc;

use ringscrape_tests::recorder::{Labels, Sample};

use crate::scrape_of;

/// One series' samples: timestamp to (value bits, arrival index).
type Values = HashMap<i64, (u64, usize)>;

/// The anomalies in a sequence of received samples.
#[derive(Debug, Default)]
pub(crate) struct Order {
    /// Exact duplicates, as the arrival indices of the original and the repeat.
    pub(crate) again: Vec<(usize, usize)>,
    pub(crate) faults: Vec<String>,
    /// Values of one target under the labels of another.
    pub(crate) mislabelled: Vec<String>,
}

impl Order {
    pub(crate) fn of(samples: &[Sample]) -> Self {
        let mut order = Self::default();
        // Per series: the newest timestamp and all samples seen so far.
        let mut seen: HashMap<*const Labels, (i64, Values)> = HashMap::new();
        for (place, sample) in samples.iter().enumerate() {
            if sample.name() == "load" && !sample.is_stale() {
                let target = scrape_of(sample).0.to_string();
                let is_other = |name| sample.label(name).is_some_and(|label| label != target);
                if is_other("t") || is_other("of") {
                    order
                        .mislabelled
                        .push(format!("{sample:?} is of target {target}"));
                }
            }
            let (newest, values) = seen
                .entry(Arc::as_ptr(&sample.labels))
                .or_insert((i64::MIN, HashMap::new()));
            match values.get(&sample.timestamp_ms) {
                Some((bits, first)) if *bits == sample.value_bits => {
                    order.again.push((*first, place));
                }
                Some((bits, _)) => order.faults.push(format!("{sample:?} was {bits:x} before")),
                None if sample.timestamp_ms < *newest => {
                    order
                        .faults
                        .push(format!("{sample:?} after one at {newest}"));
                }
                None if sample.name() == "load" && sample.is_stale() => {
                    order
                        .faults
                        .push(format!("{sample:?}: marked, though it never vanished"));
                }
                None => {
                    *newest = sample.timestamp_ms;
                    values.insert(sample.timestamp_ms, (sample.value_bits, place));
                }
            }
        }
        order
    }
}

#[test]
fn losses_and_disorder_are_seen() {
    let sample = |time: i64, value: f64| Sample {
        labels: Arc::clone(&LABELS),
        value_bits: value.to_bits(),
        timestamp_ms: time,
    };
    static LABELS: std::sync::LazyLock<Arc<Labels>> =
        std::sync::LazyLock::new(|| Arc::new(vec![("__name__".into(), "load".into())]));
    let faults = |samples: &[Sample]| {
        let order = Order::of(samples);
        (order.again, order.faults.len())
    };
    let a = sample(1, 1.0);
    let b = sample(2, 2.0);
    let c = sample(3, 3.0);
    assert_eq!(
        faults(&[a.clone(), b.clone(), a.clone(), b.clone(), c.clone()]),
        (vec![(0, 2), (1, 3)], 0)
    );
    assert_eq!(faults(&[a.clone(), c.clone(), b]), (vec![], 1));
    assert_eq!(faults(&[a, sample(1, 9.0), c]), (vec![], 1));
}
