//! Reads files of Grafana Agent, and applies the rules that they turn into.

use crate::Config;
use crate::scraping_service::StoreKind;
use ringscrape_model::labels::{Labels, LabelsBuilder};
use ringscrape_model::relabel::{Rules, Verdict};

fn read(text: &str) -> Config {
    let host = |name: &str| (name == "HOSTNAME").then(|| "a.example".to_owned());
    Config::parse("c.yml".as_ref(), text, &host).unwrap_or_else(|error| panic!("{error}"))
}

/// The labels after all `rules`, as `name=value` words; `None` if the rules drop them.
fn apply(rules: &[&Rules], pairs: &[(&str, &str)]) -> Option<String> {
    let labels = Labels::from_pairs(pairs.iter().copied());
    let mut builder = LabelsBuilder::from(&labels);
    for rules in rules {
        (rules.apply(&mut builder) != Verdict::Drop).then_some(())?;
    }
    let shown = ["job", "_agent_instance"].map(|name| format!("{name}={}", builder.text(name)));
    Some(shown.join(" "))
}

#[test]
fn each_instance_sends_to_its_own_endpoints() {
    let config = read(
        "prometheus:
  global: {remote_write: [{url: 'http://all/'}]}
  configs:
  - {name: a.1, scrape_configs: [{job_name: web}]}
  - name: ax1
    scrape_configs:
    - {job_name: web, metric_relabel_configs: [{action: labelkeep, regex: 'job|__name__'}]}
    remote_write: [{url: 'http://all/', basic_auth: {username: b}}]
  - {name: idle, remote_write: [{url: 'http://none/'}]}",
    );
    let identities = config
        .remote_write
        .iter()
        .map(|endpoint| &endpoint.identity);
    assert_eq!(Vec::from_iter(identities), ["http://all/", "ax1-1"]);
    for (from, job) in config.scrape_configs.iter().enumerate() {
        for (to, endpoint) in config.remote_write.iter().enumerate() {
            let of_series = &job.rules.metric_relabel_configs;
            let rules = [
                &job.relabel_configs,
                of_series,
                &endpoint.write_relabel_configs,
            ];
            let sent = apply(&rules, &[("job", &job.job_name)]);
            assert_eq!(
                sent.as_deref(),
                (from == to).then_some("job=web _agent_instance=")
            );
        }
    }
    assert_eq!(config.scrape_configs[1].job_name, "ax1/web");
}

#[test]
fn an_instance_with_a_dollar_in_its_name_is_sent() {
    let config = read(
        "metrics:
  configs:
  - {name: '${ZONE}', scrape_configs: [{job_name: a}], remote_write: [{url: 'http://a/'}]}
  - {name: b, scrape_configs: [{job_name: b}], remote_write: [{url: 'http://b/'}]}",
    );
    let rules = [
        &config.scrape_configs[0].relabel_configs,
        &config.remote_write[0].write_relabel_configs,
    ];
    let sent = apply(&rules, &[("job", "a")]);
    assert_eq!(sent.as_deref(), Some("job=a _agent_instance="));
}

#[test]
fn instances_with_equal_endpoints_need_no_rules() {
    let config = read(
        "metrics:
  configs:
  - {name: a, scrape_configs: [{job_name: a}], remote_write: [{url: 'http://r/', name: r}]}
  - {name: b, scrape_configs: [{job_name: b}], remote_write: [{name: r, url: 'http://r/'}]}
logs: {configs: []}
tempo: {}
integrations: {agent: {enabled: true}}",
    );
    let [endpoint] = &config.remote_write[..] else {
        panic!("{:?}", config.remote_write);
    };
    assert!(endpoint.write_relabel_configs.is_empty() && endpoint.send_exemplars);
    assert!(config.scrape_configs[1].relabel_configs.is_empty());
    assert!(config.not_done[0].contains("`ringscrape convert agent`"));
    assert_eq!(
        config.not_done[1..],
        ["only metrics are sent: keep the agent for `logs`, `tempo`"]
    );
}

#[test]
fn the_host_filter_keeps_the_targets_of_this_host() {
    let config = read(
        "metrics:
  configs:
  - name: a
    host_filter: true
    host_filter_relabel_configs: [{source_labels: [rack], target_label: __host__}]
    scrape_configs: [{job_name: a}]",
    );
    for (label, value, is_kept) in [
        ("__address__", "a.example:9100", true),
        ("__address__", "localhost:1", true),
        ("__address__", "a-example:9100", false),
        ("__meta_kubernetes_pod_node_name", "a.example", true),
        ("__meta_kubernetes_pod_node_name", "aa.example", false),
        ("rack", "a.example", true),
    ] {
        let kept = apply(
            &[&config.scrape_configs[0].relabel_configs],
            &[(label, value)],
        );
        assert_eq!(kept.is_some(), is_kept, "{label}={value}");
    }
}

#[test]
fn the_ring_is_in_its_own_store_or_else_with_the_configurations() {
    let ring = |store: &str, lifecycler: &str| {
        let config = read(&format!(
            "scraping_service: {{enabled: true, kvstore: {store}, lifecycler: {lifecycler}}}"
        ));
        let store = &config.ring()?.store;
        Some((
            matches!(store.kind, StoreKind::Consul(_)),
            store.prefix.clone(),
        ))
    };
    let etcd = "{store: etcd, etcd: {endpoints: ['e:1']}}";
    let own = "{ring: {kvstore: {store: consul}}, heartbeat_period: 5s}";
    assert_eq!(ring(etcd, own), Some((true, "collectors/".to_owned())));
    for unusable in [
        "{store: memberlist}",
        "{store: consul, consul: {x: y}}",
        "{}",
    ] {
        let found = ring(etcd, &format!("{{ring: {{kvstore: {unusable}}}}}"));
        assert_eq!(found, Some((false, "configurations/".to_owned())));
    }
    let nested = "{ring: {kvstore: {store: consul, prefix: configurations/ring/}}}";
    assert_eq!(
        ring(etcd, nested),
        Some((true, "configurations/".to_owned()))
    );
    assert_eq!(ring(etcd, "{}"), None);
    assert_eq!(ring("{store: local}", own), None);
}
