//! Lets real agents write through ringscrape and straight to a monitor, and compares the stores.

use std::path::Path;
use std::process::Command;

use ringscrape_tests::engine::{Engine, Running};
use ringscrape_tests::exporter::{Exporter, Page};
use ringscrape_tests::files::{temp_dir, write_file};
use ringscrape_tests::process::Process;
use ringscrape_tests::prometheus::Prometheus;
use ringscrape_tests::{debian, http, net, wait};
use serde_json::Value;

use super::{FLAG, SOON, assert_nothing_lost, now_ms, to_prometheus};
use crate::LIMIT;
use crate::storage::SmallDisk;

const JOBS: [&str; 3] = ["v1", "v2", "vmagent"];

fn sender(
    job: &str,
    dir: &Path,
    exporter: &Exporter,
    [relay, monitor]: &[String; 2],
) -> Option<Process> {
    let variable = if job == "vmagent" {
        "RINGSCRAPE_TEST_VMAGENT"
    } else {
        "RINGSCRAPE_TEST_PROMETHEUS"
    };
    let Some(mut command) = std::env::var_os(variable).map(Command::new) else {
        debian::skip(&format!(
            "{variable} is not set; `cargo xtask test --deep` sets it"
        ));
        return None;
    };
    let target = exporter.address();
    let address = net::free_address();
    let mut config = format!(
        "scrape_configs: [{{job_name: {job}, scrape_interval: 500ms, static_configs: [{{targets: ['{target}']}}]}}]\n"
    );
    let flags = if job == "vmagent" {
        // With more queues, vmagent itself sends its backlog out of order.
        format!(
            "-promscrape.config={job}.yml -httpListenAddr={address} -remoteWrite.queues=1 \
             -remoteWrite.url={relay} -remoteWrite.url={monitor} -remoteWrite.retryMaxInterval=1s"
        )
    } else {
        let message = if job == "v2" {
            "io.prometheus.write.v2.Request"
        } else {
            "prometheus.WriteRequest"
        };
        config += &format!(
            "remote_write: [{{url: '{monitor}', {SOON}}}, {{url: '{relay}', {SOON}, protobuf_message: {message}}}]"
        );
        format!(
            "--agent --config.file={job}.yml --storage.agent.path={job} --web.listen-address={address}"
        )
    };
    write_file(dir.join(format!("{job}.yml")), config);
    Some(Process::spawn(
        job,
        command.current_dir(dir).args(flags.split(' ')),
    ))
}

/// All samples up to a time, and which series are live at each of the last steps before it.
fn content(store: &Prometheus, until_s: i64) -> [Value; 2] {
    let all = "%7Bjob!=%22%22%7D";
    let from_s = until_s - 120;
    [
        format!("/api/v1/query?query={all}%5B1h%5D&time={until_s}"),
        format!("/api/v1/query_range?query=passing&start={from_s}&end={until_s}&step=0.25"),
    ]
    .map(|path| {
        let mut all =
            http::get(store.address, &path).expect("an answer").json()["data"]["result"].take();
        all.as_array_mut()
            .expect("a list")
            .sort_by_key(|value| value["metric"].to_string());
        all
    })
}

#[test]
#[ignore = "needs a recent Prometheus and vmagent"]
fn an_outage_with_two_kills_and_a_full_disk_loses_nothing() {
    let dir = temp_dir();
    let stores = Prometheus::start(&[]).zip(Prometheus::start(&[]));
    let Some((mut store, monitor)) = stores else {
        return;
    };
    let Some(_disk) = SmallDisk::mount(&dir.path().join("data"), 16 << 20) else {
        return;
    };
    let mut relay = Running::start(
        Engine::Ringscrape,
        dir.path(),
        &to_prometheus(&store),
        &[FLAG, "--shards=2"],
    )
    .ready();
    let exporter = Exporter::start(|scrape| {
        let lines =
            String::from_iter((0..200).map(|n| format!("x{{n=\"{n}\"}} {}\n", scrape.number * n)));
        Page::text(format!("{lines}passing{{n=\"{}\"}} 1\n", scrape.number % 7))
    });
    let urls = [relay.address, monitor.address].map(|to| format!("http://{to}/api/v1/write"));
    let Some(senders) =
        Option::<Vec<_>>::from_iter(JOBS.map(|job| sender(job, dir.path(), &exporter, &urls)))
    else {
        return;
    };
    wait::until_true("all have pushed", 2 * LIMIT, || {
        store.samples("up").len() == JOBS.len()
    });

    store.stop();
    let wait_for = |relay: &Running, result| {
        let before = relay.metric("ringscrape_push_requests_total", &[result]);
        relay.wait_for_metric("ringscrape_push_requests_total", &[result], before + 15.0);
    };
    wait_for(&relay, "written");
    relay.process.kill();
    relay.restart();
    wait_for(&relay, "written");
    let filler = dir.path().join("data/filler");
    std::fs::write(&filler, vec![0; 16 << 20]).unwrap_err();
    wait_for(&relay, "disk");
    relay.process.kill();
    std::fs::remove_file(filler).unwrap();
    relay.restart();
    wait_for(&relay, "written");
    store.resume();

    let until_s = now_ms() / 1_000;
    let later = format!("timestamp(up) > {until_s} + 1");
    wait::until_true("all have caught up", 4 * LIMIT, || {
        [&store, &monitor]
            .iter()
            .all(|prometheus| prometheus.samples(&later).len() == JOBS.len())
    });
    drop(senders);
    assert_nothing_lost(&relay);
    let [relayed, direct] = [&store, &monitor].map(|prometheus| content(prometheus, until_s));
    assert!(monitor.samples("x[1h]").len() > 6_000);
    assert!(
        relayed == direct,
        "the stores differ: {}",
        relay.process.log_tail()
    );
}
