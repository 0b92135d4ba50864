//! Lints a metric family against Prometheus' naming conventions.
//!
//! Findings are worded as by `promtool check metrics`, because scripts filter them by their text.

use super::families::Family;
use ringscrape_wal::definition::FamilyKind;

/// Base units, each with the non-base units that it should replace.
const UNITS: [(&str, &str); 10] = [
    ("seconds", "minutes hours days weeks"),
    ("bytes", "bits"),
    ("meters", "inches yards miles"),
    ("metres", ""),
    ("grams", "ounces pounds"),
    ("celsius", "fahrenheit rankine"),
    ("kelvin", "kelvins"),
    ("joules", "calories"),
    ("volts", ""),
    ("amperes", ""),
];
/// `mibi` is how promtool spells `mebi`.
const PREFIXES: &str = "pico nano micro milli centi deci deca hecto kilo mega giga tera peta \
                        kibi mibi gibi tebi pebi";
const ABBREVIATIONS: &str = "ns us ms s sec m h d b kb mb gb tb pb";

/// The lint findings for a metric family, sorted and deduplicated.
pub(super) fn findings(name: &str, family: &Family) -> Vec<String> {
    let snake_case = "names should be written in 'snake_case' not 'camelCase'";
    let is_abbreviated = ABBREVIATIONS.split(' ').any(|word| has_word(name, word));
    let has_camel_label = family.label_names.iter().any(|label| is_camel_case(label));
    let checks = [
        (!family.has_help, "no help text"),
        (family.has_duplicates, "metric not unique"),
        (name.contains(':'), "metric names should not contain ':'"),
        (
            is_abbreviated,
            "metric names should not contain abbreviated units",
        ),
        (is_camel_case(name), &format!("metric {snake_case}")),
        (has_camel_label, &format!("label {snake_case}")),
    ];
    let mut found = type_findings(name, family);
    found.extend(
        checks
            .iter()
            .filter(|(fails, _)| *fails)
            .map(|(_, text)| text.to_string()),
    );
    let first_unit = name
        .split('_')
        .find_map(|word| Some((word, base_unit(word)?)));
    if let Some((unit, base)) = first_unit.filter(|(unit, base)| unit != base) {
        found.push(format!("use base unit {base:?} instead of {unit:?}"));
    }
    found.sort();
    found
}

/// Lint findings about suffixes and labels that do not match the family's type.
fn type_findings(name: &str, family: &Family) -> Vec<String> {
    let kind = match family.kind.unwrap_or_default() {
        FamilyKind::Unknown => return Vec::new(),
        FamilyKind::Counter => "counter",
        FamilyKind::Gauge | FamilyKind::Info | FamilyKind::StateSet => "gauge",
        FamilyKind::Histogram | FamilyKind::GaugeHistogram => "histogram",
        FamilyKind::Summary => "summary",
    };
    let reserved: [(&str, &[&str]); 6] = [
        ("_total", &["counter"]),
        ("_bucket", &["histogram"]),
        ("_count", &["histogram", "summary"]),
        ("_sum", &["histogram", "summary"]),
        ("le", &["histogram"]),
        ("quantile", &["summary"]),
    ];
    let mut found = Vec::new();
    for (word, kinds) in reserved {
        let (is_used, what) = match word.starts_with('_') {
            true => (name.ends_with(word), "suffix"),
            false => (family.label_names.contains(word), "label"),
        };
        if is_used && !kinds.contains(&kind) {
            let kinds = kinds.join(" and non-");
            found.push(format!(
                "non-{kinds} metrics should not have {word:?} {what}"
            ));
        }
    }
    if kind == "counter" && !name.ends_with("_total") && !family.adds_total {
        found.push("counter metrics should have \"_total\" suffix".to_owned());
    }
    if has_word(name, kind) {
        found.push(format!("metric name should not include type '{kind}'"));
    }
    found
}

/// Whether a word of `name`, other than the first, is `word`.
fn has_word(name: &str, word: &str) -> bool {
    name.split('_')
        .skip(1)
        .any(|have| have.eq_ignore_ascii_case(word))
}

fn is_camel_case(name: &str) -> bool {
    name.as_bytes()
        .windows(2)
        .any(|pair| pair[0].is_ascii_lowercase() && pair[1].is_ascii_uppercase())
}

fn base_unit(word: &str) -> Option<&'static str> {
    let unit = PREFIXES
        .split(' ')
        .find_map(|prefix| word.strip_prefix(prefix))
        .unwrap_or(word);
    let found = UNITS.iter().find(|(base, others)| {
        *base == unit || others.split_whitespace().any(|other| other == unit)
    });
    found.map(|(base, _)| *base)
}
