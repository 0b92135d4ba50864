//! Finds the age from which a receiver refuses samples, by sending the canary with several times.
//!
//! The canary belongs to no scrape, so it can leap without costing a sample. It climbs until it is
//! accepted, and bisects. Then it checks both sides, because an outage may have begun or ended.

/// Prometheus takes nothing that is an hour older than its newest sample of any series.
const STEP_MS_MAX: i64 = 30 * 60_000;
/// A receiver that refuses this age refuses everything.
const AGE_MS_MIN: i64 = 10_000;
/// The window moves while it is sought, so it is known only to within the time of some requests.
const PRECISION_REQUESTS: i64 = 10;
const PRECISION_MS_MIN: i64 = 1_000;
/// Checks are made for about this long, and at least one on each side.
const CHECKING_MS: i64 = 1_000;
const CHECKS_MAX: i64 = 16;

/// Where a receiver's window of age ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Edge {
    /// The latest timestamp that it has refused.
    pub(super) refused_ms: i64,
    /// The greatest age that it has accepted.
    pub(super) taken_age_ms: i64,
}

/// A search for the edge, which is about to send the canary with `timestamp_ms`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Probe {
    pub(super) timestamp_ms: i64,
    refused_ms: Option<i64>,
    taken_age_ms: Option<i64>,
    /// How many checks have been begun.
    checks: u32,
    asked_ms: i64,
}

/// What follows from a response.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next {
    Ask(Probe),
    Found(Edge),
    /// The receiver takes the oldest canary, takes none, or has contradicted itself.
    NoEdge,
}

impl Probe {
    pub(super) fn new(timestamp_ms: i64, unix_ms: i64) -> Self {
        Self {
            timestamp_ms,
            asked_ms: unix_ms,
            ..Self::default()
        }
    }

    /// The order of checks has no period, so that backends which take turns cannot imitate it.
    fn expects_taken(&self) -> bool {
        (self.checks - 1).count_ones().is_multiple_of(2)
    }

    /// Takes the response to a request that has lasted for `elapsed_ms`.
    pub(super) fn answered(mut self, is_taken: bool, elapsed_ms: i64, unix_ms: i64) -> Next {
        let step_ms = (unix_ms - std::mem::replace(&mut self.asked_ms, unix_ms)).max(1);
        match (self.checks, is_taken) {
            (0, true) => self.taken_age_ms = Some(unix_ms - elapsed_ms - self.timestamp_ms),
            (0, false) => self.refused_ms = Some(self.timestamp_ms),
            _ if is_taken != self.expects_taken() => return Next::NoEdge,
            _ => {}
        }
        let Some(refused_ms) = self.refused_ms else {
            return Next::NoEdge;
        };
        let gap_ms = unix_ms - self.taken_age_ms.unwrap_or(0) - refused_ms;
        let precision_ms = (PRECISION_REQUESTS * step_ms).max(PRECISION_MS_MIN);
        self.timestamp_ms = match self.taken_age_ms {
            None if gap_ms <= AGE_MS_MIN + 2 * step_ms => return Next::NoEdge,
            Some(taken_age_ms) if self.checks > 0 || gap_ms <= precision_ms => {
                if i64::from(self.checks) >= (CHECKING_MS / step_ms).clamp(2, CHECKS_MAX) {
                    return Next::Found(Edge {
                        refused_ms,
                        taken_age_ms,
                    });
                }
                // The response that has ended the bisection may serve as the first check.
                self.checks += 1 + u32::from(self.checks == 0 && is_taken);
                match self.expects_taken() {
                    true => unix_ms - taken_age_ms + (taken_age_ms / 2).min(STEP_MS_MAX / 2),
                    false => refused_ms,
                }
            }
            _ => refused_ms + (gap_ms / 2).min(STEP_MS_MAX),
        };
        Next::Ask(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000;

    /// `takes` gets the number of the request and the canary's age.
    fn search(takes: impl Fn(i64, i64) -> bool) -> Next {
        let mut probe = Probe::new(0, 12 * HOUR);
        for number in 0..100 {
            let unix_ms = 12 * HOUR + 20 * number;
            match probe.answered(
                takes(number, unix_ms - probe.timestamp_ms),
                20,
                unix_ms + 20,
            ) {
                Next::Ask(next) => probe = next,
                end => return end,
            }
        }
        panic!("the search does not end");
    }

    #[test]
    fn a_window_is_found_to_the_second_without_overtaking_what_is_in_it() {
        for window_ms in [30_000, HOUR, 11 * HOUR] {
            let found = search(|_, age_ms| {
                assert!(age_ms >= window_ms - HOUR / 2);
                age_ms <= window_ms
            });
            let Next::Found(edge) = found else {
                panic!("{window_ms}: {found:?}")
            };
            assert!((window_ms - 1_000..=window_ms).contains(&edge.taken_age_ms));
        }
    }

    #[test]
    fn neither_an_outage_nor_a_broken_backend_looks_like_a_window() {
        for turn in 1..60 {
            assert_eq!(search(|number, _| number >= turn), Next::NoEdge);
            assert_eq!(
                search(|number, _| (3..turn).contains(&number)),
                Next::NoEdge
            );
            assert_eq!(search(|number, _| number % turn != 0), Next::NoEdge);
        }
    }
}
