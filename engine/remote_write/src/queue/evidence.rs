//! The second rule of sending: drop only on evidence.
//!
//! A 4xx that is not in the table of receivers may be about the samples, or it may be what every
//! request gets for now. Its kind is *proven* to be about samples once a single one has been
//! refused both before and after the receiver took others. Even then, a request loses samples only
//! if the receiver has taken something since it first refused that request.
//!
//! Times here are request numbers, which tell whether one request began after another had ended.

use super::retry::SendResult;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

/// How many words of an error's text identify its kind.
const WORDS: usize = 5;
const KINDS_MAX: usize = 32;
/// How often a sample must be refused between accepted ones, if such errors have passed before.
const ROUNDS_IF_PASSING: u32 = 10;
/// No receiver means to limit requests to this size.
pub(crate) const SMALL_BYTES: usize = 4 << 10;
/// How long it is remembered that an error has passed.
const PASSING_MS: u64 = 5 * 60_000;

/// An error's status code and first words, without those that may be numbers or names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ErrorKind(Option<u16>, String);

impl ErrorKind {
    pub(crate) fn of(result: &SendResult) -> Self {
        let words = (result.text()).split(|c: char| !c.is_alphanumeric() && c != '_');
        let plain = words.filter(|word| !word.is_empty() && word.chars().all(char::is_alphabetic));
        Self(result.status(), Vec::from_iter(plain.take(WORDS)).join(" "))
    }

    pub(crate) fn has_words(&self) -> bool {
        !self.1.is_empty()
    }
}

/// The latest requests that the receiver has taken. They speak for earlier refusals.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Taken {
    /// When the latest request began whose samples the receiver has stored or judged.
    samples: Option<u64>,
    /// The same, or when the latest empty request began that it has accepted.
    any: Option<u64>,
}

/// A refused request, shared by its parts.
#[derive(Debug)]
struct Refusal {
    kind: ErrorKind,
    at: u64,
    samples: u32,
    /// How many of these have been accepted since.
    accepted: AtomicU32,
}

/// How a payload, or the larger ones that it was part of, have been refused.
#[derive(Debug, Clone, Default)]
pub(crate) struct History {
    first_at: Option<u64>,
    latest: Option<Arc<Refusal>>,
    /// How often it has been refused alone with accepted requests in between.
    rounds: u32,
}

impl History {
    /// Notes that the request that began `at` was refused with words that blame its samples.
    pub(crate) fn note_explained(&mut self, at: u64) {
        self.first_at.get_or_insert(at);
    }

    pub(crate) fn latest_kind(&self) -> Option<&ErrorKind> {
        self.latest.as_ref().map(|one| &one.kind)
    }

    /// Whether the payload is a step of a search, for whatever error.
    pub(crate) fn is_searched(&self) -> bool {
        self.first_at.is_some()
    }

    pub(crate) fn is_refused(&self) -> bool {
        self.latest.is_some()
    }

    /// Whether the receiver had taken a request between the latest refusal and this time.
    pub(crate) fn is_followed_by(&self, taken: Taken) -> bool {
        self.latest
            .as_ref()
            .is_some_and(|one| taken.any >= Some(one.at))
    }

    /// Whether the payload is a single sample that has been refused alone.
    pub(crate) fn is_refused_alone(&self) -> bool {
        self.latest.as_ref().is_some_and(|one| one.samples == 1)
    }
}

/// A request that has been refused in the plain form.
#[derive(Debug)]
pub(crate) struct Refused<'a> {
    pub(crate) result: &'a SendResult,
    pub(crate) samples: u32,
    /// Its uncompressed size.
    pub(crate) bytes: usize,
    /// Whether its samples are old, and the error speaks of age.
    pub(crate) is_too_old: bool,
    /// Whether an empty request is enough to confirm a proven kind.
    pub(crate) is_expected: bool,
    /// What the receiver had taken when it began.
    pub(crate) taken: Taken,
    /// The time of the response.
    pub(crate) at: u64,
}

impl Refused<'_> {
    /// Whether the error looks like a limit that no sample is to blame for. Words are only a hint,
    /// because the text may quote a refused series.
    pub(crate) fn is_limit(&self) -> bool {
        let text = self.result.text().to_ascii_lowercase();
        text.contains("rate limit")
            || text.contains("too many requests")
            || (self.result.status() == Some(413) && self.bytes <= SMALL_BYTES)
    }
}

/// What a refusal shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The request has a sample that the receiver refuses for what it is.
    Proven,
    /// Its kind is proven, but the receiver has taken nothing since.
    Likely,
    Unknown,
    /// Its kind has been given for samples that were accepted later, as by a rate limit.
    Passing,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Meaning {
    AboutSamples,
    /// Proven only against an empty request. A backlog that is all too old allows no more.
    AboutOldSamples,
    /// Until this monotonic time.
    Passing(u64),
}

/// What one receiver's responses have shown about its refusals.
#[derive(Debug, Default)]
pub(crate) struct Evidence {
    kinds: Vec<(ErrorKind, Meaning)>,
    taken: Taken,
    /// The refusals since the receiver last took a request.
    in_a_row: u32,
    /// The latest canary, if it was accepted.
    canary: Option<Canary>,
}

/// A canary that the receiver has accepted.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Canary {
    /// When its request began.
    pub(crate) at: u64,
    pub(crate) timestamp_ms: i64,
    /// Until this monotonic time, another may follow without a wait.
    pub(crate) until_ms: u64,
}

impl Evidence {
    pub(crate) fn taken(&self) -> Taken {
        self.taken
    }

    pub(crate) fn refusals_in_a_row(&self) -> u32 {
        self.in_a_row
    }

    /// Notes that the receiver has stored or judged the samples of the request that began `at`.
    pub(crate) fn note_samples_taken(&mut self, at: u64) {
        self.taken.samples = self.taken.samples.max(Some(at));
        self.in_a_row = 0;
        self.note_empty_taken(at);
    }

    pub(crate) fn note_empty_taken(&mut self, at: u64) {
        self.taken.any = self.taken.any.max(Some(at));
    }

    /// Notes that a whole payload was accepted. If so are all parts of a refused request, that
    /// refusal was not about its samples, and this returns true.
    pub(crate) fn note_accepted(&mut self, history: &History, samples: u32, now_ms: u64) -> bool {
        if let Some(refusal) = &history.latest
            && refusal.accepted.fetch_add(samples, Relaxed) + samples == refusal.samples
        {
            self.learn(&refusal.kind, Meaning::Passing(now_ms + PASSING_MS));
            return true;
        }
        false
    }

    /// Notes an accepted canary, or `None` for one that has failed.
    pub(crate) fn note_canary(&mut self, canary: Option<Canary>) {
        self.canary = canary;
        if let Some(canary) = canary {
            self.note_samples_taken(canary.at);
        }
    }

    pub(crate) fn canary(&self) -> Option<Canary> {
        self.canary
    }

    /// Whether the canary is the latest sample that the receiver has taken.
    pub(crate) fn is_canary_latest(&self) -> bool {
        self.canary
            .is_some_and(|one| Some(one.at) == self.taken.samples)
    }

    /// Whether the receiver has taken any sample since the first refusal in this history.
    pub(crate) fn has_taken_since(&self, history: &History) -> bool {
        history
            .first_at
            .is_some_and(|at| self.taken.samples >= Some(at))
    }

    /// Forgets all proofs, because the receiver may be another one now.
    pub(crate) fn doubt(&mut self) {
        (self.kinds).retain(|(_, meaning)| matches!(meaning, Meaning::Passing(_)));
    }

    /// Whether errors like this one are proven to be about samples.
    pub(crate) fn is_proven(&self, result: &SendResult) -> bool {
        self.meaning(&ErrorKind::of(result)) == Some(Meaning::AboutSamples)
    }

    /// Whether one more refusal of the single sample with this history could prove its kind.
    pub(crate) fn is_decisive(&self, history: &History) -> bool {
        let latest = history
            .latest
            .as_ref()
            .filter(|one| one.samples == 1 && self.taken.samples >= Some(one.at));
        latest.is_some_and(|one| match self.meaning(&one.kind) {
            Some(Meaning::AboutSamples) => false,
            Some(Meaning::Passing(_)) => history.rounds + 1 >= ROUNDS_IF_PASSING,
            Some(Meaning::AboutOldSamples) => true,
            // Words that differ from series to series must not cost a pause each.
            None => !self
                .kinds
                .iter()
                .any(|(kind, meaning)| kind.0 == one.kind.0 && *meaning == Meaning::AboutSamples),
        })
    }

    /// Adds a refusal to its payload's `history`, and says what it shows.
    pub(crate) fn judge(
        &mut self,
        refused: &Refused<'_>,
        history: &mut History,
        now_ms: u64,
    ) -> Verdict {
        let (kind, taken) = (ErrorKind::of(refused.result), refused.taken);
        self.in_a_row = self.in_a_row.saturating_add(1);
        let meaning = self.meaning(&kind);
        let is_limit = refused.is_limit();
        let is_passing =
            is_limit || matches!(meaning, Some(Meaning::Passing(until_ms)) if now_ms < until_ms);
        let before = history.latest.take().filter(|before| before.kind == kind);
        if before.is_none() {
            history.rounds = 0;
        }
        let shown = before
            .filter(|before| before.samples == 1)
            .and_then(|before| {
                let by_empty = refused.is_too_old && !is_limit && taken.any >= Some(before.at);
                let by_samples =
                    (taken.samples >= Some(before.at)).then_some(Meaning::AboutSamples);
                by_samples.or(by_empty.then_some(Meaning::AboutOldSamples))
            });
        if let Some(shown) = shown.filter(|_| meaning != Some(Meaning::AboutSamples)) {
            history.rounds += 1;
            if !is_passing || history.rounds >= ROUNDS_IF_PASSING {
                self.learn(&kind, shown);
            }
        }
        let is_proven = match self.meaning(&kind) {
            Some(Meaning::AboutSamples) => true,
            Some(Meaning::AboutOldSamples) => refused.is_too_old,
            Some(Meaning::Passing(_)) | None => false,
        };
        let first_at = *history.first_at.get_or_insert(refused.at);
        history.latest = Some(Arc::new(Refusal {
            kind,
            at: refused.at,
            samples: refused.samples,
            accepted: AtomicU32::new(0),
        }));
        let taken_at = if refused.is_expected {
            taken.any
        } else {
            taken.samples
        };
        match is_proven {
            true if taken_at >= Some(first_at) => Verdict::Proven,
            true => Verdict::Likely,
            false if is_passing => Verdict::Passing,
            false => Verdict::Unknown,
        }
    }

    fn meaning(&self, kind: &ErrorKind) -> Option<Meaning> {
        let known = self.kinds.iter().find(|(own, _)| own == kind);
        known.map(|(_, meaning)| *meaning)
    }

    fn learn(&mut self, kind: &ErrorKind, meaning: Meaning) {
        self.kinds.retain(|(own, _)| own != kind);
        self.kinds.truncate(KINDS_MAX - 1);
        self.kinds.insert(0, (kind.clone(), meaning));
    }
}

/// Whether the text, before any series that it quotes, says that something is too old.
pub(crate) fn speaks_of_age(result: &SendResult) -> bool {
    let text = result.text().to_ascii_lowercase();
    let own = text.split('=').next().unwrap_or_default();
    let hints = [
        "beyond retention",
        " older than",
        " in the past",
        " age limit",
    ];
    hints.iter().any(|hint| own.contains(hint))
}

/// Whether the text says more than the status does, so that an outage would have other words.
pub(crate) fn has_own_words(result: &SendResult) -> bool {
    let words = ErrorKind::of(result).1.to_ascii_lowercase();
    let status = result
        .status()
        .and_then(|code| http::StatusCode::from_u16(code).ok());
    let phrase = status.and_then(|status| status.canonical_reason());
    !words.is_empty() && phrase.is_none_or(|phrase| !words.contains(&phrase.to_ascii_lowercase()))
}
