//! Parses an exposition into metric families for linting, or reports its first error with the
//! position.

use ringscrape_exposition::{Comment, Dialect, Exposed, Next, ParseError};
use ringscrape_wal::definition::FamilyKind;
use std::collections::{BTreeMap, BTreeSet, HashSet};

/// The properties of a metric family that the linter checks.
#[derive(Debug, Default)]
pub(super) struct Family {
    pub(super) kind: Option<FamilyKind>,
    pub(super) has_help: bool,
    pub(super) samples: u64,
    pub(super) label_names: BTreeSet<String>,
    pub(super) has_duplicates: bool,
    /// Whether a sample has the family's name with `_total` added, as in OpenMetrics.
    pub(super) adds_total: bool,
}

/// Collects the metric families while an exposition is parsed.
pub(super) struct Families {
    dialect: Dialect,
    is_strict: bool,
    by_name: BTreeMap<String, Family>,
    series: HashSet<Vec<(String, String)>>,
}

impl Families {
    /// Returns the families that have samples, sorted by name. With `is_strict`, it also rejects
    /// format violations that a scrape tolerates.
    pub(super) fn read(
        dialect: Dialect,
        body: &[u8],
        is_strict: bool,
    ) -> Result<Vec<(String, Family)>, String> {
        let mut families = Self {
            dialect,
            is_strict,
            by_name: BTreeMap::new(),
            series: HashSet::new(),
        };
        let located = |error: ParseError, base: usize| {
            format!(
                "{}: {}: {:?}",
                position(body, base + error.offset),
                error.reason,
                error.near
            )
        };
        let mut at = 0;
        let mut labels = Vec::new();
        loop {
            let next = ringscrape_exposition::next_piece(dialect, &body[at..], true);
            let in_comments = |reason| format!("{}: {reason}", position(body, at));
            match next.map_err(|error| located(error, at))? {
                Next::Sample(piece) => {
                    families.comments(piece.prefix).map_err(in_comments)?;
                    let series_at = piece.series.as_ptr().addr() - body.as_ptr().addr();
                    ringscrape_exposition::sorted_labels(
                        dialect,
                        piece.series,
                        FamilyKind::Unknown,
                        &mut labels,
                    )
                    .map_err(|error| located(error, series_at))?;
                    families
                        .sample(&labels)
                        .map_err(|reason| format!("{}: {reason}", position(body, series_at)))?;
                    at += piece.len;
                }
                Next::End { tail } => break families.comments(tail).map_err(in_comments)?,
                Next::NeedMore => return Err("the exposition ends in the middle of a line".into()),
            }
        }
        let last = body.iter().rfind(|byte| !b" \t".contains(byte));
        if is_strict && dialect == Dialect::Text && last.is_some_and(|byte| *byte != b'\n') {
            return Err(format!(
                "{}: the last line has no line feed",
                position(body, body.len())
            ));
        }
        families.by_name.retain(|_, family| family.samples > 0);
        Ok(families.by_name.into_iter().collect())
    }

    fn comments(&mut self, text: &[u8]) -> Result<(), String> {
        let is_strict = self.is_strict;
        for comment in ringscrape_exposition::comments(self.dialect, text) {
            match comment {
                Comment::Help(name, help) if !help.is_empty() => {
                    if std::mem::replace(&mut self.family_of(&name).0.has_help, true) && is_strict {
                        return Err(format!("a second HELP line for {name:?}"));
                    }
                }
                Comment::Type(name, kind) => {
                    let (family, _) = self.family_of(&name);
                    if (family.kind.replace(kind).is_some() || family.samples > 0) && is_strict {
                        return Err(format!(
                            "the TYPE line for {name:?} is repeated or follows its samples"
                        ));
                    }
                }
                Comment::Help(..) | Comment::Unit(..) => {}
            }
        }
        Ok(())
    }

    fn sample(&mut self, labels: &[Exposed<'_>]) -> Result<(), String> {
        let is_strict = self.is_strict;
        let value_of = |name| Some(&*labels.iter().find(|label| label.name == name)?.value);
        let pairs = labels
            .iter()
            .map(|label| (label.name.to_string(), label.value.to_string()));
        let is_duplicate = is_strict && !self.series.insert(pairs.collect());
        let (family, suffix) = self.family_of(value_of("__name__").unwrap_or_default());
        family.samples += 1;
        family.has_duplicates |= is_duplicate;
        family.adds_total |= suffix == "total";
        family
            .label_names
            .extend(labels.iter().map(|label| label.name.to_string()));
        let bound = match family.kind {
            Some(FamilyKind::Histogram | FamilyKind::GaugeHistogram) => "le",
            Some(FamilyKind::Summary) => "quantile",
            _ => return Ok(()),
        };
        match value_of(bound)
            .filter(|value| is_strict && ringscrape_exposition::parse_float(value).is_none())
        {
            Some(value) => Err(format!("label `{bound}` must be a number, not {value:?}")),
            None => Ok(()),
        }
    }

    /// Finds or creates the family of a metric name. Also returns the name's suffix, such as
    /// `bucket`.
    fn family_of<'a>(&mut self, name: &'a str) -> (&mut Family, &'a str) {
        use FamilyKind::*;
        let is_openmetrics = self.dialect == Dialect::OpenMetrics;
        let split = name.rsplit_once('_').filter(|(base, suffix)| {
            let kind = self.by_name.get(*base).and_then(|family| family.kind);
            !self.by_name.contains_key(name)
                && match (kind.unwrap_or_default(), *suffix) {
                    (Histogram, "bucket") | (Histogram | Summary, "count" | "sum") => true,
                    (GaugeHistogram, "bucket" | "gcount" | "gsum") | (Info, "info") => true,
                    (Counter, "total") | (Counter | Histogram | Summary, "created") => {
                        is_openmetrics
                    }
                    _ => false,
                }
        });
        let (base, suffix) = split.unwrap_or((name, ""));
        (self.by_name.entry(base.to_owned()).or_default(), suffix)
    }
}

fn position(body: &[u8], offset: usize) -> String {
    let lines = body[..offset.min(body.len())].split(|byte| *byte == b'\n');
    let column = lines.clone().next_back().map_or(0, <[u8]>::len) + 1;
    format!("line {}, column {column}", lines.count())
}
