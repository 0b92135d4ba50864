//! Tests which labels a selector matches, and which texts are refused.

use super::Selector;
use crate::labels::Labels;
use proptest::prelude::*;

#[test]
fn selectors_match_as_in_vmagent() {
    let labels = Labels::from_pairs([
        ("__name__", "cart.items"),
        ("size", "10"),
        ("a-b", "x\"é\n"),
        ("or", "1"),
    ]);
    for (text, expected) in [
        ("cart.items", true),
        (" cart.items { } # all", true),
        ("cart", false),
        ("{}", false),
        (r#"{"cart.items"}"#, true),
        (r#"{size="10",}"#, true),
        (r#"{size="1"+'0'}"#, true),
        (r#"{size=~"1"}"#, false),
        (r#"{size=~`\d+`, other=""}"#, true),
        (r#"{size!~"1|2", other!=""}"#, false),
        (r#"{other=~"x|"}"#, true),
        (r#"{a\-b="x\"\u00e9\n"}"#, true),
        (r#"{"a-b"='x"\xc3\251\n'}"#, true),
        (r#"{size="1" OR or="1"}"#, true),
        (r#"other{size="1" or size="10"}"#, false),
        (r#"{__name__="other" or size="10"}"#, false),
        (
            r#"{__name__="other" or __name__="more" or size="10"}"#,
            true,
        ),
    ] {
        let selector = Selector::parse(text).unwrap();
        assert_eq!(
            selector.matches(|name| labels.get(name)),
            expected,
            "{text}"
        );
    }
}

#[test]
fn a_selector_names_the_labels_that_it_reads() {
    let selector = Selector::parse(r#"m{a="1" or b!~"2"}"#).unwrap();
    let reads = ["__name__", "a", "b", "c"].map(|name| selector.reads(name));
    assert_eq!(reads, [true, true, true, false]);
}

#[test]
fn mistakes_are_named() {
    let many = format!("{{{}}}", "a='',".repeat(10_001));
    for (text, expected) in [
        ("", "expected a metric name or `{`, found the end"),
        ("a or b", "expected the end, found \"or b\""),
        ("{a}", "expected `=`, `!=`, `=~` or `!~`"),
        ("{a=1}", "expected a value in quotes, found \"1}\""),
        ("{a='1' b='2'}", "expected `,`, `or` or `}`, found \"b="),
        ("{a='1' or}", "expected a label name"),
        ("{a='1}", "a quote is not closed"),
        (r"{a=~'\d'}", r"write `\\`"),
        ("{a=~'('}", "cannot parse `regex`"),
        (&many, "more than 10000 filters"),
    ] {
        let error = Selector::parse(text).unwrap_err().to_string();
        assert!(error.contains(expected) && error.len() < 600, "{error}");
    }
}

proptest! {
    #[test]
    fn any_text_is_refused_or_kept(text in r#"[a{}"'`\\=~!, #é0xuU+]{0,14}"#) {
        if let Ok(selector) = Selector::parse(&text) {
            prop_assert_eq!(selector.as_str(), text);
        }
    }
}
