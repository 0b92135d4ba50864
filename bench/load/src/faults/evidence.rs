//! Defines what a drill records for the judge, and what each scrape contains.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::plan::Fault;
pub(super) use super::plan::{Ms, SECOND};

/// The scrape interval.
pub(super) const INTERVAL: Ms = 2 * SECOND;
/// The series that is in every scrape. Like all exposed series, its value is the scrape's number.
pub(super) const NUMBER: &str = "drill_number";
/// The series that a scraper adds to each scrape.
pub(super) const AUTOMATIC: [&str; 5] = [
    "up",
    "scrape_duration_seconds",
    "scrape_samples_scraped",
    "scrape_samples_post_metric_relabeling",
    "scrape_series_added",
];

/// Milliseconds since the Unix epoch.
pub(super) fn now() -> Ms {
    (crate::http::server::wall_ns() / 1_000_000) as Ms
}

/// The series of a target's scrape: one that stays, one that is replaced, one that comes and goes.
pub(super) fn exposed(target: usize, number: u64) -> Vec<String> {
    let step = number + target as u64;
    let mut names = vec![
        NUMBER.to_owned(),
        format!("drill_passing{{turn=\"{}\"}}", step / 7),
    ];
    if step % 10 < 6 {
        names.push("drill_returning".to_owned());
    }
    names
}

/// A request that an exporter got.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Scrape {
    pub(super) target: usize,
    /// Counts the target's answers from 1. `None` if the exporter hung up.
    pub(super) number: Option<u64>,
    pub(super) at: Ms,
    pub(super) node: usize,
    /// How many rollouts the node's configuration has been through.
    pub(super) rollout: u32,
    /// Which of the target's URLs was asked for.
    pub(super) url: u32,
}

/// Identifies a series at the receiver.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) struct Series {
    pub(super) target: usize,
    pub(super) rollout: u32,
    /// As in [`exposed`] or [`AUTOMATIC`].
    pub(super) name: String,
}

impl Series {
    /// Reads a series from its labels. Returns `None` if it does not belong to a target.
    pub(super) fn of<'a>(label: impl Fn(&str) -> Option<&'a str>) -> Option<Series> {
        let name = label("__name__")?;
        Some(Series {
            target: label("instance")?.strip_prefix('t')?.parse().ok()?,
            rollout: label("rollout").map_or(Some(0), |text| text.parse().ok())?,
            name: match label("turn") {
                Some(turn) => format!("{name}{{turn=\"{turn}\"}}"),
                None => name.to_owned(),
            },
        })
    }
}

/// The time for which a target was to be scraped.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Life {
    pub(super) added: Ms,
    pub(super) removed: Option<Ms>,
}

/// The receiver accepted a sample of [`NUMBER`].
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Arrival {
    pub(super) target: usize,
    pub(super) at: Ms,
    pub(super) timestamp: Ms,
}

/// What the proxy saw of the requests that it forwarded.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Traffic {
    pub(super) arrivals: Vec<Arrival>,
    /// The staleness markers that were stored.
    pub(super) markers: BTreeSet<(Series, Ms)>,
    /// The staleness markers in refused requests. They may have been stored from another request.
    pub(super) refused_markers: BTreeSet<(Series, Ms)>,
    /// Target and number of the scrapes with a sample in a refused request.
    pub(super) refused: BTreeSet<(usize, u64)>,
}

/// What nodes have counted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub(super) struct Counted {
    /// Samples that the receiver refused.
    pub(super) refused: u64,
    /// Samples that were dropped or deleted before they were sent.
    pub(super) dropped: u64,
    /// Samples that the receiver is said to have had already. They explain no loss.
    pub(super) resent: u64,
    /// Slots without a scrape.
    pub(super) slots: u64,
}

impl Counted {
    /// Applies `join` to each pair of counters.
    pub(super) fn with(self, other: Counted, join: fn(u64, u64) -> u64) -> Counted {
        Counted {
            refused: join(self.refused, other.refused),
            dropped: join(self.dropped, other.dropped),
            resent: join(self.resent, other.resent),
            slots: join(self.slots, other.slots),
        }
    }
}

/// Everything that is known about a finished drill.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Evidence {
    /// The start of the schedule since the Unix epoch, to find its times in the logs.
    pub(super) epoch: Ms,
    /// The end of the quiet time. Later scrapes may still have been on their way.
    pub(super) end: Ms,
    /// The faults, with the times at which they really began and ended.
    pub(super) faults: Vec<Fault>,
    /// Indexed by target.
    pub(super) targets: Vec<Life>,
    /// In the order of time.
    pub(super) scrapes: Vec<Scrape>,
    /// The samples that Prometheus has, in the order of time and without markers.
    pub(super) stored: Vec<(Series, Vec<(Ms, f64)>)>,
    pub(super) traffic: Traffic,
    /// The sum over all processes since the start of the schedule.
    pub(super) counted: Counted,
    /// The unsent samples that each node reported just before it was killed for good.
    pub(super) stranded: BTreeMap<usize, u64>,
    /// Processes that did not do as they were told.
    pub(super) incidents: Vec<(Ms, String)>,
}
