//! Tests the limit on what `metric_relabel_configs` add to all series of a target.

use super::*;

fn body() -> String {
    (0..200).map(|n| format!("m{{n=\"{n}\"}} 1\n")).collect()
}

#[test]
fn rules_may_add_hundreds_of_bytes_to_each_series_but_not_kilobytes() {
    let adding = |bytes: usize| {
        let rules = relabel(&[(Action::Replace, &[], "", "a", &"x".repeat(bytes))]);
        Harness::with(|all| all.metric_relabel_configs = rules)
    };
    assert_eq!(
        automatic(&adding(1_900).scrape(&body()))[..3],
        [1.0, 200.0, 200.0]
    );
    let mut large = adding(10_000);
    assert_eq!(automatic(&large.scrape("m 1\n"))[0], 1.0);
    assert_eq!(automatic(&large.scrape(&body()))[0], 0.0);
    let outcome = format!("{:?}", large.last.unwrap().error);
    assert!(outcome.contains("each of many series"), "{outcome}");
}

#[test]
fn rules_may_read_a_long_target_label() {
    let scrape = |rules: &[Rule<'_>], label_value_length_limit| {
        let rules = ScrapeRules {
            metric_relabel_configs: relabel(rules),
            label_value_length_limit,
            ..ScrapeRules::default()
        };
        let mut h = Harness::new(ScrapeRules::default());
        let long = target(1, &[("job", "j"), ("long", &"x".repeat(20_000))]);
        h.state = TargetState::new(long, Arc::new(rules));
        h.scrape(&(body() + "up 1\n"))
    };
    let reading: [Rule<'_>; 1] = [(Action::Drop, &["long"], "y", "", "$1")];
    for (limit, up) in [(0, 1.0), (100, 0.0)] {
        let found = scrape(&reading, limit);
        assert_eq!(automatic(&found)[0], up);
        assert!(found == scrape(&[], limit));
    }
}
