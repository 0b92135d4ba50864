//! Tests how stored configurations are parsed and limited.

mod discovery;

use super::*;
use std::path::Path;

fn rules(limits: InstanceLimits) -> InstanceRules {
    let file = "global: {external_labels: {dc: a}, scrape_interval: 7s}
scrape_configs: [{job_name: own}]
remote_write: [{url: 'http://u:p@file/', name: f}]
scraping_service: {enabled: true, kvstore: {store: local}}
";
    let config = Config::parse(Path::new("/r.yml"), file, &|_| None).unwrap();
    let mut settings = ServiceSettings::clone(config.scraping_service.as_ref().unwrap());
    settings.limits = limits;
    let secrets = [("key".to_owned(), "hush".to_owned())].into();
    InstanceRules::new(&config, &settings, secrets)
}

#[track_caller]
fn good(text: &str) -> Instance {
    Instance::parse("n", text, &rules(InstanceLimits::default())).unwrap()
}

#[track_caller]
fn bad(text: &str) -> Vec<String> {
    Instance::parse("n", text, &rules(InstanceLimits::default())).unwrap_err()
}

#[test]
fn an_instance_of_the_agent_is_read_with_the_defaults_of_the_file() {
    let instance = good(
        "name: other
host_filter: false
scrape_configs:
- job_name: self
  static_configs: [{targets: ['127.0.0.1:12345']}]
remote_write: [{url: 'http://127.0.0.1:9009/api/prom/push'}]
",
    );
    let [job] = &instance.scrape_configs[..] else {
        panic!("one job");
    };
    assert_eq!(job.scrape_interval_ms, 7_000);
    let [endpoint] = &instance.endpoints[..] else {
        panic!("one endpoint");
    };
    assert_eq!(endpoint.external_labels.get("dc"), "a");
    let identity = &endpoint.identity;
    assert!(
        identity.starts_with("http://127.0.0.1:9009/api/prom/push #"),
        "{identity}"
    );
}

#[test]
fn inherited_urls_stay_one_entry_with_other_external_labels() {
    let file = "remote_write: [{name: f, urls: ['http://a/', 'http://b/']}]
scraping_service: {enabled: true, kvstore: {store: local}}
";
    let config = Config::parse(Path::new("/r.yml"), file, &|_| None).unwrap();
    let settings = config.scraping_service.as_ref().unwrap();
    let rules = InstanceRules::new(&config, settings, Default::default());
    let instance = Instance::parse("n", "external_labels: {a: b}", &rules).unwrap();
    let [a, b] = [0, 1].map(|at| split_member(&instance.endpoints[at].identity).unwrap());
    assert_eq!((a.1, b.1), ("http://a/", "http://b/"));
    assert!(a.0 == b.0 && a.0.starts_with("f #"), "{a:?} {b:?}");
}

#[test]
fn endpoints_are_the_files_if_equal_and_told_apart_by_their_settings() {
    let identity = |text: &str| good(text).endpoints[0].identity.clone();
    assert_eq!(identity("scrape_configs: []"), "f", "none are given");
    assert_eq!(identity("remote_write: [{url: 'http://u:p@file/'}]"), "f");
    let texts = [
        "external_labels: {a: b}",
        "external_labels: {dc: b}",
        "remote_write: [{url: 'http://u:q@file/'}]",
        "remote_write: [{url: 'http://u:p@file/', send_exemplars: true}]",
        "remote_write: [{url: 'http://u:p@file/', headers: {X-Scope-OrgID: t}}]",
        "remote_write: [{url: 'http://u:p@file/', headers: {X-Scope-OrgID: s}}]",
        "remote_write: [{url: 'http://u:p@file/', queue_config: {max_shards: 3}}]",
    ];
    let all: HashSet<String> = texts.iter().map(|text| identity(text)).collect();
    assert_eq!(all.len(), texts.len());
    for identity in &all {
        assert!(identity.starts_with("http://file/"), "{identity}");
    }
    let named = "remote_write: [{url: 'http://a/', name: x}]";
    let other = "remote_write: [{url: 'http://a/', name: f}]";
    assert_eq!(
        identity(named),
        identity(other),
        "names are a configuration's own"
    );
}

#[test]
fn no_configuration_takes_what_is_logged_for_others() {
    let problems = bad("remote_write:
- url: http://a/
  start_at: oldest
  former_names: ['http://b/']
");
    assert_eq!(problems.len(), 2, "{problems:?}");
    let named = good("remote_write: [{url: 'http://a/', name: x}]");
    assert!(named.endpoints[0].former_identities.is_empty());
}

#[test]
fn an_identity_which_is_shown_has_no_secret() {
    let text = "remote_write: [{url: 'http://u:hush@a/w?key=hush', headers: {X-Scope-OrgID: \
                    '${secret:key}'}}]";
    let identity = &good(text).endpoints[0].identity;
    assert!(identity.starts_with("http://a/w #"), "{identity}");
    assert!(!identity.contains("hush"), "{identity}");
}

#[test]
fn rules_are_bounded_in_number_and_size() {
    let rule = "{source_labels: [a], regex: b, action: drop}, ";
    let job =
        |rules: &str| format!("scrape_configs: [{{job_name: j, relabel_configs: [{rules}]}}]");
    good(&job(&rule.repeat(500)));
    let problems = bad(&job(&rule.repeat(501)));
    assert!(
        problems[0].contains("at most 500 relabelling rules"),
        "{problems:?}"
    );
    let large = "{source_labels: [a], regex: '(\\pL{500}){2}', action: drop}";
    assert!(
        bad(&job(large))[0].contains("regex"),
        "larger than it may be"
    );
}

#[test]
fn nothing_writes_files_of_the_node() {
    let problems = bad("scrape_configs: [{job_name: a, scrape_failure_log_file: a.log}]");
    assert!(problems[0].contains("`scrape_failure_log_file` is not for stored"));
}

#[test]
fn nothing_reads_files_of_the_node() {
    let problems = bad("scrape_configs:
- job_name: a
  file_sd_configs: [{files: [/etc/passwd.yml]}]
  bearer_token_file: /etc/shadow
- job_name: b
  authorization: {credentials_file: /etc/shadow}
remote_write:
- url: http://a/
  headers: {X-A: '${secret:key}', X-B: '${secret:other}'}
  basic_auth: {password_file: /etc/shadow}
");
    assert_eq!(problems.len(), 5, "{problems:#?}");
    for (problem, part) in problems.iter().zip([
        "line 3, column 3: `file_sd_configs` is not for stored",
        "line 4, column 22: `bearer_token_file`",
        "line 6, column 37: `credentials_file`",
        "line 9, column 40: `headers`: there is no secret \"other\"",
        "line 10, column 31: `password_file`",
    ]) {
        assert!(problem.starts_with(part), "{problem}");
    }
}

#[test]
fn a_named_secret_is_put_into_headers_and_shown_nowhere() {
    let text = "remote_write: [{url: 'http://a/', headers: {X-A: 'Key ${secret:key}!'}}]";
    let instance = good(text);
    let value = &instance.endpoints[0].headers[0].1;
    assert_eq!(value, "Key hush!");
    assert!(!instance.endpoints[0].identity.contains("hush"));
    assert!(!format!("{:?}", rules(InstanceLimits::default())).contains("hush"));
    let problems = bad("remote_write: [{url: 'http://a/', headers: {'a b': '${secret:key}'}}]");
    assert!(problems.iter().all(|p| !p.contains("hush")), "{problems:?}");
    let open = bad("remote_write: [{url: 'http://a/', headers: {X-A: '${secret:key'}}]");
    assert!(open[0].contains("without its `}`"), "{open:?}");
}

#[test]
fn limits_hold_for_what_a_configuration_says() {
    let limits = InstanceLimits {
        config_bytes_max: 200,
        jobs_max: 1,
        endpoints_max: 1,
        targets_max: 2,
        series_max: 10,
        bytes_max: 100,
        ..InstanceLimits::default()
    };
    let rules = rules(limits);
    let parse = |text: &str| Instance::parse("n", text, &rules);
    let wrong = |text: &str, part: &str| {
        let problems = parse(text).unwrap_err();
        assert!(problems.iter().any(|p| p.contains(part)), "{problems:?}");
    };
    wrong(&" ".repeat(201), "201 bytes");
    wrong("scrape_configs: [{job_name: a}, {job_name: b}]", "2 jobs");
    wrong(
        "remote_write: [{url: 'http://a/'}, {url: 'http://b/'}]",
        "2 endpoints",
    );
    wrong(
        "scrape_configs: [{job_name: a, static_configs: [{targets: [a, b, c]}]}]",
        "3 targets",
    );
    wrong(
        "scrape_configs: [{job_name: own}]",
        "taken by a job of the node's file",
    );
    let limits_of = |job: &str| {
        let instance = parse(&format!("scrape_configs: [{{job_name: a{job}}}]")).unwrap();
        let rules = &instance.scrape_configs[0].rules;
        (rules.sample_limit, rules.body_size_limit_bytes)
    };
    assert_eq!(limits_of(""), (10, 100));
    assert_eq!(limits_of(", sample_limit: 3, body_size_limit: 5B"), (3, 5));
    assert_eq!(
        limits_of(", sample_limit: 30, body_size_limit: 5KB"),
        (10, 100)
    );
}

#[test]
fn nothing_stored_is_done_too_often() {
    let job = |more: &str| format!("scrape_configs: [{{job_name: a, {more}}}]");
    let http = |ms| format!("http_sd_configs: [{{url: 'http://h/', refresh_interval: {ms}ms}}]");
    good(&job("scrape_interval: 1s, scrape_timeout: 1s"));
    good(&job(&http(1_000)));
    for (text, part) in [
        (
            "scrape_interval: 999ms, scrape_timeout: 1ms",
            "`scrape_interval` of 999ms is too",
        ),
        (&*http(10), "`refresh_interval` of 10ms is too short"),
    ] {
        let problems = bad(&job(text));
        assert_eq!(problems.len(), 1, "{problems:?}");
        assert!(problems[0].starts_with("job \"a\": "), "{problems:?}");
        assert!(problems[0].contains(part), "{problems:?}");
        assert!(
            problems[0].contains("1s or more (`limits.scrape_interval`)"),
            "{problems:?}"
        );
    }
    let limits = InstanceLimits {
        scrape_interval_min_ms: 60_000,
        ..InstanceLimits::default()
    };
    let rules = rules(limits);
    let read = |text: &str| Instance::parse("n", &job(text), &rules);
    let instance = read("scrape_timeout: 1s").unwrap();
    assert_eq!(
        instance.scrape_configs[0].interval_min_ms, 7_000,
        "what the file does for itself is good"
    );
    assert!(read("scrape_interval: 6s, scrape_timeout: 1s").is_err());
}

#[test]
fn what_means_nothing_here_is_refused_with_a_hint() {
    for (text, part) in [
        ("host_filter: true", "`host_filter: true` is not supported"),
        ("host_filter_relabel_configs: []", "has no meaning here"),
        ("global: {}", "has no meaning here"),
        ("write_stale_on_shutdown: true", "not supported"),
        ("scrape_config: []", "did you mean `scrape_configs`"),
        ("distribute_by: node", "give one of target, config"),
        ("a: [", "not YAML"),
        (
            "remote_write: [{url: 'http://169.254.169.254/'}]",
            "169.254.169.254 is in none of the networks",
        ),
        (
            "scrape_configs: [{job_name: a, http_sd_configs: [{url: 'http://[fe80::1]/'}]}]",
            "fe80::1 is in none of the networks",
        ),
    ] {
        let problems = bad(text);
        assert!(problems[0].contains(part), "{problems:?}");
    }
    good("wal_truncate_frequency: 60m\nmin_wal_time: 5m\nmax_wal_time: 4h");
}

#[test]
fn distribute_by_config_places_by_name() {
    let text = "distribute_by: config\nscrape_configs: [{job_name: a}]";
    let unit = |name| {
        let rules = rules(InstanceLimits::default());
        Instance::parse(name, text, &rules).unwrap().scrape_configs[0].unit
    };
    assert!(unit("a").is_some());
    assert_ne!(unit("a"), unit("b"));
    assert_eq!(
        good("scrape_configs: [{job_name: a}]").scrape_configs[0].unit,
        None
    );
}
