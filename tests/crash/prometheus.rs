//! Kills the engine while it writes to Debian's Prometheus, and checks that PromQL finds every
//! scrape.
//!
//! Prometheus rejects a whole request if one of its samples is out of order. Samples resent after a
//! kill must therefore neither cause the loss of other samples nor trigger many rejected requests.

use ringscrape_tests::engine::{Engine, sum_of_metric};
use ringscrape_tests::prometheus::Prometheus;
use ringscrape_tests::{http, wait};

use super::*;

const KILLS: usize = 10;
const TARGETS: u64 = 30;
/// The maximum number of rejected requests per restart. Each of the two shards may spend 64 saved
/// divisions, of two requests each, on scrapes that come twice. Each of those costs a few more. An
/// unlimited search would take 100 for each scrape.
const REFUSED_MAX: f64 = 500.0;

/// The number of write requests that Prometheus has rejected so far.
fn refused_requests(receiver: &Prometheus) -> f64 {
    let page = http::get(receiver.address, "/metrics");
    let page = page.expect("Prometheus answers").text();
    let all = |labels: &[&str]| sum_of_metric(&page, "prometheus_http_requests_total", labels);
    let writes = "handler=\"/api/v1/write\"";
    all(&[writes]) - all(&[writes, "code=\"200\""]) - all(&[writes, "code=\"204\""])
}

/// The (target, scrape number) pairs that PromQL finds, querying one series per target.
fn found(receiver: &Prometheus) -> BTreeSet<(u64, u64)> {
    let samples = receiver.samples("load{i='7'}[30m]").into_iter();
    samples.map(|(_, value)| scrape_of_value(value)).collect()
}

#[test]
fn promql_finds_every_scrape_after_kill_9() {
    let engine = Engine::subject();
    if !engine.is_there() {
        return;
    }
    let Some(receiver) = Prometheus::start(&[]) else {
        return;
    };
    let mut random = Random::new();
    eprintln!("seed {}", random.seed);
    let mut setup = Setup::new(engine);
    let url = format!("http://{}/api/v1/write", receiver.address);
    setup.config = configuration(&setup.exporter, &url, TARGETS);

    let mut running = setup.start(&[]);
    let mut interruptions = Vec::new();
    let mut refused = 0.0;
    let mut extra = Vec::new();
    for _ in 0..KILLS {
        // Sleep for a random time, so that the kill hits an arbitrary moment.
        std::thread::sleep(Duration::from_millis(2500 + random.below(1000)));
        let now = refused_requests(&receiver);
        extra.push(now - refused);
        refused = now;
        let from = Instant::now();
        running.process.kill();
        setup.wait_idle();
        interruptions.push(Interruption::new(Signal::Kill, from, &[]));
        running = setup.start(&[]);
    }
    let required = required_scrapes(&setup.exporter, &interruptions);
    let missing = || {
        let found = found(&receiver);
        let wanted = required.iter().map(target_and_number);
        wanted
            .filter(|scrape| !found.contains(scrape))
            .collect::<Vec<_>>()
    };
    let state = || format!("not found: {:?}", missing());
    wait::until("PromQL finds all required scrapes", LIMIT, state, || {
        std::thread::sleep(Duration::from_millis(200));
        missing().is_empty().then_some(())
    });
    extra.push(refused_requests(&receiver) - refused);
    eprintln!("requests refused after each start: {extra:?}");
    assert!(
        extra.iter().all(|refused| *refused <= REFUSED_MAX),
        "{extra:?}"
    );
    assert!(running.process.terminate(LIMIT).success());
}
