//! Benchmarks the initial target load and reloads in ringscrape and the Prometheus agent, for each
//! target count given. Prints time, CPU, memory and the worst API latency.
//!
//!     cargo run --release -p ringscrape-tests --example reloads -- 10000 100000 1000000

use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use ringscrape_tests::engine::{Engine, Running};
use ringscrape_tests::{net, wait};
use serde_json::json;

/// Prometheus needs too much memory beyond this many targets.
const PROMETHEUS_TARGETS_MAX: u32 = 100_000;
const TARGETS_PER_GROUP: usize = 100;
const LIMIT: Duration = Duration::from_secs(300);

fn main() -> io::Result<()> {
    let mut out = io::stdout();
    writeln!(
        out,
        "| targets | agent | step | s | CPU s | resident MB | peak MB | `/-/healthy` ms | `/-/ready` ms |"
    )?;
    writeln!(out, "|---:|---|---|---:|---:|---:|---:|---:|---:|")?;
    for count in std::env::args().skip(1) {
        let count = count.parse().map_err(io::Error::other)?;
        run(Engine::Ringscrape, count)?;
        if count <= PROMETHEUS_TARGETS_MAX && Engine::Agent.is_there() {
            run(Engine::Agent, count)?;
        }
    }
    Ok(())
}

fn run(engine: Engine, count: u32) -> io::Result<()> {
    let dir = tempfile::tempdir()?;
    let port = net::free_address().port();
    let address = |n| format!("{}:{port}", std::net::Ipv4Addr::from(0x7f01_0000 + n));
    // Each step removes one target, so the target count shows when the step has taken effect.
    let config = |dropped: &str| {
        format!(
            "global: {{scrape_interval: 1d}}\nscrape_configs:\n- job_name: a\n  \
             file_sd_configs: [files: [targets.json]]\n  \
             relabel_configs: [{{source_labels: [__address__], regex: '{dropped}', action: drop}}]\n"
        )
    };
    let list = |count| {
        let addresses: Vec<String> = (0..count).map(address).collect();
        let groups = addresses.chunks(TARGETS_PER_GROUP).enumerate();
        let groups =
            groups.map(|(n, all)| json!({"targets": all, "labels": {"rack": n.to_string()}}));
        std::fs::write(
            dir.path().join("new"),
            json!(groups.collect::<Vec<_>>()).to_string(),
        )?;
        std::fs::rename(dir.path().join("new"), dir.path().join("targets.json"))
    };
    let mut running = Running::start(engine, dir.path(), &config("none"), &[]).ready();
    let row = |step, stats| {
        writeln!(
            io::stdout(),
            "| {count} | {} | {step} | {stats} |",
            engine.name()
        )
    };
    list(count)?;
    row("first list", measure(&running, count))?;
    list(count - 1)?;
    row("one target goes", measure(&running, count - 1))?;
    std::fs::write(&running.config, config(&address(0)))?;
    running.process.signal(libc::SIGHUP);
    row("reload with another rule", measure(&running, count - 2))
}

/// Waits until the process has `targets` targets, and returns the measurements as table cells.
fn measure(running: &Running, targets: u32) -> String {
    let began = Instant::now();
    let cpu_before = running.process.cpu_seconds();
    let is_over = AtomicBool::new(false);
    let longest_wait = |path| {
        let mut longest = Duration::ZERO;
        while !is_over.load(Relaxed) && began.elapsed() < LIMIT {
            let asked = Instant::now();
            wait::until_some("it answers", LIMIT, || running.get(path).ok());
            longest = longest.max(asked.elapsed());
            std::thread::sleep(Duration::from_millis(20));
        }
        longest.as_millis()
    };
    std::thread::scope(|scope| {
        let waits = ["/-/healthy", "/-/ready"].map(|path| scope.spawn(move || longest_wait(path)));
        wait::until_true("the targets are there", LIMIT, || {
            let found = running.metric("prometheus_target_scrape_pool_targets", &[]);
            found == f64::from(targets)
        });
        let seconds = began.elapsed().as_secs_f64();
        // Wait so that deferred clean-up counts towards this measurement. Both engines also need a
        // pause between target updates.
        std::thread::sleep(Duration::from_secs(5));
        is_over.store(true, Relaxed);
        let [healthy, ready] = waits.map(|wait| wait.join().expect("no panic"));
        let cpu = running.process.cpu_seconds() - cpu_before;
        let [resident, peak] = ["VmRSS:", "VmHWM:"].map(|name| running.process.megabytes(name));
        format!("{seconds:.1} | {cpu:.1} | {resident:.0} | {peak:.0} | {healthy} | {ready}")
    })
}
