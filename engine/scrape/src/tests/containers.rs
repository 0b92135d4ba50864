//! Scrapes pages like cAdvisor's: long ids, empty labels, and timestamps that may repeat.

use super::*;
use crate::model::Model;
use proptest::prelude::*;
use ringscrape_wal::definition::Run;
use std::fmt::Write;

const FAMILIES: usize = 40;

/// A page of these containers, each with the time and the value of its samples.
fn page(families: usize, containers: &[(u64, i64, u8)]) -> String {
    let mut body = String::new();
    for family in 0..families {
        writeln!(body, "# TYPE container_{family}_bytes gauge").unwrap();
        for &(container, time_ms, value) in containers {
            let hex =
                |n: u64| u128::from(n).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835);
            let [pod, a, b] = [1, 2, 3].map(|n| format!("{:032x}", hex(3 * container + n)));
            let labels = format!(r#"container="",id="/pods/{pod}/{a}{b}",image="",name="{a}{b}""#);
            let time = if family == 1 {
                String::new()
            } else {
                format!(" {time_ms}")
            };
            writeln!(
                body,
                "container_{family}_bytes{{{labels},job=\"x\"}} {value}{time}"
            )
            .unwrap();
        }
    }
    body
}

/// Scrapes `body`, and checks the record against the model's.
fn scrape_both(h: &mut Harness, model: &mut Model, body: &str) -> Record {
    let report = report_at(h.now_ms + STEP_MS, body.as_bytes());
    let mut want = model.scrape(Dialect::Text, body.as_bytes(), &report);
    let mut have = h.scrape(body);
    have.samples.sort();
    want.samples.sort();
    assert_eq!(have, want);
    have
}

/// Scrapes a page until it is compacted, and then once without the rules, for which its text is
/// rebuilt. Returns the bytes that were kept for each line, and the runs of the record.
fn compacted(containers: u64, rules: &[Rule<'_>]) -> (usize, Box<[Run]>) {
    let mut h = Harness::with(|scrape_rules| scrape_rules.metric_relabel_configs = relabel(rules));
    let mut model = Model::new(h.state.target().clone(), h.state.rules.clone());
    let body = |now_ms: i64| {
        let all = (0..containers).map(|n| (n, now_ms - n as i64, n as u8));
        page(FAMILIES, &Vec::from_iter(all))
    };
    for _ in 0..3 {
        let body = body(h.now_ms);
        scrape_both(&mut h, &mut model, &body);
        h.tables.sweep();
    }
    let memory = h.tables.memory_use();
    let runs = h.take_scrape().layout.runs.clone();
    assert_eq!(memory.text_bytes, 0);
    let other = Arc::new(ScrapeRules {
        honor_labels: true,
        ..ScrapeRules::default()
    });
    h.state.set_rules(other.clone());
    model.set_rules(other);
    let body = body(h.now_ms);
    scrape_both(&mut h, &mut model, &body);
    assert_eq!(h.stats().parsed, 0);
    let lines = FAMILIES * containers as usize;
    ((memory.hashed_bytes + memory.derived_bytes) / lines, runs)
}

#[test]
fn a_containers_ids_are_kept_once_and_are_read_in_place_if_that_happens_often() {
    for containers in [40, 300] {
        let (bytes, runs) = compacted(containers, &[]);
        assert!(bytes < 70, "{containers} containers: {bytes}");
        let exposed = &runs[..runs.len() - 1];
        for run in (0..9).flat_map(|_| exposed) {
            run.block.labels.get();
            run.block
                .labels
                .compress(ringscrape_wal::definition::Prefer::Size);
        }
        assert!(exposed.iter().all(|run| run.block.labels.table().is_some()));
    }
}

#[test]
fn lines_that_rules_drop_or_change_are_kept_compressed() {
    let rules: [Rule<'_>; 3] = [
        (Action::Drop, &["__name__"], "container_[12].*", "", "$1"),
        (Action::LabelDrop, &[], "id", "", "$1"),
        (Action::Replace, &["id"], "/pods/(.*)", "id", "$1"),
    ];
    for rule in rules {
        // A line has 240 bytes.
        let (bytes, _) = compacted(40, &[rule]);
        assert!(bytes < 150, "{rule:?}: {bytes}");
    }
}

#[test]
fn a_repeated_sample_does_not_end_its_series() {
    let mut h = Harness::with(|rules| rules.track_timestamps_staleness = true);
    let at = h.now_ms;
    h.scrape(&format!("a 1 {at}\nb 1 {at}\n"));
    for _ in 0..2 {
        let record = h.scrape(&format!("a 1 {at}\nb 1 {at}\n"));
        assert_eq!((exposed(&record), stale(&record)), (vec![], vec![]));
    }
    // This sample was taken before the last scrape, so a marker would have put it out of order.
    let record = h.scrape(&format!("a 2 {}\n", h.now_ms - 1));
    assert_eq!(exposed(&record), [("a".into(), 2.0)]);
    assert_eq!(stale(&record), ["b"]);
}

#[test]
fn a_series_whose_sample_repeated_gets_its_marker_after_a_restart() {
    let [mut h, mut restarted] =
        [(); 2].map(|()| Harness::with(|rules| rules.track_timestamps_staleness = true));
    for _ in 0..2 {
        h.scrape("a 1 5\nb 1 5\n");
    }
    restarted.now_ms = h.now_ms;
    assert!(restarted.state.restore(&h.take_scrape()));
    assert_eq!(stale(&restarted.scrape("a 2 6\n")), ["b"]);
}

#[test]
fn a_page_in_another_order_keeps_its_blocks() {
    let mut h = Harness::new(ScrapeRules::default());
    let [before, after] = [1, 7].map(|step| {
        let all = Vec::from_iter((0..40).map(|n| (n * step % 40, h.now_ms, 0)));
        h.scrape(&page(FAMILIES, &all));
        Vec::from_iter(h.take_scrape().layout.runs.iter().map(|run| run.block.id))
    });
    assert_eq!(before, after);
}

proptest! {
    #[test]
    fn samples_may_repeat_while_containers_come_and_go(
        [is_tracked, is_regrouped] in any::<[bool; 2]>(),
        steps in prop::collection::vec(([0..9_u8, 0..9_u8, 0..9_u8], 0..8_u8), 1..10),
    ) {
        let mut h = Harness::with(|rules| rules.track_timestamps_staleness = is_tracked);
        if is_regrouped {
            regroup_everything(&mut h.tables);
        }
        let mut model = Model::new(h.state.target().clone(), h.state.rules.clone());
        let mut containers = [0, 1, 2].map(|number| (number, h.now_ms, 0));
        for (events, ending) in steps {
            for ((number, time_ms, value), event) in containers.iter_mut().zip(events) {
                match event {
                    0 => *number += 3,
                    1 => *value += 1,
                    2 => *time_ms -= 1,
                    3 => *time_ms = h.now_ms - 1,
                    4 | 5 => *time_ms = h.now_ms + 1,
                    _ => {}
                }
            }
            containers.sort_unstable();
            let body = page(3, &containers) + if ending == 0 { "broken{\n" } else { "" };
            scrape_both(&mut h, &mut model, &body);
        }
    }
}
