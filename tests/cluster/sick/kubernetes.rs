//! Tests that all pods are scraped while one node cannot reach the Kubernetes API server.

use std::ops::Range;

use ringscrape_tests::files::{temp_dir, write_file};
use ringscrape_tests::kubernetes::ApiServer;
use ringscrape_tests::node::{self, Node};
use ringscrape_tests::wait;
use serde_json::{Value, json};

use super::bed::{LIMIT, NAMES};

fn pods(numbers: Range<usize>) -> Vec<Value> {
    let pod = |n| {
        json!({
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {"name": format!("pod-{n}"), "namespace": "default"},
            "spec": {"containers": [{"name": "main", "ports": [{"containerPort": 9100}]}]},
            "status": {"phase": "Running", "podIP": format!("192.0.2.{n}")},
        })
    };
    numbers.map(pod).collect()
}

fn kubeconfig(api: &ApiServer) -> String {
    json!({
        "current-context": "main",
        "contexts": [{"name": "main", "context": {"cluster": "main", "user": "main"}}],
        "clusters": [{"name": "main", "cluster": {"server": api.url()}}],
        "users": [{"name": "main", "user": {}}],
    })
    .to_string()
}

fn wait_covered(api: &ApiServer, nodes: &[Node], pods: usize, problem: &str) {
    let status = || nodes[0].command(&["status", "--check"]);
    let state = || status().text();
    let names_it = || Some(status()).filter(|output| output.text().contains(problem));
    wait::until("the status names the problem", LIMIT, state, names_it).expect(1);
    node::wait_shared(&nodes[..2], pods);
    let are_scraped = || api.state().scrapes.len() == pods;
    wait::until_true("all pods are scraped", LIMIT, are_scraped);
}

/// Starts three nodes. The last one has an API server of its own, which is returned second.
fn start(dir: &std::path::Path, is_reachable: bool) -> (ApiServer, ApiServer, Vec<Node>) {
    let api = ApiServer::start(&pods(1..31));
    let mut of_last = ApiServer::start(&pods(1..31));
    if !is_reachable {
        of_last.stop();
    }
    let config = json!({"scrape_configs": [{
        "job_name": "pods",
        "scrape_interval": "2s",
        "proxy_url": api.url(),
        "kubernetes_sd_configs": [{"role": "pod", "kubeconfig_file": "kubeconfig"}],
    }]});
    let mut nodes = node::on_loopback(dir, &NAMES, &config.to_string(), &[]);
    let peers = node::addresses(&nodes);
    for (node, api) in nodes.iter_mut().zip([&api, &api, &of_last]) {
        write_file(dir.join(&node.name).join("kubeconfig"), kubeconfig(api));
        match node.name.as_str() {
            "c" => node.spawn(&peers),
            _ => node.start(&peers),
        }
    }
    (api, of_last, nodes)
}

#[test]
fn a_node_that_never_reaches_the_api_server_gets_no_pods() {
    let dir = temp_dir();
    let (api, _closed, nodes) = start(dir.path(), false);
    let problem = "c has no response from the discovery of job pods";
    wait_covered(&api, &nodes, 30, problem);
    let is_member = || nodes[2].send("GET", "/-/ready", &[], "").status == 200;
    wait::until_true("c has joined", LIMIT, is_member);
    api.state().scrapes.clear();
    wait_covered(&api, &nodes, 30, problem);
}

#[test]
fn pods_that_are_made_after_a_node_has_lost_the_api_server_are_scraped() {
    let dir = temp_dir();
    let (api, mut of_last, nodes) = start(dir.path(), true);
    node::wait_shared(&nodes, 30);
    of_last.stop();
    pods(31..56).iter().for_each(|pod| api.state().put(pod));
    wait_covered(
        &api,
        &nodes,
        55,
        "c has an error in the discovery of job pods",
    );
}
