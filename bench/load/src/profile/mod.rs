//! Generates the metric families that a target exposes, for a given kind of exporter (profile) and
//! series count.
//!
//! Label values are as long as those of real exporters. They depend only on their series' position
//! in the list, so every run of the same size exposes the same text.

mod busy;
mod ksm;
mod node;

use clap::ValueEnum;

/// The kind of exporter that the targets simulate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Profile {
    /// Like node_exporter: short label sets; about half of the values change per scrape.
    Node,
    /// Like kube-state-metrics: long label sets; 0.5% of the values change per scrape.
    Ksm,
    /// An instrumented service: long label values; 95% of the values change per scrape and are
    /// full-precision floats.
    Busy,
    /// Like `node`, but some series are replaced by new ones on each scrape.
    Churn,
}

/// Metric type of a family, as its `# TYPE` line says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Counter,
    Gauge,
    Histogram,
    Summary,
    Untyped,
}

/// One series: its full name (with `_bucket` and the like) and its labels in exposed order.
pub(crate) struct Sample {
    pub(crate) name: String,
    pub(crate) labels: Vec<(&'static str, String)>,
}

impl Sample {
    fn new(name: impl Into<String>, labels: Vec<(&'static str, String)>) -> Sample {
        let name = name.into();
        Sample { name, labels }
    }
}

/// A metric family: its name, type, help text and samples in exposed order.
pub(crate) struct Family {
    pub(crate) name: &'static str,
    pub(crate) kind: Kind,
    pub(crate) help: &'static str,
    pub(crate) samples: Vec<Sample>,
}

/// The families of one target with exactly `series` samples (at least 1) in all.
pub(crate) fn families(profile: Profile, series: usize) -> Vec<Family> {
    match profile {
        Profile::Node | Profile::Churn => fit(series, node::families),
        Profile::Ksm => fit(series, ksm::families),
        Profile::Busy => fit(series, busy::families),
    }
}

/// Finds the smallest number of devices (disks, processors, pods) that yields enough series, and
/// trims the surplus from the largest families.
fn fit(series: usize, make: impl Fn(usize) -> Vec<Family>) -> Vec<Family> {
    let total = |families: &[Family]| families.iter().map(|f| f.samples.len()).sum::<usize>();
    // The number of series grows about linearly with the number of devices, so trying two sizes
    // gives a good first guess.
    let one = total(&make(1));
    let nine = total(&make(9));
    let slope = ((nine - one) / 8).max(1);
    let mut size = (series.saturating_sub(one) / slope).max(1);
    let mut families = make(size);
    while total(&families) < series {
        size += 1;
        families = make(size);
    }
    let mut surplus = total(&families) - series;
    while surplus > 0 {
        let largest = families
            .iter_mut()
            .max_by_key(|family| family.samples.len())
            .expect("BUG: the profile has no metric families");
        let cut = (largest.samples.len() / 2).clamp(1, surplus);
        largest.samples.truncate(largest.samples.len() - cut);
        surplus -= cut;
    }
    families.retain(|family| !family.samples.is_empty());
    families
}

/// Hashes a position to 64 bits, for names that look random but are the same in each run. Source:
/// the increment and finaliser of splitmix64.
pub(crate) fn scatter(position: u64) -> u64 {
    crate::scheme::identity(position.wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    #[test]
    fn exact_counts_and_no_series_twice() {
        for profile in [Profile::Node, Profile::Ksm, Profile::Churn, Profile::Busy] {
            for series in [1, 3, 50, 100, 498, 1000, 5000] {
                let families = families(profile, series);
                let mut seen = HashSet::new();
                for sample in families.iter().flat_map(|f| &f.samples) {
                    let mut labels = sample.labels.clone();
                    labels.sort();
                    let name = &sample.name;
                    assert!(labels.iter().all(|(_, value)| !value.is_empty()), "{name}");
                    assert!(labels.is_sorted_by(|a, b| a.0 < b.0), "{name}: label twice");
                    assert!(seen.insert((name, labels)), "{profile:?} has {name} twice");
                }
                assert_eq!(seen.len(), series, "{profile:?}");
            }
        }
    }

    #[test]
    fn names_fit_their_families() {
        for profile in [Profile::Node, Profile::Ksm, Profile::Busy] {
            for family in families(profile, 3000) {
                assert!(!family.help.contains(['\n', '\\']), "{}", family.name);
                assert_eq!(
                    family.kind == Kind::Counter,
                    family.name.ends_with("_total")
                );
                for sample in &family.samples {
                    assert!(sample.name.starts_with(family.name), "{}", sample.name);
                }
            }
        }
    }
}
