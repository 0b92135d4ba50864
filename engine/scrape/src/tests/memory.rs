//! Scrapes large bodies and bodies whose series keep changing, and checks the records and the
//! memory that the caches (`Tables`) keep.

use super::*;
use crate::matcher::MemoryUse;
use crate::model::Model;
use std::fmt::Write;

const FAMILIES: u64 = 20;

/// A body of `FAMILIES` families, each with one series per pod.
fn pods(pods: impl Iterator<Item = u64> + Clone) -> String {
    let mut body = String::new();
    for family in 0..FAMILIES {
        writeln!(body, "# TYPE pod_{family} gauge").unwrap();
        for pod in pods.clone() {
            let uid = u128::from(pod + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835);
            let labels = format!("namespace=\"n{}\",uid=\"{uid:032x}\"", pod % 5);
            writeln!(body, "pod_{family}{{{labels}}} {pod}.{family}").unwrap();
        }
    }
    body
}

fn bytes(memory: MemoryUse) -> usize {
    memory.text_bytes + memory.hashed_bytes + memory.derived_bytes + memory.layout_bytes
}

#[test]
fn a_large_target_is_regrouped_and_compacted_and_says_what_the_model_says() {
    let mut h = Harness::new(ScrapeRules::default());
    let mut model = Model::new(h.state.target().clone(), Arc::default());
    for first in [0, 3] {
        let body = pods(first..first + 1_000);
        let report = report_at(h.now_ms + STEP_MS, body.as_bytes());
        let mut want = model.scrape(Dialect::Text, body.as_bytes(), &report);
        let mut have = h.scrape(&body);
        let objects = have
            .samples
            .chunk_by(|a, b| a.0.get("uid") == b.0.get("uid"));
        assert!(objects.count() < 1_100);
        have.samples.sort();
        want.samples.sort();
        assert!(have == want);
        let runs = &h.last.as_ref().unwrap().layout.runs;
        assert!(runs.len() < 40, "{}", runs.len());
        let families = runs.iter().flat_map(|run| &run.block.families);
        let families: BTreeSet<_> = families.map(|family| &family.name).collect();
        assert_eq!(families.len() as u64, FAMILIES);
        let memory = h.tables.memory_use();
        assert!(first > 0 || bytes(memory) < 20_000 * 40, "{memory:?}");
    }
    assert_eq!(h.fail().stale.len(), 20_000);
    assert!(h.last.unwrap().stale.len() < 40);
}

#[test]
fn regrouped_blocks_share_their_metadata() {
    let mut h = Harness::new(ScrapeRules::default());
    h.tables = Tables::new().sharing_families();
    h.scrape(&pods(0..1_000));
    let runs = &h.last.as_ref().unwrap().layout.runs;
    assert!(runs.iter().all(|run| run.block.families.is_empty()));
    let families = runs.iter().flat_map(|run| run.block.all_families());
    let copies: BTreeSet<_> = families.map(std::ptr::from_ref).collect();
    assert_eq!(copies.len() as u64, FAMILIES);
}

#[test]
fn text_is_dropped_although_every_scrape_has_another_layout() {
    let mut h = Harness::new(ScrapeRules::default());
    for round in 0..5 {
        h.scrape(&pods((0..100).chain([1_000 + round])));
        h.tables.sweep();
    }
    let memory = h.tables.memory_use();
    assert!(memory.text_bytes < 10_000, "{memory:?}");
}

#[test]
fn changes_of_a_compacted_target_need_no_sweep() {
    let mut h = Harness::new(ScrapeRules::default());
    h.scrape(&pods(0..100));
    h.tables.sweep();
    h.tables.compact_all();
    for first in [10, 20, 30] {
        assert_eq!(h.scrape(&pods(first..first + 100)).stale.len(), 200);
        let memory = h.tables.memory_use();
        assert_eq!((memory.text_bytes, memory.layouts), (0, 1), "{memory:?}");
    }
}

#[test]
fn unlike_targets_share_their_comments_until_they_go() {
    let mut h = Harness::new(ScrapeRules::default());
    let help = "h".repeat(10_000);
    let mut states = Vec::new();
    for key in 2..12 {
        h.scrape(&format!("# HELP a {help}\na{{host=\"{key}\"}} 1\n"));
        let next = TargetState::new(
            target(key, &[("instance", "i"), ("job", "j")]),
            Arc::default(),
        );
        states.push(std::mem::replace(&mut h.state, next));
    }
    h.tables.compact_all();
    assert_eq!(h.tables.memory_use().hashed_bytes / help.len(), 1);
    h.scrape("b 1\n");
    states.clear();
    h.tables.sweep();
    assert!(bytes(h.tables.memory_use()) < help.len());
}

#[test]
fn text_comes_back_once_many_targets_share_it() {
    let mut h = Harness::new(ScrapeRules::default());
    let body = pods(0..5);
    let mut states = Vec::new();
    let mut hashed_with = |targets: usize| {
        while states.len() < targets {
            h.scrape(&body);
            let labels = [("instance", "i"), ("job", "j")];
            let next = TargetState::new(target(states.len() as u64, &labels), Arc::default());
            states.push(std::mem::replace(&mut h.state, next));
        }
        for _ in 0..3 {
            h.tables.sweep();
            let scratch = h.tables.take_scratch();
            h.tables.return_scratch(scratch);
        }
        let memory = h.tables.memory_use();
        (memory.hashed_blocks > 0, memory.text_bytes > 0)
    };
    assert_eq!(hashed_with(15), (true, false));
    assert_eq!(hashed_with(31), (true, false));
    assert_eq!(hashed_with(32), (false, true));
}

#[test]
fn a_large_body_that_many_targets_share_keeps_its_text_when_another_comes() {
    let mut h = Harness::new(ScrapeRules::default());
    let body = String::from_iter((0..20_000).map(|line| format!("m{{n=\"{line}\"}} 1\n")));
    h.scrape(&body);
    assert_eq!(h.tables.memory_use().text_bytes, 0);
    // Each reference to a layout counts as a target.
    let _targets = vec![h.state.layout.clone(); 40];
    h.tables.sweep();
    h.state = TargetState::new(
        target(2, &[("instance", "i"), ("job", "j")]),
        Arc::default(),
    );
    h.scrape(&(body + "own 1\n"));
    let memory = h.tables.memory_use();
    assert!(memory.hashed_blocks <= 1, "{memory:?}");
}

#[test]
fn blocks_with_different_lines_share_their_comments() {
    let mut h = Harness::new(ScrapeRules::default());
    let help = "h".repeat(10_000);
    let mut states = Vec::new();
    for key in 0..10 {
        let lines = (0..=key).map(|line| format!("a{{host=\"{key}\",line=\"{line}\"}} 1\n"));
        h.scrape(&format!("# HELP a {help}\n{}", String::from_iter(lines)));
        let next = TargetState::new(target(key, &[("instance", "i")]), Arc::default());
        states.push(std::mem::replace(&mut h.state, next));
    }
    for _ in 0..3 {
        h.tables.sweep();
        h.scrape("");
    }
    let memory = h.tables.memory_use();
    assert_eq!(
        (memory.text_bytes, memory.hashed_bytes / help.len()),
        (0, 1)
    );
}

#[test]
fn the_few_lines_of_a_hosts_own_are_compacted_without_a_sweep() {
    let mut h = Harness::new(ScrapeRules::default());
    let shared = pods(0..50);
    h.scrape(&shared);
    let text_bytes = h.tables.memory_use().text_bytes;
    let labels = [("instance", "i"), ("job", "j")];
    let second = TargetState::new(target(2, &labels), Arc::default());
    let _first = std::mem::replace(&mut h.state, second);
    for (own, blocks) in [("a 1\n", 1), ("a 1\nb 1\n", 2)] {
        h.scrape(&format!("{shared}{own}"));
        let memory = h.tables.memory_use();
        assert_eq!(
            (memory.text_bytes, memory.hashed_blocks),
            (text_bytes, blocks)
        );
    }
    // Many new lines wait for other targets.
    let many = String::from_iter((0..256).map(|line| format!("c{{n=\"{line}\"}} 1\n")));
    h.scrape(&(shared + &many));
    assert_eq!(h.tables.memory_use().hashed_blocks, 2);
}
