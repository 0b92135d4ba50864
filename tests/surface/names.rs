//! Tests how host names are resolved and kept, against a real DNS server.

mod network;
mod scripted;

use ringscrape_tests::exporter::Exporter;
use ringscrape_tests::load::{Fleet, Size};
use ringscrape_tests::recorder::Recorder;
use ringscrape_tests::wait;
use serde_json::{Value, json};

use crate::LIMIT;
use network::{NOBODY, Network, SERVER, local};

/// A job that scrapes the path `/name` of `host`.
fn job(name: &str, host: &str) -> Value {
    json!({
        "job_name": name,
        "metrics_path": format!("/{name}"),
        "static_configs": [{"targets": [format!("{host}:9100")]}],
    })
}

/// A configuration whose scrapes have an interval and a timeout of `seconds`.
fn config(seconds: u64, jobs: &[Value]) -> Value {
    let time = format!("{seconds}s");
    json!({"global": {"scrape_interval": time, "scrape_timeout": time}, "scrape_configs": jobs})
}

/// Waits for `more` further scrapes of `path` at `127.0.0.last`.
#[track_caller]
fn wait_scraped(exporter: &Exporter, last: u8, path: &str, more: u64) {
    let enough = exporter.count(local(last), path) + more;
    wait::until_true(&format!("{path} is scraped at .{last}"), LIMIT, || {
        exporter.count(local(last), path) >= enough
    });
}

#[test]
fn new_connections_follow_a_changed_name_and_a_deleted_one_is_down() {
    let Some(mut network) = Network::new(SERVER) else {
        return;
    };
    network.serve("127.0.0.2 moved.test deleted.test\n");
    let exporter = network.exporter();
    let jobs = [job("moved", "moved.test"), job("deleted", "deleted.test")];
    let agent = network.run(&config(1, &jobs).to_string());
    agent.wait_up("moved");
    agent.wait_up("deleted");

    network.change("127.0.0.3 moved.test\n");
    let at_old = || ["/moved", "/deleted"].map(|path| exporter.count(local(2), path));
    let before = at_old();
    wait_scraped(&exporter, 3, "/moved", 2);
    agent.wait_for("deleted", "down", "lookup deleted.test: no such host");
    // The TTL allows one more scrape. The rest is for a name server that a busy machine delays.
    for (before, after) in before.into_iter().zip(at_old()) {
        assert!(after - before <= 5, "{} at the old address", after - before);
    }

    network.serve("127.0.0.3 deleted.test\n");
    agent.wait_up("deleted");
}

#[test]
fn old_addresses_serve_while_dns_fails_and_the_target_says_so() {
    let Some(mut network) = Network::new(SERVER) else {
        return;
    };
    network.serve("127.0.0.2 app.test\n");
    let exporter = network.exporter();
    let jobs = [job("app", "app.test"), job("unknown", "unknown.test")];
    let agent = network.run(&config(1, &jobs).to_string());
    agent.wait_up("app");

    let note = "DNS fails, so the last known address is used";
    network.signal_server(libc::SIGSTOP);
    agent.wait_for("app", "up", note);
    wait_scraped(&exporter, 2, "/app", 3);
    agent.wait_for("unknown", "down", "resolving the host");

    network.stop_server();
    agent.wait_for("app", "up", "127.0.0.53:53: Connection refused");
    agent.wait_for("unknown", "down", "127.0.0.53:53: Connection refused");
    agent.running.process.wait_for_log("DNS fails");

    network.serve("127.0.0.3 app.test\n");
    wait_scraped(&exporter, 3, "/app", 1);
    agent.wait_up("app");
}

#[test]
fn an_open_connection_needs_no_lookup_but_its_successor_does() {
    let Some(mut network) = Network::new(SERVER) else {
        return;
    };
    network.serve("127.0.0.2 app.test\n");
    let exporter = network.exporter();
    let agent = network.run(&config(6, &[job("kept", "app.test")]).to_string());
    agent.wait_up("kept");
    network.change("127.0.0.3 app.test\n");
    wait_scraped(&exporter, 2, "/kept", 1);

    drop(exporter);
    let successor = network.exporter();
    wait_scraped(&successor, 3, "/kept", 1);
    assert!(successor.count(local(2), "/kept") <= 1);
}

#[test]
fn a_silent_first_server_and_silent_aaaa_queries_stop_neither_scrapes_nor_remote_write() {
    let resolv_conf = format!("nameserver {NOBODY}\n{SERVER}search a.test b.test far.test\n");
    let Some(mut network) = Network::new(&resolv_conf) else {
        return;
    };
    // The AAAA queries for these names are forwarded to nobody.
    network.serve("127.0.0.1 app.far.test receiver.far.test\n");
    let _exporter = network.exporter();
    let recorder = network.within(Recorder::start);
    let mut config = config(2, &[job("app", "app")]);
    let url = recorder.url("w").replace("127.0.0.1", "receiver");
    config["remote_write"] = json!([{"url": url, "queue_config": {"batch_send_deadline": "1s"}}]);
    let agent = network.run(&config.to_string());
    agent.wait_up("app");
    recorder.wait_for("w", 1, |sample| sample.name() == "x");
}

#[test]
fn names_without_a_response_hold_up_no_others() {
    let Some(mut network) = Network::new(SERVER) else {
        return;
    };
    network.serve("127.0.0.1 near.test\n");
    let _exporter = network.exporter();
    let silent = Vec::from_iter((0..100).map(|number| format!("h{number}.far.test:9100")));
    let far = json!({"job_name": "far", "static_configs": [{"targets": silent}]});
    // This allows 64 queries at a time, and the silent names have 200. Many more would keep
    // dnsmasq too busy to answer at once.
    let agent = network.run_with_files(1024, &config(5, std::slice::from_ref(&far)).to_string());
    wait::until_true("many lookups are open", LIMIT, || agent.scrapes().1 >= 25);

    let both = config(5, &[far, job("near", "near.test")]).to_string();
    network.within(|| agent.running.reload(&both)).expect(200);
    assert_eq!(agent.first_state("near"), "up:");
}

#[test]
fn an_address_that_drops_packets_costs_no_scrape_and_no_sample() {
    let Some(network) = Network::new(SERVER) else {
        return;
    };
    network.write("hosts", &format!("{NOBODY} two\n127.0.0.1 two\n"));
    let _exporter = network.exporter();
    let recorder = network.within(Recorder::start);
    let mut config = config(8, &[job("two", "two")]);
    let url = recorder.url("w").replace("127.0.0.1", "two");
    config["remote_write"] = json!([{"url": url, "queue_config": {"batch_send_deadline": "1s"}}]);
    let agent = network.run(&config.to_string());
    agent.wait_up("two");
    assert_eq!(agent.scrapes().1, 0);
    recorder.wait_for("w", 1, |sample| sample.name() == "x");
}

#[test]
fn the_hosts_file_search_and_ndots_keep_their_meaning() {
    let resolv_conf = format!("{SERVER}search none.test own.test\noptions ndots:2\n");
    let Some(mut network) = Network::new(&resolv_conf) else {
        return;
    };
    network.serve(
        "127.0.0.2 a.test.own.test a.b.test listed.own.test\n127.0.0.3 a.test a.b.test.own.test\n",
    );
    network.write("hosts", "127.0.0.3 listed\n");
    let exporter = network.exporter();
    let cases = [
        ("few-dots", "a.test", 2),
        ("enough-dots", "a.b.test", 2),
        ("absolute", "a.test.", 3),
        ("listed", "listed", 3),
        ("no-host", "", 1),
    ];
    let jobs = cases.map(|(name, host, _)| job(name, host));
    let _agent = network.run(&config(1, &jobs).to_string());
    for (name, _, last) in cases {
        let path = format!("/{name}");
        wait_scraped(&exporter, last, &path, 1);
        let is_scraped = |last: &u8| exporter.count(local(*last), &path) > 0;
        assert_eq!(Vec::from_iter((1..=3).filter(is_scraped)), [last], "{name}");
    }

    // Both files are read again when they change.
    network.write("hosts", "127.0.0.1 listed\n");
    network.write("resolv.conf", SERVER);
    wait_scraped(&exporter, 1, "/listed", 1);
    wait_scraped(&exporter, 3, "/few-dots", 1);
}

#[test]
#[ignore = "scrapes thousands of targets for several rounds"]
fn targets_with_names_of_their_own_miss_no_slot() {
    let Some(mut network) = Network::new(SERVER) else {
        return;
    };
    let targets = std::env::var("RINGSCRAPE_TEST_NAMES").map_or(3_000, |n| n.parse().unwrap());
    let size = Size {
        targets,
        series: 10,
        interval_s: (targets as u64 * 3 / 10_000).max(10),
    };
    let place = network.place();
    let record = |number| format!("{} node-{number:06}.test\n", place.ip());
    network.serve(&String::from_iter((0..targets).map(record)));
    // The fleet and the program have the same limit on open files, so the fleet need not check it.
    let flags = ["--connections=1", "--ports=16"];
    let fleet = Fleet::start_with(network.dir.path(), size, &place, &flags);
    let job = json!({
        "job_name": "fleet",
        "file_sd_configs": [{"files": [fleet.targets_file]}],
        "relabel_configs": [{
            "source_labels": ["instance", "__address__"],
            "regex": "(node-[0-9]+).*;.*:(.*)",
            "replacement": "$1.test:$2",
            "target_label": "__address__",
        }],
    });
    let agent = network.run(&config(size.interval_s, &[job]).to_string());
    // The rounds last long enough for each name to be looked up again.
    fleet.wait_rounds(5);
    fleet.wait_all_scraped();
    let (ok, failed) = agent.scrapes();
    let cpu_s = agent.running.process.cpu_seconds();
    eprintln!("{targets} names: {ok} scrapes, {failed} failed, {cpu_s} s of CPU");
    assert_eq!((fleet.missed_and_doubled(), failed), ((0, 0), 0));
}
