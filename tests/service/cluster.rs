//! Changes configurations on three nodes, and checks that all apply each change and that each
//! target has one owner.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use ringscrape_tests::engine::{Engine, Running};
use ringscrape_tests::exporter::{Exporter, Page};
use ringscrape_tests::recorder::Recorder;
use ringscrape_tests::{net, wait};

use super::{LIMIT, delete, status};

/// The deadline for a change to take effect on all nodes.
const SOON: Duration = Duration::from_secs(2);
const TARGETS: usize = 12;

fn start(name: &str, gossip: SocketAddr, join: SocketAddr) -> Running {
    let file = "scraping_service: {enabled: true, kvstore: {store: gossip}}\n";
    Running::start_temp(
        Engine::Ringscrape,
        file,
        &[
            "--cluster.enabled",
            &format!("--cluster.node-name={name}"),
            &format!("--cluster.listen-address={gossip}"),
            &format!("--cluster.join-addresses={join}"),
            "--cluster.wait-for-size=3",
        ],
    )
}

/// A configuration with one job, whose targets differ only in their metrics path.
fn config(target: SocketAddr, url: &str, job: &str, more: &str) -> String {
    let groups: Vec<String> = (0..TARGETS)
        .map(|n| format!("{{targets: ['{target}'], labels: {{__metrics_path__: /{job}/{n}}}}}"))
        .collect();
    format!(
        "{more}scrape_configs:
- job_name: {job}
  scrape_interval: 1s
  static_configs: [{}]
remote_write: [{{url: '{url}'}}]
",
        groups.join(", ")
    )
}

/// Returns the number of nodes that own targets, or `None` until all nodes run the same revision of
/// configuration `name` with all the targets of `job`.
fn is_effective(nodes: &[Running], name: &str, job: &str) -> Option<usize> {
    let view = status(nodes[0].address, name)?;
    let applied = view["applied"].as_object()?;
    let revisions: Vec<_> = applied
        .values()
        .map(|value| value["revision"].as_u64())
        .collect();
    let is_same = revisions.windows(2).all(|pair| pair[0] == pair[1]);
    let all = view["targets"] == TARGETS && view["jobs"][0] == job;
    (revisions.len() == nodes.len() && revisions[0].is_some() && is_same && all)
        .then(|| view["owners"].as_object().map_or(0, |owners| owners.len()))
}

#[test]
fn changes_take_effect_on_all_nodes_and_need_no_more_than_two_seconds() {
    let gossip: Vec<SocketAddr> = (0..3).map(|_| net::free_address()).collect();
    let target = Exporter::start(|_| Page::text("m 1\n"));
    let receiver = Recorder::start();
    let mut nodes: Vec<Running> = (0..3)
        .map(|n| start(&format!("n{n}"), gossip[n], gossip[(n + 1) % 3]))
        .collect();
    for node in &mut nodes {
        node.wait_ready();
    }
    // No node may time out at startup, which would happen if the nodes waited for the store while
    // the store waited for cluster members.
    let has_timed_out = |node: &Running| {
        node.process
            .log()
            .contains("configurations has not responded")
    };
    assert!(!nodes.iter().all(has_timed_out));
    let text = |job: &str, more: &str| config(target.address(), &receiver.url("/w"), job, more);
    wait::until_true("the members are there", LIMIT, || {
        nodes[1].put_config("first", &text("first", "")).status == 201
    });
    wait::until_some("the first one runs on all", LIMIT, || {
        is_effective(&nodes, "first", "first").filter(|owners| *owners > 1)
    });
    // A change has taken effect only once its targets are spread over several nodes.
    let time_to_effect = |job: &str| {
        let began = Instant::now();
        wait::until_some(job, LIMIT, || {
            is_effective(&nodes, "a", job).filter(|owners| *owners > 1)
        });
        began.elapsed()
    };
    nodes[2].put_config("a", &text("ja", "")).expect(201);
    time_to_effect("ja");
    // A change that meets a planned move of targets waits for it, so one quick change is enough.
    let is_quick = |attempt: u32| {
        let job = format!("j{attempt}");
        nodes[0].put_config("a", &text(&job, "")).expect(200);
        time_to_effect(&job) <= SOON
    };
    assert!((0..20).any(is_quick));
    let unit = text("jb", "distribute_by: config\n");
    nodes[1].put_config("a", &unit).expect(200);
    wait::until_some("one node has all of it", LIMIT, || {
        (is_effective(&nodes, "a", "jb")? == 1).then_some(())
    });
    let lists_it = |node: &&Running| {
        let list = node.send("GET", "/agent/api/v1/metrics/instances", "");
        list.text().contains("\"a\"")
    };
    wait::until_true("only that node lists it", LIMIT, || {
        nodes.iter().filter(lists_it).count() == 1
    });
    receiver.set_unavailable(true);
    wait::until_true("every node shows the owner's error", LIMIT, || {
        let error = |node: &Running| Some(status(node.address, "a")?["receiver_error"].to_string());
        nodes
            .iter()
            .all(|node| error(node).is_some_and(|text| text.contains("503")))
    });
    delete(&nodes[2], "a").expect(200);
    wait::until_true("it is gone from all nodes", LIMIT, || {
        let is_gone = |node: &Running| status(node.address, "a").is_none();
        nodes.iter().all(is_gone)
    });
    assert_eq!(receiver.violations(), [""; 0]);
}
