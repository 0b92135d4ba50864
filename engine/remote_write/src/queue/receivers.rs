//! The table of what is known about the error responses of particular receivers.
//!
//! Remote write 1.0 does not say whether a refused request was stored in part. The table saves
//! requests and names causes. It also has the few 500s that no retry can fix.

use crate::queue::causes::Cause;

/// What a receiver has done with the valid samples of a request that it refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StoredPart {
    /// It has rolled the request back.
    Nothing,
    /// It has stored them.
    TheRest,
    /// It has stored all samples, and objects only to their metadata.
    AllSamples,
    /// It has forwarded the request to a backend, which may have refused it or been down.
    Unknown,
}

/// How a response is recognised.
#[derive(Debug, Clone, Copy)]
enum Matcher {
    /// This status, with a text that contains one of these.
    Status(u16, &'static [&'static str]),
    /// A 4xx whose text begins with one of these.
    Begins(&'static [&'static str]),
    /// A 4xx whose text contains one of these.
    Contains(&'static [&'static str]),
}

/// What a response's text says about the number of refused samples.
#[derive(Debug, Clone, Copy)]
enum RefusedCount {
    Absent,
    /// The number before this text counts all of them.
    Exact(&'static str),
    /// The number before this text counts those of one server among several.
    Partial(&'static str),
}

/// One kind of error response.
#[derive(Debug)]
pub(crate) struct KnownError {
    matcher: Matcher,
    pub(crate) stored: StoredPart,
    /// The cause under which the refused samples are counted.
    pub(crate) cause: Cause,
    number: RefusedCount,
}

const fn stores_the_rest(matcher: Matcher, cause: Cause, number: RefusedCount) -> KnownError {
    KnownError {
        matcher,
        stored: StoredPart::TheRest,
        cause,
        number,
    }
}

const fn refuses(matcher: Matcher, stored: StoredPart) -> KnownError {
    KnownError {
        matcher,
        stored,
        cause: Cause::Refused,
        number: RefusedCount::Absent,
    }
}

/// The first row that matches applies.
static KNOWN_ERRORS: [KnownError; 11] = [
    // Thanos. Source: pkg/receive/writer_errors.go.
    stores_the_rest(
        Matcher::Status(
            409,
            &[
                " samples: ",
                " series: ",
                " exemplars: ",
                "conflict",
                "AlreadyExists",
                "out of order",
                "out of bounds",
                "too old",
                "duplicate sample",
            ],
        ),
        Cause::Refused,
        RefusedCount::Partial(" samples: "),
    ),
    // Mimir's limit on active series: a 429, whose `Retry-After` concerns only the new series.
    // Source: pkg/distributor/errors.go.
    stores_the_rest(
        Matcher::Contains(&["err-mimir-max-active-series"]),
        Cause::SeriesLimit,
        RefusedCount::Exact(" series were rejected"),
    ),
    // Mimir's other limits on series, and those of Cortex and Amazon Managed Service for
    // Prometheus. Source: Cortex pkg/ingester/limiter.go.
    stores_the_rest(
        Matcher::Contains(&[
            "err-mimir-max-series-per-",
            "per-user series limit",
            "per-metric series limit",
        ]),
        Cause::SeriesLimit,
        RefusedCount::Absent,
    ),
    // Mimir's errors about single samples or series. Source: pkg/util/globalerror/user.go.
    stores_the_rest(
        Matcher::Contains(&[
            "err-mimir-sample-",
            "err-mimir-too-far-in-",
            "err-mimir-exemplar-",
            "err-mimir-max-label-",
            "err-mimir-label-",
            "err-mimir-labels-not-sorted",
            "err-mimir-duplicate-label-names",
            "err-mimir-missing-metric-name",
            "err-mimir-metric-name-",
            "err-mimir-native-histogram-",
            "err-mimir-max-native-histogram-",
            "err-mimir-invalid-native-histogram-",
            "err-mimir-not-reducible-native-histogram",
        ]),
        Cause::Refused,
        RefusedCount::Absent,
    ),
    // Cortex's ingesters, which name the tenant. Source: pkg/ingester/ingester.go.
    stores_the_rest(
        Matcher::Begins(&["user="]),
        Cause::Refused,
        RefusedCount::Absent,
    ),
    stores_the_rest(
        Matcher::Contains(&["Code(400) desc = user="]),
        Cause::Refused,
        RefusedCount::Absent,
    ),
    // Cortex's checks of single series. Source: pkg/util/validation/errors.go.
    stores_the_rest(
        Matcher::Begins(&[
            "label name too long: \"",
            "label name too long for metric",
            "label value too long for metric",
            "labels size bytes exceeded for metric",
            "duplicate label name: \"",
            "labels not sorted: \"",
            "exemplar missing labels, ",
            "exemplar missing timestamp, ",
            "exemplar combined labelset exceeds ",
            "native histogram bucket count exceeded for metric",
            "native histogram sample size bytes exceeded for metric",
            "invalid native histogram schema ",
            "invalid native histogram, validation err: ",
            "sample invalid label: ",
            "sample invalid metric name: ",
            "sample missing metric name",
            "series has too many labels (actual: ",
            "timestamp too old: ",
            "timestamp too new: ",
        ]),
        Cause::Refused,
        RefusedCount::Absent,
    ),
    // Cortex checks metadata after the series, and names only the first error. Source:
    // pkg/distributor/distributor.go, `Push`.
    refuses(
        Matcher::Begins(&["metadata '", "metadata missing metric name"]),
        StoredPart::AllSamples,
    ),
    // The OpenTelemetry Collector. Source: consumer/consumererror/permanent.go.
    refuses(
        Matcher::Status(500, &["Permanent error"]),
        StoredPart::Unknown,
    ),
    // Prometheus without the feature. Source: storage/interface.go.
    refuses(
        Matcher::Status(500, &["native histograms are disabled"]),
        StoredPart::Nothing,
    ),
    // Prometheus with remote write 1.0. Source: storage/remote/write_handler.go.
    KnownError {
        matcher: Matcher::Begins(&[
            "out of order sample",
            "duplicate sample for timestamp",
            "too old sample",
            "out of bounds",
        ]),
        stored: StoredPart::Nothing,
        cause: Cause::OutOfOrder,
        number: RefusedCount::Absent,
    },
];

/// Looks up a response by its status code and text.
pub(crate) fn known_error(code: u16, text: &str) -> Option<&'static KnownError> {
    let has_any = |parts: &[&str]| parts.iter().any(|part| text.contains(part));
    let matches = |row: &&KnownError| match row.matcher {
        Matcher::Status(status, parts) => code == status && has_any(parts),
        _ if code / 100 != 4 => false,
        // Cortex also names the tenant in a 429 that refuses the whole request.
        Matcher::Begins(starts) => {
            code != 429 && starts.iter().any(|start| text.starts_with(start))
        }
        Matcher::Contains(parts) => has_any(parts),
    };
    KNOWN_ERRORS.iter().find(matches)
}

/// Whether an HA tracker has discarded the request, because it has elected another replica.
///
/// Source: Cortex pkg/ha/ha_tracker.go, `ReplicasNotMatchError`. Older versions write "mach".
pub(crate) fn is_deduplicated(code: u16, text: &str) -> bool {
    code == 202 && text.contains("replicas did not ma")
}

/// Whether a known error is about an exemplar, and so names no refused sample.
pub(crate) fn is_about_exemplar(text: &str) -> bool {
    text.contains("err-mimir-exemplar-") || text.starts_with("exemplar ")
}

impl KnownError {
    /// The least number of samples that were refused according to `text`, and whether it is exact.
    pub(crate) fn refused_samples(&self, text: &str) -> (u32, bool) {
        let before = |mark: &str| {
            let numbers = text.match_indices(mark).map(|(at, _)| &text[..at]);
            numbers
                .filter_map(|start| start.rsplit(' ').next()?.parse::<u32>().ok())
                .max()
                .filter(|number| *number > 0)
        };
        match self.number {
            RefusedCount::Absent => (1, false),
            RefusedCount::Exact(mark) => before(mark).map_or((1, false), |number| (number, true)),
            RefusedCount::Partial(mark) => (before(mark).unwrap_or(1), false),
        }
    }
}
