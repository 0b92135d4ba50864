//! Writes configurations and target files in hundreds of ways, and checks that ringscrape finds
//! the targets that Debian's Prometheus finds in them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::path::Path;

use ringscrape_tests::engine::{Engine, Running};
use ringscrape_tests::files::{temp_dir, write_file};
use ringscrape_tests::{net, wait};

use crate::LIMIT;

/// Different ways to write a label value in YAML, separated by ` ¦ `. Continuation lines are
/// indented when the value is inserted into a file.
const YAML_VALUES: &str = "a ¦ a b ¦ a  b ¦ a#b ¦ a #b ¦ a:b ¦ a,b ¦ a[0] ¦ a{b} ¦ -a ¦ a- ¦ a'b ¦ \
    a\"b ¦ a\\b ¦ a*b ¦ a&b ¦ a!b ¦ a%b ¦ a@b ¦ a|b ¦ a>b ¦ a? ¦ $a ¦ ${A} ¦ (a) ¦ /a/b ¦ C:\\a ¦ \
    http://a/b?c=d#e ¦ = ¦ ä ¦ 東京 ¦ 🚀 ¦ a\tb ¦ 0 ¦ -0 ¦ 7 ¦ +7 ¦ -7 ¦ 007 ¦ 089 ¦ 0x1F ¦ 0o17 ¦ \
    0b101 ¦ 50_000 ¦ 1,000 ¦ 1.0 ¦ 1.10 ¦ 1. ¦ .5 ¦ 1.2.3 ¦ 1e4 ¦ 1E4 ¦ 1e-4 ¦ 7e12345 ¦ 12e3456 ¦ \
    9223372036854775808 ¦ 123456789012345678901234567890 ¦ .inf ¦ -.Inf ¦ .nan ¦ NaN ¦ 12:30 ¦ \
    12:30:45 ¦ 10.0.0.1 ¦ 10.0.0.0/8 ¦ fd00::1 ¦ 2024-01-31 ¦ 2024-01-31T10:00:00Z ¦ \
    2024-01-31 10:00:00 ¦ true ¦ True ¦ FALSE ¦ yes ¦ No ¦ on ¦ OFF ¦ y ¦ N ¦ ~ ¦ null ¦ Null ¦ \
    NULL ¦ none ¦  ¦ # nothing ¦ '' ¦ \"\" ¦ 'a' ¦ ' a ' ¦ 'it''s' ¦ 'a\\nb' ¦ '#a' ¦ '*' ¦ \
    '{{ a }}' ¦ 'a: b' ¦ \"a\\nb\" ¦ \"a\\tb\" ¦ \"a\\\\b\" ¦ \"a\\\"b\" ¦ \"\\x41\" ¦ \
    \"\\u00e4\" ¦ \"\\U0001F680\" ¦ \"a\\ b\" ¦ \"a\\\nb\" ¦ \"a\nb\" ¦ 'a\n\nb' ¦ a\nb ¦ \na ¦ \
    |\na\nb ¦ |-\na\nb ¦ |+\na\n ¦ >\na\nb ¦ >-\na\n\nb ¦ >- # why\na ¦ !!str 1.0 ¦ !!int 7 ¦ \
    !!float 1.5 ¦ !!binary aGk= ¦ !own a ¦ &name a";

/// YAML spellings of a list of target groups; `@` stands for the address.
const YAML_LISTS: &[&str] = &[
    "- targets: ['@']",
    "- targets: [\"@\"]",
    "- targets: [@]",
    "- targets: [ '@', ]",
    "- targets: ['@','@']",
    "- targets:\n  - @",
    "- targets:\n      -   @",
    "-\n  targets:\n  - @",
    "- targets:\n  - @\n  -",
    "- targets:\n  # - other\n\n  - @ # this one",
    "- targets: ['@']\t# after a tab",
    "- targets:\t['@']",
    "- targets : ['@']",
    "- 'targets': ['@']",
    "- ? targets\n  : ['@']",
    "- targets:\n    ['@']",
    "- targets: [\n    '@',\n  ]",
    "- targets: [\n  '@'\n]",
    "- targets: ['@',\n'@']",
    "- targets: ['@']#close",
    "- targets: [ # why\n    '@' ]",
    "- {targets: ['@'], labels: {a: b}}",
    "- targets: ['@']\n  labels: {\n    a: b\n  }",
    "[{\"targets\":[\"@\"],\"labels\":{\"a\":\"b\"}}]",
    "- labels: {a: b}\n  targets: ['@']",
    "- targets: ['@']\n  labels:",
    "- targets: ['@']\n  labels: {}",
    "- targets: ['@']\n  labels: {a, b: c}",
    "- targets: ['@']\n  labels: {on: a, y: b, true: c}",
    "- targets: ['@']\n  labels:\n    a:\tb",
    "- targets: ['@']\n  labels:\n    a: 'b\n    c'",
    "- targets: ['@']\n  labels: {instance: a, __metrics_path__: /b, __param_c: d}",
    "- targets:\n- targets: []\n- {}\n- targets: ['@']",
    "- targets: &all ['@']\n- targets: *all\n  labels: {a: b}",
    "- &one {targets: ['@']}\n- <<: *one\n  labels: {a: b}",
    "- labels: &some {a: b}\n- targets: ['@']\n  labels: {<<: *some, c: d}",
    "- labels: &x {a: b}\n- labels: &z {c: d}\n- targets: ['@']\n  labels: {<<: [*x, *z]}",
    "- targets: !!seq ['@']",
];

const JSON_LISTS: &[&str] = &[
    r#"[{"targets":["@"]}]"#,
    "[\n\t{\n\t\t\"targets\" : [\n\t\t\t\"@\"\n\t\t]\n\t}\n]",
    r#"[{"Targets":["@"],"Labels":{"A":"b"}}]"#,
    r#"[{"tArGeTs":["@"],"LABELS":{"a":"b"}}]"#,
    r#"[{"labels":null,"targets":["@"]}]"#,
    r#"[{"targets":["@",null]}]"#,
    r#"[{},{"targets":null},{"targets":[]},{"targets":["@"]}]"#,
    r#"[{"targets":[],"targets":["@"]}]"#,
    r#"[{"targets":["@"],"labels":{"a":null,"b":""}}]"#,
    r#"[{"targets":["@"],"labels":{"a":"b","a":"c"}}]"#,
    r#"[{"targets":["@"],"labels":{"a":"\/\\\"\n\t"}}]"#,
    r#"[{"targets":["@"],"labels":{"a":"ä\u00e4\ud83d\ude80"}}]"#,
];

type Saving = (&'static str, fn(&str) -> Vec<u8>);

/// File encodings and layouts. Prometheus accepts only the first four for JSON.
const SAVINGS: &[Saving] = &[
    ("plain", |text| text.into()),
    ("CRLF", |text| text.replace('\n', "\r\n").into()),
    ("no last line end", |text| text.trim_end().into()),
    ("blank lines", |text| format!("\n\n{text}\n  \n").into()),
    ("UTF-8 mark", |text| format!("\u{feff}{text}").into()),
    ("UTF-16LE", |text| utf_16(text, u16::to_le_bytes)),
    ("UTF-16BE", |text| utf_16(text, u16::to_be_bytes)),
    ("markers", |text| format!("---\n{text}---\n").into()),
    ("directive", |text| {
        format!("%YAML 1.1\n---\n{text}...\n").into()
    }),
];

/// Spellings of job settings whose effect is visible in the job's targets.
const SETTINGS: &[&str] = &[
    "scrape_interval: 1h30m",
    "scrape_interval: '90m'",
    "scrape_interval: 0",
    "scrape_interval:",
    "scrape_timeout: 1500ms",
    "target_limit: 50_000",
    "target_limit: 1e4",
    "target_limit: 0x10",
    "honor_labels: yes",
    "honor_labels: Off",
    "metrics_path: a b",
    "params:",
    "params: {'match[]': ['{a=\"b\"}', 1.0, true]}",
    "relabel_configs:",
    "relabel_configs: [{target_label: a, replacement: 1.10}]",
    "relabel_configs: [{target_label: a, replacement: }]",
    "relabel_configs: [{target_label: a, action: REPLACE, replacement: no}]",
    "relabel_configs: [{source_labels: [job, job], separator: 0, target_label: a}]",
    "relabel_configs: [{source_labels: [job], regex: true, action: drop}]",
    "relabel_configs: [{source_labels: [job], modulus: 010, action: hashmod, target_label: a}]",
    "file_sd_configs:",
];

fn utf_16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
    format!("\u{feff}{text}")
        .encode_utf16()
        .flat_map(bytes)
        .collect()
}

/// Writes the target files. Returns a configuration that covers every syntax variant, and a
/// description of each variant keyed by `job` label.
fn write_forms(dir: &Path, address: &str) -> (String, BTreeMap<String, String>) {
    let mut jobs = Vec::new();
    let mut files = Vec::new();
    let values = YAML_VALUES.split(" ¦ ").map(|value| {
        let value = value.replace('\n', "\n      ");
        (
            format!("- labels:\n    a: {value}\n  targets: ['{address}']"),
            &SAVINGS[..2],
        )
    });
    let lists = YAML_LISTS
        .iter()
        .map(|list| (list.replace('@', address), SAVINGS));
    for (list, savings) in values.chain(lists) {
        let job = format!("static_configs:\n{list}").replace('\n', "\n    ");
        jobs.push(job);
        files.extend(savings.iter().map(|saving| (list.clone(), saving, "yml")));
    }
    for list in JSON_LISTS.iter().map(|list| list.replace('@', address)) {
        files.extend(
            SAVINGS[..4]
                .iter()
                .map(|saving| (list.clone(), saving, "json")),
        );
    }
    for setting in SETTINGS {
        let job = format!("{setting}\n  static_configs: [targets: ['{address}']]");
        jobs.push(job);
    }
    let mut config = "global: {scrape_interval: 1d}\nscrape_configs:\n".to_owned();
    let mut forms = BTreeMap::new();
    for (number, job) in jobs.into_iter().enumerate() {
        let _ = writeln!(config, "- job_name: job{number}\n  {job}");
        forms.insert(format!("job{number}"), job);
    }
    // Prometheus uses one inotify instance per file_sd job, so put all files in one job.
    config += "- job_name: files\n  file_sd_configs: [files: [file*.yml, file*.json]]\n  \
               relabel_configs:\n  \
               - {source_labels: [__meta_filepath], regex: '.*/(.*)', target_label: job}\n";
    for (number, (list, (how, save), ending)) in files.into_iter().enumerate() {
        let name = format!("file{number}.{ending}");
        write_file(dir.join(&name), save(&format!("{list}\n")));
        forms.insert(name, format!("{how}: {list}"));
    }
    (config, forms)
}

/// The targets by job.
fn targets(running: &Running) -> BTreeMap<String, BTreeSet<String>> {
    let mut found = BTreeMap::<String, BTreeSet<String>>::new();
    let Ok(response) = running.get("/api/v1/targets") else {
        return found;
    };
    for target in response.json()["data"]["activeTargets"]
        .as_array()
        .into_iter()
        .flatten()
    {
        let shown = ["labels", "scrapeUrl", "scrapeInterval", "scrapeTimeout"];
        let shown = shown.map(|field| target[field].to_string()).join(" ");
        let job = target["labels"]["job"].as_str().unwrap_or_default();
        found.entry(job.to_owned()).or_default().insert(shown);
    }
    found
}

#[test]
fn every_way_of_writing_gives_the_targets_that_prometheus_finds() {
    if !Engine::Agent.is_there() {
        return;
    }
    let dir = temp_dir();
    let (config, forms) = write_forms(dir.path(), &net::free_address().to_string());
    assert!(forms.len() >= 400, "{} forms", forms.len());
    let start = |engine, (how, save): &Saving| {
        let file = dir.path().join(how);
        let storage = temp_dir();
        write_file(&file, save(&config));
        let running =
            Running::start_on(engine, storage.path(), &file, net::free_address(), &[]).ready();
        (running, storage)
    };
    let (reference, _storage) = start(Engine::Agent, &SAVINGS[0]);
    let expected = wait::until_some("Prometheus has read all forms", 2 * LIMIT, || {
        Some(targets(&reference)).filter(|found| found.len() == forms.len())
    });
    drop(reference);
    for saving in SAVINGS {
        let (running, _storage) = start(Engine::Ringscrape, saving);
        let differences = || {
            let found = targets(&running);
            let mut text = String::new();
            for (job, form) in &forms {
                let found = found.get(job);
                let expected = expected.get(job);
                if found != expected {
                    let _ = writeln!(text, "{form:?} gives {found:?}, not {expected:?}");
                }
            }
            text
        };
        let what = format!("all agree in a configuration saved with {}", saving.0);
        wait::until(&what, LIMIT, differences, || {
            differences().is_empty().then_some(())
        });
    }
}
