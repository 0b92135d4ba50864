//! Rewrites a text body before its lines are compared with the previous scrape: converts classic
//! histograms to native ones, and `_created` series to start timestamps.
//!
//! Only jobs that enable one of the two conversions use this slower path, which parses every line.
//! Source of the semantics: Prometheus model/textparse, nhcbparse.go and openmetricsparse.go.

use crate::line_buffer::{LineBuffer, put_label, put_name};
use crate::matcher::{BodyError, HistogramFault, Matcher, RawExemplar, Scratch};
use crate::need::Need;
use crate::protobuf::nhcb::Classic;
use ahash::{AHashMap, RandomState};
use ringscrape_exposition::{self as exposition, Comment, Dialect, Exposed, Next, Piece};
use ringscrape_model::names::Validation;
use ringscrape_model::settings::ScrapeRules;
use ringscrape_wal::definition::FamilyKind;

/// Converts one text body.
#[derive(Debug)]
pub(crate) struct TextConverter {
    dialect: Dialect,
    converts: bool,
    keeps_classic: bool,
    buckets_max: u64,
    reads_starts: bool,
    out: LineBuffer,
    /// The bytes of `out.text` that the matcher left unconsumed last time.
    left_bytes: usize,
    /// The number of lines read from the body so far.
    lines: u64,
    /// Name and type of the last TYPE line.
    family: (String, FamilyKind),
    /// The current line's labels without name, `le` or `quantile`, which identify its metric:
    /// `,a="b",c="d"`.
    metric: Vec<u8>,
    histogram: Option<OpenHistogram>,
    invalid_histograms: u32,
    hasher: RandomState,
    /// The current family's lines, as pairs of line index and hash of the labels that identify the
    /// line's metric. `starts` maps that hash to a start timestamp.
    members: Vec<(u32, u64)>,
    starts: AHashMap<u64, i64>,
}

/// A classic histogram whose lines are being read.
#[derive(Debug, Default)]
struct OpenHistogram {
    metric: Vec<u8>,
    classic: Classic,
    timestamp_ms: Option<i64>,
    exemplars: Vec<RawExemplar>,
}

/// The role of a line in the family of the last TYPE line.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Role {
    Bucket(f64),
    Count,
    Sum,
    /// A `_created` series, and whether it belongs to this family.
    Created(bool),
    /// A series of this family that has none of the special roles.
    Member,
    Unrelated,
}

impl TextConverter {
    /// Returns `None` if these rules require no conversion for this dialect.
    pub(crate) fn new(rules: &ScrapeRules, dialect: Dialect) -> Option<Box<Self>> {
        let converts = rules.convert_classic_histograms_to_nhcb && dialect != Dialect::Protobuf;
        let reads_starts = rules.start_timestamps.are_read() && dialect == Dialect::OpenMetrics;
        (converts || reads_starts).then(|| {
            Box::new(Self {
                dialect,
                converts,
                keeps_classic: rules.always_scrape_classic_histograms,
                buckets_max: rules.native_histogram_bucket_limit,
                reads_starts,
                out: LineBuffer::default(),
                left_bytes: 0,
                lines: 0,
                family: Default::default(),
                metric: Vec::new(),
                histogram: None,
                invalid_histograms: 0,
                hasher: RandomState::new(),
                members: Vec::new(),
                starts: AHashMap::new(),
            })
        })
    }

    /// Converts `window` and feeds the result to `matcher`. Same contract as `Matcher::feed`.
    pub(crate) fn feed(
        &mut self,
        matcher: &mut Matcher,
        window: &[u8],
        last: bool,
    ) -> Result<usize, BodyError> {
        let is_empty_body = last && window.is_empty() && self.lines == 0;
        if is_empty_body || matcher.ended() {
            return matcher.feed(window, last);
        }
        let mut labels = Vec::new();
        let mut at = 0;
        let stop = loop {
            match exposition::next_piece(self.dialect, &window[at..], last) {
                Ok(Next::Sample(piece)) => {
                    self.piece(&piece, &mut labels);
                    at += piece.len;
                }
                other => break other,
            }
        };
        self.lines += memchr::memchr_iter(b'\n', &window[..at]).count() as u64;
        if matches!(stop, Ok(Next::NeedMore)) {
            // Feed the matcher again only when the text is over twice as long as what it left
            // unconsumed last time. Otherwise a long line would be rescanned in quadratic time.
            if self.out.text.len() > 2 * self.left_bytes {
                let taken = matcher.feed(&self.out.text, false)?;
                self.out.text.drain(..taken);
                self.left_bytes = self.out.text.len();
            }
            return Ok(at);
        }
        if stop.is_ok() {
            self.end_family();
        }
        self.out.text.extend_from_slice(b"# EOF\n");
        matcher.feed(&self.out.text, true)?;
        match stop {
            Ok(_) => Ok(window.len()),
            Err(error) => Err(BodyError::new(self.lines + 1, &window[at..], error)),
        }
    }

    /// The memory needed for the samples so far, without their lines in the matcher.
    pub(crate) fn need(&self) -> Need {
        let open = self.histogram.as_ref().map_or(0, |open| {
            size_of_val(&*open.classic.buckets) + size_of_val(&*open.exemplars)
        });
        let starts = size_of_val(&*self.members) + 2 * self.starts.len() * size_of::<(u64, i64)>();
        self.out.need() + Need::logged(open) + Need::buffer(starts)
    }

    /// Moves the values, timestamps, exemplars and histograms into `scratch`.
    pub(crate) fn give(self, scratch: &mut Scratch) {
        self.out.give(scratch);
        scratch.invalid_histograms = self.invalid_histograms;
    }

    fn piece<'a>(&mut self, piece: &Piece<'a>, labels: &mut Vec<Exposed<'a>>) {
        let comments = &piece.prefix[..piece.series.as_ptr().addr() - piece.prefix.as_ptr().addr()];
        if comments.contains(&b'#') {
            self.end_family();
            for comment in exposition::comments(self.dialect, piece.prefix) {
                if let Comment::Type(name, kind) = comment {
                    self.family = (name.into_owned(), kind);
                }
            }
            self.out.text.extend_from_slice(comments);
        }
        let role = self.role(piece.series, labels);
        if let Role::Created(is_member) = role {
            if is_member && piece.value.is_finite() {
                let metric = self.hasher.hash_one(&self.metric);
                self.starts
                    .entry(metric)
                    .or_insert((piece.value * 1000.0) as i64);
            }
            return;
        }
        if role == Role::Unrelated
            || self
                .histogram
                .as_ref()
                .is_some_and(|open| open.metric != self.metric)
        {
            self.end_histogram();
        }
        let exemplar = piece
            .exemplar
            .as_ref()
            .map(|one| RawExemplar::new(0, one, &mut self.out.arena));
        if matches!(role, Role::Bucket(_) | Role::Count | Role::Sum) {
            self.add_to_histogram(role, piece, exemplar);
            if !self.keeps_classic {
                return;
            }
        }
        self.out.text.extend_from_slice(piece.series);
        let raw = self.out.end_line(piece.value, piece.timestamp_ms);
        self.out
            .exemplars
            .extend(exemplar.map(|one| RawExemplar { raw, ..one }));
        if self.reads_starts && role != Role::Unrelated {
            self.members.push((raw, self.hasher.hash_one(&self.metric)));
        }
    }

    /// Determines a line's role in the current metric family. Also stores the labels that identify
    /// its metric in `self.metric`, unless the line is unrelated to the family.
    fn role<'a>(&mut self, series: &'a [u8], labels: &mut Vec<Exposed<'a>>) -> Role {
        let (family, kind) = &self.family;
        let bound_label = match kind {
            FamilyKind::Histogram => "le",
            FamilyKind::Summary if self.reads_starts => "quantile",
            FamilyKind::Counter if self.reads_starts => "",
            _ => return Role::Unrelated,
        };
        // Invalid labels fail the scrape later.
        if exposition::sorted_labels(self.dialect, series, FamilyKind::Unknown, labels).is_err() {
            return Role::Unrelated;
        }
        let (mut name, mut bound) = ("", "");
        self.metric.clear();
        for label in &*labels {
            if label.name == "__name__" {
                name = &label.value;
            } else if label.name == bound_label {
                bound = &label.value;
            } else {
                self.metric.push(b',');
                put_label(&mut self.metric, &label.name, &label.value);
            }
        }
        let suffix = name.strip_prefix(family.as_str());
        if self.reads_starts && name.ends_with("_created") {
            return Role::Created(suffix == Some("_created"));
        }
        let converts = self.converts && *kind == FamilyKind::Histogram;
        match suffix {
            Some("_bucket") if converts => {
                let bound = exposition::parse_float(bound).filter(|bound| !bound.is_nan());
                bound.map_or(Role::Member, Role::Bucket)
            }
            Some("_count") if converts => Role::Count,
            Some("_sum") if converts => Role::Sum,
            Some(_) => Role::Member,
            None => Role::Unrelated,
        }
    }

    fn add_to_histogram(&mut self, role: Role, piece: &Piece<'_>, exemplar: Option<RawExemplar>) {
        let open = self.histogram.get_or_insert_with(|| OpenHistogram {
            metric: self.metric.clone(),
            ..OpenHistogram::default()
        });
        match role {
            Role::Bucket(bound) => open.classic.buckets.push((bound, piece.value)),
            Role::Count => open.classic.count = Some(piece.value),
            _ => open.classic.sum = piece.value,
        }
        open.timestamp_ms = piece.timestamp_ms;
        // Keep only exemplars that have a timestamp, because without one a new exemplar cannot be
        // told from one already sent.
        open.exemplars
            .extend(exemplar.filter(|one| one.timestamp_ms.is_some()));
    }

    /// Writes the classic histogram whose lines have been collected as one native histogram line,
    /// or counts it as invalid if it is inconsistent.
    fn end_histogram(&mut self) {
        let Some(mut open) = self.histogram.take() else {
            return;
        };
        let form = open.classic.log_form(false, self.buckets_max);
        if matches!(form, Err(HistogramFault::Invalid(_))) {
            self.invalid_histograms += 1;
            return;
        }
        put_series(&mut self.out.text, &self.family.0, &open.metric);
        let raw = self.out.end_line(0.0, open.timestamp_ms);
        self.out.push_histogram(raw, form);
        open.exemplars.sort_by_key(|one| one.timestamp_ms);
        self.out.exemplars.extend(
            open.exemplars
                .into_iter()
                .map(|one| RawExemplar { raw, ..one }),
        );
        if self.reads_starts {
            self.members.push((raw, self.hasher.hash_one(&open.metric)));
        }
    }

    fn end_family(&mut self) {
        self.end_histogram();
        let starts = std::mem::take(&mut self.starts);
        for (raw, metric) in self.members.drain(..) {
            if let Some(&start_ms) = starts.get(&metric).filter(|ms| **ms != 0) {
                self.out.starts.push((raw, start_ms));
            }
        }
    }
}

/// Writes a series from its name and `labels`, in which each label is preceded by a comma.
fn put_series(out: &mut Vec<u8>, name: &str, mut labels: &[u8]) {
    if Validation::Legacy.allows_metric(name) {
        out.extend_from_slice(name.as_bytes());
        let Some(rest) = labels.strip_prefix(b",") else {
            return;
        };
        out.push(b'{');
        labels = rest;
    } else {
        out.push(b'{');
        put_name(out, name, false);
    }
    out.extend_from_slice(labels);
    out.push(b'}');
}
