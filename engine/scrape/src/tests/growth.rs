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
