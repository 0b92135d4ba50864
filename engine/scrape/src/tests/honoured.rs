//! Scrapes pages like that of kube-state-metrics under `honor_labels`: some series expose a label
//! that others get from the target.

use super::*;
use crate::model::Model;
use proptest::prelude::*;
use ringscrape_wal::definition::Block;

#[test]
fn a_change_does_not_read_the_labels_of_other_series() {
    for repeated in ["", "z 1\nz 1\n"] {
        let mut h = Harness::with(|rules| rules.honor_labels = true);
        let lines = (0..20_000).map(|n| format!("m{}{{job=\"{:040}\"}} 1\n", n / 2_000, n % 2_000));
        let others = String::from_iter(lines);
        let mut blocks = Vec::new();
        for pod in 0..8 {
            let body = format!("{others}pod{{n=\"{pod}\"}} 1\n{repeated}");
            let report = h.report(body.as_bytes());
            let reader = BodyReader::begin(&mut h.tables, &h.state, h.dialect);
            let tables = &mut h.tables;
            let state = &mut h.state;
            let outcome = differential::run(reader, tables, state, body.as_bytes(), &report, &[]);
            assert_eq!(outcome.stats.stale_markers, pod.min(1));
            if pod == 0 {
                let sized = |block: Arc<Block>| (block.labels.memory_bytes(), block);
                blocks.extend(h.state.blocks().into_iter().map(sized));
            }
        }
        // Labels that are read again and again are kept in a larger form.
        let read = blocks
            .iter()
            .filter(|(bytes, block)| block.labels.memory_bytes() > *bytes);
        assert!(blocks[0].1.labels.is_compressed() && blocks[0].1.labels.table().is_none());
        assert!(blocks.len() >= 20 && read.count() <= 2);
    }
}

const LABELS: [&str; 6] = [
    "",
    r#"job="j""#,
    r#"job="""#,
    r#"job="k""#,
    r#"instance="i""#,
    r#"job="j",instance="i""#,
];

proptest! {
    #[test]
    fn a_series_is_the_same_whether_it_exposes_the_targets_label_or_not(
        bodies in prop::collection::vec(
            prop::collection::vec((0..2, prop::sample::select(&LABELS[..])), 0..8),
            2..8,
        ),
    ) {
        let mut h = Harness::with(|rules| rules.honor_labels = true);
        let mut model = Model::new(h.state.target().clone(), h.state.rules.clone());
        for lines in bodies {
            let line = |((name, labels), value)| format!("m{name}{{{labels}}} {value}\n");
            let body = String::from_iter(lines.into_iter().zip(0..).map(line));
            let report = report_at(h.now_ms + STEP_MS, body.as_bytes());
            let want = model.scrape(Dialect::Text, body.as_bytes(), &report);
            prop_assert_eq!(h.scrape(&body), want);
        }
    }
}
