//! Congestion control: adapts the limit on requests in flight to the receiver's responses.
//!
//! The limit (`bound`) is adjusted once per round, and a round is `bound` responses. While requests
//! are waiting, the limit grows: up to twofold if responses are as fast as usual. It is halved if
//! nearly all responses of a round are slow, as they are behind a standing queue and not by chance.
//! If that does not make them faster, the receiver has become slower by itself, and the step is
//! undone.
//!
//! Several failures in a row also halve the limit. A single 429 lowers it a little, and a
//! concurrency that keeps getting a 429 is tried less and less often, with one probe at a time. If
//! a 429 comes with a `Retry-After`, requests are also spaced out, so that they do not use up a
//! burst together.
//!
//! Sources: Nichols and Jacobson, "Controlling Queue Delay"; RFC 6817, LEDBAT.

/// The latency above the usual one that never counts as slow. Allowing this much queueing keeps the
/// receiver busy until the shards next wake up and send more requests.
pub(crate) const DELAY_US: u64 = 100_000;
/// How long to stay below a concurrency that caused a 429: at first, and at most.
const CEILING_US_MIN: u64 = 500_000;
pub(crate) const CEILING_US: u64 = 30_000_000;
/// The longest time between the starts of two requests that wait.
const START_GAP_US_MAX: u64 = 500_000;
/// This many failures in a row are an outage or an overload, and no longer chance.
const OUTAGE_FAILURES: u32 = 3;
/// The number of request size buckets, one per power of two.
const SIZE_BUCKETS: usize = 32;

/// The receiver's load, as indicated by a response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Load {
    /// The receiver accepted the request.
    Fine,
    /// The receiver is rate limiting (429).
    Limited,
    /// The receiver failed or did not respond.
    Failing,
    /// The response concerns the request itself and says nothing about load.
    Unknown,
}

/// A completed request. Times are monotonic, in microseconds.
#[derive(Debug, Clone, Copy)]
pub struct Ended {
    /// When the request was sent.
    pub started_us: u64,
    /// When the request completed.
    pub ended_us: u64,
    /// The size of the request body.
    pub bytes: u64,
    /// The load that the response indicates.
    pub load: Load,
    /// The response's `Retry-After` delay. It applies to all requests if none has succeeded lately.
    pub retry_after_us: Option<u64>,
}

/// Congestion control state for one endpoint.
#[derive(Debug, Clone)]
pub struct Pace {
    min: u32,
    max: u32,
    bound: u32,
    timeout_us: u64,
    /// Requests that were sent before this time say nothing about the present limit.
    lowered_at_us: u64,
    /// The failures since the last success.
    failures: u32,
    success_us: Option<u64>,
    /// If the last round was slow: the limit before it was halved, and that round's mean of
    /// `latency / threshold`.
    before_halving: Option<(u32, f64)>,
    ceiling: Option<Ceiling>,
    /// The start time of the request in flight, if any, that tests whether the receiver again
    /// accepts the concurrency that caused a 429.
    probe_us: Option<u64>,
    paused_until_us: u64,
    /// The least time between the starts of two requests, and the time of the latest start.
    gap_us: u64,
    started_us: u64,
    /// The latest start while no other request was in flight.
    solo_start_us: Option<u64>,
    /// The successes since the latest 429 with `Retry-After`.
    successes: u64,
    /// The mean latency without a queue, indexed by log2 of the request size; 0 if not yet
    /// measured.
    usual_us: [u64; SIZE_BUCKETS],
    round: Round,
}

/// A number of requests in flight that has caused a 429.
#[derive(Debug, Clone, Copy)]
struct Ceiling {
    requests: u32,
    /// The limit stays below it from `since_us` on, for `avoided_us`.
    since_us: u64,
    avoided_us: u64,
}

/// Statistics of the responses since the limit was last evaluated.
#[derive(Debug, Clone, Copy, Default)]
struct Round {
    /// The sum of `latency / threshold` over the accepted requests, where the threshold is the
    /// highest latency that does not count as slow.
    latency_ratio_sum: f64,
    accepted: u32,
    /// Whether the number of requests in flight reached its limit.
    has_reached_limit: bool,
    /// How many of the accepted requests were slow.
    slow: u32,
    slowest_us: u64,
}

impl Pace {
    /// Creates a controller whose limit starts at `min` (at least 1) and never exceeds `max`.
    pub fn new(min: u32, max: u32) -> Self {
        let max = max.max(1);
        let min = min.clamp(1, max);
        Self {
            min,
            max,
            bound: min,
            timeout_us: u64::MAX,
            lowered_at_us: 0,
            failures: 0,
            success_us: None,
            before_halving: None,
            ceiling: None,
            probe_us: None,
            paused_until_us: 0,
            gap_us: 0,
            started_us: 0,
            solo_start_us: None,
            successes: 0,
            usual_us: [0; SIZE_BUCKETS],
            round: Round::default(),
        }
    }

    /// Makes the limit grow only slowly when responses take a good part of this time.
    pub(crate) fn with_timeout(mut self, timeout_ms: u64) -> Self {
        self.timeout_us = timeout_ms.saturating_mul(1_000);
        self
    }

    /// The current limit on requests in flight.
    pub fn bound(&self) -> u32 {
        self.bound
    }

    /// The time before which no request may be sent, because of `Retry-After`.
    pub fn paused_until_us(&self) -> u64 {
        self.paused_until_us
    }

    /// The time before which the next request should not start.
    pub(crate) fn next_start_us(&self) -> u64 {
        self.paused_until_us.max(self.started_us + self.gap_us)
    }

    /// Whether another request may be sent.
    pub fn may_start(&self, now_us: u64, in_flight: usize) -> bool {
        let is_tried = in_flight > 0 && self.probe_us.is_some();
        now_us >= self.paused_until_us
            && in_flight < self.bound as usize
            && !(is_tried && self.is_at_ceiling(in_flight + 1))
    }

    /// Records the start of a request. `in_flight` counts the requests in flight, including it.
    pub fn started(&mut self, now_us: u64, in_flight: usize) {
        self.started_us = now_us;
        if in_flight == 1 {
            self.solo_start_us = Some(now_us);
        }
        self.round.has_reached_limit |= in_flight >= self.bound as usize;
        if self.is_at_ceiling(in_flight) {
            self.probe_us = Some(now_us);
        }
    }

    fn is_at_ceiling(&self, in_flight: usize) -> bool {
        let is_reached = |ceiling: Ceiling| in_flight >= ceiling.requests as usize;
        self.ceiling.is_some_and(is_reached)
    }

    /// Records a completed request and adjusts the limit.
    pub fn ended(&mut self, ended: Ended) {
        // While other requests succeed, a pause concerns only this one, as in Prometheus.
        if let Some(delay_us) = ended.retry_after_us
            && self
                .success_us
                .is_none_or(|at_us| at_us.saturating_add(delay_us) <= ended.ended_us)
        {
            let until_us = ended.ended_us.saturating_add(delay_us);
            self.paused_until_us = self.paused_until_us.max(until_us);
        }
        if let (Load::Limited, Some(delay_us), 1..) =
            (ended.load, ended.retry_after_us, self.successes)
        {
            // Choose the gaps so that together they take less time than the pause that they are to
            // prevent.
            let gap_us = delay_us / 2 / std::mem::take(&mut self.successes);
            self.gap_us = self.gap_us.max(gap_us).min(START_GAP_US_MAX);
        }
        let is_probe = self.probe_us == Some(ended.started_us);
        self.probe_us = self.probe_us.filter(|_| !is_probe);
        let is_current = ended.started_us >= self.lowered_at_us;
        match ended.load {
            Load::Unknown => {}
            Load::Fine => {
                self.failures = 0;
                self.success_us = Some(ended.ended_us);
                self.successes += 1;
                self.gap_us = self.gap_us * 31 / 32;
                self.ceiling.take_if(|_| is_probe && is_current);
                if is_current {
                    self.note_accepted(ended);
                }
            }
            Load::Limited | Load::Failing => {
                if is_current {
                    self.failures = self.failures.saturating_add(1);
                    self.note_failure(ended);
                }
            }
        }
    }

    fn note_accepted(&mut self, ended: Ended) {
        let took_us = ended.ended_us.saturating_sub(ended.started_us).max(1);
        let size = (ended.bytes.max(1).ilog2() as usize).min(SIZE_BUCKETS - 1);
        if self.usual_us[size] == 0 {
            // This request may have waited in a queue, so the other sizes set an upper limit.
            let known = self.usual_us.iter().enumerate().filter(|(_, us)| **us > 0);
            let scaled =
                known.map(|(other, us)| us.saturating_mul(2 << size.saturating_sub(other)));
            self.usual_us[size] = scaled.fold(took_us, u64::min);
        }
        let usual_us = &mut self.usual_us[size];
        let had_no_queue = self.bound == self.min || self.solo_start_us == Some(ended.started_us);
        if had_no_queue || took_us < *usual_us / 16 {
            *usual_us = *usual_us - *usual_us / 4 + took_us / 4;
        }
        let fine_us = usual_us.saturating_add(DELAY_US.max(*usual_us));
        // A size may have been measured only once, by a response that was fast by chance.
        let fine_us = self.usual_us[..size]
            .iter()
            .map(|us| us.saturating_mul(2))
            .fold(fine_us, u64::max);
        let round = &mut self.round;
        round.latency_ratio_sum += took_us as f64 / fine_us as f64;
        round.accepted += 1;
        round.slow += u32::from(took_us > fine_us);
        round.slowest_us = round.slowest_us.max(took_us);
        // One or two slow responses may be chance, unless they come close to the timeout.
        let is_open = self.bound > self.min
            && round.slow == round.accepted
            && round.accepted < 4
            && took_us < self.timeout_us / 3;
        if round.accepted >= self.bound && !is_open {
            self.adjust_limit(ended.ended_us);
        }
    }

    fn note_failure(&mut self, ended: Ended) {
        let took_us = ended.ended_us.saturating_sub(ended.started_us);
        if self.failures >= OUTAGE_FAILURES || took_us >= self.timeout_us {
            if self.bound / 2 <= self.min {
                self.ceiling = None;
                self.usual_us = [0; SIZE_BUCKETS];
            }
            self.lower(self.bound / 2, ended.ended_us);
        } else if ended.load == Load::Limited && self.bound > self.min {
            // With a distant receiver, probes are rare anyway and each request in flight matters,
            // so the avoidance time does not grow.
            let again = self
                .ceiling
                .filter(|ceiling| ceiling.requests == self.bound && took_us < DELAY_US);
            let avoided_us = again.map_or(CEILING_US_MIN, |ceiling| 4 * ceiling.avoided_us);
            self.ceiling = Some(Ceiling {
                requests: self.bound,
                since_us: ended.ended_us,
                avoided_us: avoided_us.min(CEILING_US),
            });
            self.lower(self.bound - self.bound.div_ceil(8), ended.ended_us);
        }
    }

    fn lower(&mut self, bound: u32, now_us: u64) {
        self.bound = bound.max(self.min);
        self.lowered_at_us = now_us;
        self.round = Round::default();
        self.before_halving = None;
    }

    fn adjust_limit(&mut self, now_us: u64) {
        let round = std::mem::take(&mut self.round);
        let share = round.latency_ratio_sum / f64::from(round.accepted);
        if let Some((bound, share_before)) = self.before_halving.take()
            && share > 0.8 * share_before
        {
            self.bound = bound;
            self.usual_us = [0; SIZE_BUCKETS];
        } else if 4 * round.slow > 3 * round.accepted && self.bound > self.min {
            let bound = self.bound;
            self.lower(bound / 2, now_us);
            self.before_halving = Some((bound, share));
        } else if round.has_reached_limit {
            let capacity = (self.timeout_us / 3) as f64 / round.slowest_us as f64;
            let grown = f64::from(self.bound) * share.recip().clamp(1.25, 2.0).min(capacity);
            let next = self.bound.saturating_add(1);
            self.bound = self.max.min(match self.ceiling {
                None => next.max(grown.round() as u32),
                Some(ceiling) => {
                    let is_avoided = now_us < ceiling.since_us + ceiling.avoided_us;
                    next.min(ceiling.requests - u32::from(is_avoided))
                }
            });
        }
    }
}
