//! Sends requests that are costly to serve, and checks that they hold up no scrape and no probe.

mod requests;

use std::hash::{BuildHasher, RandomState};
use std::io::{ErrorKind, Read as _};
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use ringscrape_tests::command::assert_contains;
use ringscrape_tests::engine::Running;
use ringscrape_tests::exporter::{Exporter, Page};
use ringscrape_tests::files::temp_dir;
use ringscrape_tests::load::{Fleet, Size};
use ringscrape_tests::node::{self, Node};
use ringscrape_tests::place::Place;
use ringscrape_tests::{http, wait};
use serde_json::{Value, json};

use crate::{LIMIT, ringscrape};
use requests::{Request, batch, costliest, rules, selector, slow_to_compile, slow_to_match};

/// With these, the page of `large_target` takes a shard several batches to hand out.
const SERIES: usize = 3_000;
const SERIES_OF_LARGE: &str = "/api/v1/target/series?target=job=large";

/// A target whose series have long and irregular values of `id`.
fn large_target() -> Exporter {
    let random = RandomState::new();
    let line = |number| {
        let parts = (0..50).map(|part| format!("{:016x}", random.hash_one((number, part))));
        format!(
            "m{{id=\"{}\",n=\"{number}\"}} 1\n",
            String::from_iter(parts)
        )
    };
    let page = String::from_iter((0..SERIES).map(line));
    Exporter::start(move |_| Page::text(page.clone()))
}

/// Starts two nodes, and returns the owner of `large` first.
fn cluster(dir: &Path, large: &Exporter, more: &[Value], targets: usize) -> Vec<Node> {
    let job = json!({"job_name": "large", "static_configs": [{"targets": [large.address()]}]});
    let config = json!({
        "global": {"scrape_interval": "2s"},
        "scraping_service": {"enabled": true, "kvstore": {"store": "gossip"}},
        "scrape_configs": Vec::from_iter(more.iter().chain([&job])),
    });
    let flags = ["--config.enable-read-api"];
    let mut nodes = node::on_loopback(dir, &["a", "b"], &config.to_string(), &flags);
    let join = node::addresses(&nodes);
    nodes.iter_mut().for_each(|node| node.spawn(&join));
    nodes.iter_mut().for_each(Node::wait_ready);
    node::wait_settled(&nodes[0]);
    if targets > 0 {
        node::wait_shared(&nodes, targets + 1);
    }
    let owner = wait::until_some("the large target is scraped", LIMIT, || {
        let response = nodes[0].send("GET", "/api/v1/target?target=job=large", &[], "");
        let target = response.json()["data"].take();
        (target["last"]["results"][0] == true).then(|| target["owner"].clone())
    });
    nodes.sort_by_key(|node| owner != node.name);
    nodes
}

/// The state and the CPU time, in hundredths of a second, of each thread for requests' long steps.
fn helpers(node: &Node) -> Vec<(bool, u64)> {
    let threads = std::fs::read_dir(format!("/proc/{}/task", node.process().id()));
    let read = |thread: std::fs::DirEntry| {
        let stat = std::fs::read_to_string(thread.path().join("stat")).ok()?;
        let words = Vec::from_iter(stat.split_once("(request-helper) ")?.1.split(' '));
        Some((words[0] == "R", words[11].parse().ok()?))
    };
    threads
        .expect("it runs")
        .flatten()
        .filter_map(read)
        .collect()
}

fn assert_probes_pass(nodes: &[Node]) {
    for node in nodes {
        for path in ["/-/healthy", "/-/ready"] {
            http::get(node.web, path).expect(path).expect(200);
        }
    }
}

#[test]
fn expressions_run_on_helpers_and_end_when_the_caller_goes() {
    let Some(_) = ringscrape() else { return };
    let dir = temp_dir();
    let large = large_target();
    let nodes = cluster(dir.path(), &large, &[], 0);
    let owner = &nodes[0];
    let other = &nodes[1];
    let all = other.send(
        "GET",
        &format!("{SERIES_OF_LARGE}&limit=9&match=%7Bn=~.999%7D"),
        &[],
        "",
    );
    let all = all.expect(200).json()["data"]["series"].take();
    assert_eq!(
        all.as_array().map(Vec::len),
        Some(2),
        "all batches are read"
    );

    let series = |selector| {
        Request::new(
            "GET",
            &format!("{SERIES_OF_LARGE}&limit=10000&match={selector}"),
            "",
        )
    };
    let post = |path, body: String| Request::new("POST", path, &body);
    let used = || helpers(owner).iter().map(|helper| helper.1).sum::<u64>();
    for (asked, request) in [
        (owner, series(selector(8, slow_to_match))),
        (other, series(selector(8, slow_to_match))),
        (owner, series(selector(32, slow_to_compile(12)))),
        (
            other,
            post("/api/v1/explain/series?job=large", rules(8, slow_to_match)),
        ),
        (owner, post("/agent/api/v1/configs", batch(50))),
    ] {
        let name = request.name();
        let mut least = used();
        let client = request.send(asked.web);
        wait::until_true(&format!("a helper works on {name}"), LIMIT, || {
            // The sum falls when an idle helper ends.
            least = least.min(used());
            used() >= least + 5
        });
        assert_probes_pass(&nodes);
        let before = used();
        drop(client);
        wait::until_true(&format!("{name} ends"), 4 * LIMIT, || {
            assert!(used() < before + 250, "{name} goes on without its caller");
            !helpers(owner).iter().any(|helper| helper.0)
        });
    }
    let _client = series(selector(32, slow_to_match)).send(owner.web);
    large.wait_for_scrapes(large.scrapes() + 2);
    assert_eq!(owner.revisions().map(|(stored, _)| stored.len()), Some(0));
}

#[test]
fn expressions_beyond_the_limits_are_refused() {
    let Some(engine) = ringscrape() else { return };
    let exporter = Exporter::counting();
    let group = json!({"targets": [exporter.address()], "labels": {"id": "1".repeat(60_000)}});
    let config = json!({"scrape_configs": [{"job_name": "large", "static_configs": [group]}]});
    let running = Running::start_temp(engine, &config.to_string(), &[]).ready();
    running.wait_for_metric("prometheus_target_scrape_pool_targets", &[], 1.0);
    let refused = |method, path: &str, body: &str, reason| {
        assert_contains(&running.send(method, path, body).expect(400).text(), reason);
    };
    let classes = |number| format!("{}{number}", r"\p{Zs}".repeat(60));
    for route in [
        &format!("{SERIES_OF_LARGE}&match"),
        "/api/v1/explain/series?match",
        "/api/v1/targets/metadata?match_target",
    ] {
        for (selector, reason) in [
            (selector(33, slow_to_match), "more than 32 labels"),
            (selector(1, slow_to_compile(65)), "64 Unicode classes"),
            (selector(9, classes), "more than 16 MiB"),
        ] {
            refused("GET", &format!("{route}={selector}"), "", reason);
        }
    }
    for (rules, reason) in [
        (rules(1, slow_to_compile(65)), "64 Unicode classes"),
        (rules(1, slow_to_match), "a label value of 60000 bytes"),
    ] {
        refused("POST", "/api/v1/explain/targets?job=large", &rules, reason);
    }
    let labels = format!("/api/v1/target?target={}", "a=,".repeat(257));
    refused("GET", &labels, "", "more than 256 labels");
}

/// Waits for the response, which must not refuse the request as invalid, or hangs up.
fn ask(node: &Node, request: &Request, patience: Duration) {
    let mut client = request.send(node.web);
    let mut response = Vec::new();
    client.set_read_timeout(Some(patience)).expect("not zero");
    if let Err(error) = client.read_to_end(&mut response) {
        return assert_eq!(error.kind(), ErrorKind::WouldBlock, "{}", request.name());
    }
    let response = String::from_utf8_lossy(&response);
    let is_allowed = match &*request.name() {
        // An agent has no samples to federate, so no request is valid.
        "GET /federate" => response.get(9..12) == Some("422"),
        _ => matches!(
            response.get(9..12),
            Some("200" | "303" | "308" | "409" | "503")
        ),
    };
    assert!(is_allowed, "{}: {response:.900}", request.name());
}

#[test]
#[ignore = "runs with --deep"]
fn twenty_clients_with_the_costliest_requests_make_a_thousand_targets_miss_no_slot() {
    let Some(_) = ringscrape() else { return };
    let dir = temp_dir();
    let large = large_target();
    let size = Size {
        targets: 1_000,
        series: 20,
        interval_s: 2,
    };
    let fleet = Fleet::start(dir.path(), size, &Place::Loopback);
    let long = "$1".repeat(40);
    let job = json!({
        "job_name": "fleet",
        "file_sd_configs": [{"files": [fleet.targets_file]}],
        "relabel_configs": [
            {"source_labels": ["__address__"], "target_label": "id", "replacement": long},
        ],
    });
    let nodes = cluster(dir.path(), &large, &[job], size.targets);
    nodes[0].put("kept", "scrape_configs: []").expect(201);
    node::wait_converged(&nodes);
    fleet.wait_all_scraped();
    fleet.wait_rounds(2);
    let before = fleet.missed_and_doubled();

    // Each node gets each request from clients that hang up early, late or hardly ever.
    let requests = costliest();
    let mut plan = Vec::new();
    for seconds in [1, 5, 30] {
        for request in &requests {
            plan.extend(nodes.iter().map(|node| (node, request, seconds)));
        }
    }
    let next = AtomicUsize::new(0);
    let client = || {
        while let Some((node, request, seconds)) = plan.get(next.fetch_add(1, Relaxed)) {
            ask(node, request, Duration::from_secs(*seconds));
        }
    };
    std::thread::scope(|scope| {
        let clients = Vec::from_iter((0..20).map(|_| scope.spawn(client)));
        wait::until_true("all requests are sent", 20 * LIMIT, || {
            assert_probes_pass(&nodes);
            clients.iter().all(|handle| handle.is_finished())
        });
    });
    fleet.wait_rounds(2);
    assert_eq!(fleet.missed_and_doubled(), before);
}
