//! Generates rules and YAML that multiply text, and checks the multiples that the manual states.

use super::counting::measure;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use ringscrape_config::yaml;
use ringscrape_model::labels::{Labels, LabelsBuilder};
use ringscrape_model::relabel::{Action, Limit, RuleConfig, Rules};

const NAMES: &[&str] = &["a", "b", "c"];

fn rule() -> impl Strategy<Value = RuleConfig> {
    use Action::*;
    let replacement = (select(&["$1", "$1$2", "${1}x", "y"][..]), 1..12_usize);
    (
        select(&[Replace, Replace, LabelMap, Uppercase, HashMod, Drop][..]),
        prop::collection::vec(select(NAMES), 0..12),
        select(&[0, 1, 1, 3000][..]),
        select(&[None, None, Some("(.+)"), Some("((x?).*)"), Some("x)|(x")][..]),
        select(&["a", "a", "b", "$1"][..]),
        replacement,
    )
        .prop_map(
            |(action, sources, separator, regex, target, (part, times))| RuleConfig {
                source_labels: Some(sources.into_iter().map(str::to_owned).collect()),
                separator: ";".repeat(separator),
                regex: if action == Drop { Some("z") } else { regex }.map(str::to_owned),
                modulus: 7,
                target_label: target.to_owned(),
                replacement: match action {
                    Uppercase => "$1".to_owned(),
                    _ => part.repeat(times),
                },
                action,
            },
        )
}

/// A list whose items have anchors. Each is a long text, or a list or mapping that names earlier
/// items many times. Comes with the number of values that are written out.
fn document() -> impl Strategy<Value = (String, usize)> {
    let item = (0..4, 0..30_000_usize, any::<Index>(), 1..60_usize);
    prop::collection::vec(item, 1..12).prop_map(|items| {
        let mut text = String::new();
        let mut values = 1;
        for (number, (kind, len, earlier, times)) in items.into_iter().enumerate() {
            let alias = format!("*a{} ", earlier.index(number.max(1)));
            let entries =
                |entry: &dyn Fn(usize) -> String| (0..times).map(entry).collect::<String>();
            let value = match kind {
                1 if number > 0 => format!("[{}]", entries(&|_| format!("{alias},"))),
                2 if number > 0 => format!("{{{}}}", entries(&|key| format!("{key}: {alias},"))),
                3 if number > 0 => {
                    format!("[{}]", entries(&|_| format!("{{<<: {{k: {alias}}}}},")))
                }
                _ => "x".repeat(len + 1),
            };
            values += 1 + value.matches([',', ':', '{']).count();
            text += &format!("- &a{number} {value}\n");
        }
        (text, values)
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn rules_need_a_multiple_of_the_labels(
        configs in prop::collection::vec(rule(), 1..30),
        lengths in prop::collection::vec(1..2_000_usize, 3),
        is_series in any::<bool>(),
    ) {
        let values = lengths.iter().map(|len| "x".repeat(*len));
        let labels = Labels::from_pairs(NAMES.iter().copied().zip(values));
        let input = lengths.iter().sum::<usize>() + 17 * NAMES.len();
        let (limit, allowed) = match is_series {
            true => (Limit::of_series(&LabelsBuilder::from(&labels)), 4 * input + (16 << 10)),
            false => (Limit::of_target(&LabelsBuilder::from(&labels)), 4 * input + (64 << 10)),
        };
        let written = 4 * allowed + configs.len() * (8 * input + (2 << 10));
        let rules = Rules::new(configs).unwrap();
        let apply = || {
            let mut labels = LabelsBuilder::from(&labels);
            rules.apply_within(&mut labels, limit).map(|_| labels)
        };
        // The first run fills the caches of the expressions, which all label sets share.
        let first = apply();
        let (result, used) = measure(apply);
        prop_assert!(result == first);
        if let Ok(labels) = result {
            prop_assert!(labels.to_labels().byte_len() <= allowed);
        }
        prop_assert!(used.peak <= 16 * allowed, "{used:?} for {allowed}");
        prop_assert!(used.total <= 32 * written, "{used:?} for {written}");
    }

    #[test]
    fn yaml_needs_a_multiple_of_its_text((text, values) in document()) {
        let (result, used) = measure(|| yaml::parse(&text).map(drop));
        if let Err((at, message)) = result {
            prop_assert!(at.line > 0 && message.starts_with("aliases"), "{message}");
        }
        let allowed = (512 << 10) + 300 * text.len() + (16 << 10) * values;
        prop_assert!(used.total <= allowed, "{used:?} for {allowed}");
    }
}
