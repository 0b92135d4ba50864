//! Chooses between an endpoint's two forms of request, by what the receiver accepts.
//!
//! The *preferred* form is 1.0 with zstd, or 2.0 if that is configured, and the *fallback* is 1.0
//! with snappy. A configured compression applies to both. The preferred form is given up when the
//! fallback succeeds for a request that has just failed in the preferred form, and is tried again
//! later if that may have been chance. OTLP has one form.

use crate::compress::request::{Compression, Form, Message};
use crate::otlp;
use crate::queue::retry::SendResult;
use ringscrape_model::settings::{CompressionChoice, EndpointConfig, ProtobufMessage};

/// The pauses before the preferred form is tried again. After the last it is given up for good.
const PAUSES_MS: [u64; 3] = [60_000, 10 * 60_000, 60 * 60_000];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Choice {
    Preferred,
    /// The preferred form has failed once for a request that then succeeded in the fallback form.
    PreferredOnProbation,
    /// The fallback is used until this monotonic time.
    FallbackUntil(u64),
    Fallback,
}

/// The state of one queue's negotiation.
#[derive(Debug, Clone, Copy)]
pub(super) struct ProtocolNegotiation {
    preferred: Form,
    fallback: Form,
    choice: Choice,
    /// Whether the receiver has ever read the preferred form.
    has_worked: bool,
    /// How often the preferred form has been given up since it last worked.
    fallbacks: usize,
}

impl ProtocolNegotiation {
    pub(super) fn new(endpoint: &EndpointConfig) -> Self {
        let compression = match endpoint.compression {
            CompressionChoice::Zstd => Compression::Zstd,
            CompressionChoice::Auto | CompressionChoice::Snappy => Compression::Snappy,
        };
        let only = endpoint.otlp.map(|_| otlp::body::FORM);
        Self {
            preferred: only.unwrap_or(match (endpoint.protobuf_message, endpoint.compression) {
                (ProtobufMessage::Version2, _) => Form::v2(compression),
                (_, CompressionChoice::Auto) => Form::v1(Compression::Zstd),
                _ => Form::v1(compression),
            }),
            fallback: only.unwrap_or(Form::v1(compression)),
            choice: Choice::Preferred,
            has_worked: false,
            fallbacks: 0,
        }
    }

    /// Starts with the form that was negotiated before a restart.
    pub(super) fn set_known_form(&mut self, form: Form) {
        self.has_worked = form == self.preferred;
        if !self.has_worked {
            self.choice = Choice::Fallback;
        }
    }

    /// Whether `form` is a result that is worth saving for the next start.
    pub(super) fn is_known(&self) -> bool {
        let is_confirmed = self.choice == Choice::Preferred && self.has_worked;
        self.preferred != self.fallback && (is_confirmed || self.choice == Choice::Fallback)
    }

    pub(super) fn has_worked(&self) -> bool {
        self.has_worked
    }

    /// Whether `form` has a compression that the receiver is not yet known to support.
    pub(super) fn is_unconfirmed(&self, form: Form) -> bool {
        !self.has_worked && form == self.form() && form != self.safe_form()
    }

    pub(super) fn is_fallback(&self, form: Form) -> bool {
        form == self.fallback
    }

    pub(super) fn is_on_probation(&self) -> bool {
        self.choice == Choice::PreferredOnProbation
    }

    /// The form of new batches.
    pub(super) fn form(&self) -> Form {
        match self.choice {
            Choice::Preferred | Choice::PreferredOnProbation => self.preferred,
            Choice::FallbackUntil(_) | Choice::Fallback => self.fallback,
        }
    }

    /// The conservative form for a request that keeps failing. 2.0 is kept, because 1.0 cannot
    /// carry everything.
    pub(super) fn safe_form(&self) -> Form {
        match self.preferred.message {
            Message::V1 => self.fallback,
            Message::V2 => self.form(),
        }
    }

    /// The alternative to `safe_form`, if the endpoint has two forms.
    pub(super) fn other_form(&self) -> Option<Form> {
        let forms = [self.preferred, self.fallback];
        forms.into_iter().find(|form| *form != self.safe_form())
    }

    /// Falls back and returns true if the response says that the preferred form is unsupported.
    pub(super) fn is_unsupported(&mut self, form: Form, result: &SendResult, now_ms: u64) -> bool {
        let is_unsupported = form != self.fallback
            && (result.status() == Some(415) || result.has_ignored_body(form));
        // After a reload, the form may be neither of the two.
        if is_unsupported && form == self.preferred {
            self.fall_back(true, now_ms);
        }
        is_unsupported
    }

    /// Notes that the receiver has read a request in `form`. `before` has the form and the status
    /// of the attempt before it, if that failed.
    pub(super) fn note_supported(
        &mut self,
        form: Form,
        before: Option<(Form, Option<u16>)>,
        now_ms: u64,
    ) {
        if form == self.preferred {
            self.choice = Choice::Preferred;
            self.has_worked = true;
            self.fallbacks = 0;
            return;
        }
        match (
            self.choice,
            before.filter(|(form, _)| *form == self.preferred),
        ) {
            (Choice::FallbackUntil(at_ms), _) if at_ms <= now_ms => {
                self.choice = Choice::PreferredOnProbation
            }
            // Giving up 2.0 costs histograms, so one error is not enough once it has worked.
            (Choice::Preferred, Some((failed, _)))
                if self.has_worked && failed.message == Message::V2 =>
            {
                self.choice = Choice::PreferredOnProbation
            }
            // A receiver that ignores the headers responds like this when it fails to decode.
            (_, Some((_, Some(400 | 406))))
            | (Choice::PreferredOnProbation, Some((_, Some(500)))) => {
                self.fall_back(true, now_ms);
            }
            (Choice::PreferredOnProbation, Some(_)) => self.fall_back(false, now_ms),
            (Choice::Preferred, Some(_)) => self.choice = Choice::PreferredOnProbation,
            _ => {}
        }
    }

    fn fall_back(&mut self, is_clear: bool, now_ms: u64) {
        if self.form() == self.preferred {
            let pause_ms = PAUSES_MS
                .get(self.fallbacks)
                .filter(|_| self.has_worked || !is_clear);
            self.choice =
                pause_ms.map_or(Choice::Fallback, |ms| Choice::FallbackUntil(now_ms + ms));
            self.fallbacks += 1;
        }
    }
}
