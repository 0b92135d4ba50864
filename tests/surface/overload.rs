//! Gives the program more to do than it has CPU for, and checks that it blames no healthy target.

use std::time::{Duration, Instant};

use ringscrape_tests::command::assert_contains;
use ringscrape_tests::engine::{Running, sum_of_metric};
use ringscrape_tests::exporter::{Exporter, Fault, Page};
use ringscrape_tests::wait;
use serde_json::json;

use crate::{LIMIT, ringscrape};

const TARGETS: u64 = 200;
const SCRAPES: &str = "ringscrape_scrapes_total";
const MISSED: &str = "ringscrape_slots_missed_total";

/// A page of this size that takes far longer to read than to send, and has few lines to keep.
fn long_page(bytes: u64) -> Page {
    Page::text(format!("x 1\n{}", "#\n".repeat(50_000))).with(Fault::Bomb(bytes))
}

/// Keeps the process to 3 % of a core until `is_done`. As with a container's CPU limit, only the
/// time that it has really run counts, so it gets no less on a busy host.
fn starve(running: &mut Running, what: &str, is_done: impl Fn(&Running) -> bool) {
    let began = Instant::now();
    let used_before = running.process.cpu_seconds();
    while !is_done(running) {
        // The shard may first have to finish a scrape of every target. On a slow host that takes
        // two seconds of CPU, and so a minute.
        assert!(began.elapsed() < 10 * LIMIT, "timed out until {what}");
        let quota = 0.03 * began.elapsed().as_secs_f64();
        if running.process.cpu_seconds() - used_before >= quota {
            running.process.signal(libc::SIGSTOP);
            std::thread::sleep(Duration::from_millis(97));
            running.process.signal(libc::SIGCONT);
        }
        std::thread::sleep(Duration::from_millis(3));
    }
}

#[test]
fn a_shard_that_is_short_of_cpu_scrapes_less_often_and_says_so() {
    let Some(engine) = ringscrape() else { return };
    let exporter = Exporter::start(|_| long_page(2 << 20));
    let job = json!({"job_name": "j", "static_configs": exporter.static_configs(TARGETS, "n")});
    let config = json!({"global": {"scrape_interval": "4s"}, "scrape_configs": [job]});
    let mut running = Running::start_temp(engine, &config.to_string(), &["--shards=1"]).ready();
    running.wait_for_metric(SCRAPES, &["ok"], 1.0);
    let failed = |running: &Running| {
        let text = running.metrics();
        let sum = |labels| sum_of_metric(&text, SCRAPES, labels);
        sum(&[]) - sum(&["\"ok\""])
    };

    starve(&mut running, "the log names the cause", |running| {
        running.process.log().contains("short of CPU")
    });
    let enough = exporter.served().len() + TARGETS as usize / 4;
    starve(&mut running, "it goes on", |_| {
        exporter.served().len() >= enough
    });

    let fitness = running.get("/api/v1/cluster/fitness").unwrap().json();
    assert_contains(&fitness["data"]["incidents"].to_string(), "CPU is short");
    assert_eq!(failed(&running), 0.0);
    assert!(running.metric(MISSED, &["late"]) > 0.0);
    assert_eq!(running.metric(MISSED, &["overrun"]), 0.0);
}

#[test]
fn an_endless_body_times_out_and_holds_up_no_other_scrape() {
    let Some(engine) = ringscrape() else { return };
    let endless = Exporter::start(|_| long_page(1 << 36));
    let healthy = Exporter::counting();
    let job = |name, timeout, targets| json!({"job_name": name, "scrape_timeout": timeout, "static_configs": targets});
    let jobs = [
        job("endless", "300ms", endless.static_configs(1, "n")),
        job("healthy", "1s", healthy.static_configs(50, "n")),
    ];
    let config = json!({"global": {"scrape_interval": "1s"}, "scrape_configs": jobs});
    let running = Running::start_temp(engine, &config.to_string(), &["--shards=1"]).ready();
    running.wait_for_metric(SCRAPES, &["timeout_body"], 2.0);
    wait::until_true("the others go on", LIMIT, || healthy.served().len() >= 100);
}
