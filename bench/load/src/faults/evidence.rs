//! Defines the data that a fault-injection run records for checking afterwards, and the series that
//! each scrape contains.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::plan::Fault;
pub(super) use super::plan::{Ms, SECOND};

/// The scrape interval.
pub(super) const INTERVAL: Ms = 2 * SECOND;
/// The name of the series that every scrape contains. Like all exposed series, its value is the
/// scrape's sequence number.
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

/// The series that a target exposes in scrape `number`: one that is always present, one whose label
/// changes regularly, and one that disappears and returns.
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

/// A scrape request that a simulated target received.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Scrape {
    pub(super) target: usize,
    /// The number of the target's response, counted from 1. `None` if it closed the connection
    /// instead.
    pub(super) number: Option<u64>,
    pub(super) at: Ms,
    pub(super) node: usize,
    /// The version of the scraping node's configuration, which each rolling restart increases.
    pub(super) rollout: u32,
    /// The version of the target's URL that was requested; it increases whenever the URL changes.
    pub(super) url: u32,
}

/// Identifies a series at the receiver.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) struct Series {
    pub(super) target: usize,
    pub(super) rollout: u32,
    /// The series' name, as returned by [`exposed`] or listed in [`AUTOMATIC`].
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

/// When a target was added to service discovery, and when it was removed.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Life {
    pub(super) added: Ms,
    pub(super) removed: Option<Ms>,
}

/// A record that the receiver accepted a sample of [`NUMBER`], the series that every scrape
/// contains.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Arrival {
    pub(super) target: usize,
    pub(super) at: Ms,
    pub(super) timestamp: Ms,
}

/// What the proxy in front of the receiver recorded about the remote write requests that it
/// forwarded.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Traffic {
    pub(super) arrivals: Vec<Arrival>,
    /// The staleness markers that were stored.
    pub(super) markers: BTreeSet<(Series, Ms)>,
    /// The staleness markers in refused requests. Another request may still have stored the same
    /// markers.
    pub(super) refused_markers: BTreeSet<(Series, Ms)>,
    /// The target and scrape number of each scrape that had a sample in a refused request.
    pub(super) refused: BTreeSet<(usize, u64)>,
}

/// The counts of lost and resent data that the nodes report in their own metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub(super) struct Counted {
    /// Samples that the receiver refused.
    pub(super) refused: u64,
    /// Samples that were dropped or deleted before they were sent.
    pub(super) dropped: u64,
    /// Samples that a node sent again although, by its own report, the receiver already had them.
    /// These are not losses, so they cannot explain a missing sample.
    pub(super) resent: u64,
    /// Scheduled scrapes that were missed.
    pub(super) slots: u64,
}

impl Counted {
    /// Combines each counter with the same counter of `other`, using `join`.
    pub(super) fn with(self, other: Counted, join: fn(u64, u64) -> u64) -> Counted {
        Counted {
            refused: join(self.refused, other.refused),
            dropped: join(self.dropped, other.dropped),
            resent: join(self.resent, other.resent),
            slots: join(self.slots, other.slots),
        }
    }
}

/// Everything that was recorded during a finished fault-injection run.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Evidence {
    /// The start of the fault schedule in ms since the Unix epoch. All other times count from it,
    /// so it is needed to find them in the logs.
    pub(super) epoch: Ms,
    /// The end of the fault-free period that closes the run. Samples of later scrapes may not have
    /// arrived.
    pub(super) end: Ms,
    /// The faults, with the times at which they really began and ended.
    pub(super) faults: Vec<Fault>,
    /// When each target was added and removed, indexed by target number.
    pub(super) targets: Vec<Life>,
    /// All scrape requests, sorted by time.
    pub(super) scrapes: Vec<Scrape>,
    /// The samples that Prometheus stored, sorted by time and without staleness markers.
    pub(super) stored: Vec<(Series, Vec<(Ms, f64)>)>,
    pub(super) traffic: Traffic,
    /// The nodes' counters of lost samples and missed scrapes, summed over all processes since the
    /// start of the fault schedule.
    pub(super) counted: Counted,
    /// For each node that was killed and never restarted, the number of unsent samples that it
    /// reported last.
    pub(super) stranded: BTreeMap<usize, u64>,
    /// The time and description of each case in which a process exited unexpectedly or uncleanly,
    /// or did not stop or get ready in time.
    pub(super) incidents: Vec<(Ms, String)>,
}
