//! Finds the role of a line in its family, and recognises lines whose role was found before.

use crate::line_buffer::{put_label, put_name};
use crate::source_line::{Role, SourceLine};
use ahash::RandomState;
use ringscrape_exposition::{self as exposition, Comment, Dialect, Exposed, Piece};
use ringscrape_model::names::Validation;
use ringscrape_wal::definition::FamilyKind;

/// The family of the last TYPE line.
#[derive(Debug)]
pub(super) struct CurrentFamily {
    dialect: Dialect,
    converts_histograms: bool,
    reads_start_timestamps: bool,
    hasher: RandomState,
    kind: FamilyKind,
    /// The key of the line that declared the family. Before the first TYPE line, the hash of the
    /// settings.
    key: u64,
    /// A hash of the settings.
    settings_hash: u64,
    /// The text before the value of the line that declared the family. It is parsed only when
    /// `name` is needed.
    prefix: Vec<u8>,
    name: String,
    /// The labels that identify the metric of the last decoded line: `,a="b",c="d"`.
    metric: Vec<u8>,
}

impl CurrentFamily {
    pub(super) fn new(
        dialect: Dialect,
        converts: bool,
        reads_start_timestamps: bool,
        hasher: &RandomState,
    ) -> Self {
        let settings = hasher.hash_one((converts, reads_start_timestamps));
        Self {
            dialect,
            converts_histograms: converts,
            reads_start_timestamps,
            hasher: hasher.clone(),
            kind: FamilyKind::Unknown,
            key: settings,
            settings_hash: settings,
            prefix: Vec::new(),
            name: String::new(),
            metric: Vec::new(),
        }
    }

    /// A keyed hash of the family and of `metric`, a [`SourceLine::metric`].
    pub(super) fn key_of(&self, metric: u64) -> u64 {
        self.hasher.hash_one((self.key, metric))
    }

    /// Whether all lines of the family pass unchanged.
    #[inline]
    pub(super) fn is_plain(&self) -> bool {
        self.bound_label(self.kind).is_none()
    }

    #[inline]
    fn bound_label(&self, kind: FamilyKind) -> Option<&'static str> {
        match kind {
            FamilyKind::Histogram => Some("le"),
            FamilyKind::Summary if self.reads_start_timestamps => Some("quantile"),
            FamilyKind::Counter if self.reads_start_timestamps => Some(""),
            _ => None,
        }
    }

    #[inline]
    fn line_key(&self, prefix: &[u8], declares: bool) -> u64 {
        let before = if declares {
            self.settings_hash
        } else {
            self.key
        };
        self.hasher.hash_one((before, prefix))
    }

    /// Whether `rest` begins with `line`, and the line has the same role as when it was decoded.
    #[inline]
    pub(super) fn recognises(&self, line: &SourceLine, rest: &[u8]) -> bool {
        let prefix = rest.get(..line.len);
        prefix.is_some_and(|prefix| self.line_key(prefix, line.declared.is_some()) == line.key)
    }

    /// Begins the family that `line` declares, if any. `prefix` is its text before the value.
    pub(super) fn enter(&mut self, line: &SourceLine, prefix: &[u8]) {
        if let Some(kind) = line.declared {
            self.kind = kind;
            self.key = line.key;
            self.prefix.clear();
            self.prefix.extend_from_slice(prefix);
        }
    }

    fn read_name(&mut self) {
        if let Some((name, _)) = declaration(self.dialect, &self.prefix) {
            self.name = name;
        }
        self.prefix.clear();
    }

    /// Decodes the line that follows those entered so far.
    pub(super) fn decode<'a>(
        &mut self,
        piece: &Piece<'a>,
        labels: &mut Vec<Exposed<'a>>,
    ) -> SourceLine {
        let start = piece.series.as_ptr().addr() - piece.prefix.as_ptr().addr();
        let has_comments = piece.prefix[..start].contains(&b'#');
        let declared = has_comments.then(|| declaration(self.dialect, piece.prefix));
        let declared = declared.flatten();
        let kind = declared.as_ref().map_or(self.kind, |(_, kind)| *kind);
        let mut role = Role::Unrelated;
        let mut metric = 0;
        if let Some(bound_label) = self.bound_label(kind)
            && let Some((name, bound)) = self.read_metric(piece.series, bound_label, labels)
        {
            if declared.is_none() {
                self.read_name();
            }
            let family = declared.as_ref().map_or(&self.name, |(name, _)| name);
            role = self.role(name.strip_prefix(family.as_str()), name, bound, kind);
            metric = self.hasher.hash_one(&self.metric);
        }
        SourceLine {
            key: self.line_key(piece.prefix, declared.is_some()),
            metric,
            role,
            len: piece.prefix.len(),
            series: (start, start + piece.series.len()),
            has_comments,
            declared: declared.map(|(_, kind)| kind),
        }
    }

    /// Sets `self.metric`, and returns the name and the value of `bound_label`. Returns `None` for
    /// invalid labels, which fail the scrape later.
    fn read_metric<'a, 'l>(
        &mut self,
        series: &'a [u8],
        bound_label: &str,
        labels: &'l mut Vec<Exposed<'a>>,
    ) -> Option<(&'l str, &'l str)> {
        exposition::sorted_labels(self.dialect, series, FamilyKind::Unknown, labels).ok()?;
        let mut name = "";
        let mut bound = "";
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
        Some((name, bound))
    }

    /// `suffix` is what follows the family's name in `name`.
    fn role(&self, suffix: Option<&str>, name: &str, bound: &str, kind: FamilyKind) -> Role {
        if self.reads_start_timestamps && name.ends_with("_created") {
            return Role::Created(suffix == Some("_created"));
        }
        let converts = self.converts_histograms && kind == FamilyKind::Histogram;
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

    /// Writes the series of the native histogram that the line `series` is a part of.
    pub(super) fn put_histogram(&mut self, out: &mut Vec<u8>, series: &[u8]) {
        self.read_name();
        let is_valid = self.read_metric(series, "le", &mut Vec::new()).is_some();
        debug_assert!(is_valid, "BUG: a histogram has invalid labels");
        put_series(out, &self.name, &self.metric);
    }
}

/// The name and type of the last TYPE line in `prefix`, the text before a value.
fn declaration(dialect: Dialect, prefix: &[u8]) -> Option<(String, FamilyKind)> {
    if prefix.is_empty() {
        return None;
    }
    let mut all = exposition::comments(dialect, prefix).into_iter().rev();
    all.find_map(|comment| match comment {
        Comment::Type(name, kind) => Some((name.into_owned(), kind)),
        _ => None,
    })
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
