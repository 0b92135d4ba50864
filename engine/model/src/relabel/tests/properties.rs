//! Tests relabelling with random rules, labels and expressions.

use super::*;
use proptest::prelude::*;

fn arbitrary_name() -> impl Strategy<Value = String> {
    prop::sample::select(&NAMES[..]).prop_map(str::to_owned)
}

fn arbitrary_rule() -> impl Strategy<Value = RuleConfig> {
    const REGEXES: [&str; 8] = [
        "(.*)",
        "a(.*)",
        "(.)(.?).*",
        "x|y|(z+)",
        "",
        "a|job",
        "[^a]+",
        "(?i)X.*",
    ];
    const REPLACEMENTS: [&str; 7] = ["$1", "", "q", "$2$1", "ab", "${1}b", "x"];
    const TARGETS: [&str; 7] = ["t", "a", "ab", "$1", "instance", "l_$1", "job"];
    (
        prop::option::of(prop::collection::vec(arbitrary_name(), 0..3)),
        prop::sample::select(&[";", "", "x"][..]),
        prop::option::of(prop::sample::select(&REGEXES[..])),
        0u64..4,
        prop::sample::select(&TARGETS[..]),
        prop::sample::select(&REPLACEMENTS[..]),
        prop::sample::select(&Action::ALL[..]),
    )
        .prop_map(
            |(source_labels, separator, regex, modulus, target, replacement, action)| {
                let given = RuleConfig {
                    source_labels,
                    separator: separator.into(),
                    regex: regex.map(str::to_owned),
                    modulus,
                    target_label: target.into(),
                    replacement: replacement.into(),
                    action: action.0,
                };
                // Reset the fields that the action does not allow to their defaults.
                let default = RuleConfig {
                    action: given.action,
                    ..RuleConfig::default()
                };
                match given.action {
                    Action::KeepEqual | Action::DropEqual => RuleConfig {
                        source_labels: given.source_labels,
                        target_label: given.target_label,
                        ..default
                    },
                    Action::LabelDrop | Action::LabelKeep => RuleConfig {
                        regex: given.regex,
                        ..default
                    },
                    Action::Lowercase | Action::Uppercase => RuleConfig {
                        replacement: default.replacement,
                        ..given
                    },
                    Action::LabelMap if given.replacement.is_empty() => RuleConfig {
                        replacement: default.replacement,
                        ..given
                    },
                    Action::HashMod => RuleConfig {
                        modulus: given.modulus + 1,
                        ..given
                    },
                    _ => given,
                }
            },
        )
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]

    /// Relabelling gives the same result if the labels that no rule reads are replaced by
    /// placeholders and filled in afterwards. This is why targets can share relabelled series.
    #[test]
    fn holes_change_nothing(
        configs in prop::collection::vec(arbitrary_rule(), 0..5),
        values in prop::collection::btree_map(arbitrary_name(), "[ax-z]{1,3}", 0..6),
    ) {
        let rules = Rules::new(configs).unwrap();
        let target = Labels::from_pairs(values);
        let mut plain = LabelsBuilder::from(&target);
        let plain_verdict = rules.apply(&mut plain);

        let mut shared = LabelsBuilder::new();
        for (index, (name, value)) in target.iter().enumerate() {
            match rules.reads(name) {
                true => shared.set_text(name, value),
                false => shared.set(name, Value::Target(index as u16)),
            }
        }
        prop_assert_eq!(rules.apply(&mut shared), plain_verdict);
        if plain_verdict == Verdict::Keep {
            let mut filled = LabelsBuilder::new();
            for (name, value) in shared.iter() {
                match value {
                    Value::Text(text) => filled.set_text(name, text),
                    Value::Target(index) => {
                        filled.set_text(name, &target.as_slice()[*index as usize].1);
                    }
                }
            }
            prop_assert_eq!(filled, plain);
        }
    }

    /// No expression makes the translation or compilation panic.
    #[test]
    fn any_expression_is_responded(regex in r"[ab().*+?{}0-9,\[\]^$|\\QEdDwWsSbBpPxzA:<>iUms&~-]{0,16}") {
        let _ = Rules::new(vec![replace("a", &regex, "t", "$1")]);
    }
}
