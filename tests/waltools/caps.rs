//! Fills a size-limited WAL while a receiver is down, and checks that a warning comes
//! before any loss and that the loss is counted.

use std::net::Ipv4Addr;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use ringscrape_tests::engine::{Engine, Running, ringscrape, sum_of_metric};
use ringscrape_tests::recorder::{Recorder, ScriptedResponse};
use ringscrape_tests::server::{Server, answer};
use ringscrape_tests::{net, wait};

/// Timeout for every wait in these tests.
const LIMIT: Duration = Duration::from_secs(90);
const CAP_BYTES: u64 = 1_500_000;

#[test]
fn a_cap_is_announced_at_80_percent_and_the_warning_ends() {
    let exporter = crate::noisy_exporter(SERIES);
    let recorder = Recorder::start();
    recorder.set_unavailable(true);
    let config = format!(
        "global: {{scrape_interval: 500ms, scrape_timeout: 400ms}}\n\
         remote_write:\n- {{url: '{}', name: main, queue_config: {{max_backoff: 1s}}}}\n\
         scrape_configs:\n- job_name: one\n  static_configs: [{{targets: ['{}']}}]\n",
        recorder.url("w"),
        exporter.address()
    );
    let cap = format!("--storage.retention-bytes={CAP_BYTES}");
    let flags = ["--shards=1", &cap];
    let mut running = Running::start_temp(Engine::Ringscrape, &config, &flags).ready();
    let ratio = || {
        let labels = ["remote_name=\"main\"", "cause=\"retention_bytes\""];
        running.metric("ringscrape_wal_cap_ratio", &labels)
    };
    let lost = || running.metric("ringscrape_wal_lost_samples_total", &[]);
    let warned = "near the cap";
    let state = || format!("{} used", ratio());
    wait::until("half of the cap is used", LIMIT, state, || {
        (ratio() >= 0.5).then_some(())
    });
    assert!(
        !running.process.log().contains(warned) || ratio() >= 0.75,
        "warned too early"
    );
    running
        .process
        .wait_for_line(&[warned, "main", "--storage.retention-bytes"]);
    assert!(ratio() >= 0.8, "{}", ratio());
    assert_eq!(lost(), 0.0, "deleted without a warning");

    recorder.set_unavailable(false);
    wait::until("the warning ends", LIMIT, state, || {
        let log = running.process.log();
        (ratio() < 0.7 && log.contains("below the cap again")).then_some(())
    });
    assert!(running.process.terminate(LIMIT).success());
}

#[test]
fn the_books_balance_with_rules_an_outage_and_a_cap_and_the_check_tells_of_the_loss() {
    let exporter = crate::noisy_exporter(SERIES);
    let recorder = Recorder::start();
    let config = format!(
        "global: {{scrape_interval: 250ms, scrape_timeout: 250ms}}\n\
         remote_write:\n- {{url: '{}', name: main, \
         queue_config: {{max_backoff: 200ms, max_disk_usage: 1MB}}, \
         write_relabel_configs: [{{source_labels: [__name__], regex: up, action: drop}}]}}\n\
         scrape_configs:\n- job_name: one\n  static_configs: [{{targets: ['{}']}}]\n",
        recorder.url("w"),
        exporter.address()
    );
    let flags = ["--shards=1"];
    let running = Running::start_temp(Engine::Ringscrape, &config, &flags).ready();
    let total = |text: &str, name: &str, label: &str| sum_of_metric(text, name, &[label]);
    let until = |what: &str, is_so: &dyn Fn([f64; 6], f64) -> bool| {
        wait::until(
            what,
            LIMIT,
            || running.metrics(),
            || {
                let text = running.metrics();
                let books = [
                    "logged",
                    "acknowledged",
                    "pending",
                    "filtered",
                    "lost",
                    "doubtful",
                ]
                .map(|account| total(&text, "ringscrape_remote_storage_books", account));
                assert_eq!(books[0], books[1..].iter().sum::<f64>(), "{books:?}");
                let is_exact =
                    books[0] == total(&text, "prometheus_remote_storage_samples_in_total", "");
                let dropped = "prometheus_remote_storage_samples_dropped_total";
                let deleted = total(&text, dropped, "max_disk_usage");
                (is_exact && is_so(books, deleted)).then_some(())
            },
        )
    };
    let check = || {
        let mut command = Command::new(ringscrape());
        command.args([
            "cluster",
            "status",
            "--check",
            "--address",
            &format!("http://{}", running.address),
        ]);
        command.output().unwrap()
    };
    until("samples arrive", &|books, _| {
        let [_, acknowledged, _, filtered, lost, _] = books;
        acknowledged > 0.0 && filtered > 0.0 && lost == 0.0
    });
    assert!(check().status.success());
    recorder.set_unavailable(true);
    until("the cap deletes samples", &|[.., lost, _], deleted| {
        lost > 0.0 && lost <= deleted
    });
    recorder.set_unavailable(false);
    until(
        "the rest is sent",
        &|[logged, _, pending, _, lost, _], deleted| {
            pending == 0.0 && lost == deleted && lost < logged
        },
    );
    let told = check();
    assert!(!told.status.success() && String::from_utf8_lossy(&told.stdout).contains("has lost"));
}

#[test]
fn retention_counts_only_the_samples_of_the_target_that_kept_the_segment() {
    let exporter = crate::noisy_exporter(SERIES);
    let is_repaired = Arc::new(AtomicBool::new(false));
    let takes_all = is_repaired.clone();
    // A receiver that decodes the requests is no faster than the scrapes on a busy machine, so the
    // backlog would stay.
    let receiver = Server::start(&[Ipv4Addr::LOCALHOST.into()], 0, move |request, stream| {
        let body = snap::raw::Decoder::new().decompress_vec(&request.body)?;
        let has_bad = String::from_utf8_lossy(&body).contains("job\x12\x03bad");
        let is_refused = has_bad && !takes_all.load(Ordering::SeqCst);
        answer(stream, if is_refused { 401 } else { 204 }, &[], b"")
    });
    let small = crate::noisy_exporter(1);
    let config = format!(
        "global: {{scrape_interval: 250ms, scrape_timeout: 250ms}}\n\
         remote_write: [{{url: 'http://{}/w', queue_config: {{max_backoff: 200ms}}}}]\n\
         scrape_configs:\n\
         - {{job_name: good, static_configs: [{{targets: ['{}']}}]}}\n\
         - {{job_name: bad, static_configs: [{{targets: ['{}']}}]}}\n",
        receiver.address(),
        exporter.address(),
        small.address()
    );
    let cap = format!("--storage.retention-bytes={CAP_BYTES}");
    let running = Running::start_temp(Engine::Ringscrape, &config, &["--shards=1", &cap]).ready();
    let lost = || running.metric("ringscrape_wal_lost_samples_total", &[]);
    let booked = || running.metric("ringscrape_remote_storage_books", &["lost"]);
    let state = || format!("{} lost, {} booked", lost(), booked());
    // Until the bad target is held, the good one waits with it.
    let mut before = lost();
    wait::until("less than a scrape is lost", LIMIT, state, || {
        let now = lost();
        let step = now - std::mem::replace(&mut before, now);
        (1.0..SERIES as f64).contains(&step).then_some(())
    });
    // The books are exact once the queue has read the whole WAL. The WAL also counts deleted
    // samples that were in a request.
    is_repaired.store(true, Ordering::SeqCst);
    wait::until("the loss is booked", LIMIT, state, || {
        (1.0..=lost()).contains(&booked()).then_some(())
    });
    let unaccounted = running.metric("ringscrape_remote_storage_unaccounted_samples", &[]);
    assert_eq!(unaccounted, 0.0);
}

/// Series per scrape, including the `number` series that counts scrapes.
const SERIES: u64 = 4_000;
/// The minimum size of one scrape in the WAL, since its values do not compress.
const SCRAPE_BYTES: u64 = 8 * SERIES;

#[test]
fn an_endpoint_with_a_cap_of_its_own_loses_its_oldest_samples_and_no_other_does() {
    let exporter = crate::noisy_exporter(SERIES);
    let port = net::free_address().port();
    let healthy = Recorder::start();
    let config = format!(
        "global: {{scrape_interval: 600ms, scrape_timeout: 590ms}}\n\
         remote_write:\n- {{url: 'http://127.0.0.1:{port}/d', name: down, \
         queue_config: {{max_backoff: 1s, max_disk_usage: 2MB}}}}\n\
         - {{url: '{}', name: healthy}}\n\
         scrape_configs:\n- job_name: one\n  static_configs: [{{targets: ['{}']}}]\n",
        healthy.url("w"),
        exporter.address()
    );
    let flags = ["--shards=1"];
    let mut running = Running::start_temp(Engine::Ringscrape, &config, &flags).ready();
    let down = "remote_name=\"down\"";
    let own = [down, "cause=\"max_disk_usage\""];
    let ratio = || running.metric("ringscrape_wal_cap_ratio", &own);
    let dropped = "prometheus_remote_storage_samples_dropped_total";
    let lost = || running.metric(dropped, &own);
    let state = || format!("{} used, {} lost", ratio(), lost());
    running.process.wait_for_log("near the cap");
    assert_eq!(lost(), 0.0, "deleted without a warning");
    wait::until("more than the cap was logged", LIMIT, state, || {
        (lost() >= (20 * SERIES) as f64).then_some(())
    });
    let log = running.process.wait_for_log("a cap deleted samples");
    let said = |what: &str| {
        let mut lines = log.lines().filter(|line| line.contains(what));
        lines.all(|line| line.contains("down") && line.contains("queue_config.max_disk_usage"))
    };
    assert!(
        said("near the cap") && said("a cap deleted samples"),
        "{log}"
    );
    // The closed segment files stay within the WAL's size limit, and at most one more segment is
    // open.
    let bytes = running.metric("ringscrape_wal_disk_bytes", &[]);
    assert!(bytes < f64::from(3 << 20), "{bytes}");

    let back = Recorder::scripted_on(port, |_| ScriptedResponse::status(204));
    let numbers = |recorder: &Recorder, path| recorder.values(path, "number");
    let last = numbers(&healthy, "w").last().copied().unwrap_or_default() + 2;
    let state = || format!("{:?} until {last}", numbers(&back, "d"));
    wait::until("it is up to date", LIMIT, state, || {
        (numbers(&back, "d").last() >= Some(&last)).then_some(())
    });
    wait::until("the other one too", LIMIT, state, || {
        (numbers(&healthy, "w").last() >= Some(&last)).then_some(())
    });
    let got = numbers(&back, "d");
    let all = numbers(&healthy, "w");
    assert!(got.windows(2).all(|pair| pair[0] < pair[1]), "{got:?}");
    let missing: Vec<u64> = all
        .iter()
        .copied()
        .filter(|number| *number <= last && got.binary_search(number).is_err())
        .collect();
    // The newest 2 MB arrived, and every lost sample was counted. The count is approximate because
    // of partly sent scrapes and the five automatic series.
    let kept = got.iter().filter(|number| **number <= last).count() as u64;
    assert!(kept * SCRAPE_BYTES > 3 << 19, "{kept} of {last}");
    let missing = missing.len() as f64 * (SERIES + 5) as f64;
    let lost = lost();
    let difference = (missing - lost).abs();
    assert!(
        difference <= 2.0 * SERIES as f64,
        "{missing} missing, {lost} counted"
    );
    let of_healthy = running.metric(dropped, &["remote_name=\"healthy\""]);
    assert_eq!(of_healthy, 0.0);
    assert!(running.process.terminate(LIMIT).success());
    for recorder in [&healthy, &back] {
        assert_eq!(recorder.violations(), Vec::<String>::new());
    }
}
