//! Checks the invariants of one shard's queue, by its requests, its books and its cursor.
//!
//! 1. No series is in two requests at once. A sample is sent only with or after the earlier ones of
//!    its series, unless those were dropped.
//! 2. The books add up. Each acknowledged sample is stored, and each missing one is pending, lost
//!    or doubtful.
//! 3. The receiver causes a drop only by its response to a small request with that sample, and only
//!    as the table of responses says.
//! 4. Paid divisions never exceed the accepted requests by more than 128, and repeats keep their
//!    rate.
//! 5. The cursor passes no pending sample. If its parts did, a kill would break the first invariant
//!    or this one.
//! 6. Once the receiver takes everything, the queue drains and no target stays held. `World::run`
//!    waits for that.

mod tests;

use super::receiver::{CANARY, Network};
use super::{Sample, World};
use crate::internal::{Form, OutgoingRequest, SampleAccounts};
use crate::{Compression, RequestId, SendResult};
use ringscrape_wal::scrape::Position;
use std::collections::{BTreeMap, HashMap, VecDeque};

const REPEATS_SAVED_MAX: f64 = 16.0;

#[derive(Debug, Clone, Copy, Default)]
struct Fate {
    position: Position,
    /// Whether any run has acknowledged or dropped it.
    is_settled: bool,
    /// In this run: the first request that began after it was refused, and the time of that.
    refused: Option<(RequestId, u64)>,
    was_too_large: bool,
}

#[derive(Debug, Clone, Copy, Default)]
struct Series {
    is_in_flight: bool,
    /// Whether this run has dropped a sample of it, and has had none accepted since.
    is_suspect: bool,
}

#[derive(Debug, Default)]
struct Tenant {
    accepted: u64,
    latest_accepted: Option<RequestId>,
    /// The tokens that repeats have taken of the bucket, and when that was counted.
    repeats: (f64, u64),
}

#[derive(Debug)]
struct Sent {
    tenant: String,
    samples: Vec<Sample>,
    form: Form,
    accepted_before: Option<RequestId>,
}

pub(super) struct Judge<'a> {
    world: &'a World,
    fates: Vec<Fate>,
    series: Vec<Series>,
    /// The logged samples from the oldest one on that is not settled.
    queued: VecDeque<Sample>,
    unsettled: u64,
    in_flight: BTreeMap<RequestId, Sent>,
    /// The latest refusal of each request that has not ended, by its first sample.
    refusals: HashMap<Sample, (Form, SendResult)>,
    upcoming: RequestId,
    tenants: HashMap<String, Tenant>,
    books: SampleAccounts,
    was_killed: bool,
}

impl<'a> Judge<'a> {
    pub(super) fn new(world: &'a World) -> Self {
        Self {
            world,
            fates: vec![Fate::default(); (world.rounds() * world.series) as usize],
            series: vec![Series::default(); world.series as usize],
            queued: VecDeque::new(),
            unsettled: 0,
            in_flight: BTreeMap::new(),
            refusals: HashMap::new(),
            upcoming: RequestId(0),
            tenants: HashMap::new(),
            books: SampleAccounts::default(),
            was_killed: false,
        }
    }

    fn series_of(&mut self, sample: Sample) -> &mut Series {
        &mut self.series[(sample % self.world.series) as usize]
    }

    pub(super) fn logged(&mut self, samples: impl Iterator<Item = Sample>, position: Position) {
        for sample in samples {
            self.fates[sample as usize].position = position;
            self.queued.push_back(sample);
            self.unsettled += 1;
        }
    }

    /// Forgets what a new process does not know.
    pub(super) fn killed(&mut self) {
        self.series.fill(Series::default());
        self.fates.iter_mut().for_each(|fate| fate.refused = None);
        self.in_flight.clear();
        self.upcoming = RequestId(0);
        self.tenants.clear();
        self.books = SampleAccounts::default();
        self.was_killed = true;
    }

    pub(super) fn sent(&mut self, outgoing: &OutgoingRequest, samples: &[Sample], now_ms: u64) {
        let name = outgoing.tenant.as_deref().unwrap_or_default();
        let samples = Vec::from_iter(samples.iter().copied().filter(|sample| *sample != CANARY));
        for sample in &samples {
            assert!(
                !self.series_of(*sample).is_in_flight,
                "{sample} is in flight twice"
            );
        }
        let mut latest = HashMap::new();
        for &sample in &samples {
            let before = latest.insert(sample % self.world.series, sample);
            let earlier = sample.checked_sub(self.world.series);
            let is_in_turn =
                |earlier| before == Some(earlier) || self.fates[earlier as usize].is_settled;
            assert!(
                before < Some(sample),
                "{sample} is out of order in its request"
            );
            assert!(earlier.is_none_or(is_in_turn), "{sample} overtakes");
            self.series_of(sample).is_in_flight = true;
        }
        for sample in samples.first().into_iter().chain(samples.last()) {
            assert_eq!(self.world.tenant_of(self.world.target_of(*sample)), name);
        }
        let tenant = self.tenants.entry(name.to_owned()).or_default();
        // The number of attempts also counts the halvings after a 413, which need no pause.
        let is_paced = |sample: &Sample| !self.fates[*sample as usize].was_too_large;
        if outgoing.request.attempt > 0 && samples.first().is_some_and(is_paced) {
            let (taken, counted_ms) = tenant.repeats;
            let taken = (taken - (now_ms - counted_ms) as f64 / 1e3).max(0.0) + 1.0;
            assert!(
                taken <= REPEATS_SAVED_MAX + 1.0,
                "repeats exceed their rate"
            );
            tenant.repeats = (taken, now_ms);
        }
        let sent = Sent {
            tenant: name.to_owned(),
            samples,
            form: outgoing.request.form,
            accepted_before: tenant.latest_accepted,
        };
        self.in_flight.insert(outgoing.request.id, sent);
        self.upcoming = RequestId(outgoing.request.id.0 + 1);
    }

    /// `books` are those after the queue has handled the response.
    pub(super) fn responded(
        &mut self,
        id: RequestId,
        result: &SendResult,
        books: SampleAccounts,
        network: &Network<'_>,
        now_ms: u64,
    ) {
        let sent = self.in_flight.remove(&id).unwrap();
        let before = std::mem::replace(&mut self.books, books);
        let settled = books.settled() - before.settled();
        let count = sent.samples.len() as u64;
        assert!(
            settled == 0 || settled == count,
            "{settled} of {count} are settled"
        );
        let stored = sent
            .samples
            .iter()
            .filter(|sample| network.has(**sample))
            .count();
        let acknowledged = books.acknowledged - before.acknowledged;
        assert!(acknowledged <= stored as u64, "acknowledged but not stored");

        let status = result.status().unwrap_or(0);
        let has_stored_the_rest = result.written().is_some_and(|written| written.samples > 0);
        // A 204 may have ignored 2.0, after a refusal in 1.0.
        let has_read = status == 204 && acknowledged == count;
        let is_accepted = (has_read || has_stored_the_rest) && settled == count;
        let refusal = sent
            .samples
            .first()
            .and_then(|sample| self.refusals.remove(sample));
        if is_accepted {
            let tenant = self.tenants.get_mut(&sent.tenant).unwrap();
            tenant.accepted += 1;
            tenant.latest_accepted = tenant.latest_accepted.max(Some(id));
            tenant.repeats.0 -= 2.0;
        } else if settled > 0 {
            // If a request also fails in the other form, its first refusal counts.
            let first = refusal.as_ref().filter(|(form, _)| *form != sent.form);
            let is_zstd = sent.form.compression == Compression::Zstd;
            let may_be_about_zstd = is_zstd && matches!(status, 403 | 405 | 406 | 413);
            let first = first
                .map(|(_, first)| first)
                .filter(|_| !may_refuse(result) || may_be_about_zstd);
            self.check_drop(&sent, first.unwrap_or(result), now_ms);
        } else if let Some(first) = sent.samples.first().filter(|_| may_refuse(result)) {
            self.refusals.insert(*first, (sent.form, result.clone()));
        }
        for &sample in &sent.samples {
            let series = self.series_of(sample);
            series.is_in_flight = false;
            series.is_suspect = !is_accepted && (series.is_suspect || settled > 0);
            let fate = &mut self.fates[sample as usize];
            self.unsettled -= u64::from(settled > 0 && !fate.is_settled);
            fate.is_settled |= settled > 0;
            fate.was_too_large |= status == 413;
        }
        if may_refuse(result) {
            for sample in &sent.samples {
                let refused = &mut self.fates[*sample as usize].refused;
                refused.get_or_insert((self.upcoming, now_ms));
            }
        }
    }

    fn check_drop(&mut self, sent: &Sent, result: &SendResult, now_ms: u64) {
        let status = result.status().unwrap_or(0);
        let count = sent.samples.len();
        assert!(may_refuse(result), "{status} has dropped samples");
        assert!(
            count <= self.world.plain_samples as usize,
            "{count} are dropped"
        );
        assert!(status != 413 || count == 1, "413 has dropped {count}");
        let is_firewall = matches!(status, 403 | 405 | 406);
        let has_own_words = ["out of order sample", "out of bounds"].contains(&result.text());
        let mut samples = sent.samples.iter();
        if has_own_words || samples.all(|sample| self.series_of(*sample).is_suspect) {
            return;
        }
        for sample in &sent.samples {
            let refused = self.fates[*sample as usize].refused;
            let (evidence_from, since_ms) = refused.expect("a first refusal is believed");
            assert!(
                sent.accepted_before >= Some(evidence_from),
                "dropped without evidence"
            );
            assert!(
                !is_firewall || now_ms >= since_ms + 60_000,
                "a firewall is believed early"
            );
        }
    }

    pub(super) fn check_divisions(&self, tenant: &str, paid: u64) {
        assert!(
            paid <= self.tenants[tenant].accepted + 128,
            "{paid} divisions"
        );
    }

    /// Checks the books after a poll, which `has_read_all` if nothing is only in the WAL.
    pub(super) fn check_books(&self, books: SampleAccounts, has_read_all: bool) {
        assert_eq!(
            books.settled(),
            self.books.settled(),
            "settled without a response"
        );
        // After a kill, some are pending for the second time.
        let is_right = match self.was_killed {
            true => books.pending >= self.unsettled,
            false => books.pending == self.unsettled,
        };
        assert!(
            is_right || !has_read_all,
            "{books:?} with {} unsettled",
            self.unsettled
        );
    }

    pub(super) fn check_cursor(&mut self, low_water: Position) {
        let fates = &self.fates;
        while self
            .queued
            .pop_front_if(|index| fates[*index as usize].is_settled)
            .is_some()
        {}
        if let Some(oldest) = self.queued.front() {
            assert!(
                low_water <= fates[*oldest as usize].position,
                "the cursor passes {oldest}"
            );
        }
    }

    /// Each of the closed `fences` has its targets and its position.
    pub(super) fn check_fences<'f>(
        &self,
        samples: &[Sample],
        fences: impl Iterator<Item = &'f (Vec<u64>, Position)>,
    ) {
        for (targets, from) in fences {
            for sample in samples.iter().filter(|sample| **sample != CANARY) {
                let is_before = self.fates[*sample as usize].position < *from;
                let target = self.world.target_of(*sample) as u64;
                assert!(
                    is_before || !targets.contains(&target),
                    "{sample} passes a fence"
                );
            }
        }
    }
}

/// Whether the table lets this response drop samples.
fn may_refuse(result: &SendResult) -> bool {
    match result.status() {
        Some(400 | 403 | 405 | 406 | 409 | 413 | 422) => true,
        Some(500) => result.text().starts_with("Permanent error"),
        _ => false,
    }
}
