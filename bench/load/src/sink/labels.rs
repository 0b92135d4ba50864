//! Validates the labels of a new series, and determines which target it belongs to and how it is
//! verified.

use crate::scheme::{CYCLE, RESPONSES, Shape, label_hash, shape};

/// The role of a series, which decides how it is verified.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Class {
    /// The `up` series.
    Up,
    /// Any other series that the scraper generates (`scrape_*`).
    Automatic,
    /// The target's response counter.
    Responses,
    /// The series that reports after how many responses a target's bodies repeat.
    Cycle,
    /// Any other series of a simulated target. Its values are computed as the `scheme` module
    /// describes.
    Scheme(Shape),
    /// The series that says which recorded response a replaying target gave.
    Response,
    /// Any other series of a replaying target.
    Recorded,
    /// A series that does not come from a simulated target. Only the order of its samples is
    /// verified.
    #[default]
    Foreign,
}

impl Class {
    /// Whether the series is one of those that make up a target's page.
    pub(super) fn is_of_page(self) -> bool {
        matches!(self, Class::Scheme(_) | Class::Recorded)
    }

    /// The kind of values that the series has, if they are computed as the `scheme` module
    /// describes.
    pub(super) fn shape(self) -> Option<Shape> {
        match self {
            Class::Scheme(shape) => Some(shape),
            _ => None,
        }
    }
}

/// The result of classifying a label set.
#[derive(Debug, PartialEq)]
pub(super) struct Classified {
    pub(super) class: Class,
    pub(super) label_hash_sum: u64,
    /// The `instance` label; empty without one.
    pub(super) instance: String,
    /// Why the label set is invalid, if it is.
    pub(super) problem: Option<&'static str>,
    /// True if the labels are not sorted by name.
    pub(super) unsorted: bool,
}

/// Classifies a label set. `target_labels` are the names that the scraper adds.
pub(super) fn classify(pairs: &[(&[u8], &[u8])], target_labels: &[String]) -> Classified {
    let mut problem = None;
    let mut sum = 0u64;
    let mut name: &[u8] = b"";
    let mut instance: &[u8] = b"";
    let mut last: Option<&[u8]> = None;
    let mut unsorted = false;
    for (place, (label, value)) in pairs.iter().enumerate() {
        unsorted |= last.is_some_and(|last| last > *label);
        if last == Some(label) || unsorted && pairs[..place].iter().any(|(other, _)| other == label)
        {
            problem = Some("a label name is duplicated");
        }
        if value.is_empty() || label.is_empty() {
            problem = Some("a label has no name or no value");
        }
        if std::str::from_utf8(label).is_err() || std::str::from_utf8(value).is_err() {
            problem = Some("a label is not UTF-8");
        }
        last = Some(label);
        match *label {
            b"__name__" => name = value,
            b"instance" => instance = value,
            _ => {}
        }
        if !target_labels.iter().any(|added| added.as_bytes() == *label) {
            sum = sum.wrapping_add(label_hash(label, value));
        }
    }
    if name.is_empty() {
        problem = Some("there is no metric name");
    }
    let instance = String::from_utf8_lossy(instance).into_owned();
    let class = if name == b"up" {
        Class::Up
    } else if name.starts_with(b"scrape_") {
        Class::Automatic
    } else if crate::fleet::read_instance(&instance).is_none() {
        Class::Foreign
    } else if name == RESPONSES.as_bytes() {
        Class::Responses
    } else if name == CYCLE.as_bytes() {
        Class::Cycle
    } else {
        Class::Scheme(shape(name))
    };
    Classified {
        class,
        label_hash_sum: sum,
        instance,
        problem,
        unsorted,
    }
}

/// Formats a label set for a report.
pub(super) fn text(pairs: &[(&[u8], &[u8])]) -> String {
    let pairs = pairs.iter().map(|(name, value)| {
        format!(
            "{}=\"{}\"",
            String::from_utf8_lossy(name),
            String::from_utf8_lossy(value)
        )
    });
    format!("{{{}}}", pairs.collect::<Vec<_>>().join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn classified(pairs: &[(&str, &str)]) -> Classified {
        let pairs: Vec<_> = pairs
            .iter()
            .map(|(a, b)| (a.as_bytes(), b.as_bytes()))
            .collect();
        classify(&pairs, &["instance".into(), "job".into()])
    }

    #[test]
    fn classes() {
        let node = ("instance", "node-000001.fleet.internal:9100");
        for (name, class) in [
            ("up", Class::Up),
            ("scrape_duration_seconds", Class::Automatic),
            (RESPONSES, Class::Responses),
            (CYCLE, Class::Cycle),
            ("node_load1", Class::Scheme(Shape::Machine)),
            ("x_bucket", Class::Scheme(Shape::Count)),
            ("kube_pod_info", Class::Scheme(Shape::Object)),
            ("app_rpc_seconds_count", Class::Scheme(Shape::Busy)),
        ] {
            assert_eq!(
                classified(&[("__name__", name), node]).class,
                class,
                "{name}"
            );
        }
        assert_eq!(
            classified(&[("__name__", "a"), ("instance", "b:1")]).class,
            Class::Foreign
        );
    }

    #[test]
    fn target_labels_do_not_count_for_the_identity() {
        let a = classified(&[
            ("__name__", "a"),
            ("instance", "x"),
            ("job", "y"),
            ("z", "1"),
        ]);
        let b = classified(&[("__name__", "a"), ("instance", "q"), ("z", "1")]);
        let c = classified(&[("__name__", "a"), ("z", "2")]);
        assert_eq!(a.label_hash_sum, b.label_hash_sum);
        assert_ne!(a.label_hash_sum, c.label_hash_sum);
    }

    #[test]
    fn problems() {
        assert!(
            classified(&[("__name__", "a"), ("b", "1")])
                .problem
                .is_none()
        );
        for pairs in [
            &[("__name__", "a"), ("b", "1"), ("b", "1")][..],
            &[("b", "1"), ("__name__", "a"), ("b", "1")],
            &[("__name__", "a"), ("b", "")],
            &[("b", "1")],
            &[],
        ] {
            assert!(classified(pairs).problem.is_some(), "{pairs:?}");
        }
        let unsorted = classified(&[("b", "1"), ("__name__", "a")]);
        assert_eq!((unsorted.problem, unsorted.unsorted), (None, true));
    }
}
