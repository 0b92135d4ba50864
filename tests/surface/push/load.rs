//! Pushes beyond the limits of connections, memory and retention, beside scrapes.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use ringscrape_tests::exporter::Exporter;
use ringscrape_tests::files::temp_dir;
use ringscrape_tests::load::{Fleet, Size};
use ringscrape_tests::place::Place;
use ringscrape_tests::prometheus::Prometheus;
use ringscrape_tests::protobuf::series;
use ringscrape_tests::recorder::Recorder;
use ringscrape_tests::server::{self, Server};
use ringscrape_tests::{net, wait};

use super::{SOON, assert_nothing_lost, now_ms, one_endpoint, push, snappy, start, try_push};
use crate::{LIMIT, one_job};

/// A sample of each of `count` series of one instance.
pub(super) fn request(instance: u64, count: u64, at_ms: i64) -> Vec<u8> {
    let of = |n: u64| {
        let id = format!(
            "{:x}",
            (instance << 20 | n).wrapping_mul(0x9e37_79b9_7f4a_7c15)
        );
        series(
            &[
                ("__name__", "pushed"),
                ("id", &id),
                ("instance", &instance.to_string()),
            ],
            &[(n, at_ms)],
        )
    };
    (0..count).flat_map(of).collect()
}

#[test]
#[ignore = "needs over 4,000 open files; runs with --deep"]
fn a_thousand_senders_keep_their_connections_and_a_thousand_targets_their_slots() {
    let dir = temp_dir();
    let recorder = Recorder::start();
    let fleet = Fleet::start(
        dir.path(),
        Size {
            targets: 1_000,
            series: 20,
            interval_s: 2,
        },
        &Place::Loopback,
    );
    let job = format!(
        "scrape_configs: [{{job_name: j, scrape_interval: 2s, file_sd_configs: [{{files: [{:?}]}}]}}]",
        fleet.targets_file
    );
    let relay = start(&(one_endpoint(&recorder.url("w"), "") + &job), &[]);
    fleet.wait_all_scraped();
    let mut senders =
        Vec::from_iter((0..1_000).map(|_| TcpStream::connect(relay.address).unwrap()));
    for _ in 0..6 {
        for (instance, sender) in (0..).zip(&mut senders) {
            let body = snappy(&request(instance, 200, now_ms()));
            let head = format!(
                "POST /api/v1/write HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n",
                body.len()
            );
            sender
                .write_all(&[head.as_bytes(), &body].concat())
                .unwrap();
        }
        relay.send("GET", "/-/ready", "").expect(200);
        for sender in &senders {
            let lines = BufReader::new(sender).lines().map(Result::unwrap);
            assert_eq!(
                Vec::from_iter(lines.take_while(|line| !line.is_empty()))[0],
                "HTTP/1.1 204 No Content"
            );
        }
        fleet.wait_rounds(1);
    }
    assert_eq!(fleet.missed_and_doubled(), (0, 0));
    recorder.wait_for("w", 1_200_000, |sample| sample.name() == "pushed");
}

#[test]
fn the_largest_requests_cost_no_slot() {
    let exporter = Exporter::counting();
    let nobody = net::free_address();
    let relay = start(
        &one_job(&format!("http://{nobody}/w"), exporter.address()),
        &["--shards=1"],
    );
    exporter.wait_for_scrapes(1);
    let long = series(
        &[("__name__", "x")],
        &Vec::from_iter((0..200_000).map(|at_ms| (0, at_ms))),
    );
    for raw in [
        request(0, 380_000, 1),
        long,
        (0..50_000).flat_map(|n| request(n, 1, 1)).collect(),
    ] {
        push(relay.address, &[], &raw).expect(204);
    }
    exporter.wait_for_scrapes(exporter.scrapes() + 1);
    assert_eq!(relay.metric("ringscrape_slots_missed_total", &[]), 0.0);
}

#[test]
fn a_backfill_that_the_receiver_refuses_costs_no_slot_and_no_scrape() {
    let exporter = Exporter::counting();
    let Some(store) = Prometheus::start(&[]) else {
        return;
    };
    let url = format!("http://{}/api/v1/write", store.address);
    let relay = start(&one_job(&url, exporter.address()), &["--shards=1"]);
    // All but the first are out of order.
    let from_ms = now_ms() + 10_000;
    for times_ms in [from_ms..from_ms + 1, from_ms - 8_000..from_ms] {
        let raw = series(
            &[("__name__", "old")],
            &Vec::from_iter(times_ms.map(|ms| (0, ms))),
        );
        push(relay.address, &[], &raw).expect(204);
        // Prometheus does not report what is out of order within one request.
        wait::until_true("the first is stored", LIMIT, || {
            !store.samples("old[1h] offset -1m").is_empty()
        });
    }
    // Each of these samples costs two requests.
    wait::until_true("all are refused", 8 * LIMIT, || {
        relay.metric("ringscrape_remote_storage_books", &["lost"]) >= 8_000.0
    });
    let scrapes = exporter.scrapes() as usize + 2;
    wait::until_true("later scrapes arrive", LIMIT, || {
        store.samples("x[1h]").len() >= scrapes
    });
    assert_eq!(
        relay.metric("ringscrape_remote_storage_books", &["lost"]),
        8_000.0
    );
    assert_eq!(relay.metric("ringscrape_slots_missed_total", &[]), 0.0);
}

#[test]
fn ever_new_series_stay_within_the_memory_limit() {
    let nobody = net::free_address();
    // With an external label, the queue derives a block from each that it reads.
    let endpoint = one_endpoint(&format!("http://{nobody}/w"), "");
    let config = format!("global: {{external_labels: {{site: a}}}}\n{endpoint}");
    let relay = start(&config, &["--memory.limit=160MB"]);
    for instance in 0..1_000 {
        push(relay.address, &[], &request(instance, 2_000, now_ms())).expect(204);
    }
    assert!(relay.metric("ringscrape_push_cached_series", &[]) < 400_000.0);
    assert!(relay.process.megabytes("VmHWM:") < 160.0);
    let _receiver = Server::start(&[nobody.ip()], nobody.port(), |_, stream| {
        server::answer(stream, 204, &[], b"")
    });
    assert_nothing_lost(&relay);
    let peak = relay.process.megabytes("VmHWM:");
    assert!(peak < 160.0, "the backlog took {peak} MB");
}

#[test]
#[ignore = "loads two cores for half a minute; runs with --deep"]
fn eight_urls_share_the_memory_for_their_backlogs() {
    let nobody = net::free_address();
    let urls = Vec::from_iter((0..8).map(|n| format!("http://{nobody}/{n}")));
    let config = format!(
        "global: {{external_labels: {{site: a}}}}\n\
         remote_write: [{{name: store, urls: {urls:?}, {SOON}}}]"
    );
    let mut relay = start(&config, &["--memory.limit=512MB", "--shards=2"]);
    for instance in 0..1_000 {
        push(relay.address, &[], &request(instance, 2_000, now_ms())).expect(204);
    }
    // The next process has to read all labels from the files.
    relay.process.kill();
    let _receiver = Server::start(&[nobody.ip()], nobody.port(), |_, stream| {
        server::answer(stream, 204, &[], b"")
    });
    relay.restart();
    wait::until_true("all is sent", 4 * LIMIT, || {
        relay.metric("ringscrape_remote_storage_books", &["acknowledged"]) == 2_000_000.0
    });
    assert_nothing_lost(&relay);
    let peak = relay.process.megabytes("VmHWM:");
    assert!(peak < 384.0, "the backlogs took {peak} MB");
}

#[test]
fn pushes_are_refused_before_retention_deletes_anything() {
    let recorder = Recorder::start();
    let exporter = Exporter::counting();
    recorder.set_unavailable(true);
    let relay = start(
        &one_job(&recorder.url("w"), exporter.address()),
        &["--storage.retention-bytes=4MB", "--shards=2"],
    );
    exporter.wait_for_scrapes(2);
    let responses = Vec::from_iter(
        (0..400)
            .map(|instance| try_push(relay.address, &[], &request(instance, 1_000, 1)).unwrap()),
    );
    assert!(
        responses[399].status == 503 && responses[399].text().contains("--storage.retention-bytes")
    );
    exporter.wait_for_scrapes(exporter.scrapes() + 2);
    recorder.set_unavailable(false);
    push(relay.address, &[], &request(400, 1_000, 1)).expect(204);
    assert_nothing_lost(&relay);
    let taken = 1 + responses
        .iter()
        .filter(|response| response.status == 204)
        .count();
    assert_eq!(
        recorder.count("w", |sample| sample.name() == "pushed"),
        1_000 * taken
    );
    assert_eq!(recorder.values("w", "x")[..3], [1, 2, 3]);
}
