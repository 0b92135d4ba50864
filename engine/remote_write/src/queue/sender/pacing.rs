//! Decides when a sender may make its next request: the longer requests fail, the fewer it makes.
//!
//! Each piece has a backoff of its own, but there may be thousands of them. So all retries share a
//! token bucket, and in an outage every request needs a token.

/// The cost of a retry in the token bucket, which fills with time. An accepted request refunds
/// twice as much.
const RETRY_COST_MS: u64 = 1_000;
const RETRY_BURST_MAX: u64 = 16;
/// After this long in which no piece has ended, there is one request in each `max_backoff`.
const SLOW_AFTER_MS: u64 = 2 * 60_000;
/// An outage of this length is a stall, of which other nodes are told.
const STALL_MS: u64 = 10_000;

/// A period since a failed request in which the receiver has neither stored nor explicitly refused
/// a sample.
#[derive(Debug)]
struct Outage {
    since_ms: u64,
    is_stall: bool,
    /// When the receiver first said that it is busy.
    busy_since_ms: Option<u64>,
}

/// The rate control for retries. All times are monotonic.
#[derive(Debug)]
pub(super) struct Pacing {
    outage: Option<Outage>,
    /// When a request first failed after the latest piece had ended.
    failing_since_ms: Option<u64>,
    /// When the endpoint's other form was last tried.
    other_form_ms: u64,
    /// The time from which a token is available. It is in the past if tokens are saved up.
    next_token_ms: i64,
    /// The end of a `Retry-After`.
    paused_until_ms: u64,
}

impl Default for Pacing {
    fn default() -> Self {
        Self {
            outage: None,
            failing_since_ms: None,
            other_form_ms: 0,
            next_token_ms: i64::MIN,
            paused_until_ms: 0,
        }
    }
}

impl Pacing {
    pub(super) fn is_outage(&self) -> bool {
        self.outage.is_some()
    }

    pub(super) fn is_stalled(&self) -> bool {
        self.outage.as_ref().is_some_and(|outage| outage.is_stall)
    }

    pub(super) fn is_slow(&self, now_ms: u64) -> bool {
        let since_ms = self.failing_since_ms;
        since_ms.is_some_and(|since_ms| now_ms >= since_ms + SLOW_AFTER_MS)
    }

    fn needs_token(&self, is_retry: bool, now_ms: u64) -> bool {
        is_retry || self.is_outage() || self.is_slow(now_ms)
    }

    pub(super) fn allows(&self, is_retry: bool, now_ms: u64) -> bool {
        let has_token = self.next_token_ms <= now_ms as i64;
        self.paused_until_ms <= now_ms && (has_token || !self.needs_token(is_retry, now_ms))
    }

    /// The next future time at which a pause ends or a token becomes available.
    pub(super) fn next_ms(&self, now_ms: u64) -> Option<u64> {
        let times_ms = [self.paused_until_ms, self.next_token_ms.max(0) as u64];
        times_ms.into_iter().filter(|at_ms| *at_ms > now_ms).min()
    }

    /// Takes the token for a request, if it needs one. A canary runs up a debt instead of waiting.
    pub(super) fn note_start(&mut self, is_retry: bool, backoff_max_ms: u64, now_ms: u64) {
        let (saved_ms, cost_ms) = match self.is_slow(now_ms) {
            true => (0, backoff_max_ms.max(RETRY_COST_MS)),
            false => ((RETRY_BURST_MAX - 1) * RETRY_COST_MS, RETRY_COST_MS),
        };
        if self.needs_token(is_retry, now_ms) {
            let earliest_ms = now_ms as i64 - saved_ms as i64;
            self.next_token_ms = self.next_token_ms.max(earliest_ms);
            self.next_token_ms = self.next_token_ms.saturating_add_unsigned(cost_ms);
        }
    }

    /// Notes a failure that is followed by a pause. An isolated failure does not start an outage.
    pub(super) fn note_failure(&mut self, is_isolated_failure: bool, now_ms: u64) {
        self.failing_since_ms.get_or_insert(now_ms);
        if !is_isolated_failure {
            let outage = self.outage.get_or_insert(Outage {
                since_ms: now_ms,
                is_stall: false,
                busy_since_ms: None,
            });
            outage.is_stall = now_ms >= outage.since_ms + STALL_MS;
        }
    }

    /// Notes that the receiver is busy, and returns for how long that has been so in this outage.
    pub(super) fn note_busy(&mut self, now_ms: u64) -> u64 {
        let outage = self.outage.as_mut();
        outage.map_or(0, |outage| {
            now_ms - *outage.busy_since_ms.get_or_insert(now_ms)
        })
    }

    /// Whether requests have failed for long enough to try the other form once more.
    pub(super) fn claim_other_form_try(&mut self, now_ms: u64) -> bool {
        let is_due = self
            .failing_since_ms
            .is_some_and(|since_ms| now_ms >= since_ms.max(self.other_form_ms) + STALL_MS);
        if is_due {
            self.other_form_ms = now_ms;
        }
        is_due
    }

    /// Ends the slow mode, because a piece has ended or the receiver has recovered.
    pub(super) fn end_slow_mode(&mut self, now_ms: u64) {
        if self.is_slow(now_ms) {
            self.next_token_ms = self.next_token_ms.min(now_ms as i64);
        }
        self.failing_since_ms = None;
    }

    /// Notes that the receiver has stored or explicitly refused samples.
    pub(super) fn end_outage(&mut self, now_ms: u64) {
        self.end_slow_mode(now_ms);
        self.outage = None;
    }

    pub(super) fn note_accepted(&mut self) {
        self.next_token_ms = self
            .next_token_ms
            .saturating_sub_unsigned(2 * RETRY_COST_MS);
    }

    /// Sends nothing before `until_ms`.
    pub(super) fn pause(&mut self, until_ms: u64) {
        self.paused_until_ms = self.paused_until_ms.max(until_ms);
    }

    /// Allows requests at once, because the settings have changed.
    pub(super) fn reset(&mut self) {
        *self = Self {
            outage: self.outage.take(),
            ..Self::default()
        };
    }
}
