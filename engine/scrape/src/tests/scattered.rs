//! Scrapes bodies whose lines are replaced here and there until hardly any two neighbours are in
//! the same block.

use super::*;
use crate::model::Model;
use std::fmt::Write;

const LINES: usize = 400;
/// A line is replaced once in this many scrapes.
const LIFE: usize = 10;

/// The body of scrape `round`. `extra` gives what follows a line's value.
fn body(round: usize, extra: impl Fn(usize, &str) -> String) -> String {
    let mut body = String::new();
    for line in 0..LINES {
        let family = line / 8;
        let id = (round + line % LIFE) / LIFE;
        if line % 8 == 0 {
            writeln!(body, "# TYPE f{family} histogram").ok();
        }
        let series = format!("f{family}_bucket{{id=\"{id}\",le=\"{line}\"}}");
        writeln!(body, "{series} {line}.{round}{}", extra(line, &series)).ok();
    }
    body
}

#[test]
fn each_line_is_stored_once_and_the_record_has_few_runs() {
    let mut h = Harness::new(ScrapeRules::default());
    let mut blocks = BTreeSet::new();
    for round in 0..3 * LIFE {
        h.scrape(&body(round, |_, _| String::new()));
        let runs = &h.last.as_ref().unwrap().layout.runs;
        blocks.extend(
            runs.iter()
                .map(|run| (run.block.id, run.block.labels.count())),
        );
        assert!(
            round < 2 * LIFE || runs.len() <= 2 * LIFE + 1,
            "{}",
            runs.len()
        );
    }
    let stored: u32 = blocks.iter().map(|(_, len)| len).sum();
    assert_eq!(stored as usize, LINES + (3 * LIFE - 1) * LINES / LIFE + 5);
}

#[test]
fn the_order_of_the_record_changes_no_sample_or_marker() {
    for is_dropping in [false, true] {
        let mut rules = ScrapeRules::default();
        if is_dropping {
            rules.metric_relabel_configs = relabel(&[(Action::Drop, &["le"], ".7.0", "", "$1")]);
        }
        let mut h = Harness::new(rules.clone());
        let mut model = Model::new(h.state.target().clone(), Arc::new(rules));
        let mut sorted = 0;
        for round in 0..4 * LIFE {
            let at_ms = h.now_ms + STEP_MS;
            let body = body(round, |line, series| match (round % 4, line % 61) {
                (1, 0) => format!("\n{series} -1"),
                (2, 1) => format!(" {}", at_ms - 1),
                (3, 2) => format!(" {}\n{series} -2 {}", at_ms - 2, at_ms - 1),
                _ => String::new(),
            });
            let mut want = model.scrape(
                Dialect::Text,
                body.as_bytes(),
                &report_at(at_ms, body.as_bytes()),
            );
            let mut have = h.scrape(&body);
            sorted += usize::from(have.samples != want.samples);
            // The samples of one series keep their order.
            for record in [&mut have, &mut want] {
                record.samples.sort_by(|a, b| a.0.cmp(&b.0));
            }
            assert!(have == want, "round {round}");
            if round % 7 == 0 {
                h.tables.compact_all();
            }
        }
        assert!(sorted > LIFE, "{sorted}");
    }
}

#[test]
fn tiny_blocks_are_joined() {
    let mut h = Harness::new(ScrapeRules::default());
    let mut body = String::new();
    for line in 0..LINES {
        writeln!(body, "m{{line=\"{line}\"}} 1").unwrap();
        h.scrape(&body);
    }
    h.tables.sweep();
    assert!(h.tables.memory_use().text_blocks < LINES / 3);
}
