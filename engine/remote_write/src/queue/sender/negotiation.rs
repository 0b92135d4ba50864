//! Negotiates the protocol version and compression from an endpoint's settings and responses.
//!
//! 1.0 messages start with zstd. If a receiver that has never accepted zstd returns an error, the
//! request is retried with snappy, and a success settles on snappy. After a 500, which may be
//! transient, zstd gets a second try.
//!
//! 2.0 messages use snappy, as specified. A receiver that refuses them gets 1.0 with snappy. The
//! result holds until the settings change, and the control loop saves it across restarts.

use crate::compress::request::{Compression, Form, Message};
use crate::queue::retry::SendResult;
use ringscrape_model::settings::{CompressionChoice, Endpoint, ProtobufMessage};

/// Whether the receiver supports an optional request format (zstd, or remote write 2.0).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Support {
    Unknown,
    /// A request in this format got an error, so the fallback (snappy or remote write 1.0) is being
    /// tried. If `is_clear` is set, a success with the fallback proves that this format is
    /// unsupported.
    Doubted {
        is_clear: bool,
    },
    /// This format got an error that may have been temporary, and the fallback then succeeded. The
    /// format gets a second try, and another error marks it as unsupported.
    Again,
    Taken,
    Refused,
}

impl Support {
    /// Whether requests are currently sent in this format.
    fn is_used(self) -> bool {
        matches!(self, Self::Unknown | Self::Again | Self::Taken)
    }

    /// Updates the state from the response to a request in this format. Returns whether the request
    /// should be retried in the fallback format.
    fn answered(&mut self, code: u16) -> bool {
        *self = match (code, *self) {
            (200..=299, _) => Self::Taken,
            // Status 415 (Unsupported Media Type) proves that the format is unsupported, as does an
            // error on the second try.
            (415, _) | (400 | 406 | 500, Self::Again) => Self::Refused,
            // The format may be the cause: a receiver that ignores `Content-Encoding` fails to
            // decode the body.
            (400 | 406, Self::Unknown) => Self::Doubted { is_clear: true },
            (500, Self::Unknown) => Self::Doubted { is_clear: false },
            // Keep the state: either the format is known to work, or an error for a concurrent
            // request has already caused the fallback.
            (400 | 406 | 500, known) => known,
            _ => return false,
        };
        !self.is_used()
    }

    /// Updates the state from the response to a request in the fallback format.
    fn other_answered(&mut self, code: u16) {
        if let Self::Doubted { is_clear } = *self {
            *self = match (code, is_clear) {
                (200..=299, true) => Self::Refused,
                (200..=299, false) => Self::Again,
                _ => Self::Doubted { is_clear: false },
            };
        }
    }
}

/// What a response implies about the request's protocol version and compression.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The response concerns the request's content, not its protocol version or compression.
    Content,
    /// The protocol version or compression may be unsupported, so retry the request with the
    /// fallback.
    TryOtherForm,
    /// The receiver does not support 2.0, so retry the request as 1.0.
    FallBackToV1,
}

/// The state of one queue's negotiation.
#[derive(Debug, Clone, Copy)]
pub(super) struct ProtocolNegotiation {
    message: ProtobufMessage,
    choice: CompressionChoice,
    zstd: Support,
    second: Support,
}

impl ProtocolNegotiation {
    pub(super) fn new(endpoint: &Endpoint) -> Self {
        Self {
            message: endpoint.protobuf_message,
            choice: endpoint.compression,
            zstd: Support::Unknown,
            second: Support::Unknown,
        }
    }

    /// Starts with the protocol version and compression that were negotiated before a restart.
    pub(super) fn know(&mut self, form: Form) {
        let known = |is_taken| {
            if is_taken {
                Support::Taken
            } else {
                Support::Refused
            }
        };
        if self.message == ProtobufMessage::Version2 {
            self.second = known(form.message == Message::V2);
        } else {
            self.zstd = known(form.compression == Compression::Zstd);
        }
    }

    /// Whether the negotiation has ended.
    pub(super) fn is_known(&self) -> bool {
        let known = match (self.message, self.choice) {
            (ProtobufMessage::Version2, _) => self.second,
            (_, CompressionChoice::Auto) => self.zstd,
            _ => return false,
        };
        matches!(known, Support::Taken | Support::Refused)
    }

    /// The protocol version and compression of the next request.
    pub(super) fn form(&self) -> Form {
        let is_second = self.message == ProtobufMessage::Version2;
        if is_second && self.second.is_used() {
            return Form::v2(match self.choice {
                CompressionChoice::Zstd => Compression::Zstd,
                CompressionChoice::Auto | CompressionChoice::Snappy => Compression::Snappy,
            });
        }
        Form::v1(match self.choice {
            CompressionChoice::Zstd => Compression::Zstd,
            // A receiver that is too old for remote write 2.0 gets snappy, without trying zstd
            // first.
            CompressionChoice::Auto if self.zstd.is_used() && !is_second => Compression::Zstd,
            _ => Compression::Snappy,
        })
    }

    /// Updates the negotiation from the response to a request sent as `form`.
    pub(super) fn answered(&mut self, form: Form, result: &SendResult) -> Verdict {
        let SendResult::Status { code, written, .. } = result else {
            return Verdict::Content;
        };
        if form.message == Message::V2 {
            return self.second_answered(*code, written.is_some());
        }
        self.second.other_answered(*code);
        if form.compression == Compression::Snappy {
            self.zstd.other_answered(*code);
            return Verdict::Content;
        }
        let is_refused = self.zstd.answered(*code);
        match is_refused && self.form().compression == Compression::Snappy {
            true => Verdict::TryOtherForm,
            false => Verdict::Content,
        }
    }

    /// Handles the response to a 2.0 request. A 2.0 receiver always sends the
    /// `X-Prometheus-Remote-Write-*-Written` headers, so a success without them means that the
    /// receiver read the body as an empty 1.0 message.
    fn second_answered(&mut self, code: u16, says_written: bool) -> Verdict {
        let is_refused = match code {
            200..=299 => !says_written,
            415 => true,
            400 | 406 => !says_written && self.second != Support::Taken,
            500 if !says_written && self.second != Support::Taken => {
                return match self.second.answered(code) {
                    true if self.second == Support::Refused => Verdict::FallBackToV1,
                    true => Verdict::TryOtherForm,
                    false => Verdict::Content,
                };
            }
            _ => false,
        };
        if is_refused {
            self.second = Support::Refused;
            return Verdict::FallBackToV1;
        }
        if says_written && self.second != Support::Refused {
            self.second = Support::Taken;
        }
        Verdict::Content
    }
}

#[cfg(test)]
mod tests {
    use super::Compression::{Snappy, Zstd};
    use super::*;
    use crate::queue::retry::Written;

    fn status(code: u16, says_written: bool) -> SendResult {
        SendResult::Status {
            code,
            retry_after_ms: None,
            reason: String::new(),
            written: says_written.then(Written::default),
        }
    }

    fn offer(message: ProtobufMessage, choice: CompressionChoice) -> ProtocolNegotiation {
        ProtocolNegotiation {
            message,
            choice,
            zstd: Support::Unknown,
            second: Support::Unknown,
        }
    }

    #[test]
    fn zstd_is_given_up_when_it_was_never_taken_or_is_not_supported() {
        use Verdict::{Content, TryOtherForm};
        // Each case has the status codes for zstd requests, the verdict on the last one, and the
        // compression used afterwards.
        for (codes, verdict, then) in [
            (&[204][..], Content, Zstd),
            (&[400], TryOtherForm, Snappy),
            (&[406], TryOtherForm, Snappy),
            (&[415], TryOtherForm, Snappy),
            (&[503], Content, Zstd),
            (&[204, 400], Content, Zstd),
            (&[204, 415], TryOtherForm, Snappy),
            (&[400, 400], TryOtherForm, Snappy),
            (&[500], TryOtherForm, Snappy),
            (&[204, 500], Content, Zstd),
            // Two concurrent requests: the success shows that compression did not cause the 400.
            (&[400, 204], Content, Zstd),
        ] {
            let mut offer = offer(ProtobufMessage::Version1, CompressionChoice::Auto);
            assert_eq!(offer.form(), Form::v1(Zstd));
            let said = codes
                .iter()
                .map(|code| offer.answered(Form::v1(Zstd), &status(*code, false)));
            assert_eq!(said.last(), Some(verdict), "{codes:?}");
            assert_eq!(offer.form(), Form::v1(then), "{codes:?}");
            let snappy = Form::v1(Snappy);
            assert_eq!(offer.answered(snappy, &status(415, false)), Content);
        }
    }

    /// Each case lists status codes and the expected compression (`z` or `s`) of each request,
    /// including the one after the last response.
    #[test]
    fn a_failure_leads_to_one_try_with_snappy_and_later_to_one_with_zstd() {
        for (codes, compressions) in [
            // The receiver never accepts zstd.
            (&[500, 204, 500, 204, 204][..], "zszsss"),
            (&[400, 204, 204], "zsss"),
            // The receiver had a short or a long outage.
            (&[500, 204, 204, 204], "zszzz"),
            (&[500, 500, 500, 204, 204], "zssszz"),
            // The errors were caused by the content, not the compression.
            (&[400, 400, 204, 204], "zsszz"),
        ] {
            let mut offer = offer(ProtobufMessage::Version1, CompressionChoice::Auto);
            let letter = |offer: &ProtocolNegotiation| match offer.form().compression {
                Zstd => 'z',
                Snappy => 's',
            };
            let mut sent = String::from(letter(&offer));
            for code in codes {
                offer.answered(offer.form(), &status(*code, false));
                sent.push(letter(&offer));
            }
            assert_eq!(sent, compressions, "{codes:?}");
            assert!(offer.is_known());
            let mut next = ProtocolNegotiation {
                zstd: Support::Unknown,
                ..offer
            };
            next.know(offer.form());
            assert_eq!(next.form(), offer.form());
        }
    }

    #[test]
    fn what_is_configured_holds() {
        let mut zstd = offer(ProtobufMessage::Version1, CompressionChoice::Zstd);
        let form = Form::v1(Compression::Zstd);
        assert_eq!(zstd.answered(form, &status(415, false)), Verdict::Content);
        assert_eq!(zstd.form(), form);
        let snappy = offer(ProtobufMessage::Version1, CompressionChoice::Snappy);
        assert_eq!(snappy.form(), Form::v1(Compression::Snappy));
        let second = offer(ProtobufMessage::Version2, CompressionChoice::Zstd);
        assert_eq!(second.form(), Form::v2(Compression::Zstd));
    }

    #[test]
    fn a_passing_500_does_not_end_the_second_version() {
        use Message::{V1, V2};
        // Responses as (status, has `-Written` headers), and the message version used after each.
        for (answers, messages) in [
            (
                &[(500, false), (204, false), (204, true)][..],
                &[V1, V2, V2][..],
            ),
            (&[(204, true), (500, false), (500, false)], &[V2, V2, V2]),
            // The receiver fails on every 2.0 message and accepts 1.0.
            (
                &[(500, false), (204, false), (500, false), (204, false)],
                &[V1, V2, V1, V1],
            ),
        ] {
            let mut offer = offer(ProtobufMessage::Version2, CompressionChoice::Auto);
            let mut sent = Vec::new();
            for (code, says) in answers {
                offer.answered(offer.form(), &status(*code, *says));
                sent.push(offer.form().message);
            }
            assert_eq!(sent, messages, "{answers:?}");
        }
    }

    #[test]
    fn second_version_is_given_up_when_the_receiver_does_not_know_it() {
        use Verdict::{Content, FallBackToV1};
        // Responses as (status, has `-Written` headers), and the verdict on the last one.
        for (answers, verdict) in [
            (&[(204, true)][..], Content),
            (&[(204, false)], FallBackToV1),
            (&[(415, false)], FallBackToV1),
            (&[(415, true)], FallBackToV1),
            (&[(400, false)], FallBackToV1),
            (&[(400, true)], Content),
            (&[(503, false)], Content),
            (&[(429, false)], Content),
            (&[(204, true), (400, false)], Content),
            (&[(400, true), (400, false)], Content),
            // The receiver supports 2.0 at first, and is then replaced by an older one that does
            // not.
            (&[(204, true), (204, false)], FallBackToV1),
            (&[(204, true), (415, false)], FallBackToV1),
        ] {
            let mut offer = offer(ProtobufMessage::Version2, CompressionChoice::Auto);
            let form = Form::v2(Compression::Snappy);
            assert_eq!(offer.form(), form);
            let said = answers
                .iter()
                .map(|(code, says)| offer.answered(form, &status(*code, *says)));
            assert_eq!(said.last(), Some(verdict), "{answers:?}");
            let then = match verdict {
                FallBackToV1 => Form::v1(Compression::Snappy),
                _ => form,
            };
            assert_eq!(offer.form(), then, "{answers:?}");
        }
    }
}
