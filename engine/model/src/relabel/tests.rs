//! Tests relabelling against tables of known results.

mod properties;

use super::Action::*;
use super::*;
use crate::labels::{Labels, Value};

fn rule(action: Action) -> RuleConfig {
    RuleConfig {
        action,
        ..RuleConfig::default()
    }
}

fn sources(names: &[&str]) -> Option<Vec<String>> {
    Some(names.iter().map(|name| (*name).to_owned()).collect())
}

fn labels(text: &str) -> LabelsBuilder {
    let pairs = text
        .split_whitespace()
        .map(|pair| pair.split_once('=').unwrap());
    LabelsBuilder::from(&Labels::from_pairs(pairs))
}

fn show(labels: LabelsBuilder) -> String {
    let labels = labels.to_labels();
    let pairs: Vec<String> = labels
        .iter()
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    pairs.join(" ")
}

#[track_caller]
fn check(config: RuleConfig, input: &str, expected: &str) {
    let rules = Rules::new(vec![config]).unwrap();
    let mut labels = labels(input);
    let result = match rules.apply(&mut labels) {
        Verdict::Keep => show(labels),
        Verdict::Drop => "dropped".to_owned(),
    };
    assert_eq!(result, expected);
}

#[track_caller]
fn refused(config: RuleConfig, part: &str) {
    let error = Rules::new(vec![config]).unwrap_err().to_string();
    assert!(error.contains(part), "{error}");
}

fn replace(source: &str, regex: &str, target_label: &str, replacement: &str) -> RuleConfig {
    RuleConfig {
        source_labels: sources(&source.split(',').collect::<Vec<_>>()),
        regex: Some(regex.into()),
        target_label: target_label.into(),
        replacement: replacement.into(),
        ..RuleConfig::default()
    }
}

#[test]
fn replace_sets_deletes_and_skips() {
    check(
        replace("a", "f(.*)", "d", "ch${1}-ch${1}"),
        "a=foo",
        "a=foo d=choo-choo",
    );
    check(
        replace("a,b", "f(.*);(.*)r", "a", "b${1}${2}m"),
        "a=foo b=bar",
        "a=boobam b=bar",
    );
    check(replace("a", "x", "d", "y"), "a=foo", "a=foo");
    // An unmatched group is empty; an empty result deletes the label.
    check(replace("a", "foo|(bar)", "d", "$1"), "a=foo d=1", "a=foo");
    check(replace("missing", "(.*)", "d", "$1"), "a=foo d=1", "a=foo");
    // `target_label` may refer to capture groups; if it expands to nothing, the rule is skipped.
    check(
        replace("a", "(f)(o*)", "l_$2", "$1"),
        "a=foo",
        "a=foo l_oo=f",
    );
    check(replace("a", "(x)?.*", "$1", "v"), "a=foo", "a=foo");
    // A rule without `regex` and source labels sets a constant.
    let constant = RuleConfig {
        target_label: "env".into(),
        replacement: "prod".into(),
        ..RuleConfig::default()
    };
    check(constant, "a=1", "a=1 env=prod");
    // `regex: ""` matches the empty value only.
    check(replace("a", "", "d", "y"), "a=foo", "a=foo");
    check(replace("b", "", "d", "y"), "a=foo", "a=foo d=y");
}

#[test]
fn templates_expand_as_in_go() {
    let expand = |template: &str| {
        let rules = Rules::new(vec![replace(
            "a",
            "(?P<first>.)(.)(?<x_2>.)",
            "r",
            template,
        )]);
        let mut labels = labels("a=xyz");
        assert_eq!(rules.unwrap().apply(&mut labels), Verdict::Keep);
        labels.text("r").to_owned()
    };
    for (template, expected) in [
        ("$1$2$3", "xyz"),
        ("${1}1", "x1"),
        ("$11", ""),
        ("$1x", ""),
        ("$1-x", "x-x"),
        ("${first}${x_2}", "xz"),
        ("$first$x_2", "xz"),
        ("$0", "xyz"),
        ("$01", ""),
        ("$$1", "$1"),
        ("$", "$"),
        ("a$", "a$"),
        ("${1", "${1"),
        ("${}", "${}"),
        ("$-", "$-"),
        ("${1 }", "${1 }"),
        ("$ä", ""),
        ("$1€", "x€"),
        ("$$$$", "$$"),
    ] {
        assert_eq!(expand(template), expected, "{template}");
    }
}

#[test]
fn keep_drop_and_equality() {
    let config = |action, regex: &str| RuleConfig {
        source_labels: sources(&["a"]),
        regex: Some(regex.into()),
        ..rule(action)
    };
    check(config(Keep, "fo"), "a=foo", "dropped");
    check(config(Keep, "fo+"), "a=foo", "a=foo");
    check(config(Drop, "fo"), "a=foo", "a=foo");
    check(config(Drop, ".*o.*"), "a=foo", "dropped");
    check(config(Keep, "a|foo"), "a=foo", "a=foo");
    let equal = |action| RuleConfig {
        source_labels: sources(&["a", "b"]),
        target_label: "t".into(),
        ..rule(action)
    };
    check(equal(KeepEqual), "a=1 b=2 t=1;2", "a=1 b=2 t=1;2");
    check(equal(KeepEqual), "a=1 b=2 t=1", "dropped");
    check(equal(DropEqual), "a=1 b=2 t=1;2", "dropped");
    check(equal(DropEqual), "a=1 b=2", "a=1 b=2");
}

#[test]
fn hashmod_is_bit_exact() {
    // The expected values are the last 8 bytes of the MD5 sum, read as big-endian, modulo
    // `modulus`.
    let config = |modulus| RuleConfig {
        source_labels: sources(&["a"]),
        target_label: "h".into(),
        modulus,
        ..rule(HashMod)
    };
    // md5("foo") = acbd18db4cc2f85c edef654fccc4a4d8
    check(config(1000), "a=foo", "a=foo h=696");
    check(config(u64::MAX), "a=foo", "a=foo h=17145033699835028696");
    // md5("") = d41d8cd98f00b204 e9800998ecf8427e
    check(config(u64::MAX), "b=1", "b=1 h=16825458760271544958");
}

#[test]
fn names_are_mapped_dropped_and_kept() {
    let config = |action, regex: &str, replacement: &str| RuleConfig {
        regex: Some(regex.into()),
        replacement: replacement.into(),
        ..rule(action)
    };
    let map = |regex: &str, replacement: &str| config(LabelMap, regex, replacement);
    check(
        map("__meta_(.+)", "$1"),
        "__meta_a=1 __meta_b=2 a=0",
        "__meta_a=1 __meta_b=2 a=1 b=2",
    );
    check(
        map("(a)(.*)", "${2}_x"),
        "ab=1 ac=2",
        "ab=1 ac=2 b_x=1 c_x=2",
    );
    // All values are read before any is written. If two labels map to one name, the later wins.
    check(map("(a|b)", "b"), "a=1 b=2", "a=1 b=2");
    check(map("a", "b"), "a=1 b=2", "a=1 b=1");
    let drop = config(LabelDrop, "a.*|__name__", "$1");
    check(drop, "__name__=m a=1 ab=2 ba=3", "ba=3");
    check(config(LabelKeep, "a.*", "$1"), "a=1 ab=2 ba=3", "a=1 ab=2");
}

#[test]
fn case_is_mapped_character_by_character() {
    let config = |action| RuleConfig {
        source_labels: sources(&["a"]),
        target_label: "t".into(),
        ..rule(action)
    };
    for (text, upper, lower) in [
        ("FooBar", "FOOBAR", "foobar"),
        ("straße", "STRAßE", "straße"),
        ("ΣΑΣ", "ΣΑΣ", "σασ"),
        ("İx", "İX", "ix"),
        ("ᾳᾀ", "ᾼᾈ", "ᾳᾀ"),
        ("ﬁ", "ﬁ", "ﬁ"),
        ("ǆ", "Ǆ", "ǆ"),
        ("ŉ", "ŉ", "ŉ"),
    ] {
        let input = format!("a={text}");
        check(config(Uppercase), &input, &format!("a={text} t={upper}"));
        check(config(Lowercase), &input, &format!("a={text} t={lower}"));
    }
}

#[test]
fn unusable_rules_are_refused() {
    refused(rule(Replace), "replace requires `target_label`");
    refused(rule(Lowercase), "lowercase requires `target_label`");
    let target = |action| RuleConfig {
        target_label: "t".into(),
        ..rule(action)
    };
    refused(target(HashMod), "hashmod requires a `modulus`");
    let refused_with = |mut config, change: fn(&mut RuleConfig), part| {
        change(&mut config);
        refused(config, part);
    };
    refused_with(
        target(Uppercase),
        |c| c.replacement = "x".into(),
        "`replacement`",
    );
    refused_with(rule(LabelMap), |c| c.replacement.clear(), "`replacement`");
    refused_with(target(KeepEqual), |c| c.separator = ",".into(), "only");
    refused_with(target(DropEqual), |c| c.regex = Some("(.*)".into()), "only");
    refused_with(
        rule(LabelDrop),
        |c| c.source_labels = sources(&["a"]),
        "only",
    );
    refused(target(LabelKeep), "only");
    refused(replace("", "x", "t", "y"), "label name");
    refused(
        replace("a", "x{1001}", "t", "y"),
        "invalid repeat count: {1001}",
    );
    refused(
        replace("a", "(", "t", "y"),
        "rule 1: cannot parse `regex` \"(\": missing closing )",
    );
}

#[test]
fn expressions_mean_what_they_mean_in_re2() {
    #[track_caller]
    fn matches(regex: &str, yes: &[&str], no: &[&str]) {
        let config = RuleConfig {
            source_labels: sources(&["a"]),
            regex: Some(regex.into()),
            ..rule(Keep)
        };
        let rules = Rules::new(vec![config]).unwrap_or_else(|error| panic!("{error}"));
        let verdict = |text: &str| {
            let mut labels = LabelsBuilder::new();
            labels.set_text("a", text);
            rules.apply(&mut labels)
        };
        for (texts, expected) in [(yes, Verdict::Keep), (no, Verdict::Drop)] {
            for text in texts {
                assert_eq!(verdict(text), expected, "{regex:?} on {text:?}");
            }
        }
    }
    matches(".", &["a", "\n", "ä"], &["", "ab"]);
    matches("(?-s).", &["a"], &["\n"]);
    matches("a$", &["a"], &["a\n"]);
    matches("a(?m:$)\nb", &["a\nb"], &[]);
    matches(r"\d+", &["019"], &["٣", "a"]);
    matches(r"\D", &["٣", "a", "\n"], &["1"]);
    matches(r"\w+", &["aZ_9"], &["ä", "-"]);
    matches(r"(?i)\w", &["ſ", "\u{212a}", "a"], &["ä"]);
    matches(r"(?i)[^\w]", &["ä"], &["ſ", "\u{212a}", "a"]);
    matches(r"\W", &["ä"], &["a"]);
    matches(r"\s", &["\t", "\n", "\x0c", "\r", " "], &["\x0b", "\u{a0}"]);
    matches(r"[[:space:]]", &["\x0b"], &["\u{a0}"]);
    matches(r"[\S]", &["\x0b", "x"], &[" "]);
    matches(r"[^\Sx]", &[" "], &["\x0b", "x"]);
    matches(r"ä\bb", &["äb"], &[]);
    matches(r"a\Bb", &["ab"], &[]);
    matches(r"ä\Bö", &["äö"], &[]);
    matches(r"\101\x41\x{1F600}\07", &["AA😀\x07"], &[]);
    matches(r"\0", &["\0"], &["0"]);
    matches(r"\Qa.b{\E+", &["a.b{", "a.b{{"], &["axb{"]);
    matches(r"\<\>\ \~\-\&\/\!\@\#\%\`", &["<> ~-&/!@#%`"], &[]);
    matches("a{,2}", &["a{,2}"], &["a", "aa"]);
    matches("a{", &["a{"], &[]);
    matches("{}", &["{}"], &[]);
    matches("a{01}", &["a{01}"], &["a"]);
    matches("a{2}{", &["aa{"], &[]);
    matches("[[]", &["["], &["]"]);
    matches("[]a]", &["]", "a"], &["["]);
    matches("[^]a]", &["["], &["]", "a"]);
    matches("[a&&b]", &["a", "&", "b"], &["c"]);
    matches("[a~~b]", &["~"], &["c"]);
    matches("[+--]", &["+", ",", "-"], &["."]);
    matches("[a-]", &["a", "-"], &["b"]);
    matches("[-a]", &["a", "-"], &["b"]);
    matches(r"[\-a]", &["a", "-"], &["b"]);
    matches(r"[\w-]", &["a", "-"], &["."]);
    matches(r"[[:^alpha:]1]", &["1", "-"], &["b"]);
    matches(r"[[:word:]]", &["_"], &["-"]);
    matches("[[:x]", &["[", ":", "x"], &["]"]);
    matches(r"\pN\p{Greek}\P{Lu}\p{^Lu}", &["1αaa"], &["1αAA"]);
    matches("(?i)straße|K", &["STRAßE", "\u{212a}"], &["strasse"]);
    matches("(?i:a)b", &["Ab"], &["AB"]);
    matches("(?i-i)a", &["a"], &["A"]);
    matches("(?ii)a(?)", &["A"], &[]);
    matches("(?P<1a>x)", &["x"], &[]);
    matches("a|", &["a", ""], &["b"]);
    matches("(|a)*", &["", "aa"], &["b"]);
    matches("a)(b", &["ab"], &["a"]);
    matches("x*?y+?z??", &["xyyz"], &[]);
    matches("(?:a{2}){3}", &["aaaaaa"], &["aa"]);
    matches("#  x # y", &["#  x # y"], &[]);

    for (regex, part) in [
        ("*", "missing argument to repetition operator: *"),
        ("a|*", "missing argument"),
        ("(*)", "missing argument"),
        ("a**", "invalid nested repetition operator: *"),
        ("a{2}{3}", "invalid nested repetition operator: {3}"),
        ("a*??", "invalid nested"),
        ("a{3,2}", "invalid repeat count: {3,2}"),
        (r"\C", r"\C (any byte)"),
        (r"\1", r"invalid escape sequence: \1"),
        (r"\8", r"invalid escape sequence: \8"),
        (r"\Z", r"invalid escape sequence: \Z"),
        (r"\u0041", r"invalid escape sequence: \u"),
        (r"\h", r"invalid escape"),
        (r"\x{110000}", "invalid escape"),
        (r"[\b]", r"invalid escape sequence: \b"),
        (r"[a-\d]", r"invalid escape sequence: \d"),
        ("[b-a]", "invalid character class range: b-a"),
        ("[[:foo:]]", "invalid character class range: [:foo:]"),
        ("[a", "missing closing ]"),
        ("(a", "missing closing )"),
        ("a))", "unexpected )"),
        ("(?x)a", "invalid or unsupported Perl syntax: (?x"),
        ("(?=a)", "unsupported Perl syntax: (?="),
        ("(?i-)", "unsupported Perl syntax"),
        ("(?P<a>x)(?P<a>y)", "duplicate"),
        ("(?P<a-b>x)", "group name"),
        (r"\p{Nope}", "Unicode property not found"),
        (r"\pL{1000}{", ""),
    ] {
        let result = Rules::new(vec![replace("a", regex, "t", "y")]);
        if part.is_empty() {
            assert!(result.is_ok(), "{regex}: {result:?}");
        } else {
            let error = result.expect_err(regex).to_string();
            assert!(error.contains(part), "{regex}: {error}");
        }
    }
}

#[test]
fn rules_are_equal_by_content() {
    let config = || replace("a", "(.+)", "t", "y");
    let a = Rules::new(vec![config()]).unwrap();
    let b = Rules::new(vec![config()]).unwrap();
    assert_eq!(a, b);
    assert_eq!(a, a.clone());
    assert_ne!(a, Rules::default());
    assert_ne!(a, Rules::new(vec![config(), config()]).unwrap());
    assert_eq!(Rules::new(vec![]).unwrap(), Rules::default());
}

const NAMES: [&str; 7] = ["__name__", "a", "ab", "b", "instance", "job", "t"];
