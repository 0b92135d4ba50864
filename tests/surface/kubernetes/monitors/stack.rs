//! Tests monitors of the forms that kube-prometheus-stack and kube-prometheus install, and how the
//! state of each object is shown.

use ringscrape_tests::certificates::Authority;
use ringscrape_tests::command::{assert_contains, cli, run};
use ringscrape_tests::files::temp_dir;

use super::*;

/// A service with the label `part: NAME`, and its endpoints: one address that refers to `target`.
fn service(namespace: &str, name: &str, port: &str, target: Value) -> [Value; 2] {
    let labels = json!({"part": name, "example.com/job": format!("the-{name}")});
    let metadata = json!({"namespace": namespace, "name": name, "labels": labels});
    let ports = json!([{"name": port, "port": 9100}, {"name": "other", "port": 1}]);
    let addresses = json!([{"ip": "192.0.2.11", "targetRef": target}]);
    let subsets = json!([{"addresses": addresses, "ports": ports}]);
    [
        json!({"kind": "Service", "metadata": metadata, "spec": {"ports": ports}}),
        json!({"kind": "Endpoints", "metadata": metadata, "subsets": subsets}),
    ]
}

/// A ServiceMonitor of the namespace `monitoring` for the service `name` in `namespace`.
fn monitor(api: &ApiServer, namespace: &str, name: &str, mut endpoints: Value) -> Value {
    for endpoint in endpoints.as_array_mut().expect("a list") {
        endpoint["proxyUrl"] = api.url().into();
    }
    let spec = json!({
        "selector": {"matchLabels": {"part": name}},
        "namespaceSelector": {"matchNames": [namespace]},
        "jobLabel": "example.com/job",
        "attachMetadata": {"node": false},
        "endpoints": endpoints,
    });
    in_namespace("monitoring", object("ServiceMonitor", name, spec))
}

#[test]
fn monitors_of_the_usual_forms_become_jobs_and_only_their_namespace_may_name_the_token() {
    if ringscrape_tests::debian::program("openssl", "openssl").is_none() {
        return;
    }
    let dir = temp_dir();
    let api = ApiServer::start(&cluster());
    let token = dir.path().join("token");
    let ca = Authority::new(dir.path(), "ca").file();
    write_file(&token, "sesame\n");
    let pod = json!({"kind": "Pod", "namespace": "shop", "name": "web-1"});
    let services = [
        service(
            "system",
            "kubelet",
            "secure",
            json!({"kind": "Node", "name": "n1"}),
        ),
        service("system", "api", "https", Value::Null),
        service("system", "dns", "plain", Value::Null),
        service("shop", "state", "main", pod.clone()),
        service("shop", "host", "main", pod.clone()),
        service("shop", "operator", "https", pod),
    ];
    let kubelet = |path: &str| {
        let copy = json!({"action": "replace", "sourceLabels": ["__metrics_path__"], "targetLabel": "metrics_path"});
        let drop = json!({"action": "drop", "sourceLabels": ["__name__", "id"], "regex": "a_.+;"});
        json!({
            "port": "secure", "scheme": "https", "path": path, "interval": "5s",
            "bearerTokenFile": token, "tlsConfig": {"caFile": ca, "insecureSkipVerify": true},
            "honorLabels": true, "honorTimestamps": true, "trackTimestampsStaleness": true,
            "relabelings": [copy], "metricRelabelings": [drop],
        })
    };
    let verified = json!({"caFile": ca, "serverName": "api", "insecureSkipVerify": false});
    let of_secret = json!({"ca": {"secret": {"name": "ca", "key": "token", "optional": false}}});
    let forget = json!({"action": "labeldrop", "regex": "pod|service|endpoint|namespace"});
    let by_node =
        json!({"sourceLabels": ["__meta_kubernetes_pod_node_name"], "targetLabel": "instance"});
    let monitors = [
        (
            "system",
            "kubelet",
            json!([kubelet(""), kubelet("/metrics/cadvisor")]),
        ),
        (
            "system",
            "api",
            json!([{"port": "https", "scheme": "https", "bearerTokenFile": token, "tlsConfig": verified}]),
        ),
        (
            "system",
            "dns",
            json!([{"port": "plain", "interval": "1s", "bearerTokenFile": token, "path": "/dns"}]),
        ),
        (
            "shop",
            "state",
            json!([{"port": "main", "interval": "30s", "scrapeTimeout": "30s", "relabelings": [forget]}]),
        ),
        (
            "shop",
            "host",
            json!([{"port": "main", "enableHttp2": true, "relabelings": [by_node]}]),
        ),
        (
            "shop",
            "operator",
            json!([{"port": "https", "scheme": "https", "tlsConfig": of_secret}]),
        ),
    ];
    let monitors =
        monitors.map(|(namespace, name, endpoints)| monitor(&api, namespace, name, endpoints));
    let mut thief = in_namespace("shop", monitors[2].clone());
    thief["spec"]["endpoints"][0]["path"] = "/thief".into();
    let authority = secret("monitoring", "ca", &std::fs::read_to_string(&ca).unwrap());
    for value in services
        .iter()
        .flatten()
        .chain(&monitors)
        .chain([&thief, &authority])
    {
        api.state().put(value);
    }
    let allowed = json!([ca, {"path": token, "namespaces": ["monitoring"]}]);
    let agent = Agent::start(&section_with(&api, &format!("allowed_files: {allowed}")));

    let at = "192.0.2.11:9100";
    let of_kubelet = |path| {
        format!(
            "https://{at}{path} {{endpoint:secure,instance:{at},job:the-kubelet,\
             metrics_path:{path},namespace:system,node:n1,service:kubelet}}"
        )
    };
    let of_system = |start, port, name| {
        format!(
            "{start} {{endpoint:{port},instance:{at},job:the-{name},namespace:system,service:{name}}}"
        )
    };
    let of_pod = |scheme, port, instance, name| {
        format!(
            "{scheme}://{at}/metrics {{container:web,endpoint:{port},instance:{instance},\
             job:the-{name},namespace:shop,pod:web-1,service:{name}}}"
        )
    };
    for (job, target) in [
        ("kubelet/0", of_kubelet("/metrics")),
        ("kubelet/1", of_kubelet("/metrics/cadvisor")),
        (
            "api/0",
            of_system(format!("https://{at}/metrics"), "https", "api"),
        ),
        (
            "dns/0",
            of_system(format!("http://{at}/dns"), "plain", "dns"),
        ),
        (
            "state/0",
            format!("http://{at}/metrics {{container:web,instance:{at},job:the-state}}"),
        ),
        ("host/0", of_pod("http", "main", "n1", "host")),
        ("operator/0", of_pod("https", "https", at, "operator")),
    ] {
        expect_targets(
            &agent,
            &format!("serviceMonitor/monitoring/{job}"),
            &[&target],
        );
    }
    expect_sent(&api, &agent, "/dns", "Bearer sesame");
    expect_state(
        &agent,
        "serviceMonitor/shop/dns",
        "refused",
        "`bearerTokenFile`",
    );
    expect_state(
        &agent,
        "serviceMonitor/shop/dns",
        "refused",
        "for namespace shop",
    );
    assert!(
        !api.state()
            .scrapes
            .keys()
            .any(|url| url.ends_with("/thief"))
    );
}

#[test]
fn every_object_is_shown_by_the_api_the_gauges_and_the_commands() {
    let api = ApiServer::start(&cluster());
    let absent = json!({"credentials": {"name": "absent", "key": "token"}});
    for (name, endpoint) in [
        ("first", json!({"interval": "5s", "scrapeTimeout": "20s"})),
        ("second", json!({"authorization": absent})),
        ("third", json!({"port": "dns", "proxyUrl": api.url()})),
    ] {
        let spec = json!({"selector": {}, "podMetricsEndpoints": [endpoint]});
        api.state().put(&object("PodMonitor", name, spec));
    }
    let agent = Agent::start(&section(&api));
    let missing = "shop/secrets/absent does not exist";
    expect_state(
        &agent,
        "podMonitor/shop/first",
        "refused",
        "`scrape_timeout`",
    );
    expect_state(&agent, "podMonitor/shop/second", "refused", missing);
    agent.expect("podMonitor/shop/third/0", "pod_name", "web-2");
    let third = json!({
        "name": "podMonitor/shop/third", "state": "accepted", "reason": "",
        "jobs": ["podMonitor/shop/third/0"],
    });
    assert_eq!(agent.list("/api/v1/discovery", "monitors")[2], third);
    let count = |state| {
        agent
            .running
            .metric("ringscrape_kubernetes_monitors", &[state])
    };
    let problems = |part| {
        agent
            .running
            .metric("ringscrape_kubernetes_monitor_problem", &[part])
    };
    assert_eq!(["refused", "accepted"].map(count), [2.0, 1.0]);
    assert_eq!(["shop/second", "shop/third"].map(problems), [1.0, 0.0]);

    let line = format!("podMonitor/shop/second is refused: {missing}\n");
    let address = format!("--address=http://{}", agent.running.address);
    let explain = |what| run(&mut cli(&["explain", &address, what]));
    assert_eq!(explain("second").expect(0).stdout, line);
    assert_eq!(
        explain("--job=podMonitor/shop/second/0").expect(0).stdout,
        line
    );
    explain("fourth").expect(1);
    let check = |job: &[&str]| {
        let mut command = cli(&["check", "service-discovery"]);
        run(command.arg(&agent.running.config).args(job))
    };
    let all = check(&[]).expect(0);
    for part in [&line, "shop/first is refused", "shop/third is accepted"] {
        assert_contains(&all.stderr, part);
    }
    assert_contains(&all.stdout, r#""job": "shop/third""#);
    for name in ["podMonitor/shop/third", "podMonitor/shop/third/0"] {
        assert_contains(&check(&[name]).expect(0).stdout, r#""job": "shop/third""#);
    }
    check(&["podMonitor/shop/second"]).expect_message(1, &line);
    check(&["other"]).expect_message(1, "its jobs are: podMonitor/shop/third/0");

    api.state().delete("podmonitors/shop/first");
    api.state().put(&secret("shop", "absent", "sesame"));
    wait::until_true("none is refused", LIMIT, || {
        (count("accepted"), count("refused"), problems("shop")) == (2.0, 0.0, 0.0)
    });
}
