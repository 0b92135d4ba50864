//! Checks that no sender or receiver stops the pushes of others, and that vmagent's senders work.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use ringscrape_tests::command::assert_contains;
use ringscrape_tests::engine::Running;
use ringscrape_tests::prometheus::Prometheus;
use ringscrape_tests::protobuf::{bytes, number, series};
use ringscrape_tests::recorder::{self, Recorder, ScriptedResponse};
use ringscrape_tests::{http, net, wait};

use super::load::request;
use super::{assert_nothing_lost, keeper, now_ms, one_endpoint, push, snappy, start};
use super::{to_prometheus, try_push};
use crate::LIMIT;

/// Pushes until the size limit has deleted what is stuck. All that is pushed must arrive.
fn assert_flows(relay: &Running, headers: &[(&str, &str)], recorder: &Recorder) {
    // The first is for the limit of the whole WAL, and the second for that of an endpoint.
    let has_lost = || {
        relay.metric("ringscrape_wal_lost_samples_total", &[]) > 0.0
            || relay.metric("ringscrape_remote_storage_books", &["lost"]) > 0.0
    };
    let from_ms = now_ms();
    let mut rounds = 0;
    wait::until_true("the loss is counted", 4 * LIMIT, || {
        rounds += 1;
        let of = |n: u64| {
            let instance = (n % 8).to_string();
            let own = n.to_string();
            let labels = [("__name__", "x"), ("instance", &instance), ("n", &own)];
            // The values do not compress.
            let bits = (rounds << 20 | n).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 2;
            series(&labels, &[(bits, from_ms + rounds as i64)])
        };
        let raw = Vec::from_iter((0..10_000).flat_map(of));
        push(relay.address, headers, &raw).expect(204);
        // A sender that is faster than the receiver would fill the WAL by itself.
        recorder.wait_for("w", rounds as usize * 10_000, |sample| sample.name() == "x");
        has_lost()
    });
}

#[test]
fn a_wrong_tenant_stops_no_other() {
    let recorder = Recorder::judging(|request| match request.header("x-scope-orgid") {
        Some("shpo") => ScriptedResponse::status(401),
        _ => ScriptedResponse::status(204),
    });
    let flags = [
        "--web.remote-write-receiver.tenant-header=X-Scope-OrgID",
        "--storage.retention-bytes=2MB",
        "--shards=2",
    ];
    let config = one_endpoint(&recorder.url("w"), "tenant: {label: team}");
    let relay = start(&config, &flags);
    let once = series(&[("__name__", "once")], &[(0, now_ms())]);
    push(relay.address, &[("X-Scope-OrgID", "shpo")], &once).expect(204);
    assert_flows(&relay, &[("X-Scope-OrgID", "shop")], &recorder);
}

#[test]
fn a_target_that_is_held_stops_no_other() {
    let recorder = Recorder::judging(|request| {
        let all = recorder::decode(request).unwrap();
        let mut labels = all.iter().flat_map(|series| &series.labels);
        ScriptedResponse::status(match labels.any(|label| label.1 == "once") {
            true => 401,
            false => 204,
        })
    });
    let flags = ["--storage.retention-bytes=2MB", "--shards=1"];
    let relay = start(&one_endpoint(&recorder.url("w"), ""), &flags);
    let once = series(&[("__name__", "once")], &[(0, now_ms())]);
    push(relay.address, &[], &once).expect(204);
    assert_flows(&relay, &[], &recorder);
}

#[test]
fn a_receiver_that_is_down_stops_no_push_to_another() {
    let recorder = Recorder::start();
    let nobody = net::free_address();
    let queue = "queue_config: {batch_send_deadline: 100ms, max_disk_usage: 2MB}";
    let config = format!(
        "remote_write: [{{url: '{}', {queue}}}, {{url: 'http://{nobody}/w', {queue}}}]",
        recorder.url("w")
    );
    let relay = start(&config, &["--shards=2"]);
    assert_flows(&relay, &[], &recorder);
}

#[test]
fn twelve_hours_of_a_sender_arrive_whole_in_prometheus() {
    let Some(store) = Prometheus::start(&[]) else {
        return;
    };
    let relay = start(&to_prometheus(&store), &["--shards=2"]);
    let from_ms = now_ms() - 720 * 60_000;
    for first in (0..720).step_by(10) {
        let of = |(minute, n): (i64, u32)| {
            // One instance has most series, so the shards are not equally fast.
            let instance = n.min(8).to_string();
            let n = n.to_string();
            let labels = [("__name__", "x"), ("instance", &instance), ("n", &n)];
            series(&labels, &[(0, from_ms + minute * 60_000)])
        };
        let all = (first..first + 10).flat_map(|minute| (0..200).map(move |n| (minute, n)));
        push(relay.address, &[], &Vec::from_iter(all.flat_map(of))).expect(204);
    }
    assert_nothing_lost(&relay);
    assert_eq!(store.samples("x{n=~\".\"}[13h]").len(), 10 * 720);
}

#[test]
fn what_can_never_fit_gets_413_and_a_stalled_upload_stops_no_other() {
    let recorder = Recorder::start();
    let flags = ["--memory.limit=160MiB"];
    let relay = start(&one_endpoint(&recorder.url("w"), ""), &flags);
    let history = Vec::from_iter((1..300_000).map(|at_ms| (0, at_ms)));
    let response = push(relay.address, &[], &series(&[("__name__", "x")], &history));
    assert_contains(&response.expect(413).text(), "quarter of the memory limit");

    let upload = |len: usize| {
        let mut client = TcpStream::connect(relay.address).unwrap();
        let head = format!("POST /api/v1/write HTTP/1.1\r\nHost: x\r\nContent-Length: {len}\r\n");
        write!(client, "{head}\r\n").unwrap();
        client
    };
    assert_eq!(
        status_line(&upload(11 << 20)),
        "HTTP/1.1 413 Payload Too Large"
    );
    let mut stalled = upload(10 << 20);
    stalled.write_all(&vec![0; (10 << 20) - 1]).unwrap();
    for instance in 0..20 {
        let response = try_push(relay.address, &[], &request(instance, 1_000, now_ms()));
        response.unwrap().expect(204);
    }
}

/// Reads the head of a response, and returns its first line.
fn status_line(client: &TcpStream) -> String {
    let lines = BufReader::new(client).lines().map_while(Result::ok);
    let head = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
    head.into_iter().next().unwrap_or_default()
}

#[test]
fn idle_connections_stay_within_the_memory_limit() {
    let recorder = Recorder::start();
    let flags = ["--memory.limit=96MB", "--shards=1"];
    let relay = start(&one_endpoint(&recorder.url("w"), ""), &flags);
    push(relay.address, &[], &[]).expect(204);
    // A field that is skipped, and that does not compress.
    let noise = (0..16_000_u64).map(|n| n.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes());
    let body = snappy(&bytes(9, Vec::from_iter(noise.flatten())));
    let head = format!(
        "POST /api/v1/write HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n",
        body.len()
    );
    let connect = |_| {
        let mut client = TcpStream::connect(relay.address).unwrap();
        client
            .write_all(&[head.as_bytes(), &body].concat())
            .unwrap();
        assert_eq!(status_line(&client), "HTTP/1.1 204 No Content");
        client
    };
    let _idle = Vec::from_iter((0..900).map(connect));
    assert!(relay.process.megabytes("VmHWM:") < 96.0);
}

#[test]
fn the_senders_of_a_vmagent_keep_their_paths_labels_and_types() {
    let recorder = Recorder::start();
    let relay = start(&one_endpoint(&recorder.url("w"), ""), &[]);
    let body = snappy(&series(&[("__name__", "x"), ("site", "own")], &[(0, 1)]));
    let post = |path: &str, kind| {
        let headers = [("Content-Type", kind)];
        http::send_bytes(relay.address, "POST", path, &headers, &body).unwrap()
    };
    post("/api/v1/push", "application/x-protobuf").expect(204);
    post("/prometheus/api/v1/write?extra_label=site=a", "text/plain").expect(204);
    post("/prometheus/api/v1/push?extra_label=site%3Db+c&other=1", "").expect(204);
    let refused = post("/api/v1/write?extra_label=site", "").expect(400);
    assert_contains(
        &refused.text(),
        "extra_label \"site\" is not of the form NAME=VALUE",
    );
    assert_nothing_lost(&relay);
    let all = recorder.samples("w");
    let mut sites = Vec::from_iter(all.iter().filter_map(|sample| sample.label("site")));
    sites.sort_unstable();
    assert_eq!(sites, ["a", "b c", "own"]);
}

#[test]
fn a_counter_of_version_1_becomes_a_sum_once_its_metadata_has_come() {
    use opentelemetry_proto::tonic::metrics::v1::{MetricsData, metric::Data};
    let (server, requests) = keeper();
    let url = format!("http://{}/o", server.address());
    let relay = start(
        &one_endpoint(&url, "protocol: otlp/http, compression: none"),
        &[],
    );
    let family = [number(1, 1), bytes(2, "orders_total"), bytes(4, "Orders.")];
    wait::until_true("a Sum has arrived", LIMIT, || {
        let sample = series(&[("__name__", "orders_total")], &[(0, now_ms())]);
        push(relay.address, &[], &sample).expect(204);
        push(relay.address, &[], &bytes(3, family.concat())).expect(204);
        requests.lock().unwrap().drain(..).any(|request| {
            let data: MetricsData = prost::Message::decode(&request.body[..]).unwrap();
            let metric = &data.resource_metrics[0].scope_metrics[0].metrics[0];
            matches!(metric.data, Some(Data::Sum(_))) && metric.description == "Orders."
        })
    });
}
