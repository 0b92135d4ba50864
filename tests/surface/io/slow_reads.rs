//! Sends a backlog from a disk that takes 200 ms for each read.

use std::process::Command;

use ringscrape_tests::engine::Running;
use ringscrape_tests::exporter::{Exporter, Page};
use ringscrape_tests::process::Process;
use ringscrape_tests::recorder::Recorder;
use ringscrape_tests::{debian, wait};

use crate::{LIMIT, one_job, ringscrape};

const BACKLOG_SCRAPES: u64 = 100;

/// strace makes the page cache seem empty, and delays every blocking read. It cannot delay those of
/// io_uring, where the test shows that there are no others.
#[test]
#[ignore = "takes half a minute"]
fn a_shard_waits_for_no_read_while_it_catches_up() {
    let Some((engine, strace)) = ringscrape().zip(debian::program("strace", "strace")) else {
        return;
    };
    for io in ["uring", "epoll"] {
        let exporter = Exporter::start(|scrape| {
            let line = |n| format!("y{{n=\"{n}\"}} {}\n", ((n + scrape.number) as f64).sqrt());
            Page::text(format!(
                "x {}\n{}",
                scrape.number,
                String::from_iter((0..2_000).map(line))
            ))
        });
        let recorder = Recorder::start();
        recorder.set_unavailable(true);
        let config = one_job(&recorder.url("w"), exporter.address());
        let config = config.replace("1s, scrape_timeout: 900ms", "100ms");
        let running = Running::start_temp(engine, &config, &["--shards=1", "--io", io]).ready();
        exporter.wait_for_scrapes(BACKLOG_SCRAPES);

        let mut command = Command::new(&strace);
        command.args(["-f", "-Y", "-s0", "-p", &running.process.id().to_string()]);
        command.arg("-P").arg(
            running
                .dir()
                .join(format!("data/wal/shard-000/{:020}.wal", 1)),
        );
        command.args(["--trace=pread64,preadv2", "--inject=preadv2:error=EAGAIN"]);
        let tracer = Process::spawn("strace", command.arg("--inject=pread64:delay_enter=200ms"));
        tracer.wait_for_log("attached");
        recorder.set_unavailable(false);
        wait::until_true("the backlog has arrived", LIMIT, || {
            recorder.values("w", "x").last() > Some(&BACKLOG_SCRAPES)
        });

        let calls = tracer.log();
        let by_shard = |call| {
            calls
                .lines()
                .any(|line| line.contains("<shard-") && line.contains(call))
        };
        assert!(by_shard("preadv2("), "{calls}");
        assert!(!by_shard("pread64("), "{calls}");
        assert_eq!(calls.contains("DELAYED"), io == "epoll", "{calls}");
        assert_eq!(recorder.violations(), [""; 0]);
        let metrics = running.metrics();
        for line in metrics
            .lines()
            .filter(|line| line.starts_with("ringscrape_slot"))
        {
            eprintln!("{io}: {line}");
        }
    }
}
