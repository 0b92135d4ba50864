//! Limits the requests that search for refused series, by rate and by credit.
//!
//! Each refused request uses up credit and each accepted one earns some; without credit, a refused
//! request of the plain size is dropped instead of bisected, as Prometheus drops it.
//!
//! Looking again among series that have failed before also takes *spare* credit. That grows
//! slowly unless it finds something, so that a lasting refusal costs few requests.

/// The initial credit: the number of refused requests that the search for bad series may cause
/// before any request succeeds.
const CREDIT: u32 = 64;
const CREDIT_PER_TAKEN: u32 = 4;
const CREDIT_MAX: u32 = 1_024;
/// The credit that a search which may find nothing leaves for others.
const CREDIT_RESERVED: u32 = 16;
const SPARE_PER_TAKEN: f64 = 0.25;
/// Spare credit also grows by this share of the rate of a search.
const SPARE_SHARE: f64 = 0.001;
/// After this many steps in vain, spare credit lasts for about one path to a single series.
const IN_VAIN_MAX: u32 = 12;
const SPARE_IN_VAIN: f64 = 20.0;
/// The minimum capacity of the token bucket.
const BURST_MIN: f64 = 5.0;
/// Bisecting is abandoned if the batches that wait for their refused series to be found exceed this
/// many compressed bytes.
const BYTES_APART_MAX: usize = 32 << 20;
/// While their requests fail, they take samples from this many further batches, which lets other
/// targets through. The rest waits in the log, because a batch sends one request at a time.
const BATCHES_WHILE_WAITING: u32 = 3;

#[derive(Debug)]
pub(super) struct SearchBudget {
    requests_per_s: f64,
    tokens: f64,
    refilled_at_ms: u64,
    /// How many more requests may be refused.
    credit: u32,
    spare: f64,
    /// The steps of searches among suspects since one of them has passed.
    in_vain: u32,
    /// The compressed size of the separate batches that isolate or retry refused series.
    bytes_apart: usize,
    /// Set from a failure until a refusal is proven: how many batches have added samples to them.
    waiting: Option<u32>,
    /// Whether the last request belonged to a search.
    was_apart: bool,
}

impl SearchBudget {
    pub(super) fn new(requests_per_s: f64, now_ms: u64) -> Self {
        Self {
            requests_per_s,
            tokens: BURST_MIN,
            refilled_at_ms: now_ms,
            credit: CREDIT,
            spare: CREDIT.into(),
            in_vain: 0,
            bytes_apart: 0,
            waiting: None,
            was_apart: false,
        }
    }

    /// Adds the tokens for the time since the last call.
    pub(super) fn refill(&mut self, now_ms: u64) {
        let elapsed_ms = now_ms.saturating_sub(self.refilled_at_ms);
        self.refilled_at_ms = now_ms;
        let refill = elapsed_ms as f64 / 1_000.0 * self.requests_per_s;
        self.earn_spare(refill * SPARE_SHARE);
        self.tokens = (self.tokens + refill).min(self.requests_per_s.max(BURST_MIN));
    }

    /// Takes the token for one request, if there is one.
    pub(super) fn take_token(&mut self) -> bool {
        let has_token = self.tokens >= 1.0;
        if has_token {
            self.tokens -= 1.0;
        }
        has_token
    }

    /// How many of `free` request slots searches may take ahead of ordinary batches: half. For a
    /// single slot they take turns.
    pub(super) fn reserved(&self, free: u32) -> u32 {
        match free {
            1 => u32::from(!self.was_apart),
            free => free.div_ceil(2),
        }
    }

    /// Notes the start of a request, which belongs to a search if `is_apart`.
    pub(super) fn note_started(&mut self, is_apart: bool) {
        self.was_apart = is_apart;
    }

    pub(super) fn note_taken(&mut self) {
        self.credit = (self.credit + CREDIT_PER_TAKEN).min(CREDIT_MAX);
        self.earn_spare(SPARE_PER_TAKEN);
    }

    /// Notes that series which had failed have been accepted.
    pub(super) fn note_found(&mut self) {
        self.in_vain = 0;
        self.earn_spare(CREDIT_PER_TAKEN.into());
    }

    /// Pays for a step among suspects. The longer none passes, the less it is worth.
    pub(super) fn spend_on_suspects(&mut self, refusals_in_a_row: u32) {
        self.in_vain = self.in_vain.saturating_add(1);
        self.spend_spare(refusals_in_a_row.div_ceil(4).clamp(1, 4));
        if self.in_vain >= IN_VAIN_MAX {
            self.spare = self.spare.min(SPARE_IN_VAIN);
        }
    }

    fn earn_spare(&mut self, requests: f64) {
        let share = 1.0 / f64::from((1 + self.in_vain / IN_VAIN_MAX).min(4));
        self.spare = (self.spare + requests * share).min(f64::from(2 * CREDIT));
    }

    pub(super) fn spend_spare(&mut self, requests: u32) {
        self.spare = (self.spare - f64::from(requests)).max(0.0);
    }

    pub(super) fn note_refused(&mut self) {
        self.credit = self.credit.saturating_sub(1);
    }

    pub(super) fn set_bytes_apart(&mut self, bytes: usize) {
        self.bytes_apart = bytes;
        self.waiting.take_if(|_| bytes == 0);
    }

    pub(super) fn begin_waiting(&mut self) {
        self.waiting.get_or_insert(0);
    }

    pub(super) fn end_waiting(&mut self) {
        self.waiting = None;
    }

    pub(super) fn note_added_apart(&mut self) {
        self.waiting = self.waiting.map(|count| count + 1);
    }

    /// Raises the credit to what it was at first.
    pub(super) fn restore_credit(&mut self) {
        self.credit = self.credit.max(CREDIT);
        self.restore_spare();
    }

    pub(super) fn restore_spare(&mut self) {
        self.spare = self.spare.max(CREDIT.into());
    }

    pub(super) fn is_spent(&self) -> bool {
        self.credit == 0 || self.is_full()
    }

    pub(super) fn is_full(&self) -> bool {
        self.bytes_apart > BYTES_APART_MAX
    }

    /// Whether the separate batches may take samples from another batch. `is_urgent` says that it
    /// holds up other targets.
    pub(super) fn has_room(&self, is_urgent: bool) -> bool {
        let batches_max = if is_urgent { BATCHES_WHILE_WAITING } else { 1 };
        !self.is_full() && self.waiting.is_none_or(|count| count < batches_max)
    }

    /// Whether this many refused requests leave enough credit for other searches.
    pub(super) fn has_credit_for(&self, requests: u32) -> bool {
        self.credit > CREDIT_RESERVED + requests
    }

    /// Whether hardly any spare credit has been needed for a long time.
    pub(super) fn is_idle(&self) -> bool {
        self.can_spare(2 * CREDIT - CREDIT_RESERVED)
    }

    pub(super) fn can_spare(&self, requests: u32) -> bool {
        self.spare > requests.into()
    }
}
