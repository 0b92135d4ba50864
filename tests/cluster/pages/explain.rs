//! Asks a cluster why series are missing, by command and in a browser, and tries other rules.

use super::browser::Browser;
use ringscrape_tests::command::{Output, assert_contains, cli, run};
use ringscrape_tests::exporter::{Exporter, Page};
use ringscrape_tests::files::temp_dir;
use ringscrape_tests::node::{self, Node};
use ringscrape_tests::recorder::{Recorder, ScriptedResponse, decode};
use ringscrape_tests::{debian, http, wait};
use serde_json::json;
use std::net::SocketAddr;
use std::time::Duration;

const LIMIT: Duration = Duration::from_secs(120);
const TARGETS: u64 = 16;
const MARKUP: &str = "<img src=x>";

/// Targets with a series for each fate, a receiver that refuses one, and two nodes.
struct Shop {
    nodes: Vec<Node>,
    exporter: Exporter,
    config: String,
    _receiver: Recorder,
    dir: tempfile::TempDir,
}

impl Shop {
    fn start() -> Self {
        let dir = temp_dir();
        let exporter = Exporter::start(|scrape| {
            let mut body = format!(
                "go_gc{{token=\"hush\"}} 1\nold_orders{{token=\"hush\",page=\"{MARKUP}\"}} 1\n\
                 twice{{token=\"1\"}} 1\ntwice{{token=\"2\"}} 1\ndebug_calls 1\n"
            );
            if scrape.request.path() == "/0" {
                body += "unwanted 1\n";
                body.extend((0..50).map(|user| format!("visits{{user=\"{user}\"}} 1\n")));
            }
            Page::text(body)
        });
        let receiver = Recorder::judging(|request| {
            let series = decode(request).expect("a request can be read");
            let mut labels = series.iter().flat_map(|series| &series.labels);
            match labels.any(|(_, value)| value == "unwanted") {
                true => ScriptedResponse::status(400).with_body("no such name is allowed"),
                false => ScriptedResponse::status(204),
            }
        });
        let drop = |regex| json!({"action": "drop", "source_labels": ["__name__"], "regex": regex});
        let rename = json!({
            "source_labels": ["__name__"], "regex": "old_(.*)", "target_label": "__name__",
        });
        let config = json!({
            "global": {"scrape_interval": "1s", "external_labels": {"site": "north"}},
            "remote_write": [{
                "url": receiver.url("w"), "write_relabel_configs": [drop("debug_.*")],
                "queue_config": {"batch_send_deadline": "100ms"},
            }],
            "scrape_configs": [{
                "job_name": "shop", "series_limit": 10,
                "static_configs": exporter.static_configs(TARGETS, "n"),
                "metric_relabel_configs": [
                    rename, drop("go_.*"), {"action": "labeldrop", "regex": "token"},
                ],
            }],
            "scraping_service": {
                "enabled": true, "kvstore": {"store": "gossip"}, "allow_networks": ["127.0.0.0/8"],
            },
        })
        .to_string();
        let mut nodes = node::on_loopback(dir.path(), &["a", "b"], &config, &[]);
        let join = node::addresses(&nodes);
        nodes.iter_mut().for_each(|node| node.spawn(&join));
        nodes.iter_mut().for_each(Node::wait_ready);
        node::wait_shared(&nodes, TARGETS as usize);
        // Until all targets have been scraped by their present owners, some series are unknown.
        let all = format!("Found {TARGETS} series");
        for node in &nodes {
            wait_for(node.web, "debug_calls{}", &all, "--limit=100");
        }
        Self {
            nodes,
            exporter,
            config,
            _receiver: receiver,
            dir,
        }
    }
}

/// Runs `ringscrape explain` until it prints `wanted`.
#[track_caller]
fn wait_for(node: SocketAddr, selector: &str, wanted: &str, flag: &str) -> Output {
    let explain = || {
        run(&mut cli(&[
            "explain",
            selector,
            flag,
            &format!("--address={node}"),
        ]))
    };
    let state = || explain().text();
    wait::until(wanted, LIMIT, state, || {
        Some(explain()).filter(|output| output.text().contains(wanted))
    })
}

#[test]
fn any_node_says_what_has_become_of_a_series() {
    let shop = Shop::start();
    for node in &shop.nodes {
        let says = |selector, wanted| wait_for(node.web, selector, wanted, "--limit=2");
        let renamed = says("orders{n=\"3\",site=\"north\"}", "\n      sent").expect(0);
        for part in [
            "old_orders{",
            "+ __name__=\"orders\"",
            "- token=\"hush\"",
            "as orders{",
        ] {
            assert_contains(&renamed.stdout, part);
        }
        says("go_gc", "dropped by rule 2 of `metric_relabel_configs`").expect(0);
        says("twice{n=\"1\"}", "an earlier series has the same labels");
        says(
            "debug_calls",
            "dropped by rule 1 of `write_relabel_configs`",
        );
        says("unwanted{n=\"0\"}", "the receiver refuses it: ");
        says("up{n=\"1\"}", "added by the scrape");
        let left_out = "`series_limit` allows it 10 series, and leaves 44 out, 44 of visits";
        says("visits{user=\"49\"}", left_out).expect(1);
        says(
            "nothing{n=\"1\"}",
            "No series matches in the last scrape of 1 target.",
        )
        .expect(1);
        says("up{job=\"none\"}", "No target is asked").expect(1);
        says("up{a=~\"(\"}", "says: match: ");
    }

    node::wait_converged(&shop.nodes);
    let targets = shop.exporter.static_configs(1, "n");
    let rules = json!([{"target_label": "private", "replacement": "x"}]);
    let mut job = json!({"job_name": "team", "static_configs": targets, "relabel_configs": rules});
    job["metric_relabel_configs"] = json!([{"action": "labeldrop", "regex": "confidential"}]);
    let node = &shop.nodes[0];
    (node.put("team", &json!({"scrape_configs": [job]}).to_string())).expect(201);
    for asked in &shop.nodes {
        let shown = wait_for(asked.web, "{job=\"team\"}", "private", "--output=json").expect(0);
        assert!(!shown.text().contains("confidential"), "{}", shown.text());
    }
    // A client on another host is no administrator.
    let afar = [("X-Forwarded-For", "192.0.2.1")];
    let stored = node.send("GET", "/api/v1/explain/series?job=team", &afar, "");
    assert_contains(&stored.text(), "stored configurations are left out");
    let tried = node.send("POST", "/api/v1/explain/series?job=team", &afar, "[]");
    let rules = node.send("GET", "/api/v1/explain/rules?job=team", &[], "");
    for text in [
        stored.text(),
        tried.expect(200).json().to_string(),
        rules.expect(200).json().to_string(),
    ] {
        assert!(
            ["hush", "orders", "private"]
                .iter()
                .all(|part| !text.contains(part)),
            "{text}"
        );
    }
}

#[test]
fn a_node_that_shows_no_bodies_names_the_rule_but_no_dropped_label() {
    let shop = Shop::start();
    let dir = temp_dir();
    let address = ringscrape_tests::net::free_address();
    ringscrape_tests::files::write_file(
        dir.path().join("c.yml"),
        shop.config.replace("gossip", "local"),
    );
    let listen = format!("--web.listen-address={address}");
    let mut command = cli(&["run", "--config.file=c.yml", "--shards=1", &listen]);
    let _alone =
        ringscrape_tests::process::Process::spawn("alone", command.current_dir(dir.path()));
    let json = |selector, wanted| wait_for(address, selector, wanted, "--output=json").text();
    let dropped = json("go_gc{n=\"1\"}", "dropped by rule 2");
    let kept = json("orders{n=\"1\"}", "kept by the job");
    assert!(
        !dropped.contains("hush") && !kept.contains("hush"),
        "{dropped}{kept}"
    );
    assert_contains(&kept, "--web.enable-lifecycle");
    // A selector cannot be used to guess a value.
    for (selector, wanted) in [
        ("go_gc{n=\"1\",token=\"hush\"}", "Found 1 series"),
        ("go_gc{n=\"1\",token=\"wrong\"}", "Found 1 series"),
        ("orders{n=\"1\",token=\"hush\"}", "No series matches"),
    ] {
        json(selector, wanted);
    }
    let tried = http::send(
        address,
        "POST",
        "/api/v1/explain/series?job=shop",
        &[],
        "[]",
    );
    tried.expect("the node answers").expect(403);
}

#[test]
fn rules_are_tried_on_a_page_and_not_applied() {
    let Some(chromium) = debian::program("chromium", "chromium") else {
        return;
    };
    let shop = Shop::start();
    let mut browser = Browser::start(&chromium, shop.dir.path());
    let edit = |browser: &mut Browser, name: &str, change: &str| {
        let area = format!("document.querySelector('[name={name}]')");
        browser.wait_for(&format!(
            "{area}.checkVisibility() && ({area}.value {change}, true)"
        ));
    };
    for (node, width) in shop.nodes.iter().zip([1_400, 400]) {
        browser.open(&format!("http://{}/", node.web), width);
        browser.expect(&["Series that a limit leaves out", "visits", "44"]);
        browser.wait_for("document.querySelector('#refused [href^=target]').click(), true");
        browser.expect(&["leaves 44 out"]);
        browser.click("explain a series");
        browser.expect(&["Try on series"]);
        browser.search("orders");
        browser.wait_for("document.querySelector('[type=submit]').click(), true");
        browser.expect(&["Found 1 series", "Rule 3", MARKUP, "sent"]);

        let keep = json!("- {action: drop, source_labels: [page], regex: '<img.*'}");
        edit(
            &mut browser,
            "metric_relabel_configs",
            &format!("+= {keep}"),
        );
        browser.click("Try on series");
        browser.expect(&["change 1 of 1 series", "Rule 4", "drops the series"]);
        edit(
            &mut browser,
            "relabel_configs",
            "= '- action: <b>wrong</b>'",
        );
        browser.click("Try on targets");
        browser.expect(&["line 1, column 11", "<b>wrong</b>"]);
        let keep = json!("- {action: keep, source_labels: [n], regex: '1.'}");
        edit(&mut browser, "relabel_configs", &format!("= {keep}"));
        browser.click("Try on targets");
        browser.expect(&["change 10 of 16", "active 16 → 6"]);
        browser.wait_for("!document.querySelector('main img, main b')");
    }
    // The wrong rule was refused once for each node.
    browser.complaints.retain(|text| !text.contains("400"));
    assert_eq!(browser.complaints, [""; 0]);
    node::wait_shared(&shop.nodes, TARGETS as usize);
    wait_for(shop.nodes[0].web, "orders", "kept by the job", "--limit=1");
}
