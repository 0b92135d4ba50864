//! Takes an endpoint's settings and responses, and gives the protocol version and compression to
//! use.
//!
//! 1.0 messages start with zstd. If a receiver that never accepted zstd answers with an error, the
//! request is repeated with snappy, and a success settles on snappy. After a 500, which may be a
//! passing fault, zstd gets a second try.
//!
//! 2.0 messages use snappy, as specified. A receiver that refuses them gets 1.0 with snappy. The
//! result holds until the settings change, and the control loop saves it across restarts.

use crate::request::{Compression, Form, Message};
use crate::retry::SendResult;
use ringscrape_model::settings::{CompressionChoice, Endpoint, ProtobufMessage};

/// Whether the receiver supports a form.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Support {
    Unknown,
    /// The form got an error and the fallback is being tried. With `is_clear`, a success of the
    /// fallback settles it.
    Doubted {
        is_clear: bool,
    },
    /// The other form is taken; one more error decides.
    Again,
    Taken,
    Refused,
}

impl Support {
    /// Whether the form is used.
    fn is_used(self) -> bool {
        matches!(self, Self::Unknown | Self::Again | Self::Taken)
    }

    /// Takes note of the answer to a request of the form. Whether the request is to be sent again
    /// in the other one.
    fn answered(&mut self, code: u16) -> bool {
        *self = match (code, *self) {
            (200..=299, _) => Self::Taken,
            // 415 Unsupported Media Type leaves no doubt.
            (415, _) | (400 | 406 | 500, Self::Again) => Self::Refused,
            // Receivers that do not look at the encoding fail to read the body.
            (400 | 406, Self::Unknown) => Self::Doubted { is_clear: true },
            (500, Self::Unknown) => Self::Doubted { is_clear: false },
            // This request was in flight together with the first one that failed.
            (400 | 406 | 500, known) => known,
            _ => return false,
        };
        !self.is_used()
    }

    /// Takes note of the answer to a request of the other form.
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

/// What an answer means for the request's form.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Nothing: the answer is about the content.
    Content,
    /// It may be the form that is refused: the request is to be sent again in another one.
    TryOtherForm,
    /// The receiver does not take 2.0 messages: the request is to be sent again.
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

    /// Starts with the form that an earlier run negotiated.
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

    /// The form of the next request.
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
            // A receiver too old for 2.0 is not offered zstd.
            CompressionChoice::Auto if self.zstd.is_used() && !is_second => Compression::Zstd,
            _ => Compression::Snappy,
        })
    }

    /// Takes note of the answer to a request of this form.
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

    /// A 2.0 receiver says what it has written, whether it succeeds or not. One that says nothing
    /// and succeeds has read the body as an empty 1.0 message.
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
    use crate::retry::Written;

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
        // Status codes for zstd requests, the last verdict, and the compression afterwards.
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
            // Two at once: the other one shows that it was not the compression.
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

    /// Answers to requests as they are offered; the compression of the requests, and of the next.
    #[test]
    fn a_failure_leads_to_one_try_with_snappy_and_later_to_one_with_zstd() {
        for (codes, compressions) in [
            // It never takes zstd.
            (&[500, 204, 500, 204, 204][..], "zszsss"),
            (&[400, 204, 204], "zsss"),
            // It was away for a moment, or for long.
            (&[500, 204, 204, 204], "zszzz"),
            (&[500, 500, 500, 204, 204], "zssszz"),
            // It was the content.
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
        // Codes, and whether they say what was written; the message that follows each.
        for (answers, messages) in [
            (
                &[(500, false), (204, false), (204, true)][..],
                &[V1, V2, V2][..],
            ),
            (&[(204, true), (500, false), (500, false)], &[V2, V2, V2]),
            // It fails on each 2.0 message and takes 1.0.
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
        // Codes, and whether they say what was written; what the last one says.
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
            // A receiver that was replaced by an older one.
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
