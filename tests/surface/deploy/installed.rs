//! Installs the chart on a real kubelet, then upgrades, scales and closes it while a real
//! Prometheus receives the samples.

use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ringscrape_tests::command::assert_contains;
use ringscrape_tests::files::write_file;
use ringscrape_tests::isolation::isolated;
use ringscrape_tests::prometheus::Prometheus;
use ringscrape_tests::{http, wait};
use serde_json::{Value, json};

use super::node::{self, administer};
use super::{CHART, IMAGE, image_archive};

const LIMIT: Duration = Duration::from_secs(300);
const INTERVAL_S: f64 = 3.0;
/// More targets in the application's pod, so that each node has some to hand over.
const LISTED: usize = 30;
const HASH_OF_SESAME: &str = "$2b$04$X0h1gDsPszWURQaxFh.zouduy48Ff.3vkhT0tqNOqPEblHYQz1nYm";

/// An annotated pod. For each query string its page counts the requests, so a scrape that is
/// doubled or lost makes the series jump.
const APPLICATION: &str = r#"
apiVersion: v1
kind: Pod
metadata:
  name: shop
  labels: {app: shop}
  annotations: {prometheus.io/scrape: "true", prometheus.io/port: "8080",
    prometheus.io/path: /cgi-bin/metrics}
spec:
  volumes: [{name: state, emptyDir: {}}]
  containers:
  - name: shop
    image: test.example/busybox:1
    ports: [{name: web, containerPort: 8080}]
    volumeMounts: [{name: state, mountPath: /state}]
    # Without a request it would get almost no CPU while other pods start.
    resources: {requests: {cpu: 100m}}
    readinessProbe: {tcpSocket: {port: web}, periodSeconds: 2}
    command:
    - /bin/sh
    - -ec
    - |
      mkdir /state/cgi-bin
      cat >/state/cgi-bin/metrics <<'END'
      #!/bin/sh
      echo >>"/state/count$QUERY_STRING"
      printf 'Content-Type: text/plain; version=0.0.4\r\n\r\n'
      echo requests_total `wc -l <"/state/count$QUERY_STRING"`
      END
      chmod +x /state/cgi-bin/metrics
      exec busybox httpd -f -p 8080 -h /state
"#;

/// Monitors of targets that the chart's jobs have too. The second needs the account's token.
const MONITORS: &str = "
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata: {name: shop, namespace: default}
spec:
  selector: {matchLabels: {app: shop}}
  podMetricsEndpoints: [{port: web, path: /cgi-bin/metrics}]
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata: {name: api, namespace: monitoring}
spec:
  namespaceSelector: {matchNames: [default]}
  selector: {matchLabels: {component: apiserver}}
  endpoints:
  - port: https
    scheme: https
    interval: 15s
    bearerTokenFile: /var/run/secrets/kubernetes.io/serviceaccount/token
    tlsConfig:
      caFile: /var/run/secrets/kubernetes.io/serviceaccount/ca.crt
      serverName: kubernetes
";

#[test]
#[ignore = "runs with --deep"]
fn on_a_real_kubelet_upgrades_and_scaling_miss_and_double_no_slot() {
    let others = [
        ("helm", "kubernetes-helm"),
        ("prometheus", "prometheus"),
        ("curl", "curl"),
    ];
    if image_archive(&[&node::PROGRAMS[..], &others].concat()).is_none() {
        return;
    }
    isolated(|| {
        node::start();
        let address = format!("{}:9090", node::ADDRESS).parse().unwrap();
        let receiver = Prometheus::start_on(address, Path::new("/dev/null"), &[]).unwrap();
        write_file("application.yml", APPLICATION);
        let shop = administer(
            "kubectl create -f application.yml >&2
             kubectl wait --for=condition=Ready --timeout=5m pod/shop >&2
             kubectl create namespace monitoring >&2
             kubectl label namespace monitoring pod-security.kubernetes.io/enforce=restricted >&2
             kubectl get pod shop --output 'jsonpath={.status.podIP}'",
        );
        write_file("values.json", values(&shop).to_string());

        deploy("", 3);
        check_usual_series(&receiver);
        check_slots(&receiver, "the installation");
        deploy("--set podLabels.revision=second", 3);
        check_slots(&receiver, "the upgrade");
        for replicas in [5, 2] {
            deploy("--set podLabels.revision=second", replicas);
            check_slots(&receiver, &format!("scaling to {replicas}"));
        }
        check_closed(&receiver);
        check_monitors(&receiver);
    });
}

fn values(shop: &str) -> Value {
    let target = |number: usize| {
        let labels = json!({"__param_number": number.to_string(), "number": number.to_string()});
        json!({"targets": [format!("{shop}:8080")], "labels": labels})
    };
    let slower = json!({"scrape_interval": "15s"});
    json!({
        "image": IMAGE,
        "imagePullPolicy": "Never",
        "shards": 1,
        "resources": {"requests": {"cpu": "10m"}},
        "jobs": {"settings": {"apiserver": slower, "kubelet": slower, "cadvisor": slower}},
        "extraArgs": ["--config.auto-reload-interval=2s"],
        "config": {
            "global": {"scrape_interval": format!("{INTERVAL_S}s")},
            "remote_write": [{"url": format!("http://{}:9090/api/v1/write", node::ADDRESS)}],
            "scrape_configs": [{
                "job_name": "listed",
                "metrics_path": "/cgi-bin/metrics",
                "static_configs": Vec::from_iter((0..LISTED).map(target)),
            }],
        },
    })
}

/// Installs or upgrades the release, and waits until its pods are one cluster of `replicas`.
fn deploy(flags: &str, replicas: usize) {
    administer(&format!(
        "helm -n monitoring upgrade --install agent {CHART} --values values.json \
             --set replicas={replicas} {flags}
         kubectl -n monitoring rollout status --timeout=5m statefulset/agent"
    ));
    let pods = || administer("kubectl -n monitoring get pods --no-headers");
    wait::until("the other pods are gone", LIMIT, pods, || {
        (pods().lines().count() == replicas).then_some(())
    });
    let status = administer("kubectl -n monitoring exec agent-0 -- ringscrape cluster status");
    (0..replicas).for_each(|number| assert_contains(&status, &format!("agent-{number}")));
}

fn wait_for_count(receiver: &Prometheus, query: &str, count: usize) {
    let up = || format!("{:?}", receiver.samples("up"));
    wait::until(&format!("{count} of {query}"), LIMIT, up, || {
        std::thread::sleep(Duration::from_secs(1));
        (receiver.samples(query).len() == count).then_some(())
    });
}

/// Checks for series with the labels by which kube-prometheus' rules and dashboards select them.
fn check_usual_series(receiver: &Prometheus) {
    let kubelet = format!(
        r#"job="kubelet", node="node-a", instance="{}:10250""#,
        node::ADDRESS
    );
    let shop = r#"namespace="default", pod="shop""#;
    let container = format!(r#"{kubelet}, {shop}, container="shop""#);
    for query in [
        format!(r#"kubelet_node_name{{{kubelet}, metrics_path="/metrics"}}"#),
        format!(
            r#"container_memory_working_set_bytes{{{container}, image!="",
                metrics_path="/metrics/cadvisor"}}"#
        ),
        format!(r#"count(prober_probe_total{{{container}, metrics_path="/metrics/probes"}})"#),
        r#"count(apiserver_request_total{job="apiserver"})"#.to_owned(),
        format!(r#"requests_total{{job="pods", {shop}}}"#),
    ] {
        wait_for_count(receiver, &query, 1);
    }
}

/// Waits for three more scrapes of each of the application's targets. Then checks that each has had
/// exactly one in every slot since its first.
fn check_slots(receiver: &Prometheus, after: &str) {
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .expect("the clock is set");
    let until = now.as_secs_f64() + 3.0 * INTERVAL_S;
    let fresh = format!("timestamp(requests_total) > {until}");
    wait_for_count(receiver, &fresh, LISTED + 1);
    let path = "/api/v1/query?query=requests_total%5B1h%5D";
    let response = http::get(receiver.address, path)
        .expect("Prometheus answers")
        .json();
    for series in response["data"]["result"].as_array().expect("a list") {
        let samples = series["values"].as_array().expect("a list");
        let what = format!("after {after}: {series}");
        for (count, sample) in (1..).zip(samples) {
            assert_eq!(sample[1], count.to_string(), "a scrape too many {what}");
        }
        for pair in samples.windows(2) {
            let time = |sample: &Value| sample[0].as_f64().expect("a time");
            let distance = time(&pair[1]) - time(&pair[0]);
            assert_eq!((distance / INTERVAL_S).round(), 1.0, "{} {what}", pair[1]);
        }
    }
}

/// Turns on the policy, TLS, passwords and a receiver's password. This cluster enforces no policy.
fn check_closed(receiver: &Prometheus) {
    let files = "/etc/ringscrape-secrets/tls";
    let closed = json!({
        "networkPolicy": {"closed": true},
        "secrets": ["tls"],
        "web": {"enableForget": true, "config": {
            "basic_auth_users": {"ann": HASH_OF_SESAME},
            "tls_server_config": {
                "cert_file": format!("{files}/tls.crt"),
                "key_file": format!("{files}/tls.key"),
            },
        }},
    });
    write_file("closed.json", closed.to_string());
    let notes = administer(&format!(
        "kubectl -n monitoring create secret tls tls --cert=server.pem --key=server.key
         helm -n monitoring upgrade agent {CHART} --reuse-values --values values.json \
             --values closed.json --set 'config.remote_write[0].authorization.credentials=hush'
         kubectl -n monitoring rollout status --timeout=5m statefulset/agent"
    ));
    assert!(!notes.contains("open to all"), "{notes}");
    check_slots(receiver, "closing the port");
    let own = r#"up{job="pods", pod=~"agent-.", instance=~".*:9096"} == 1"#;
    wait_for_count(receiver, own, 2);
    let readable = administer("kubectl -n monitoring get configmaps,pods --output yaml");
    assert!(!readable.contains(": hush") && !readable.contains(HASH_OF_SESAME));

    let pod =
        administer("kubectl -n monitoring get pod agent-0 --output 'jsonpath={.status.podIP}'");
    for (flags, path, status) in [
        ("", "api/v1/targets", "401"),
        ("-u ann:sesame", "api/v1/targets", "200"),
        ("-u ann:sesame -d node=x", "api/v1/cluster/forget", "409"),
        ("-u ann:sesame -X POST", "-/quit", "403"),
    ] {
        let responded = administer(&format!(
            "curl -sS --noproxy '*' -o /dev/null -w '%{{http_code}}' --cacert ca.pem {flags} \
                 --resolve kubernetes:9095:{pod} https://kubernetes:9095/{path}"
        ));
        assert_eq!(responded, status, "{flags} {path}");
    }
}

/// Switches the monitors on, and checks that they take their targets from the chart's jobs.
fn check_monitors(receiver: &Prometheus) {
    let definitions = ["PodMonitor", "ServiceMonitor", "PrometheusRule"].map(definition);
    write_file("definitions.yml", definitions.join("\n"));
    write_file("monitors.yml", MONITORS);
    administer(
        "kubectl create -f definitions.yml
         kubectl wait --for=condition=Established -f definitions.yml
         kubectl create -f monitors.yml",
    );
    let flags = "--set jobs.monitors=true,serviceMonitor.enabled=true,prometheusRule.enabled=true";
    deploy(flags, 2);
    wait_for_count(receiver, r#"up{job="default/shop"} == 1"#, 1);
    wait_for_count(receiver, r#"up{job="kubernetes"} == 1"#, 1);
    wait_for_count(receiver, r#"up{job="agent"} == 1"#, 2);
    let recent = r#"count_over_time(up{job=~"pods|apiserver"}[20s])"#;
    wait_for_count(receiver, recent, 0);
    wait_for_count(receiver, r#"up{job="kubelet"} == 1"#, 3);
}

fn definition(kind: &str) -> String {
    let plural = format!("{}s", kind.to_lowercase());
    let schema = json!({"type": "object", "x-kubernetes-preserve-unknown-fields": true});
    let version = json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}});
    let definition = json!({
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": format!("{plural}.monitoring.coreos.com")},
        "spec": {
            "group": "monitoring.coreos.com",
            "scope": "Namespaced",
            "names": {"kind": kind, "plural": plural},
            "versions": [version],
        },
    });
    definition.to_string()
}
