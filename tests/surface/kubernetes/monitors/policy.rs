//! Tests what the configuration file allows and imposes on objects: files, scrape classes, limits
//! and namespaces.

use ringscrape_tests::files::temp_dir;

use super::*;

#[test]
fn an_object_reads_only_allowed_files_and_a_reload_takes_them_away() {
    let dir = temp_dir();
    let api = ApiServer::start(&[]);
    let path = |name: &str| format!("{}/{name}", dir.path().display());
    std::fs::create_dir_all(path("open/..data")).unwrap();
    for name in ["open/..data/token", "closed"] {
        write_file(path(name), "sesame");
    }
    // Kubernetes mounts a token through such a link.
    std::os::unix::fs::symlink("..data/token", path("open/token")).unwrap();
    write_file(
        path("open/targets.json"),
        r#"[{"targets": ["192.0.2.9:1"]}]"#,
    );
    let listed = json!([{"files": [path("open/*.json")]}]);
    let keys = json!({"bearerTokenFile": path("open/token"), "fileSDConfigs": listed});
    api.state().put(&scrape_config(&api, "good", keys));
    let class = json!([{"name": "c", "tls_config": {"ca_file": path("closed")}}]);
    let keys = format!(
        "allowed_files: ['{}'], scrape_classes: {class}",
        path("open/*")
    );
    let mut agent = Agent::start(&section_with(&api, &keys));
    expect_sent(&api, &agent, "192.0.2.9:1/good", "Bearer sesame");

    let open = path("open/token");
    let closed = path("closed");
    for (keys, reason) in [
        (
            json!({"bearerTokenFile": path("open/../closed")}),
            "open/../closed",
        ),
        (
            json!({"bearerTokenFile": path("open/..data/token")}),
            "..data/token",
        ),
        (
            json!({"tlsConfig": {"certFile": open, "keyFile": closed}}),
            "`keyFile`",
        ),
        (
            json!({"tlsConfig": {"certFile": closed, "keyFile": open}}),
            "`certFile`",
        ),
        (
            json!({"authorization": {"credentialsFile": closed}}),
            "`credentialsFile`",
        ),
        (
            json!({"fileSDConfigs": [{"files": [path("*.json")]}]}),
            "`fileSDConfigs`",
        ),
        (
            json!({"scrapeClass": "c", "bearerTokenFile": closed}),
            "`bearerTokenFile`",
        ),
        (
            json!({"basicAuth": {"passwordFile": open}}),
            "`password_file`",
        ),
        (json!({"httpHeaders": {"a": {"files": [open]}}}), "`files`"),
        (
            json!({"scrapeFailureLogFile": open}),
            "`scrape_failure_log_file`",
        ),
        (
            json!({"bearerTokenFile": open, "httpSDConfigs": [{"url": api.url(), "bearerTokenFile": open}]}),
            "`bearer_token_file`",
        ),
        (
            json!({"kubernetesSDConfigs": [{"role": "Pod", "kubeconfigFile": open}]}),
            "`kubeconfig_file`",
        ),
    ] {
        api.state().put(&scrape_config(&api, "bad", keys));
        expect_state(&agent, "scrapeConfig/shop/bad", "refused", reason);
    }
    agent.reload(&section(&api));
    expect_state(&agent, "scrapeConfig/shop/good", "refused", "allowed_files");
    expect_targets(&agent, "scrapeConfig/shop/good", &[]);
    assert!(!api.state().scrapes.keys().any(|url| url.ends_with("/bad")));
}

#[test]
fn scrape_classes_fill_in_what_an_object_leaves_out() {
    let (dir, api) = (temp_dir(), ApiServer::start(&cluster()));
    let token = dir.path().join("token");
    write_file(&token, "sesame-class");
    let set = |label, value| json!({"target_label": label, "replacement": value});
    let classes = json!([{
        "name": "usual", "default": true, "namespaces": ["shop"],
        "authorization": {"credentials_file": token},
        "attach_metadata": {"node": true},
        "relabel_configs": [set("class", "usual"), set("by", "class"), set("container", "")],
    }, {
        "name": "quiet",
        "relabel_configs": [set("class", "quiet")],
    }]);
    let own = json!([{"targetLabel": "by", "replacement": "object"}]);
    let endpoint = json!({"port": "dns", "proxyUrl": api.url(), "relabelings": own});
    let reference = json!({"name": "own", "key": "token"});
    for value in [
        secret("shop", "own", "sesame-own"),
        object(
            "PodMonitor",
            "pods",
            json!({"podMetricsEndpoints": [endpoint]}),
        ),
        scrape_config(&api, "plain", json!({})),
        scrape_config(&api, "own", json!({"bearerTokenSecret": reference})),
        scrape_config(&api, "quiet", json!({"scrapeClass": "quiet"})),
        scrape_config(&api, "unknown", json!({"scrapeClass": "other"})),
        in_namespace("batch", scrape_config(&api, "outside", json!({}))),
        in_namespace(
            "batch",
            scrape_config(&api, "thief", json!({"scrapeClass": "usual"})),
        ),
    ] {
        api.state().put(&value);
    }
    let agent = Agent::start(&section_with(&api, &format!("scrape_classes: {classes}")));
    expect_sent(&api, &agent, "/plain", "Bearer sesame-class");
    expect_sent(&api, &agent, "/own", "Bearer sesame-own");
    expect_sent(&api, &agent, "/quiet", "");
    expect_sent(&api, &agent, "/outside", "");
    expect_state(
        &agent,
        "scrapeConfig/shop/unknown",
        "refused",
        "no class \"other\"",
    );
    expect_state(
        &agent,
        "scrapeConfig/batch/thief",
        "refused",
        "for namespace batch",
    );
    agent.expect("podMonitor/shop/pods/0", "node_name", "n2");
    let labels = &agent.targets("podMonitor/shop/pods/0")[0]["labels"];
    let found = ["class", "by", "container"].map(|name| labels[name].as_str());
    assert_eq!(found, [Some("usual"), Some("object"), None]);
    assert_eq!(
        agent.targets("scrapeConfig/shop/quiet")[0]["labels"]["class"],
        "quiet"
    );
}

#[test]
fn enforced_limits_replace_higher_and_missing_ones() {
    let api = ApiServer::start(&[]);
    // The page of the target has 4 bytes.
    for (name, keys) in [
        (
            "missing",
            json!({"nativeHistogramMinBucketFactor": "1100m"}),
        ),
        ("higher", json!({"bodySizeLimit": "1MB"})),
        ("lower", json!({"bodySizeLimit": "2B"})),
    ] {
        api.state().put(&scrape_config(&api, name, keys));
    }
    let expect = |agent: &Agent, name: &str, health: &str| {
        let look = || {
            distinct(
                &agent.targets(&format!("scrapeConfig/shop/{name}")),
                "/health",
            )
        };
        agent.until(&format!("{name} is {health}"), &look, &|found| {
            found == health
        });
    };
    let mut agent = Agent::start(&section_with(&api, "enforced_body_size_limit: 1KB"));
    for (name, health) in [("missing", "up"), ("higher", "up"), ("lower", "down")] {
        expect(&agent, name, health);
    }
    agent.reload(&section_with(&api, "enforced_body_size_limit: 3B"));
    for name in ["missing", "higher"] {
        expect(&agent, name, "down");
    }
}

#[test]
fn only_objects_of_the_selected_namespaces_become_jobs() {
    let api = ApiServer::start(&cluster());
    api.state().put(&scrape_config(&api, "a", json!({})));
    api.state()
        .put(&in_namespace("new", scrape_config(&api, "b", json!({}))));
    api.state().fault = Some(Fault::Matching("/namespaces?", 403));
    let agent = Agent::start(&section_with(&api, "namespace_selector: team=sales"));
    agent.expect_error("cannot list namespaces");
    assert!(agent.list("/api/v1/scrape_pools", "scrapePools").is_empty());
    api.state().fault = None;
    expect_sent(&api, &agent, "/a", "");
    expect_state(
        &agent,
        "scrapeConfig/new/b",
        "ignored",
        "`namespace_selector`",
    );
    assert!(agent.targets("scrapeConfig/new/b").is_empty());
    let metadata = json!({"name": "new", "labels": {"team": "sales"}});
    api.state()
        .put(&json!({"kind": "Namespace", "metadata": metadata}));
    expect_sent(&api, &agent, "/b", "");
    api.state().delete("namespaces//shop");
    expect_targets(&agent, "scrapeConfig/shop/a", &[]);
}
