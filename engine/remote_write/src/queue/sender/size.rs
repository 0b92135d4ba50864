//! Decides how many samples a request may have: fewer while requests fail, more when they succeed.
//!
//! A failure seldom says whether size was its cause. So the first success restores the full size,
//! and only a size that fails again is avoided, for a time that doubles with each further failure.
//!
//! The *safe* size is the size that Prometheus would send.

use ringscrape_model::settings::EndpointConfig;

/// The default of `max_samples_per_send`, here and in Prometheus.
const SAMPLES_DEFAULT: u32 = 10_000;
const SAMPLES_PROMETHEUS: u32 = 2_000;
/// Only a 413 makes requests smaller than this.
pub(super) const SAMPLES_MIN: u32 = 25;
/// The uncompressed size of a request. gRPC's default limit of 4 MiB applies inside many receivers,
/// which add a little to what they get.
const BYTES_MAX: usize = 4_000_000;
/// How long a size that has failed is avoided.
const AVOIDED_MS_MIN: u64 = 1_000;
const AVOIDED_MS_MAX: u64 = 10 * 60_000;
/// The same maximum for sizes up to the safe size, because staying below that costs throughput.
const SAFE_AVOIDED_MS_MAX: u64 = 10_000;
/// A size is avoided for at least this many times the time that its failure has cost.
const AVOIDANCE_FACTOR: u64 = 20;

/// A size that has failed, and has not been accepted since.
#[derive(Debug, Clone, Copy)]
struct Ceiling {
    failed_samples: u32,
    /// The size that has failed last, which may be smaller.
    last_failed_samples: u32,
    /// The limit that holds until `until_ms`.
    limit: u32,
    until_ms: u64,
    /// How long the size was last avoided; 0 while it may have failed by chance.
    avoided_ms: u64,
    /// The largest request that has been accepted since.
    largest_accepted: Option<u32>,
}

impl Ceiling {
    fn avoid(&mut self, lost_ms: u64, ms_max: u64, now_ms: u64) {
        let avoided_ms = (2 * self.avoided_ms).max(AVOIDANCE_FACTOR * lost_ms);
        self.avoided_ms = avoided_ms.clamp(AVOIDED_MS_MIN, ms_max);
        self.until_ms = now_ms + self.avoided_ms;
    }

    /// The size to try after an accepted one. It bisects towards the size that failed, and doubles
    /// once it is close.
    fn step_from(&self, accepted: u32) -> u32 {
        let known = accepted.max(self.limit);
        let double = known.saturating_mul(2);
        match self.last_failed_samples.saturating_sub(known) > (known / 4).max(SAMPLES_MIN) {
            true => double.min(known.midpoint(self.last_failed_samples)),
            false => double,
        }
    }

    /// Whether an accepted request shows that size was not the cause. Requests differ a little in
    /// size, so a slightly smaller one suffices if the failure may have been chance, unless the
    /// same size has failed before (`is_repeat`).
    fn is_disproved_by(&self, samples: u32, is_repeat: bool) -> bool {
        let is_near = self.avoided_ms == 0
            && !is_repeat
            && samples >= self.failed_samples - self.failed_samples / 4;
        samples > self.limit && (is_near || samples >= self.failed_samples)
    }
}

/// The current size limit for requests.
#[derive(Debug, Clone, Copy)]
pub(crate) struct SizeLimit {
    configured: u32,
    /// Set for OTLP.
    configured_bytes: Option<usize>,
    timeout_ms: u64,
    samples: u32,
    /// One for sizes up to the safe size and one for larger sizes, so that an outage does not erase
    /// a receiver's limit.
    ceilings: [Option<Ceiling>; 2],
    /// The size whose failure was last dismissed as chance, although only a smaller request has
    /// succeeded.
    dismissed_failure: Option<u32>,
}

impl SizeLimit {
    pub(super) fn new(endpoint: &EndpointConfig) -> Self {
        let configured = endpoint.queue.samples_per_send_max.max(1);
        Self {
            configured,
            configured_bytes: endpoint.otlp.map(|otlp| otlp.bytes_per_send_max),
            timeout_ms: endpoint.remote_timeout_ms,
            samples: configured,
            ceilings: [None; 2],
            dismissed_failure: None,
        }
    }

    /// The most samples in a request.
    pub(super) fn samples(&self) -> u32 {
        self.samples
    }

    /// The safe number of samples in a request: with the default settings, as many as in
    /// Prometheus.
    pub(super) fn safe_samples(&self) -> u32 {
        let share = self.configured / (SAMPLES_DEFAULT / SAMPLES_PROMETHEUS);
        share
            .clamp(SAMPLES_MIN, SAMPLES_PROMETHEUS)
            .min(self.configured)
    }

    /// The samples at which a batch is full. A limit below the safe size seldom lasts, and batches
    /// can be cut but not joined.
    pub(crate) fn batch_samples(&self) -> u32 {
        self.samples.max(self.safe_samples())
    }

    /// The most uncompressed bytes in a request. Asking for more samples allows more bytes.
    fn bytes(&self) -> usize {
        let samples = self.configured.clamp(SAMPLES_DEFAULT, 2 * SAMPLES_DEFAULT);
        self.configured_bytes
            .unwrap_or(BYTES_MAX / SAMPLES_DEFAULT as usize * samples as usize)
    }

    /// The uncompressed bytes at which a batch is full. The encoder stops a little later.
    pub(crate) fn batch_bytes(&self) -> usize {
        self.bytes() - self.bytes() / 16
    }

    /// About how many samples of a request fit the limits, given its uncompressed size.
    pub(super) fn samples_fitting(&self, samples: u32, bytes: usize) -> u32 {
        let by_bytes = match bytes > self.bytes() {
            true => (samples as usize * self.batch_bytes() / bytes) as u32,
            false => samples,
        };
        by_bytes.clamp(1, self.samples)
    }

    /// Whether only smaller requests have been accepted since a large one failed.
    pub(super) fn is_risky(&self, samples: u32) -> bool {
        let accepted = self.ceilings[1].and_then(|ceiling| ceiling.largest_accepted);
        accepted.is_some_and(|accepted| accepted.max(self.safe_samples()) < samples)
    }

    /// Notes a failure that has cost `lost_ms`. If the size has failed before while smaller
    /// requests succeeded, goes back to those and returns true.
    pub(super) fn failed_again(&mut self, samples: u32, lost_ms: u64, now_ms: u64) -> bool {
        let is_large = samples > self.safe_samples();
        let Some(ceiling) = &mut self.ceilings[usize::from(is_large)] else {
            return false;
        };
        let Some(accepted) = ceiling
            .largest_accepted
            .filter(|accepted| *accepted < samples)
        else {
            return false;
        };
        if samples > self.samples || samples <= ceiling.limit {
            return false;
        }
        let avoided_ms_max = match is_large || lost_ms >= self.timeout_ms {
            // One timeout may have been a short outage.
            true if lost_ms >= self.timeout_ms && ceiling.avoided_ms <= SAFE_AVOIDED_MS_MAX => {
                2 * SAFE_AVOIDED_MS_MAX
            }
            true => AVOIDED_MS_MAX,
            false => SAFE_AVOIDED_MS_MAX,
        };
        let least = if is_large { 0 } else { samples / 2 };
        ceiling.avoid(lost_ms, avoided_ms_max, now_ms);
        ceiling.failed_samples = samples.max(ceiling.failed_samples);
        ceiling.limit = ceiling.limit.max(accepted).max(least);
        self.samples = ceiling.limit;
        ceiling.last_failed_samples = samples;
        true
    }

    /// Goes down to the safe size, because a request of this size keeps failing.
    pub(super) fn lower_to_safe(&mut self, samples: u32) {
        self.lower(samples, self.safe_samples());
    }

    /// Goes down to the safe size for a while, because a failure costs a pause of `lost_ms`.
    pub(super) fn hold_at_safe(&mut self, samples: u32, lost_ms: u64, now_ms: u64) {
        if let Some(ceiling) = self.lower(samples, self.safe_samples()) {
            ceiling.avoid(lost_ms, AVOIDED_MS_MAX, now_ms);
        }
    }

    /// Lets all sizes be tried again, because an outage has ended.
    pub(super) fn allow_all_sizes(&mut self) {
        if self.samples == 1 {
            // A 413 that even single samples got was not about their size.
            self.samples = self.configured;
            self.ceilings = [None; 2];
        }
        for ceiling in self.ceilings.iter_mut().flatten() {
            ceiling.until_ms = 0;
            ceiling.avoided_ms = ceiling.avoided_ms.min(AVOIDED_MS_MIN);
        }
    }

    /// Lowers the limit below the safe size, because a request of this size keeps failing.
    pub(super) fn divide(&mut self, samples: u32, parts: u32) {
        let part = Some(samples.div_ceil(parts)).filter(|part| *part >= 2 * SAMPLES_MIN);
        self.lower(samples, part.unwrap_or(SAMPLES_MIN));
    }

    /// Notes a 413 to a request of so many `samples`, which is to be cut into so many `parts`.
    pub(super) fn note_too_large(&mut self, samples: u32, parts: u32, lost_ms: u64, now_ms: u64) {
        let least = Some(self.safe_samples()).filter(|safe_samples| *safe_samples < samples);
        if !self.failed_again(samples, lost_ms, now_ms)
            && let Some(ceiling) =
                self.lower(samples, samples.div_ceil(parts).max(least.unwrap_or(1)))
        {
            ceiling.avoid(least.map_or(0, |_| lost_ms), AVOIDED_MS_MAX, now_ms);
        }
    }

    /// Lowers the limit. Returns the new ceiling if that rules out the size that has `failed`.
    fn lower(&mut self, failed: u32, limit: u32) -> Option<&mut Ceiling> {
        let is_new_limit = limit < failed && failed <= self.samples;
        let is_large = failed > self.safe_samples();
        self.samples = self.samples.min(limit);
        let ceiling = &mut self.ceilings[usize::from(is_large)];
        // A receiver that has shown a size limit is not sent the full size again in one step.
        let avoided_ms = ceiling
            .filter(|_| is_large)
            .map_or(0, |known| known.avoided_ms);
        is_new_limit.then(|| {
            let failed = ceiling
                .filter(|_| avoided_ms > 0)
                .map_or(failed, |known| known.failed_samples.max(failed));
            ceiling.insert(Ceiling {
                failed_samples: failed,
                last_failed_samples: failed,
                limit,
                until_ms: 0,
                avoided_ms: avoided_ms / 2,
                largest_accepted: None,
            })
        })
    }

    /// Notes an accepted request, and raises the limit as far as is likely to succeed.
    pub(super) fn note_accepted(&mut self, samples: u32, elapsed_ms: u64, now_ms: u64) {
        // On a thin link the time grows with the size, and a timeout wastes all that was sent.
        let in_time = u64::from(samples).saturating_mul(self.timeout_ms / 4) / elapsed_ms.max(1);
        // Up to the safe size the limit grows regardless, because the latency may not depend on the
        // size.
        let least = samples
            .saturating_add(samples.div_ceil(4))
            .max(self.samples)
            .min(self.safe_samples());
        let mut limit = in_time.clamp(least.into(), self.configured.into()) as u32;
        if elapsed_ms < self.timeout_ms / 2 {
            limit = limit.max(self.samples);
        }
        for place in &mut self.ceilings {
            let is_over = |ceiling: &mut Ceiling| {
                ceiling.is_disproved_by(
                    samples,
                    self.dismissed_failure == Some(ceiling.failed_samples),
                )
            };
            if let Some(over) = place.take_if(is_over) {
                self.dismissed_failure =
                    (samples < over.failed_samples).then_some(over.failed_samples);
            }
            let Some(ceiling) = place else { continue };
            ceiling.largest_accepted = ceiling.largest_accepted.max(Some(samples));
            if now_ms < ceiling.until_ms {
                // The accepted request may have been in flight when the limit was lowered.
                ceiling.limit = ceiling.limit.max(samples);
                limit = limit.min(ceiling.limit);
            } else if ceiling.avoided_ms > 0 {
                limit = limit.min(ceiling.step_from(samples).max(self.samples));
            }
        }
        self.samples = limit;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::model::endpoint;

    #[test]
    fn a_limit_of_a_second_is_soon_forgotten() {
        let mut limit = SizeLimit::new(&endpoint());
        for _ in 0..40 {
            limit.note_too_large(limit.samples(), 2, 0, 0);
        }
        limit.note_accepted(1, 1, AVOIDED_MS_MIN - 1);
        assert_eq!(limit.samples(), 1);
        for _ in 0..30 {
            limit.note_accepted(limit.samples(), 1, AVOIDED_MS_MIN);
        }
        assert_eq!(limit.samples(), 10_000);
    }

    #[test]
    fn a_limit_that_stays_is_tried_seldom() {
        let mut limit = SizeLimit::new(&endpoint());
        let mut refused = 0;
        let mut sent = 0;
        for second in 0..24 * 3_600 {
            sent += u64::from(limit.samples());
            if limit.samples() > 2_500 {
                refused += 1;
                limit.note_too_large(limit.samples(), 2, 0, second * 1_000);
            } else {
                limit.note_accepted(limit.samples(), 1, second * 1_000);
            }
        }
        assert!(refused < 24 * 6 + 20, "{refused}");
        assert!(sent > 24 * 3_600 * 1_250, "{sent}");
    }

    #[test]
    fn after_an_outage_requests_are_as_large_as_the_link_allows() {
        for (elapsed_ms, samples) in [(50, 10_000), (2_500, 3_000), (20_000, 1_250)] {
            let mut limit = SizeLimit::new(&endpoint());
            limit.lower_to_safe(10_000);
            limit.divide(limit.samples(), 2);
            assert_eq!(limit.samples(), 1_000);
            limit.note_accepted(1_000, elapsed_ms, 0);
            assert_eq!(limit.samples(), samples);
        }
    }
}
