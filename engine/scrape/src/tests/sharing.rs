//! Scrapes similar bodies of several targets, which use each other's text blocks.

use super::*;
use crate::model::Model;
use proptest::prelude::*;
use std::fmt::Write;

const FAMILIES: usize = 8;
const DEVICES: usize = 12;

/// A host's body. `copies` says how often it has each line, and `help` whether a family has HELP.
fn body(host: u64, copies: impl Fn(usize, usize) -> usize, help: impl Fn(usize) -> bool) -> String {
    let mut body = String::new();
    for family in 0..FAMILIES {
        let lines = (0..DEVICES).flat_map(|device| vec![device; copies(family, device)]);
        for (index, device) in lines.enumerate() {
            if index == 0 && help(family) {
                writeln!(body, "# HELP f{family} Family {family}.").ok();
            }
            writeln!(body, "f{family}{{device=\"{device}\"}} {host}{device}").ok();
        }
    }
    body + &format!("info{{host=\"{host}\"}} 1\n")
}

fn host(key: u64) -> TargetState {
    let labels = [("instance", &*key.to_string()), ("job", "j")];
    TargetState::new(target(key, &labels), Arc::default())
}

/// The names of the families whose metadata is sent with the latest scrape.
fn described(h: &Harness) -> BTreeSet<String> {
    let runs = h.last.iter().flat_map(|last| &last.layout.runs);
    let families = runs.flat_map(|run| &run.block.families);
    families.map(|family| family.name.to_string()).collect()
}

#[test]
fn hosts_that_each_lack_another_line_keep_only_their_own() {
    let mut h = Harness::new(ScrapeRules::default());
    let mut states = Vec::new();
    let mut blocks = BTreeSet::new();
    for key in 0..DEVICES as u64 {
        states.push(std::mem::replace(&mut h.state, host(key)));
        let copies = |_, device| usize::from(device == 0 || device != key as usize);
        h.scrape(&body(key, copies, |_| true));
        let runs = &h.last.as_ref().unwrap().layout.runs;
        blocks.extend(
            runs.iter()
                .map(|run| (run.block.id, run.block.labels.count())),
        );
    }
    // Which lines are indexed depends on a random key, so now and then a block is not found.
    let kept: u32 = blocks.iter().map(|(_, len)| len).sum();
    let exposed = DEVICES * FAMILIES * DEVICES;
    assert!((kept as usize) < exposed * 2 / 3, "{kept} of {exposed}");
}

#[test]
fn the_metadata_of_lines_that_differ_between_hosts_is_kept_once_and_freed_with_them() {
    let mut h = Harness::new(ScrapeRules::default());
    h.tables = Tables::new().sharing_families();
    let help = "Long. ".repeat(1_000);
    let mut states = Vec::new();
    for key in 0..20 {
        states.push(std::mem::replace(&mut h.state, host(key)));
        h.scrape(&format!(
            "# HELP nic {help}{}\n# TYPE nic gauge\nnic{{mac=\"{key}\"}} 1\n",
            key % 2
        ));
        let block = &h.last.as_ref().unwrap().layout.runs[0].block;
        let [family] = Vec::from_iter(block.all_families())[..] else {
            panic!("{block:?}");
        };
        assert_eq!(*family.help, format!("{help}{}", key % 2));
        assert_eq!((**block).clone(), **block);
    }
    let bytes = h.tables.memory_use().derived_bytes;
    assert!((2 * help.len()..5 * help.len()).contains(&bytes), "{bytes}");

    h.state = host(0);
    h.last = None;
    drop(states);
    h.tables.sweep();
    assert_eq!(h.tables.memory_use().derived_bytes, 0);
}

#[test]
fn changed_metadata_replaces_the_old() {
    let others = String::from_iter((0..10).map(|n| format!("b{{n=\"{n}\"}} 1\n")));
    let body = |comments| format!("{others}{comments}a{{x=\"1\"}} 1\na{{x=\"2\"}} 1\n");
    let families = |h: &Harness| {
        let runs = h.last.iter().flat_map(|last| &last.layout.runs);
        let mut all = Vec::from_iter(runs.flat_map(|run| run.block.all_families()).cloned());
        all.dedup();
        all
    };
    let old = "# HELP a Old.\n# TYPE a gauge\n";
    for new in [
        "# HELP a New.\n# TYPE a gauge\n",
        "# HELP a Old.\n# TYPE a counter\n",
        "# TYPE a gauge\n",
    ] {
        for is_away_between in [false, true] {
            let [mut matched, mut parsed] = [(); 2].map(|()| Harness::new(ScrapeRules::default()));
            matched.scrape(&body(old));
            if is_away_between {
                matched.scrape(&others);
            }
            assert!(matched.scrape(&body(new)).stale.is_empty());
            parsed.scrape(&body(new));
            assert_eq!(families(&matched), families(&parsed));
            assert_eq!(families(&matched).len(), 1);
            // Another host has the old version, and finds the blocks of the new one.
            let _first = std::mem::replace(&mut matched.state, host(2));
            matched.scrape(&body(old));
            assert_eq!(
                Vec::from_iter(families(&matched).iter().map(|family| &*family.help)),
                ["Old."]
            );
        }
    }
}

/// How many series are stored for four new hosts that each lack another hundredth of `count`.
fn kept_of_four(h: &mut Harness, count: u64) -> u32 {
    let mut states = Vec::new();
    let mut blocks = BTreeSet::new();
    for key in 0..4 {
        states.push(std::mem::replace(&mut h.state, host(key)));
        let lines = (0..count).filter(|line| line % 100 != key);
        h.scrape(&String::from_iter(
            lines.map(|line| format!("m{{n=\"{line}\"}} 1\n")),
        ));
        let runs = &h.last.as_ref().unwrap().layout.runs;
        blocks.extend(
            runs.iter()
                .map(|run| (run.block.id, run.block.labels.count())),
        );
    }
    blocks.iter().map(|(_, len)| len).sum()
}

#[test]
fn hosts_with_10_000_series_share_them_too() {
    let kept = kept_of_four(&mut Harness::new(ScrapeRules::default()), 10_000);
    assert!(kept < 11_000, "{kept}");
}

#[test]
fn large_bodies_that_share_nothing_leave_room_for_small_ones() {
    let mut h = Harness::new(ScrapeRules::default());
    let mut states = Vec::new();
    for key in 10..14 {
        states.push(std::mem::replace(&mut h.state, host(key)));
        let lines = (0..16_000).map(|line| format!("own{key}{{n=\"{line}\"}} 1\n"));
        h.scrape(&String::from_iter(lines));
    }
    let kept = kept_of_four(&mut h, 1_000);
    assert!(kept < 1_100, "{kept}");
}

/// Rules that test `instance`, and give host 1 and host 2 results of their own.
fn testing_rules() -> Arc<ScrapeRules> {
    Arc::new(ScrapeRules {
        metric_relabel_configs: relabel(&[
            (Action::Drop, &["device", "instance"], "3;1", "", "$1"),
            (Action::Replace, &["instance"], "2", "canary", "yes"),
        ]),
        ..ScrapeRules::default()
    })
}

#[test]
fn hosts_share_their_series_if_rules_that_test_their_labels_give_equal_results() {
    for regroups in [false, true] {
        let mut h = Harness::new(ScrapeRules::default());
        let mut states = Vec::new();
        if regroups {
            regroup_everything(&mut h.tables);
        }
        let blocks = [0, 1, 2, 3, 4].map(|key| {
            let state = TargetState::new(host(key).target().clone(), testing_rules());
            states.push(std::mem::replace(&mut h.state, state));
            h.scrape(&body(0, |_, _| 1, |_| true));
            h.tables.sweep();
            BTreeSet::from_iter(h.state.blocks().iter().map(|block| block.id))
        });
        let is_shared = blocks.each_ref().map(|block| *block == blocks[0]);
        assert_eq!(is_shared, [true, false, false, true, true]);
        let all = h.tables.memory_use().derived_blocks;
        states.clear();
        h.tables.sweep();
        assert_eq!(h.tables.memory_use().derived_blocks * 3, all);
    }
}

#[test]
fn replicas_share_their_series_if_a_rule_copies_what_their_labels_have_in_common() {
    let rules = Arc::new(ScrapeRules {
        metric_relabel_configs: relabel(&[(Action::Replace, &["instance"], "(.).*", "team", "$1")]),
        ..ScrapeRules::default()
    });
    let mut h = Harness::new(ScrapeRules::default());
    let blocks = [10, 11, 20].map(|key| {
        h.state = TargetState::new(host(key).target().clone(), rules.clone());
        h.scrape(&body(0, |_, _| 1, |_| true));
        BTreeSet::from_iter(h.state.blocks().iter().map(|block| block.id))
    });
    assert_eq!(blocks[0], blocks[1]);
    assert!(blocks[0].is_disjoint(&blocks[2]));
}

proptest! {
    #[test]
    fn shared_lines_change_no_sample_marker_or_metadata(
        steps in prop::collection::vec(
            (0..4_usize, prop::collection::vec((0..FAMILIES, 0..=DEVICES, 0..3_usize), 0..12),
                0..2 * FAMILIES, 0..8_u8),
            1..12,
        ),
        regroups in any::<bool>(),
        has_rules in any::<bool>(),
    ) {
        let mut h = Harness::new(ScrapeRules::default());
        if regroups {
            regroup_everything(&mut h.tables);
        }
        let rules = if has_rules { testing_rules() } else { Arc::default() };
        let state = |key| TargetState::new(host(key).target().clone(), rules.clone());
        let mut states: Vec<_> = (0..4).map(state).collect();
        let model = |state: &TargetState| Model::new(state.target().clone(), rules.clone());
        let mut models: Vec<_> = states.iter().map(model).collect();
        let mut ever = vec![BTreeSet::new(); 4];
        for (key, changes, without_help, chore) in steps {
            let copies = |family, device| {
                let mut found = changes.iter().filter(|change| change.0 == family);
                found.find(|change| [device, DEVICES].contains(&change.1))
                    .map_or(1, |change| change.2)
            };
            let body = body(key as u64, copies, |family| family != without_help);
            let report = report_at(h.now_ms + STEP_MS, body.as_bytes());
            let mut want = models[key].scrape(Dialect::Text, body.as_bytes(), &report);
            std::mem::swap(&mut h.state, &mut states[key]);
            let mut have = h.scrape(&body);
            std::mem::swap(&mut h.state, &mut states[key]);
            if regroups {
                have.samples.sort_by(|a, b| a.0.cmp(&b.0));
                want.samples.sort_by(|a, b| a.0.cmp(&b.0));
            }
            prop_assert_eq!(have, want);
            let helped = body.lines().filter_map(|line| line.strip_prefix("# HELP "));
            let helped: BTreeSet<_> = helped.map(|rest| rest[..2].to_owned()).collect();
            prop_assert!(described(&h).is_superset(&helped));
            ever[key].extend(helped);
            // A regrouped block has the metadata of all the text blocks that its series came from.
            prop_assert!(regroups || described(&h).is_subset(&ever[key]));
            match chore {
                0 => h.tables.sweep(),
                1 => h.tables.compact_all(),
                _ => {}
            }
        }
    }
}

#[test]
fn for_otlp_a_family_is_also_declared_under_the_name_that_rules_give_it() {
    use ringscrape_model::relabel::{RuleConfig, Rules};
    let rename = RuleConfig {
        source_labels: Some(vec!["__name__".into()]),
        regex: Some("old_(.*)".into()),
        target_label: "__name__".into(),
        ..RuleConfig::default()
    };
    let rules = ScrapeRules {
        metric_relabel_configs: Rules::new(vec![rename]).unwrap(),
        ..ScrapeRules::default()
    };
    let page = "# TYPE old_c counter\nold_c 1\n\
                # TYPE old_s summary\nold_s_sum 1\nold_s_count 1\nold_u 1\n";
    let mut h = Harness::new(rules.clone());
    h.scrape(page);
    assert_eq!(Vec::from_iter(described(&h)), ["old_c", "old_s"]);
    let mut h = Harness::new(rules.with_settings(|settings| settings.types_each_block = true));
    h.scrape(page);
    assert_eq!(Vec::from_iter(described(&h)), ["c", "old_c", "old_s", "s"]);
}
