//! Tracks how close each endpoint's backlog is to the size and age limits (caps), and warns before
//! samples are deleted.

use std::collections::BTreeSet;

/// A warning is raised when a backlog reaches this fraction of a size or age limit.
pub const WARN_RATIO: f64 = 0.8;
/// The warning ends when the backlog falls below this fraction of the limit.
const CLEAR_RATIO: f64 = 0.7;

/// A limit on an endpoint's unacknowledged backlog.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Cap {
    /// The limit on the size of the whole WAL.
    Bytes,
    /// The limit on the age of any record in the WAL.
    Age,
    /// The limit on the size of one endpoint's backlog.
    EndpointBytes,
    /// The limit on the age of one endpoint's backlog.
    EndpointAge,
}

/// How close an endpoint's backlog is to one of its size or age limits.
#[derive(Debug, Clone, PartialEq)]
pub struct CapUse {
    /// The endpoint's identity.
    pub endpoint: Box<str>,
    /// Which size or age limit `ratio` is measured against.
    pub cap: Cap,
    /// The backlog as a fraction of the limit. Above 1 the oldest samples are deleted.
    pub ratio: f64,
}

/// The start or end of a warning that an endpoint's backlog is close to a size or age limit.
#[derive(Debug, Clone, PartialEq)]
pub struct CapAlarm {
    /// The endpoint, the limit, and how close the endpoint's backlog is to it.
    pub used: CapUse,
    /// True if the warning starts, false if it ends.
    pub raised: bool,
}

/// The active warnings about backlogs that are close to a size or age limit.
#[derive(Debug, Default)]
pub struct CapAlarms {
    raised: BTreeSet<(Box<str>, Cap)>,
}

impl CapAlarms {
    /// Returns the warnings that start or end, given how close each backlog now is to its limits
    /// (`uses`). An endpoint missing from `uses` has no warning.
    pub fn update(&mut self, uses: &[CapUse]) -> Vec<CapAlarm> {
        let mut alarms = Vec::new();
        let mut gone = std::mem::take(&mut self.raised);
        for used in uses {
            let key = (used.endpoint.clone(), used.cap);
            let was_raised = gone.remove(&key);
            let raised = used.ratio >= if was_raised { CLEAR_RATIO } else { WARN_RATIO };
            if raised {
                self.raised.insert(key);
            }
            if raised != was_raised {
                alarms.push(CapAlarm {
                    used: used.clone(),
                    raised,
                });
            }
        }
        alarms.extend(gone.into_iter().map(|(endpoint, cap)| CapAlarm {
            used: CapUse {
                endpoint,
                cap,
                ratio: 0.0,
            },
            raised: false,
        }));
        alarms
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn used(endpoint: &str, cap: Cap, ratio: f64) -> CapUse {
        CapUse {
            endpoint: endpoint.into(),
            cap,
            ratio,
        }
    }

    #[test]
    fn a_warning_comes_once_and_ends_well_below() {
        let mut alarms = CapAlarms::default();
        let mut said = Vec::new();
        for ratio in [0.1, 0.79, 0.8, 0.95, 0.75, 0.7, 0.69, 0.79, 1.2] {
            let bytes = used("a", Cap::Bytes, ratio);
            // Other limits and other endpoints do not affect the active warning.
            let age = used("a", Cap::Age, 0.5);
            let other = used("b", Cap::Bytes, 0.0);
            for alarm in alarms.update(&[bytes, age, other]) {
                assert_eq!(alarm.used.cap, Cap::Bytes);
                said.push((alarm.used.ratio, alarm.raised));
            }
        }
        assert_eq!(said, [(0.8, true), (0.69, false), (1.2, true)]);
        let ended = alarms.update(&[]);
        assert_eq!(ended.len(), 1);
        assert!(!ended[0].raised && *ended[0].used.endpoint == *"a");
    }
}
