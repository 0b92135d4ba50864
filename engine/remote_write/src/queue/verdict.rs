//! Classifies responses by what the sender has to do with the request.

use super::receivers::{StoredPart, known_error};
use super::retry::{Action, SendResult, decide};

/// What a response says about its request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// The receiver has stored all valid samples.
    Done,
    /// The receiver cannot be reached. The request is retried after a pause.
    Down,
    /// The receiver is overloaded, which says nothing about a series. The request is retried after
    /// a pause, and younger requests wait for it.
    Busy,
    /// The address or the credentials are wrong, perhaps only for some targets. The request is
    /// divided, and retried after a pause.
    Blocked,
    /// Like `Blocked`, but a firewall may be objecting to one sample, so it can turn into a
    /// refusal.
    Forbidden,
    /// The receiver refuses some samples. The request is divided, and a small part is dropped.
    Refused,
}

impl Verdict {
    pub(crate) fn of(result: &SendResult) -> Self {
        match result.status() {
            _ if matches!(decide(result, true), Action::Done | Action::PartlyStored) => Self::Done,
            None | Some(300..=399 | 408 | 425 | 502..=504) => Self::Down,
            Some(400 | 409 | 413 | 422) => Self::Refused,
            Some(500) if known_error(500, result.text()).is_some() => Self::Refused,
            Some(403 | 405 | 406) => Self::Forbidden,
            Some(429 | 500..) => Self::Busy,
            Some(_) => Self::Blocked,
        }
    }
}

/// Whether the receiver has certainly examined the samples: it has stored them, or refused them
/// with one of Prometheus' error texts.
pub(crate) fn has_examined_samples(result: &SendResult) -> bool {
    let known = known_error(result.status().unwrap_or(0), result.text());
    match Verdict::of(result) {
        Verdict::Done => true,
        Verdict::Refused => {
            decide(result, true) == Action::OutOfOrder
                || known.is_some_and(|row| row.stored == StoredPart::Nothing)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::bench::{status, written};

    #[test]
    fn each_response_has_its_verdict() {
        let rows: [(Verdict, &[u16], &str); 10] = [
            (Verdict::Done, &[200, 202, 204], ""),
            (Verdict::Done, &[400], "label value too long for metric"),
            (Verdict::Done, &[400], "metadata 'HELP' value too long: "),
            (Verdict::Down, &[301, 408, 425, 502, 503, 504], ""),
            (Verdict::Busy, &[429, 500, 501, 507], "out of order sample"),
            (Verdict::Blocked, &[401, 404, 410, 415, 418, 451], ""),
            (Verdict::Forbidden, &[403, 405, 406], ""),
            (Verdict::Refused, &[400, 409, 413, 422], ""),
            (Verdict::Refused, &[500], "Permanent error: no start time"),
            (Verdict::Refused, &[500], "native histograms are disabled"),
        ];
        for (verdict, codes, text) in rows {
            for code in codes {
                assert_eq!(Verdict::of(&status(*code, text)), verdict, "{code} {text}");
            }
        }
        assert_eq!(Verdict::of(&written(400, "", 1)), Verdict::Done);
        assert_eq!(Verdict::of(&SendResult::TimedOut), Verdict::Down);
    }
}
