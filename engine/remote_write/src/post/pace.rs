//! Congestion control: adapts the limit on requests in flight to the receiver's responses.
//!
//! The limit (`bound`) follows additive increase and multiplicative decrease. It is adjusted once
//! per round, and a round is `bound` responses. A fast round that reached the limit raises it by
//! one. A slow round lowers it by a quarter. A failure (429, 5xx, no response) halves it, but only
//! once for all requests then in flight. The concurrency that caused a 429 is avoided for 30 s and
//! then probed with one request at a time.
//!
//! "Fast" is relative to the lowest latency seen for requests of similar size (bucketed by powers
//! of two). That baseline is measured again while the limit is at its minimum, so a receiver that
//! has become slower is not throttled for ever.
//!
//! Sources: Chiu and Jain, "Analysis of the Increase and Decrease Algorithms for Congestion
//! Avoidance"; RFC 6817, LEDBAT.

/// The latency above the lowest one seen that never counts as slow. Allowing this much queueing
/// keeps the receiver busy until the shards next wake up and send more requests.
pub(crate) const DELAY_US: u64 = 100_000;
/// How long to stay below the concurrency that caused a 429, in microseconds.
pub(crate) const CEILING_US: u64 = 30_000_000;
/// The number of request size buckets, one per power of two.
const SIZES: usize = 32;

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
    /// The response's `Retry-After` delay, during which no request is sent.
    pub retry_after_us: Option<u64>,
}

/// Congestion control state for one endpoint.
#[derive(Debug, Clone)]
pub struct Pace {
    min: u32,
    max: u32,
    bound: u32,
    /// Failures of requests sent before this time do not halve the limit on requests in flight
    /// again.
    halved_at_us: u64,
    /// The number of requests in flight that caused a 429, and the time until which the limit stays
    /// below that number.
    ceiling: Option<(u32, u64)>,
    /// The start time of the request in flight, if any, that tests whether the receiver again
    /// accepts the concurrency that caused a 429.
    probe_us: Option<u64>,
    paused_until_us: u64,
    /// The lowest latency seen, indexed by log2 of the request size; 0 if not yet measured.
    least_us: [u64; SIZES],
    round: Round,
}

/// Statistics of the responses since the limit was last evaluated.
#[derive(Debug, Clone, Copy, Default)]
struct Round {
    answers: u32,
    /// The sum of `latency / threshold` over the accepted requests, where the threshold is the
    /// highest latency that does not count as slow.
    shares: f64,
    taken: u32,
    /// Whether the number of requests in flight reached its limit.
    reached: bool,
    failed: bool,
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
            halved_at_us: 0,
            ceiling: None,
            probe_us: None,
            paused_until_us: 0,
            least_us: [0; SIZES],
            round: Round::default(),
        }
    }

    /// The current limit on requests in flight.
    pub fn bound(&self) -> u32 {
        self.bound
    }

    /// The time before which no request may be sent, because of `Retry-After`.
    pub fn paused_until_us(&self) -> u64 {
        self.paused_until_us
    }

    /// Whether another request may be sent.
    pub fn may_start(&self, now_us: u64, on_their_way: usize) -> bool {
        let is_tried = on_their_way > 0 && self.probe_us.is_some();
        now_us >= self.paused_until_us
            && on_their_way < self.bound as usize
            && !(is_tried && self.is_at_ceiling(on_their_way + 1))
    }

    /// Records the start of a request. `on_their_way` counts the requests in flight, including it.
    pub fn started(&mut self, now_us: u64, on_their_way: usize) {
        self.round.reached |= on_their_way >= self.bound as usize;
        if self.is_at_ceiling(on_their_way) {
            self.probe_us = Some(now_us);
        }
    }

    fn is_at_ceiling(&self, on_their_way: usize) -> bool {
        let is_reached = |(ceiling, _)| on_their_way >= ceiling as usize;
        self.ceiling.is_some_and(is_reached)
    }

    /// Records a completed request and adjusts the limit.
    pub fn ended(&mut self, ended: Ended) {
        if let Some(delay_us) = ended.retry_after_us {
            let until_us = ended.ended_us.saturating_add(delay_us);
            self.paused_until_us = self.paused_until_us.max(until_us);
        }
        let is_probe = self.probe_us == Some(ended.started_us);
        self.probe_us = self.probe_us.filter(|_| !is_probe);
        if let Some((ceiling, _)) = &mut self.ceiling
            && is_probe
            && ended.load == Load::Fine
        {
            *ceiling += 1;
        }
        self.round.answers += 1;
        match ended.load {
            Load::Unknown => {}
            Load::Fine => self.taken(ended),
            Load::Limited | Load::Failing => {
                self.round.failed = true;
                if ended.started_us >= self.halved_at_us {
                    self.halve(ended);
                    return;
                }
            }
        }
        if self.round.answers >= self.bound {
            self.judge(ended.ended_us);
        }
    }

    fn taken(&mut self, ended: Ended) {
        let took_us = ended.ended_us.saturating_sub(ended.started_us).max(1);
        let size = ended.bytes.max(1).ilog2() as usize;
        let least_us = &mut self.least_us[size.min(SIZES - 1)];
        if *least_us == 0 || took_us < *least_us {
            *least_us = took_us;
        } else if self.bound == self.min {
            *least_us += (took_us - *least_us) / 4;
        }
        let fine_us = *least_us + DELAY_US.max(*least_us);
        self.round.shares += took_us as f64 / fine_us as f64;
        self.round.taken += 1;
    }

    fn halve(&mut self, ended: Ended) {
        if ended.load == Load::Limited {
            let tried = self.ceiling.map_or(self.bound, |(ceiling, _)| ceiling);
            self.ceiling = Some((tried.min(self.bound), ended.ended_us + CEILING_US));
        }
        self.bound = (self.bound / 2).max(self.min);
        self.halved_at_us = ended.ended_us;
        self.round = Round {
            failed: true,
            ..Round::default()
        };
    }

    fn judge(&mut self, now_us: u64) {
        let round = std::mem::take(&mut self.round);
        if round.failed || round.taken == 0 {
            return;
        }
        if round.shares > f64::from(round.taken) {
            self.bound = (self.bound - self.bound.div_ceil(4)).max(self.min);
            return;
        }
        let below = |(ceiling, until_us)| self.bound + 1 < ceiling || now_us >= until_us;
        if round.reached && self.ceiling.is_none_or(below) {
            self.bound = (self.bound + 1).min(self.max);
        }
    }
}
