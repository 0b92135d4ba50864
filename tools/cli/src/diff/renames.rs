//! Finds the series of a target that only change their name or labels, and says how.

use ringscrape_model::labels::Labels;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum numbers of labels, and of metrics with equal labels, that are tried when pairing
/// series. They bound the work.
const LABELS_MAX: usize = 50;
const METRICS_MAX: usize = 1_000;
const NAME: &str = "__name__";

/// How the series of one unit change.
#[derive(Default)]
pub(super) struct SeriesChanges<'a> {
    pub(super) same: u64,
    /// Each series before and after.
    pub(super) renamed: Vec<(&'a Labels, &'a Labels)>,
    pub(super) new: Vec<&'a Labels>,
    pub(super) gone: Vec<&'a Labels>,
}

/// The parts that must be equal in two series for one to count as a rename of the other.
type Signature<'a> = Vec<(&'a str, Cow<'a, str>)>;

pub(super) fn compare_series<'a>(
    old: &'a BTreeSet<Labels>,
    new: &'a BTreeSet<Labels>,
) -> SeriesChanges<'a> {
    let mut changes = SeriesChanges {
        new: new.difference(old).collect(),
        gone: old.difference(new).collect(),
        ..SeriesChanges::default()
    };
    changes.same = (new.len() - changes.new.len()) as u64;
    if changes.new.is_empty() || changes.gone.is_empty() {
        return changes;
    }
    // A label that all series share belongs to the target. If it has changed, it differs in every
    // pair.
    let shared_old = shared_labels(old);
    let shared_new = shared_labels(new);
    let differing = shared_old.symmetric_difference(&shared_new);
    let masked = BTreeSet::from_iter(differing.map(|(name, _)| *name));
    let without = |series: &'a Labels, left_out: &str| -> Signature<'a> {
        let kept = series.iter();
        kept.filter(|(name, _)| *name != left_out && !masked.contains(name))
            .map(|(name, value)| (name, normalised_value(name, value)))
            .collect()
    };
    changes.pair(|series| without(series, ""), false);
    // Pair series that have the same values under different label names.
    let values = |series| {
        let mut values = without(series, "");
        for (name, _) in values.iter_mut().filter(|(name, _)| *name != NAME) {
            *name = "";
        }
        values.sort();
        values
    };
    changes.pair(values, false);
    let left = changes.gone.iter().chain(&changes.new);
    let names = BTreeSet::from_iter(left.flat_map(|series| series.iter().map(|(name, _)| name)));
    let names = names.into_iter().filter(|name| *name != NAME);
    for name in names.take(LABELS_MAX) {
        changes.pair(|series| without(series, name), false);
    }
    changes.pair(|series| without(series, NAME), true);
    changes
}

impl<'a> SeriesChanges<'a> {
    /// Pairs a gone series with a new one if no other series has their signature or, with
    /// `by_name`, if their metric names are alike.
    fn pair(&mut self, signature: impl Fn(&'a Labels) -> Signature<'a>, by_name: bool) {
        if self.gone.is_empty() || self.new.is_empty() {
            return;
        }
        let mut groups: BTreeMap<_, [Vec<&'a Labels>; 2]> = BTreeMap::new();
        for (side, list) in [&mut self.gone, &mut self.new].into_iter().enumerate() {
            for series in list.drain(..) {
                groups.entry(signature(series)).or_default()[side].push(series);
            }
        }
        for [mut gone, mut new] in groups.into_values() {
            if by_name && gone.len().max(new.len()) <= METRICS_MAX {
                gone.retain(|&before| {
                    let alike = new.iter().enumerate();
                    let alike = alike.filter(|(_, after)| are_alike(before, after));
                    let distance = |labels: &Labels| labels.get(NAME).len();
                    let nearest =
                        alike.min_by_key(|(_, labels)| distance(labels).abs_diff(distance(before)));
                    let Some((index, _)) = nearest else {
                        return true;
                    };
                    self.renamed.push((before, new.remove(index)));
                    false
                });
            } else if let ([before], [after], false) = (&gone[..], &new[..], by_name) {
                self.renamed.push((before, after));
                continue;
            }
            self.gone.extend(gone);
            self.new.extend(new);
        }
    }
}

/// The labels, apart from the metric's name, that all series have.
fn shared_labels(series: &BTreeSet<Labels>) -> BTreeSet<(&str, &str)> {
    let labels = series.first().into_iter().flat_map(Labels::iter);
    let is_shared = |&(name, value): &(&str, &str)| {
        name != NAME && series.iter().all(|labels| labels.get(name) == value)
    };
    labels.filter(is_shared).collect()
}

/// Normalises bucket bounds and quantiles, so that equal numbers have the same spelling.
fn normalised_value<'a>(name: &str, value: &'a str) -> Cow<'a, str> {
    match value.parse::<f64>() {
        Ok(number) if matches!(name, "le" | "quantile") => number.to_string().into(),
        _ => value.into(),
    }
}

/// Whether one metric's name is the other's with a prefix, a suffix or other punctuation.
fn are_alike(before: &Labels, after: &Labels) -> bool {
    let before = before.get(NAME);
    let after = after.get(NAME);
    let plain = |name: &str| name.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
    let is_part = |short: &str, long: &str| {
        let is_edge = |c: char| !c.is_ascii_alphanumeric();
        long.strip_prefix(short)
            .is_some_and(|rest| rest.starts_with(is_edge))
            || long
                .strip_suffix(short)
                .is_some_and(|rest| rest.ends_with(is_edge))
    };
    is_part(before, after)
        || is_part(after, before)
        || (before.len() == after.len() && plain(before) == plain(after))
}

/// Describes a rename in words that are the same for all series with the same cause.
pub(super) fn rename_pattern(before: &Labels, after: &Labels) -> String {
    let added = after.iter().filter(|(name, _)| before.get(name).is_empty());
    let mut added: Vec<(&str, &str)> = added.collect();
    let mut parts = Vec::new();
    for (name, old) in before.iter() {
        match after.get(name) {
            new if new == old => {}
            "" => parts.push(match added.iter().position(|(_, value)| *value == old) {
                Some(index) => format!("{name} becomes {}", added.remove(index).0),
                None => format!("{name} is removed"),
            }),
            new => parts.push(format!("{name} {}", change_of_value(name, old, new))),
        }
    }
    parts.extend(added.iter().map(|(name, _)| format!("{name} is added")));
    parts.join(", ")
}

fn change_of_value(name: &str, old: &str, new: &str) -> String {
    if normalised_value(name, old) == normalised_value(name, new) {
        return "is the same number, spelled differently".to_owned();
    }
    for (verb, short, long) in [("gains", old, new), ("loses", new, old)] {
        if let Some(suffix) = long.strip_prefix(short) {
            return format!("{verb} the suffix {suffix:?}");
        } else if let Some(prefix) = long.strip_suffix(short) {
            return format!("{verb} the prefix {prefix:?}");
        }
    }
    match name {
        "job" => format!("{old:?} becomes {new:?}"),
        _ => "has another value".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reads series such as `m,a=1 n`.
    fn set(text: &str) -> BTreeSet<Labels> {
        let series = text.split(' ').map(|series| {
            let labels = series.split(',');
            Labels::from_pairs(labels.map(|label| label.split_once('=').unwrap_or((NAME, label))))
        });
        series.collect()
    }

    #[test]
    fn renames_with_one_cause_have_one_pattern() {
        let spelling = "le is the same number, spelled differently";
        let both = format!("instance loses the suffix \":80\", {spelling}");
        for (old, new, wanted) in [
            ("b,le=1 b,le=2 up", "b,le=1.0 b,le=2.0 up", spelling),
            (
                "b,le=1,instance=h:80 b,le=2,instance=h:80",
                "b,le=1.0,instance=h b,le=2.0,instance=h",
                &both,
            ),
            ("m,a=1 m,a=2 up", "m,b=1 m,b=2 up", "a becomes b"),
            ("m,a=1 n,a=2 up", "m n up", "a is removed"),
            ("m n", "m,dc=x n,dc=x", "dc is added"),
            (
                "m,job=a n,job=a",
                "m,job=b n,job=b",
                "job \"a\" becomes \"b\"",
            ),
            ("m n", "x_m x_n", "__name__ gains the prefix \"x_\""),
            ("a.b c.d", "a_b c_d", "__name__ has another value"),
        ] {
            let old = set(old);
            let new = set(new);
            let changes = compare_series(&old, &new);
            let patterns = changes
                .renamed
                .iter()
                .map(|(old, new)| rename_pattern(old, new));
            assert_eq!(Vec::from_iter(patterns), [wanted; 2]);
            assert_eq!((changes.new.len(), changes.gone.len()), (0, 0));
        }
    }

    #[test]
    fn unrelated_series_are_new_or_gone() {
        let old = set("up left m,a=1 m,a=2");
        let new = set("up come update m,a=3");
        let changes = compare_series(&old, &new);
        let counts = [changes.renamed.len(), changes.new.len(), changes.gone.len()];
        assert_eq!((changes.same, counts), (1, [0, 3, 3]));
    }
}
