//! Tests what vmagent adds to rules, from their YAML to the labels that they give.

use super::read_rules;
use ringscrape_model::labels::{Labels, LabelsBuilder, Value};
use ringscrape_model::names::Validation;
use ringscrape_model::relabel::Verdict;

const INPUT: &str = "__name__=shop.cart.items a=x-y-z b=x-y-z c=y dollar=$1 k_1_2=v";

/// Each rule with the labels that it sets (`name=` removes one), or `dropped`.
#[rustfmt::skip]
const RESULTS: &[(&str, &str)] = &[
    (r#"if: '{c="y"}', action: drop"#, "dropped"),
    (r#"if: '{c="z"}', action: drop"#, ""),
    (r#"if: '{c="z"}', action: keep"#, "dropped"),
    (r#"if: [other, '{c="y"}'], action: keep"#, ""),
    (r#"if: '{c="y"}', action: keep, source_labels: [a], regex: q"#, "dropped"),
    ("if: [], target_label: t, replacement: '1'", "t=1"),
    ("if: other, target_label: t, replacement: '1'", ""),
    ("if: other, action: keepequal, source_labels: [a], target_label: c", ""),
    ("if: other, action: keep_metrics", "dropped"),
    ("action: keep_metrics, regex: [other, 'shop.*']", ""),
    ("action: DROP_METRICS, regex: 'shop.*'", "dropped"),
    ("action: replace_all, source_labels: [a], regex: '-(.)', replacement: '$1$1', target_label: t", "t=xyyzz"),
    ("action: replace_all, source_labels: [a], regex: q, target_label: t", ""),
    ("action: labelmap_all, regex: '_([0-9])', replacement: '.$1'", "k_1_2= k.1.2=v"),
    ("action: keep_if_equal, source_labels: [a, b]", ""),
    ("action: keep_if_equal, source_labels: [a, b, c]", "dropped"),
    ("action: drop_if_equal, source_labels: [none, neither]", "dropped"),
    ("action: keep_if_contains, source_labels: [c, none], target_label: a", ""),
    ("action: drop_if_contains, source_labels: [a], target_label: c", ""),
    ("action: graphite, match: 'shop.*.*', labels: {t: '${2}_$1$7$', c: ''}", "c= t=items_cart$7$"),
    ("action: graphite, match: 'shop.*', labels: {t: $1}", ""),
    ("target_label: t, replacement: '{{c}}'", "t={{c}}"),
    ("dialect: vmagent, target_label: t, replacement: '{{c}}{{none}}{{dollar}}{{'", "t=y$1{{"),
    ("dialect: vmagent, source_labels: [a], regex: '(.).*', target_label: t, replacement: '{{dollar}}'", "t=x"),
    ("dialect: vmagent, source_labels: [c], regex: '.*', target_label: t", "t=y"),
    ("dialect: vmagent, action: labeldrop, source_labels: [a], regex: c", "c="),
    // The xxHash64 of the empty text is 0xef46db3751d8e999.
    ("dialect: vmagent, action: hashmod, source_labels: [none], modulus: 256, target_label: t", "t=153"),
];

fn set_all(labels: &mut LabelsBuilder, pairs: &str) {
    for (name, value) in pairs.split(' ').filter_map(|pair| pair.split_once('=')) {
        labels.set_text(name, value);
    }
}

#[test]
fn rules_do_what_they_do_in_vmagent_also_with_placeholders_for_unread_labels() {
    let mut input = LabelsBuilder::new();
    set_all(&mut input, INPUT);
    let input: Labels = input.to_labels();
    for (rule, changes) in RESULTS {
        let rules = read_rules(&format!("[{{{rule}}}]"), Validation::Utf8).unwrap();
        let mut labels = LabelsBuilder::new();
        for ((name, value), index) in input.iter().zip(0..) {
            match rules.reads(name) {
                true => labels.set_text(name, value),
                false => labels.set(name, Value::Target(index)),
            }
        }
        let mut expected = labels.clone();
        set_all(&mut expected, changes);
        let is_dropped = rules.apply(&mut labels) == Verdict::Drop;
        assert_eq!(is_dropped, *changes == "dropped", "{rule}");
        assert!(is_dropped || labels == expected, "{rule}: {labels:?}");
        assert!(!rules.reads("instance"), "{rule}");
    }
}

#[test]
fn mistakes_in_such_rules_are_named() {
    #[rustfmt::skip]
    let cases = [
        ("if: '{a=1}', action: drop", "`if`: \"{a=1}\" is not a selector"),
        ("if: null, action: drop", "`if`: \"\" is not a selector"),
        ("if: a, target_label: t, replacement: '{{a}}'", "needs `dialect: vmagent`"),
        ("action: drop_metrics", "requires `regex` or `if`"),
        ("action: drop_metrics, regex: a, source_labels: [a]", "doesn't allow `source_labels`"),
        ("action: replace_all, source_labels: [a]", "requires `target_label`"),
        ("action: labelmap_all, regex: 'a)(b'", "cannot parse `regex`"),
        ("action: keep_if_equal, source_labels: [a]", "two or more"),
        ("action: keep_if_contains, source_labels: [a], target_label: b, regex: c", "allow `regex`"),
        ("action: graphite, match: a", "requires `labels`"),
        ("action: graphite, match: a, labels: {a.b: c}", "not a valid name"),
        ("action: drop, match: a", "drop doesn't allow `match`"),
        ("dialect: vmagent, action: hashmod, target_label: a", "requires a `modulus`"),
    ];
    for (rule, expected) in cases {
        let problems = read_rules(&format!("[{{{rule}}}]"), Validation::Legacy).unwrap_err();
        assert!(problems[0].message.contains(expected), "{problems:?}");
    }
}

#[test]
fn such_rules_cannot_make_labels_without_bound() {
    for rule in [
        "{dialect: vmagent, target_label: a, replacement: '{{a}}{{a}}'},",
        "{action: replace_all, source_labels: [a], target_label: a, regex: x, replacement: xx},",
        "{action: labelmap_all, regex: a, replacement: aa},",
        "{action: graphite, match: '*', labels: {__name__: $1$1}},",
    ] {
        let rules = read_rules(&format!("[{}]", rule.repeat(60)), Validation::Utf8).unwrap();
        let mut labels = LabelsBuilder::new();
        set_all(&mut labels, "__name__=x a=x");
        assert_eq!(rules.apply(&mut labels), Verdict::Drop, "{rule}");
    }
}
