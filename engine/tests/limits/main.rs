//! Checks the limits of `docs/limits.md`: what is within them runs, and what is beyond them is
//! refused, with its position in the input, before it has taken much memory.

mod capacity;
mod counting;
mod properties;

use counting::measure;
use ringscrape_config::{Config, read_instance};
use ringscrape_model::labels::{Labels, LabelsBuilder};
use ringscrape_model::relabel::{Action, Limit, LimitExceeded, RuleConfig, Rules};
use ringscrape_target::groups::{self, addresses};
use ringscrape_target::{Discovered, JobTargets, TargetCache, TargetGroup};
use ringscrape_target::{LabelWriter, Object, ObjectList};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

const MIB: usize = 1 << 20;

fn parse(text: &str) -> Result<Config, String> {
    Config::parse(Path::new("c.yml"), text, &|_| None).map_err(|error| format!("{error:#}"))
}

/// Reads a stored configuration that may use the secret `s` of 1 MiB.
fn store(text: &str) -> Result<(), String> {
    let secrets = BTreeMap::from([("s".to_owned(), "x".repeat(MIB))]);
    let read = read_instance(text, &parse("")?.defaults, &secrets);
    read.map(drop).map_err(|problems| problems[0].to_string())
}

fn job(keys: &str) -> String {
    format!("scrape_configs:\n- job_name: j\n  {keys}\n")
}

fn hosts(count: usize) -> Vec<String> {
    (0..count).map(|n| format!("h{n}")).collect()
}

fn group(count: usize, label: &str) -> [Arc<TargetGroup>; 1] {
    [Arc::new(TargetGroup {
        targets: addresses(&hosts(count)),
        labels: Labels::from_pairs([("a", label)]),
        ..TargetGroup::default()
    })]
}

fn targets(keys: &str, groups: &[Arc<TargetGroup>]) -> JobTargets {
    let config = parse(&job(keys)).expect("a valid job");
    ringscrape_target::targets(&config.scrape_configs[0], groups)
}

#[track_caller]
fn refuses<T>(work: impl FnOnce() -> Result<T, String>, parts: &[&str], bytes_max: usize) {
    let (result, used) = measure(work);
    let error = result.err().expect("a refusal");
    assert!(
        parts.iter().all(|part| error.contains(part)),
        "{error:.1000}"
    );
    assert!(used.peak < bytes_max, "{used:?}");
}

#[test]
fn rules_that_join_a_label_to_itself_make_the_target_invalid() {
    let rule = "{source_labels: [a, a, a, a, a, a, a, a, a, a], target_label: a},";
    let keys = format!("relabel_configs: [{}]", rule.repeat(9));
    let (found, used) = measure(|| targets(&keys, &group(1, "xxxxxxxxxx")));
    assert_eq!((found.targets.len(), found.failed_count), (0, 1));
    let reason = &found.failed[0].reason;
    assert!(
        reason.starts_with("`relabel_configs`: rule 4 makes"),
        "{reason}"
    );
    assert!(used.peak < MIB, "{used:?}");
}

#[test]
fn the_largest_annotation_of_a_pod_can_be_copied() {
    let keys = "relabel_configs: [{action: labelmap, regex: '(a)', replacement: 'b_$1'}]";
    let found = targets(keys, &group(1, &"x".repeat(256 << 10)));
    assert_eq!(found.targets[0].labels.get("b_a").len(), 256 << 10);
    let found = targets(keys, &group(1, &"x".repeat(MIB)));
    assert!(found.failed[0].reason.contains("at most 1048576"));
}

#[test]
fn rules_may_neither_copy_too_often_nor_make_too_many_labels() {
    let apply = |rules: Vec<RuleConfig>, labels: Labels| {
        let mut labels = LabelsBuilder::from(&labels);
        let limit = Limit::of_target(&labels);
        Rules::new(rules).unwrap().apply_within(&mut labels, limit)
    };
    let copy = RuleConfig {
        source_labels: Some(vec!["a".into()]),
        target_label: "a".into(),
        ..RuleConfig::default()
    };
    let mut rules = vec![copy; 500];
    assert!(
        apply(
            rules.clone(),
            Labels::from_pairs([("a", "x".repeat(50_000))])
        )
        .is_ok()
    );
    rules[0].replacement = "x".repeat(50_000);
    let result = apply(rules, Labels::default());
    assert!(
        matches!(result, Err(LimitExceeded::Work { rule: 14 })),
        "{result:?}"
    );
    let map = RuleConfig {
        action: Action::LabelMap,
        replacement: "z$1".into(),
        ..RuleConfig::default()
    };
    let labels = Labels::from_pairs(hosts(5_001).into_iter().map(|name| (name, "x")));
    assert_eq!(
        apply(vec![map], labels),
        Err(LimitExceeded::Labels { rule: 1 })
    );
}

#[test]
fn a_job_keeps_the_first_large_targets_and_counts_the_others() {
    let keys = format!(
        "relabel_configs: [{{target_label: b, replacement: {}}}]",
        "x".repeat(50_000)
    );
    let mut config = (*parse(&job(&keys)).unwrap().scrape_configs[0]).clone();
    let networks = ringscrape_model::networks::Networks::AllButLinkLocal;
    Arc::make_mut(&mut config.rules).networks = Some(Arc::new(networks));
    let config = Arc::new(config);
    let groups = group(300, "");
    let mut cache = TargetCache::default();
    let (found, used) = measure(|| cache.targets(&config, &groups));
    assert_eq!((found.targets.len(), found.failed_count), (21, 279));
    assert!(used.peak < 2 * MIB, "{used:?}");
    let left_out: Discovered = groups[0].discovered().nth(21).unwrap();
    assert_eq!(
        left_out.capacity_error(&config).as_ref(),
        Some(&found.failed[0].reason)
    );
    let again = cache.targets(&config, &groups).targets;
    assert!(again.len() == 21 && Arc::ptr_eq(&again[19], &found.targets[19]));
    // A job of the file has a higher limit.
    assert_eq!(targets(&keys, &groups).targets.len(), 300);
}

/// A pod with this many ports and a long annotation.
struct Pod(usize);

impl Object for Pod {
    fn target_count(&self) -> usize {
        self.0
    }

    fn write_labels(&self, target: usize, out: &mut LabelWriter<'_>) {
        out.set(&[b"__meta_a"], &|| "x".repeat(25_000));
        out.set(&[b"__address__"], &|| format!("h:{}", target + 1));
    }

    fn is_common(&self, label: &str) -> bool {
        label == "__meta_a"
    }
}

#[test]
fn an_annotation_times_the_ports_of_a_pod_needs_room_in_the_job() {
    let keys = "relabel_configs: [{source_labels: [__meta_a], target_label: a}]";
    let config = parse(&job(keys)).unwrap().scrape_configs[0].clone();
    for (ports, is_large) in [(1, false), (100, true)] {
        let mut list = ObjectList::default();
        list.push(Arc::new(Pod(ports)));
        let group = TargetGroup {
            objects: Some(Arc::new(list)),
            ..TargetGroup::default()
        };
        let first = group.discovered().next().unwrap();
        assert_eq!(first.capacity_error(&config).is_some(), is_large);
        assert_eq!(targets(keys, &[Arc::new(group)]).targets.len(), ports);
    }
}

#[test]
fn invalid_targets_keep_no_copies_of_long_labels() {
    let keys = "relabel_configs: [{source_labels: [a], target_label: __address__}]";
    let groups = group(150, &"/".repeat(100_000));
    let (found, used) = measure(|| targets(keys, &groups));
    assert_eq!(found.failed_count, 150);
    assert!(found.failed[0].reason.ends_with("it holds a \"/\""));
    assert!(used.peak < 6 * MIB, "{used:?}");
}

#[test]
fn a_long_label_on_many_targets_is_refused_wherever_it_is_listed() {
    let group = |count, len| {
        let hosts = hosts(count);
        let label = "x".repeat(len);
        format!(r#"[{{"targets": {hosts:?}, "labels": {{"a": "{label}"}}}}]"#)
    };
    let large = group(1_000, 40_000);
    let text = job(&format!("static_configs: {large}"));
    refuses(
        || parse(&text),
        &["c.yml:3:20: 1000 targets each get"],
        2 * MIB,
    );
    refuses(
        || store(&text),
        &["line 3, column 20: 1000 targets"],
        3 * MIB,
    );
    let part = ["target group 0: 1000 targets each get"];
    let extra = ("m", "o");
    refuses(|| groups::from_yaml(&large, "o", extra), &part, 2 * MIB);
    let mut bytes = large.clone().into_bytes();
    refuses(|| groups::from_json(&mut bytes, "o", extra), &part, 2 * MIB);
    let params = format!("params: {{p: [{}]}}", "x".repeat(40_000));
    let text = job(&format!("{params}\n  static_configs: {}", group(1_000, 1)));
    refuses(|| parse(&text), &["c.yml:4:20: 1000 targets"], 2 * MIB);
    let meta = group(8_300, 4_200).replace(r#""a""#, r#""__meta_a""#);
    assert!(parse(&job(&format!("static_configs: {meta}"))).is_ok());
    for usual in [group(10_000, 2_000), group(1, 400_000), meta] {
        assert!(groups::from_yaml(&usual, "o", extra).is_ok());
    }
}

#[test]
fn a_long_text_is_not_copied_without_bound() {
    let first = format!(
        "static_configs:\n  - labels: {{a: &s {}}}",
        "x".repeat(400_000)
    );
    let text = job(&first) + &"  - labels: {a: *s}\n".repeat(2_000);
    refuses(
        || store(&text),
        &["line 171,", "aliases (`*name`) expand"],
        72 * MIB,
    );
    let text = job(&format!("bearer_token: '{}'", "${secret:s}".repeat(2_000)));
    refuses(
        || store(&text),
        &["line 3,", "secrets expand to more"],
        40 * MIB,
    );
    let text = format!("external_labels: {{a: {}}}", "x".repeat(7_000));
    refuses(
        || store(&text),
        &["line 1,", "`external_labels` have more"],
        2 * MIB,
    );
    refuses(
        || parse(&format!("global: {{{text}}}")),
        &["`external_labels` have more"],
        MIB,
    );
}

#[test]
fn a_variable_is_not_expanded_without_bound() {
    let text = format!("global: {{external_labels: {{a: {}}}}}", "$A".repeat(2_000));
    let parse = || Config::parse(Path::new("c.yml"), &text, &|_| Some("x".repeat(5_000)));
    refuses(
        || parse().map_err(|error| error.to_string()),
        &["`external_labels` have more"],
        MIB,
    );
}

#[test]
fn a_repeated_mistake_gives_a_bounded_message() {
    let keys: String = (0..1_500).map(|n| format!("k{n}: 1,")).collect();
    let error = parse(&job(&format!("static_configs: [{{{keys}}}]"))).unwrap_err();
    assert_eq!(error.lines().count(), 1_001);
    assert!(error.ends_with("only the first 1000 problems are reported"));
    let error = parse(&job(&format!("scheme: {}", "x".repeat(100_000)))).unwrap_err();
    assert!(error.len() < 5_000 && error.ends_with("give one of http, https"));
}

#[test]
fn huge_expressions_are_refused_and_equal_ones_are_compiled_once() {
    let rules = |action: &str, regexes: &[String]| {
        let rule = |regex| format!("{{action: {action}, target_label: a, regex: '{regex}'}},");
        job(&format!(
            "relabel_configs: [{}]",
            String::from_iter(regexes.iter().map(rule))
        ))
    };
    let long = rules("drop", &["{".repeat(MIB + 1)]);
    refuses(
        || parse(&long),
        &["c.yml:3:21:", "longer than 1048576 bytes"],
        16 * MIB,
    );
    let too_much = ["rule 1:", "need more than 64 MiB"];
    refuses(
        || store(&rules("drop", &[r"\pL".repeat(40_000)])),
        &too_much,
        4 * MIB,
    );
    for class in [r"[\Wa]", "[[:^alpha:]a]"] {
        let text = rules("drop", &[format!("(?i){}", class.repeat(2_100))]);
        refuses(|| store(&text), &too_much, 4 * MIB);
    }
    // A search with all groups would take gigabytes, but a rule that only matches has none.
    let groups = ["(a)".repeat(3_000)];
    refuses(|| store(&rules("replace", &groups)), &too_much, 16 * MIB);
    assert_eq!(store(&rules("drop", &groups)), Ok(()));
    let (result, used) = measure(|| store(&rules("drop", &vec!["x{1000}y{1000}".into(); 400])));
    assert!(result.is_ok() && used.peak < 4 * MIB, "{result:?} {used:?}");
}

#[test]
fn a_huge_file_is_not_read() {
    let folder = tempfile::tempdir().unwrap();
    let [huge, main] = ["huge.yml", "main.yml"].map(|name| folder.path().join(name));
    std::fs::File::create(&huge)
        .unwrap()
        .set_len(1 << 30)
        .unwrap();
    std::fs::write(&main, "scrape_config_files: [huge.yml]").unwrap();
    for file in [huge, main] {
        let load = || Config::load(file).map_err(|error| error.to_string());
        refuses(load, &["huge.yml: ", "larger than 268435456 bytes"], MIB);
    }
}
