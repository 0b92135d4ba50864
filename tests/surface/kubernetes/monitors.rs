//! Checks the scrape jobs generated from the Prometheus Operator's custom resources.

mod policy;
mod secrets;
mod stack;

use super::*;
use base64::prelude::{BASE64_STANDARD, Engine as _};
use ringscrape_tests::kubernetes::Fault;
use serde_json::json;

pub(super) fn object(kind: &str, name: &str, spec: Value) -> Value {
    let metadata = json!({"namespace": "shop", "name": name, "labels": {"for": "us"}});
    let version = "monitoring.coreos.com/v1";
    json!({"apiVersion": version, "kind": kind, "metadata": metadata, "spec": spec})
}

pub(super) fn secret(namespace: &str, name: &str, token: &str) -> Value {
    let metadata = json!({"namespace": namespace, "name": name});
    let data = json!({"token": BASE64_STANDARD.encode(token)});
    json!({"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": data})
}

pub(super) fn in_namespace(namespace: &str, mut object: Value) -> Value {
    object["metadata"]["namespace"] = namespace.into();
    object
}

/// A ScrapeConfig with `keys` and one target, which is scraped each second at the path `/NAME`.
fn scrape_config(api: &ApiServer, name: &str, mut keys: Value) -> Value {
    keys["proxyUrl"] = api.url().into();
    keys["scrapeInterval"] = "1s".into();
    keys["metricsPath"] = format!("/{name}").into();
    keys["staticConfigs"] = json!([{"targets": ["192.0.2.8:1"]}]);
    object("ScrapeConfig", name, keys)
}

fn section(api: &ApiServer) -> String {
    section_with(api, "refresh_interval: 1s")
}

fn section_with(api: &ApiServer, keys: &str) -> String {
    let url = api.url();
    format!("kubernetes_monitors: {{api_server: '{url}', label_selector: for=us, {keys}}}\n")
}

/// Waits until the object `name` is in `state`, for a reason that contains `reason`.
pub(super) fn expect_state(agent: &Agent, name: &str, state: &str, reason: &str) {
    let look = || {
        let mut all = agent.list("/api/v1/discovery", "monitors");
        all.retain(|value| value["name"] == name);
        format!(
            "{}: {}",
            distinct(&all, "/state"),
            distinct(&all, "/reason")
        )
    };
    agent.until(&format!("{name} is {state}: {reason}"), &look, &|found| {
        found.starts_with(state) && found.contains(reason)
    });
}

/// Waits for a scrape with this `Authorization` whose URL ends with `end`.
pub(super) fn expect_sent(api: &ApiServer, agent: &Agent, end: &str, authorization: &str) {
    let look = || {
        let scrapes = api.state().scrapes.clone();
        let found = scrapes.into_iter().find(|(url, _)| url.ends_with(end));
        found.map_or("no scrape".to_owned(), |(_, sent)| sent)
    };
    let what = format!("{end} gets {authorization:?}");
    agent.until(&what, &look, &|sent| sent == authorization);
}

/// Waits until the job's targets equal `expected`, each formatted as its URL and labels.
fn expect_targets(agent: &Agent, job: &str, expected: &[&str]) {
    let look = || {
        let line =
            |value: &Value| format!("{} {}", value["scrapeUrl"], value["labels"]).replace('"', "");
        let mut lines: Vec<_> = agent.targets(job).iter().map(line).collect();
        lines.sort();
        lines.join("\n")
    };
    agent.until(&format!("{job} has {expected:?}"), &look, &|found| {
        found == expected.join("\n")
    });
}

#[test]
fn service_and_pod_monitors_give_the_operators_labels() {
    let api = ApiServer::start(&cluster());
    let rule = json!({"sourceLabels": ["pod"], "regex": "web-1", "action": "Keep"});
    let mut spec = json!({
        "selector": {"matchLabels": {"app": "web"}},
        "targetLabels": ["team"],
        "podTargetLabels": ["app.kubernetes.io/version"],
        "sampleLimit": 100,
        "endpoints": [{
            "port": "metrics", "path": "/m", "params": {"aB": ["c"]}, "scheme": "HTTP",
            "proxyUrl": api.url(), "relabelings": [rule], "honorLabels": true, "enableHttp2": false,
            "bearerTokenSecret": {"key": "", "name": ""}, "tlsConfig": {"ca": {}, "cert": {}},
            "metricRelabelings": [{"action": "labeldrop", "regex": "id"}],
        }, {"targetPort": 53, "proxyUrl": api.url()}],
    });
    api.state()
        .put(&object("ServiceMonitor", "a", spec.clone()));
    spec["serviceDiscoveryRole"] = "EndpointSlice".into();
    spec["jobLabel"] = "team".into();
    api.state().put(&object("ServiceMonitor", "b", spec));
    let spec = json!({
        "namespaceSelector": {"any": true},
        "selector": {"matchExpressions": [
            {"key": "app", "operator": "Exists"},
            {"key": "app", "operator": "NotIn", "values": ["db", "web"]},
        ]},
        "podMetricsEndpoints": [{"port": "metrics", "filterRunning": false, "proxyUrl": api.url()}],
    });
    api.state().put(&object("PodMonitor", "c", spec));
    let mut agent = Agent::start(&section(&api));
    let web = "http://192.0.2.11:9100/m?aB=c {app_kubernetes_io_version:2,container:web,\
               endpoint:metrics,instance:192.0.2.11:9100,job:web,namespace:shop,pod:web-1,\
               service:web,team:sales}";
    expect_targets(&agent, "serviceMonitor/shop/a/0", &[web]);
    expect_targets(
        &agent,
        "serviceMonitor/shop/b/0",
        &[&web.replace("job:web", "job:sales")],
    );
    agent.expect("serviceMonitor/shop/a/1", "pod_container_port_name", "dns");
    let report = "http://192.0.2.14:9100/metrics {container:report,endpoint:metrics,\
                  instance:192.0.2.14:9100,job:shop/c,namespace:batch,pod:report-1-x}";
    expect_targets(&agent, "podMonitor/shop/c/0", &[report]);

    api.state().patch(
        "podmonitors/shop/c",
        "/spec/podMetricsEndpoints/0/filterRunning",
        true.into(),
    );
    expect_targets(&agent, "podMonitor/shop/c/0", &[]);
    api.state().delete("servicemonitors/shop/b");
    expect_targets(&agent, "serviceMonitor/shop/b/0", &[]);
    agent.reload(&(section(&api) + "global: {scrape_interval: 7m}"));
    let interval = || distinct(&agent.targets("serviceMonitor/shop/a/0"), "/scrapeInterval");
    agent.until("the new default applies", &interval, &|found| found == "7m");
    agent.reload("");
    expect_targets(&agent, "serviceMonitor/shop/a/0", &[]);
}

#[test]
fn a_kind_may_have_its_own_selector_and_namespaces() {
    let api = ApiServer::start(&cluster());
    let probe = |name| object("Probe", name, json!({}));
    let mut objects = [
        scrape_config(&api, "usual", json!({})),
        in_namespace("far", probe("wanted")),
        probe("elsewhere"),
        in_namespace("far", probe("unlabelled")),
    ];
    for value in &mut objects[1..3] {
        value["metadata"]["labels"] = json!({"for": "probes"});
    }
    objects.iter().for_each(|object| api.state().put(object));
    let keys = "kind_selectors: [{kind: Probe, label_selector: for=probes, namespaces: [far]}]";
    let agent = Agent::start(&section_with(&api, keys));
    let names = || {
        let all = agent.list("/api/v1/discovery", "monitors");
        let mut names = Vec::from_iter(all.iter().filter_map(|value| value["name"].as_str()));
        names.sort_unstable();
        names.join(" ")
    };
    agent.until("each kind is selected", &names, &|found| {
        found == "probe/far/wanted scrapeConfig/shop/usual"
    });
}

#[test]
fn probes_and_scrape_configs_give_the_operators_labels() {
    let api = ApiServer::start(&cluster());
    let prober = json!({"url": "192.0.2.7:9115", "proxyUrl": api.url()});
    let targets = json!({"staticConfig": {"static": ["x.example"], "labels": {"myEnv": "a"}}});
    let spec = json!({"prober": prober, "module": "icmp", "jobName": "ping", "targets": targets});
    api.state().put(&object("Probe", "a", spec));
    let rule = json!({"sourceLabels": ["instance"], "regex": ".*cart", "action": "keep"});
    let targets = json!({"ingress": {"selector": {}, "relabelingConfigs": [rule]}});
    api.state().put(&object(
        "Probe",
        "b",
        json!({"prober": prober, "targets": targets}),
    ));
    let selector = json!({"role": "Node", "field": "metadata.name=n1"});
    let spec = json!({
        "proxyUrl": api.url(), "metricsPath": "/c", "nameValidationScheme": "Legacy",
        "staticConfigs": [{"targets": ["192.0.2.8:1"]}],
        "kubernetesSDConfigs": [{"role": "Node", "selectors": [selector]}],
    });
    api.state().put(&object("ScrapeConfig", "c", spec.clone()));
    let mut foreign = object("ScrapeConfig", "d", spec);
    foreign["metadata"]["labels"] = json!({});
    api.state().put(&foreign);
    let agent = Agent::start(&section(&api));
    let listed = "http://192.0.2.7:9115/probe?module=icmp&target=x.example \
                  {instance:x.example,job:ping,myEnv:a,namespace:shop}";
    expect_targets(&agent, "probe/shop/a", &[listed]);
    let ingress = "http://192.0.2.7:9115/probe?target=https%3A%2F%2Fwww.shop.example%2Fcart \
                   {ingress:web,instance:https://www.shop.example/cart,job:probe/shop/b,\
                   namespace:shop}";
    expect_targets(&agent, "probe/shop/b", &[ingress]);
    expect_targets(
        &agent,
        "scrapeConfig/shop/c",
        &[
            "http://192.0.2.1:10250/c {instance:n1,job:scrapeConfig/shop/c}",
            "http://192.0.2.8:1/c {instance:192.0.2.8:1,job:scrapeConfig/shop/c}",
        ],
    );
    assert!(agent.targets("scrapeConfig/shop/d").is_empty());
}

#[test]
fn secrets_are_followed_and_a_refused_object_harms_no_other() {
    let api = ApiServer::start(&[
        secret("shop", "own", "sesame-1"),
        secret("batch", "foreign", "sesame-0"),
    ]);
    let reference = |name| json!({"name": name, "key": "token"});
    let spec = json!({
        "proxyUrl": api.url(), "scrapeInterval": "1s",
        "staticConfigs": [{"targets": ["192.0.2.8:1"]}],
        "authorization": {"credentials": reference("own")},
    });
    api.state().put(&object("ScrapeConfig", "good", spec));
    let mut agent = Agent::start(&section(&api));
    let sent = || api.state().scrapes.values().cloned().collect();
    agent.until("the token is sent", &sent, &|sent| {
        sent == "Bearer sesame-1"
    });
    let file = &agent.running.config;
    for (spec, error) in [
        (
            json!({"tlsConfig": {"caFile": file}}),
            "`caFile`: objects may not",
        ),
        (
            json!({"fileSDConfigs": [{"files": [file]}]}),
            "`fileSDConfigs`",
        ),
        (json!({"bearer_token_file": file}), "`bearerTokenFile`"),
        (
            json!({"bearerTokenSecret": reference("foreign")}),
            "shop/secrets/foreign",
        ),
        (
            json!({"bearerTokenSecret": reference("../x")}),
            "not the name",
        ),
        (json!({"metricsPath": reference("own")}), "`metrics_path`"),
        (
            json!({"relabelings": [{"regex": "("}]}),
            "cannot parse `regex`",
        ),
        (
            json!({"kubernetesSDConfigs": vec![json!({"role": "Pod"}); 6]}),
            "more than 5",
        ),
        (json!({"newField": 1}), "new_field"),
    ] {
        api.state().put(&object("ScrapeConfig", "bad", spec));
        agent.expect_error(error);
        assert!(agent.errors().contains("scrapeConfig/shop/bad is refused"));
    }
    api.state().put(&secret("shop", "own", "sesame-2"));
    agent.until("the new token is sent", &sent, &|sent| {
        sent == "Bearer sesame-2"
    });
    api.state().delete("scrapeconfigs/shop/bad");
    agent.expect_no_error();

    // Changing the settings starts a new discovery source, which cannot read the Secret.
    api.state().fault = Some(Fault::Matching("/secrets", 503));
    let keys = json!({"scrapeClass": "new"});
    api.state().put(&scrape_config(&api, "late", keys));
    agent.reload(&section_with(&api, "scrape_classes: [name: new]"));
    expect_sent(&api, &agent, "/late", "");
    expect_state(&agent, "scrapeConfig/shop/good", "stale", "scripted 503");
    assert_eq!(agent.targets("scrapeConfig/shop/good").len(), 1);
    api.state().fault = None;
    agent.expect_no_error();
    assert!(!agent.running.process.log().contains("sesame"));
}

#[test]
fn a_monitor_whose_endpoints_multiply_text_is_refused() {
    let api = ApiServer::start(&cluster());
    api.state()
        .put(&secret("shop", "big", &"x".repeat(1 << 20)));
    let agent = Agent::start(&section(&api));
    let with_secret = json!({"bearerTokenSecret": {"name": "big", "key": "token"}});
    // One such expression is within the limit. An empty repetition compiles quickly.
    let with_regex = |number| {
        let regex = format!("{number}(?:{}){{0}}", r"\pL".repeat(1_500));
        json!({"relabelings": [{"action": "drop", "regex": regex}]})
    };
    for (spec, error) in [
        (
            json!({"targetLabels": ["x".repeat(20_000)], "endpoints": vec![json!({"port": "p"}); 100]}),
            "its endpoints each get a copy",
        ),
        (
            json!({"endpoints": vec![with_secret; 40]}),
            "its references stand for more",
        ),
        (
            json!({"endpoints": [with_regex(1), with_regex(2)]}),
            "need more than 64 MiB",
        ),
    ] {
        api.state().put(&object("ServiceMonitor", "bad", spec));
        agent.expect_error(error);
    }
}
