//! Runs Consul discovery against scripted responses, and checks its requests and targets.

use crate::testing::*;

fn indexed(index: &str, body: Value) -> Reply {
    Reply::from(body).header("X-Consul-Index", index)
}

#[test]
fn all_keys_reach_the_requests_and_all_fields_the_labels() {
    let server = Server::start();
    server.on(
        "GET /p/v1/catalog/services",
        json!({"web": ["a", "b"], "db": ["a"], "other": ["a", "b"]}),
    );
    server.on(
        "GET /p/v1/health/service/web",
        json!([{
            "Node": {"Node": "n1", "Address": "192.0.2.1", "Meta": {"r-k": "1", "r.k": "2"},
                "TaggedAddresses": {"wan": "192.0.2.9"}},
            "Service": {"ID": "w1", "Address": "fd00::2", "Port": 81, "Tags": ["a", "b"],
                "Meta": {"v": "3"}, "Namespace": "n", "Partition": "q"},
            "Checks": [{"Status": "warning"}, {"Status": "critical"}, {"Status": "passing"}],
        }]),
    );
    let mut run = server.discover(
        "consul",
        "{server: $ADDRESS, scheme: https, path_prefix: /p/, token: t, username: u, password: p,
          datacenter: d, namespace: n, partition: q, services: [web, db], tags: [a, b],
          node_meta: {k: v}, filter: F, health_filter: H, tag_separator: ;, allow_stale: false}",
    );
    assert_label_lines(
        &run.targets()[0],
        "__meta_consul_",
        "__address__=[fd00::2]:81 address=192.0.2.1 dc=d health=critical metadata_r_k=2 namespace=n
         node=n1 partition=q service=web service_address=fd00::2 service_id=w1 service_port=81
         service_metadata_v=3 tagged_address_wan=192.0.2.9 tags=;a;b;",
    );
    let common = "https:// x-consul-token: dTpw ?dc=d&ns=n&partition=q&node-meta=k:v";
    server.assert_asked(&format!("GET /p/v1/catalog/services {common}&filter=F"));
    server.assert_asked(&format!(
        "GET /p/v1/health/service/web {common}&filter=H&tag=a&tag=b"
    ));
    assert_eq!(run.metric("prometheus_sd_consul_rpc_failures_total"), 0.0);
}

#[test]
fn services_are_watched_until_they_leave_the_catalog() {
    let server = Server::start();
    let on_node = |address| json!([{"Node": {"Address": address}, "Service": {"Port": 1}}]);
    server.on("GET /v1/agent/self", json!({"Config": {"Datacenter": "d"}}));
    server.on("GET /v1/catalog/services", indexed("5", json!({"web": []})));
    server.on("GET /v1/health/service/web", indexed("7", on_node("a")));
    let mut run = server.discover("consul", "{server: $URL, refresh_interval: 50ms}");
    assert_label_lines(
        &run.targets()[0],
        "__meta_consul_",
        "__address__=a:1 address=a dc=d health=passing service=web service_port=1 tags=,,",
    );
    server.assert_asked("GET /v1/health/service/web stale index=7&wait=120s");
    // Consul's index (`X-Consul-Index`) decreases when a snapshot is restored.
    server.on("GET /v1/health/service/web", indexed("2", on_node("b")));
    run.until(&|targets| addresses(targets) == ["b:1"]);
    server.on(
        "GET /v1/health/service/web",
        Reply::text("No cluster leader").status(500),
    );
    run.error_with("No cluster leader");
    assert_eq!(run.status().targets, 1);
    server.on("GET /v1/catalog/services", indexed("6", json!({})));
    run.until(&|targets| targets.is_empty());
    assert_eq!(run.status().last_error, "");
}
