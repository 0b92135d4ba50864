//! Pushes remote write to a running process, and checks its responses and what it sends on.

mod load;
mod senders;
mod sharing;

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};

use ringscrape_tests::command::assert_contains;
use ringscrape_tests::engine::{Engine, Running};
use ringscrape_tests::files::{temp_dir, write_file};
use ringscrape_tests::http::{self, Response};
use ringscrape_tests::prometheus::Prometheus;
use ringscrape_tests::protobuf::{self, bytes, double, number, sample, series};
use ringscrape_tests::recorder::{Recorder, STALE_BITS, Sample, ScriptedResponse};
use ringscrape_tests::server::{self, Request, Server};
use ringscrape_tests::{node, wait, write_request, write_request_v2};

use crate::LIMIT;

pub(crate) const FLAG: &str = "--web.enable-remote-write-receiver";
const SOON: &str = "queue_config: {batch_send_deadline: 100ms, max_backoff: 200ms}";
const V2: (&str, &str) = (
    "Content-Type",
    "application/x-protobuf;proto=io.prometheus.write.v2.Request",
);

fn now_ms() -> i64 {
    UNIX_EPOCH.elapsed().expect("a clock").as_millis() as i64
}

fn snappy(raw: &[u8]) -> Vec<u8> {
    snap::raw::Encoder::new()
        .compress_vec(raw)
        .expect("a small body")
}

fn try_push(to: SocketAddr, headers: &[(&str, &str)], raw: &[u8]) -> std::io::Result<Response> {
    http::send_bytes(to, "POST", "/api/v1/write", headers, &snappy(raw))
}

/// Retries like a sender, and returns the first response that is final.
pub(crate) fn push(to: SocketAddr, headers: &[(&str, &str)], raw: &[u8]) -> Response {
    wait::until_some("a push is answered", LIMIT, || {
        try_push(to, headers, raw)
            .ok()
            .filter(|response| response.status != 503)
    })
}

fn one_endpoint(url: &str, keys: &str) -> String {
    format!("remote_write: [{{url: '{url}', {SOON}, {keys}}}]\n")
}

/// Returns once each shard has opened its WAL. Until then a push may get 503.
pub(crate) fn start(config: &str, flags: &[&str]) -> Running {
    let relay = Running::start_temp(Engine::Ringscrape, config, &[&[FLAG], flags].concat()).ready();
    let shards = relay.wait_for_metric("ringscrape_shards", &[], 1.0) as usize;
    wait::until_true("each WAL is open", LIMIT, || {
        relay.process.log().matches("WAL opened").count() >= shards
    });
    relay
}

/// Waits until all is sent, and checks the counters that the alerts on losses watch.
fn assert_nothing_lost(relay: &Running) {
    let books = |account| relay.metric("ringscrape_remote_storage_books", &[account]);
    wait::until_true("all is sent", 4 * LIMIT, || {
        books("acknowledged") > 0.0 && books("pending") == 0.0
    });
    for name in [
        "ringscrape_wal_lost_samples_total",
        "ringscrape_remote_storage_samples_refused_total",
        "ringscrape_remote_storage_unaccounted_samples",
        "prometheus_remote_storage_samples_failed_total",
    ] {
        assert_eq!(
            relay.metric(name, &[]),
            0.0,
            "{name}: {}",
            relay.process.log_tail()
        );
    }
    assert_eq!(books("lost"), 0.0);
}

#[test]
fn each_request_gets_the_response_of_the_specification() {
    let recorder = Recorder::start();
    let relay = start(&one_endpoint(&recorder.url("w"), ""), &[]);
    let to = relay.address;
    let written = "x-prometheus-remote-write-samples-written";
    let named = |name| series(&[("__name__", name)], &[(STALE_BITS, 1)]);
    assert_eq!(push(to, &[], &named("a")).expect(204).header(written), None);
    let zstd = zstd::encode_all(&named("b")[..], 1).unwrap();
    let post = |coding| {
        http::send_bytes(
            to,
            "POST",
            "/api/v1/write",
            &[("Content-Encoding", coding)],
            &zstd,
        )
        .unwrap()
    };
    post("zstd").expect(204);
    assert_contains(&post("gzip").expect(415).text(), "snappy or zstd");
    let with = |refs: [u8; 2]| bytes(5, [bytes(1, refs), sample(&(STALE_BITS, 1))].concat());
    let symbols = ["", "__name__", "c"]
        .map(|symbol| bytes(4, symbol))
        .concat();
    let partly = push(to, &[V2], &[symbols, with([2, 2]), with([1, 2])].concat()).expect(400);
    assert_contains(&partly.text(), "{c=\"c\"} has no metric name");
    assert_eq!(partly.header(written), Some("1"));
    assert_eq!(
        push(to, &[V2], b"\x2a\x7f").expect(400).header(written),
        Some("0")
    );
    push(to, &[("Content-Type", "application/json")], &[]).expect(415);
    relay.send("GET", "/api/v1/write", "").expect(405);

    let mut client = TcpStream::connect(to).unwrap();
    let mut line = [0; 12];
    client
        .write_all(b"POST /api/v1/write HTTP/1.1\r\nHost: x\r\nContent-Length: 40000000\r\n\r\n")
        .unwrap();
    client.read_exact(&mut line).unwrap();
    assert_eq!(&line, b"HTTP/1.1 413");

    recorder.wait_for("w", 3, |sample| {
        sample.is_stale() && sample.timestamp_ms == 1
    });
    assert_eq!(
        relay.metric("ringscrape_push_invalid_samples_total", &[]),
        1.0
    );
    assert_eq!(
        relay.send("GET", "/api/v1/pushes", "").json()["data"]["senders"][0]["samples"],
        3
    );
    relay.reload("{}").expect(200);
    wait::until_true("pushes are refused", LIMIT, || {
        try_push(to, &[], &[]).is_ok_and(|response| {
            response.status == 503 && response.text().contains("no `remote_write`")
        })
    });
}

#[test]
fn a_sender_needs_the_password_of_the_port() {
    let dir = temp_dir();
    let recorder = Recorder::start();
    let file = dir.path().join("web.yml");
    write_file(
        &file,
        "basic_auth_users: {ann: $2y$04$abcdefghijklmnopqrstuu5cldSTjqTa.nw4QeJC5.F6G/ueChgIa}",
    );
    let config = one_endpoint(&recorder.url("w"), "");
    let users = format!("--web.config.file={}", file.display());
    let relay = Running::start_temp(Engine::Ringscrape, &config, &[FLAG, &users]);
    push(relay.address, &[], &[]).expect(401);
    push(
        relay.address,
        &[("Authorization", "Basic YW5uOm9wZW4=")],
        &[],
    )
    .expect(204);
}

#[test]
fn labels_rules_and_several_urls_apply_but_aggregation_does_not() {
    let recorder = Recorder::start();
    let [a, b, shaped] = ["a", "b", "shaped"].map(|path| recorder.url(path));
    let config = format!(
        "global: {{external_labels: {{site: here, job: other}}}}\nremote_write:\n\
         - {{name: two, urls: ['{a}', '{b}'], {SOON}, write_relabel_configs: \
            [{{action: drop, source_labels: [instance], regex: '.'}}]}}\n\
         - {{url: '{shaped}', {SOON}, downsampling_interval: 1m, aggregation: {{drop_input: true, \
            rules: [{{match: x, interval: 1s, outputs: [sum], without: [instance]}}]}}}}"
    );
    let relay = start(&config, &["--shards=2"]);
    let at_ms = now_ms();
    relay
        .process
        .wait_for_log("pushed samples are sent unchanged");
    let of = |n: u32| {
        series(
            &[
                ("job", "j"),
                ("__name__", "x"),
                ("instance", &n.to_string()),
            ],
            &[(0, at_ms), (0, at_ms + 1)],
        )
    };
    push(relay.address, &[], &Vec::from_iter((0..60).flat_map(of))).expect(204);
    assert_nothing_lost(&relay);
    let [a, b, shaped] = ["a", "b", "shaped"].map(|path| {
        recorder.count(path, |sample| {
            (sample.name(), sample.label("site"), sample.label("job"))
                == ("x", Some("here"), Some("j"))
        })
    });
    assert!(
        a > 0 && b > 0 && (a + b, shaped) == (100, 120),
        "{a} {b} {shaped}"
    );
    assert_eq!(recorder.samples("shaped").len(), 120);
    assert_eq!(recorder.violations(), [""; 0]);
}

#[test]
fn a_tenant_is_passed_on_only_if_its_header_is_trusted() {
    for (flags, tenant) in [
        (
            &["--web.remote-write-receiver.tenant-header=X-Scope-OrgID"][..],
            "shop",
        ),
        (&[], "shared"),
    ] {
        let recorder = Recorder::judging(move |request| {
            ScriptedResponse::status(if request.header("x-scope-orgid") == Some(tenant) {
                204
            } else {
                503
            })
        });
        let config = one_endpoint(&recorder.url("w"), "tenant: {label: team, default: shared}");
        let relay = start(
            &format!("global: {{external_labels: {{team: ours}}}}\n{config}"),
            flags,
        );
        let raw = [
            &[("__name__", "x"), ("team", "own")][..],
            &[("__name__", "y")],
        ]
        .map(|labels| series(labels, &[(0, 1)]));
        push(relay.address, &[("X-Scope-OrgID", "shop")], &raw.concat()).expect(204);
        recorder.wait_for("w", 2, |sample| {
            matches!(
                (sample.name(), sample.label("team")),
                ("x", Some("own")) | ("y", Some("ours"))
            )
        });
    }
}

/// A receiver of any protocol, and the inflated bodies that it has got.
fn keeper() -> (Server, Arc<Mutex<Vec<Request>>>) {
    let all = Arc::<Mutex<Vec<Request>>>::default();
    let kept = all.clone();
    let server = Server::start(&[[127, 0, 0, 1].into()], 0, move |request, stream| {
        let mut request = request.clone();
        if request.header("content-encoding") == Some("snappy") {
            request.body = snap::raw::Decoder::new().decompress_vec(&request.body)?;
        }
        let count =
            write_request_v2::decode(&request.body).map_or(0, |request| request.series.len());
        let written = [(
            "X-Prometheus-Remote-Write-Histograms-Written",
            &*count.to_string(),
        )];
        kept.lock().expect("no panic").push(request);
        server::answer(stream, 200, &written[..count.min(1)], b"")
    });
    (server, all)
}

#[test]
fn histograms_exemplars_and_metadata_of_version_1_arrive_by_both_versions() {
    let (server, requests) = keeper();
    let url = format!("http://{}", server.address());
    let v2 = "protobuf_message: io.prometheus.write.v2.Request";
    let keys = format!(
        "{SOON}, compression: snappy, send_exemplars: true, send_native_histograms: true, metadata_config: {{send_interval: 1s}}"
    );
    let config = format!(
        "remote_write:\n- {{url: '{url}/1', {keys}}}\n- {{url: '{url}/2', {keys}, {v2}}}\n\
         - {{url: '{url}/tenant', {keys}, tenant: {{label: team, default: shared}}}}\n\
         - {{url: '{url}/tenant2', {keys}, {v2}, tenant: {{label: team, default: shared}}}}"
    );
    let relay = start(&config, &["--shards=2"]);
    let name = protobuf::labels(&[("__name__", "x")]);
    let histogram = [number(1, 2), double(3, 7), number(6, 2)].concat();
    let exemplar = bytes(
        1,
        [name.clone(), bytes(3, protobuf::labels(&[("id", "7")]))].concat(),
    );
    let has = |path: &str, is_it: &dyn Fn(&[u8]) -> bool| {
        requests
            .lock()
            .unwrap()
            .iter()
            .any(|request| request.path() == path && is_it(&request.body))
    };
    wait::until_true("all has arrived", LIMIT, || {
        let sample = bytes(4, [histogram.clone(), number(15, now_ms())].concat());
        push(
            relay.address,
            &[],
            &[bytes(1, [name.clone(), sample].concat()), exemplar.clone()].concat(),
        )
        .expect(204);
        push(
            relay.address,
            &[],
            &bytes(3, [number(1, 3), bytes(2, "x"), bytes(4, "help")].concat()),
        )
        .expect(204);
        let v1 = |body: &[u8]| write_request::decode(body).unwrap();
        ["/1", "/tenant"].iter().all(|path| {
            has(path, &|body| {
                v1(body)
                    .metadata
                    .iter()
                    .any(|metadata| (metadata.kind, &*metadata.help) == (3, "help"))
            })
        }) && has("/1", &|body| {
            v1(body).series.iter().any(|series| {
                series.encoded_histograms[0].0 == histogram && series.exemplars.len() == 1
            })
        }) && ["/2", "/tenant2"].iter().all(|path| {
            has(path, &|body| {
                let request = write_request_v2::decode(body).unwrap();
                request.series.iter().any(|series| {
                    series
                        .metadata
                        .is_some_and(|metadata| request.symbol(metadata.1) == "help")
                        && series.histograms.len() == 1
                        && series.exemplars.len() == 1
                })
            })
        })
    });
}

#[test]
fn by_otlp_no_point_is_made_of_a_part_of_a_histogram() {
    use opentelemetry_proto::tonic::metrics::v1::{MetricsData, metric::Data};
    let (server, requests) = keeper();
    let relay = start(
        &one_endpoint(
            &format!("http://{}/o", server.address()),
            "protocol: otlp/http, compression: none",
        ),
        &[],
    );
    let symbols = [
        "",
        "__name__",
        "instance",
        "h_count",
        "n_total",
        "target_info",
    ]
    .map(|symbol| bytes(4, symbol));
    let all = [(3, 3), (4, 1), (5, 2)].map(|(name, kind)| {
        bytes(
            5,
            [
                bytes(1, [1, name, 2, 2]),
                sample(&(0, now_ms())),
                bytes(5, number(1, kind)),
            ]
            .concat(),
        )
    });
    push(
        relay.address,
        &[V2],
        &[symbols.concat(), all.concat()].concat(),
    )
    .expect(204);
    assert_nothing_lost(&relay);
    let data: MetricsData = prost::Message::decode(&requests.lock().unwrap()[0].body[..]).unwrap();
    let metrics = data
        .resource_metrics
        .iter()
        .flat_map(|metrics| &metrics.scope_metrics)
        .flat_map(|metrics| &metrics.metrics);
    let kinds = Vec::from_iter(
        metrics.map(|metric| (&*metric.name, matches!(metric.data, Some(Data::Gauge(_))))),
    );
    assert_eq!(
        kinds,
        [("h_count", true), ("n_total", false), ("target_info", true)]
    );
}

#[test]
fn a_refused_series_of_a_lagging_sender_takes_no_other_along() {
    let recorder = Recorder::judging(|request| {
        let all = ringscrape_tests::recorder::decode(request).unwrap();
        match all
            .iter()
            .any(|series| series.labels.iter().any(|label| label.1 == "n137"))
        {
            true => ScriptedResponse::status(400).with_body("label value too long"),
            false => ScriptedResponse::status(204),
        }
    });
    let relay = start(&one_endpoint(&recorder.url("w"), ""), &[]);
    let from_ms = now_ms() - 1_800_000;
    for at_ms in (0..100).map(|scrape| from_ms + 15_000 * scrape) {
        let of = |n| {
            series(
                &[
                    ("__name__", "x"),
                    ("instance", "i"),
                    ("n", &format!("n{n}")),
                ],
                &[(0, at_ms)],
            )
        };
        push(relay.address, &[], &Vec::from_iter((0..500).flat_map(of))).expect(204);
    }
    let pending = || relay.metric("ringscrape_remote_storage_books", &["pending"]);
    wait::until_true("all is sent", 2 * LIMIT, || pending() == 0.0);
    assert_eq!(
        recorder.count("w", |sample| sample.name() == "x"),
        100 * 499
    );
}

#[test]
fn a_backlog_that_is_partly_too_old_loses_that_part_its_invalid_series_and_few_neighbours() {
    let edge_ms = now_ms() - 3_600_000;
    let recorder = Recorder::judging(move |request| {
        let all = ringscrape_tests::recorder::decode(request).unwrap();
        let mut labels = all.iter().flat_map(|series| &series.labels);
        if all
            .iter()
            .flat_map(|series| &series.samples)
            .any(|sample| sample.1 < edge_ms)
        {
            ScriptedResponse::status(400).with_body("out of bounds")
        } else if labels.any(|label| label.1 == "n137") {
            ScriptedResponse::status(400).with_body("label value too long")
        } else {
            ScriptedResponse::status(204)
        }
    });
    let relay = start(&one_endpoint(&recorder.url("w"), ""), &[]);
    for scrape in -60..60 {
        let of = |n: i64| {
            let instance = (n / 50).to_string();
            let own = format!("n{n}");
            let labels = [("__name__", "x"), ("instance", &instance), ("n", &own)];
            series(&labels, &[(0, edge_ms + 15_000 * scrape + n / 50 * 700)])
        };
        push(relay.address, &[], &Vec::from_iter((0..1_000).flat_map(of))).expect(204);
    }
    let pending = || relay.metric("ringscrape_remote_storage_books", &["pending"]);
    wait::until_true("all is sent", 4 * LIMIT, || pending() == 0.0);
    let count = recorder.count("w", |sample| sample.name() == "x");
    // In each of the two shards, the request at the edge is dropped whole, and perhaps another
    // before accepted ones have paid for a search.
    assert!(count >= 60 * 999 - 4 * 2_000, "{count}");
    let last_ms = edge_ms + 15_000 * 59;
    let is_last =
        |sample: &Sample| sample.name() == "x" && (last_ms..).contains(&sample.timestamp_ms);
    assert_eq!(recorder.count("w", is_last), 999);
}

#[test]
fn small_pushes_are_sent_on_together() {
    let recorder = Recorder::start();
    let queue = "queue_config: {batch_send_deadline: 1h, max_samples_per_send: 50}";
    let config = format!("remote_write: [{{url: '{}', {queue}}}]", recorder.url("w"));
    let relay = start(&config, &["--shards=1"]);
    for n in 0..50 {
        assert_eq!(recorder.count("w", |sample| sample.name() == "x"), 0);
        let raw = series(
            &[("__name__", "x"), ("n", &n.to_string())],
            &[(0, now_ms())],
        );
        push(relay.address, &[], &raw).expect(204);
    }
    assert_nothing_lost(&relay);
    assert_eq!(recorder.count("w", |sample| sample.name() == "x"), 50);
}

#[test]
fn pushes_follow_a_reload_at_once() {
    let recorder = Recorder::start();
    let config = |(name, path): (&str, &str)| {
        let url = recorder.url(path);
        let queue = "queue_config: {batch_send_deadline: 10ms}";
        format!(
            "remote_write: [{{name: {name}, url: '{url}', headers: {{X-Scope-OrgID: {path}}}, {queue}}}]"
        )
    };
    let relay = start("{}", &[]);
    // The second keeps the name, but has another tenant and so another backlog.
    for endpoint in [("one", "a"), ("one", "b"), ("two", "c")] {
        relay.reload(&config(endpoint)).expect(200);
        push(relay.address, &[], &round(now_ms())).expect(204);
        wait::until_true("the push arrives", LIMIT, || {
            recorder.count(endpoint.1, |sample| sample.name() == "x") == 150
        });
    }
}

/// Three samples of each of 50 series.
fn round(at_ms: i64) -> Vec<u8> {
    let of = |n: u32| {
        series(
            &[
                ("__name__", "x"),
                ("instance", &(n % 5).to_string()),
                ("n", &n.to_string()),
            ],
            &[0, 1, 2].map(|ms| (0, at_ms + ms)),
        )
    };
    (0..50).flat_map(of).collect()
}

fn to_prometheus(store: &Prometheus) -> String {
    one_endpoint(&format!("http://{}/api/v1/write", store.address), "")
}

#[test]
fn a_repeated_request_is_no_loss_even_after_a_kill() {
    let Some(store) = Prometheus::start(&[]) else {
        return;
    };
    let mut relay = start(&to_prometheus(&store), &["--shards=2"]);
    let at_ms = now_ms() - 60_000;
    for _ in 0..3 {
        push(relay.address, &[], &round(at_ms)).expect(204);
        assert_nothing_lost(&relay);
    }
    assert_eq!(
        relay.metric("ringscrape_remote_storage_books", &["logged"]),
        150.0
    );
    relay.process.kill();
    relay.restart();
    push(relay.address, &[], &round(at_ms)).expect(204);
    push(relay.address, &[], &round(at_ms + 10)).expect(204);
    assert_nothing_lost(&relay);
    assert_eq!(store.samples("x[1h]").len(), 300);
}

#[test]
fn a_node_with_a_new_disk_does_not_overtake_its_adopted_pushes() {
    let Some(mut store) = Prometheus::start(&[]) else {
        return;
    };
    // The adopter pauses for longer between its attempts than a node that has just started.
    let config = to_prometheus(&store).replace("max_backoff: 200ms", "max_backoff: 5s");
    let dir = temp_dir();
    let at_ms = now_ms() - 60_000;
    let mut nodes = node::on_loopback(dir.path(), &["a", "b"], &config, &[FLAG]);
    let addresses = node::addresses(&nodes);
    nodes.iter_mut().for_each(|node| node.start(&addresses));
    store.stop();
    push(nodes[1].web, &[], &round(at_ms)).expect(204);
    nodes[1].stop();
    std::fs::remove_dir_all(dir.path().join("b/data")).unwrap();
    nodes[1].start(&addresses);
    push(nodes[1].web, &[], &round(at_ms + 10)).expect(204);
    store.resume();
    let stored = || store.samples("x[1h]").len();
    wait::until(
        "all is stored",
        2 * LIMIT,
        || stored().to_string(),
        || (stored() == 300).then_some(()),
    );
}

#[test]
fn adopted_pushes_reach_several_slow_urls_in_order() {
    // Later requests overtake earlier ones, and some must be repeated.
    let recorder = Recorder::scripted(|number| ScriptedResponse {
        delay: Duration::from_millis(number * 37 % 60),
        ..ScriptedResponse::status(if number % 23 == 0 { 503 } else { 204 })
    });
    let paths = ["a", "b", "c"];
    let config = format!(
        "remote_write: [{{name: three, urls: {:?}, spread: {{by: [n], copies: 2}}, queue_config: \
         {{batch_send_deadline: 100ms, max_backoff: 200ms, max_samples_per_send: 50}}}}]",
        paths.map(|path| recorder.url(path))
    );
    let dir = temp_dir();
    let from_ms = now_ms() - 60_000;
    let mut nodes = node::on_loopback(dir.path(), &["a", "b"], &config, &[FLAG]);
    let addresses = node::addresses(&nodes);
    let to = nodes[1].web;
    nodes.iter_mut().for_each(|node| node.start(&addresses));
    let push_scrape = |scrape: i64| {
        let of = |n: u32| {
            let labels = [("__name__", "x"), ("instance", "i"), ("n", &n.to_string())];
            series(&labels, &[(0, from_ms + scrape)])
        };
        for part in Vec::from_iter((0..400).map(of)).chunks(70 + scrape as usize) {
            push(to, &[], &part.concat()).expect(204);
        }
    };

    (0..10).for_each(push_scrape);
    recorder.wait_for("a", 1, |sample| sample.name() == "x");
    recorder.set_unavailable(true);
    (10..20).for_each(push_scrape);
    nodes[1].stop();
    std::fs::remove_dir_all(dir.path().join("b/data")).unwrap();
    nodes[1].start(&addresses);
    (20..30).for_each(push_scrape);
    recorder.set_unavailable(false);

    wait::until_true("the last scrape has arrived", 4 * LIMIT, || {
        let counts =
            paths.map(|path| recorder.count(path, |sample| sample.timestamp_ms == from_ms + 29));
        counts.iter().sum::<usize>() >= 2 * 400
    });
    for path in paths {
        let mut scrapes = BTreeMap::<String, Vec<i64>>::new();
        for sample in recorder.samples(path) {
            if let Some(n) = sample.label("n") {
                let own = scrapes.entry(n.to_owned()).or_default();
                // The adopter repeats what the stopping node had sent only in part.
                let scrape = sample.timestamp_ms - from_ms;
                if scrape >= 10 || !own.contains(&scrape) {
                    own.push(scrape);
                }
            }
        }
        for (n, own) in scrapes {
            assert_eq!(own, Vec::from_iter(0..30), "series {n} at {path}");
        }
    }
}
