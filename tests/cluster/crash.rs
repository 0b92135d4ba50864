//! Kills a node, and measures how soon the other nodes scrape its targets and how many scrapes are
//! missed.

use std::time::{Duration, Instant};

use ringscrape_tests::load::Size;
use ringscrape_tests::node;
use ringscrape_tests::place::Place;

use crate::Testbed;
use crate::planned::three;

const SIZE: Size = Size {
    targets: 1_000,
    series: 10,
    interval_s: 10,
};
/// The longest takeover that the nodes allow for with the default detection time of 2 s. A busy
/// machine needs that margin, and the cluster crate tests the exact time on a simulated clock.
const TAKEOVER_MS_MAX: f64 = 5_000.0;

#[test]
fn a_killed_node_is_taken_over_within_the_detection_time() {
    let testbed = Testbed::new(SIZE, &Place::Loopback);
    let mut nodes = three(&testbed, &[]);
    testbed.fleet.wait_rounds(1);
    node::wait_settled(&nodes[0]);
    let orphans = nodes[1].instances();
    assert!(
        orphans.len() > SIZE.targets / 6,
        "{} targets",
        orphans.len()
    );
    let killed_at = Instant::now();
    nodes[1].kill();
    node::wait_shared(&nodes, SIZE.targets);
    // Wait for two scrapes by the new owner: a gap is only detected by the scrape that follows it.
    testbed.fleet.wait_rounds(2);

    let before = Duration::from_secs(2 * SIZE.interval_s);
    let since = killed_at.elapsed();
    let arrivals = testbed.fleet.arrivals_ago_ms(since + before);
    let killed_ago_ms = since.as_secs_f64() * 1e3;
    let interval_ms = SIZE.interval_s as f64 * 1e3;
    let mut takeover_ms = Vec::new();
    let mut overdue_ms = Vec::new();
    for instance in &orphans {
        let ago = &arrivals[instance];
        let last = ago
            .iter()
            .copied()
            .filter(|ago| *ago > killed_ago_ms)
            .fold(f64::MAX, f64::min);
        let first = ago
            .iter()
            .copied()
            .filter(|ago| *ago <= killed_ago_ms)
            .fold(0.0, f64::max);
        assert!(first > 0.0, "{instance} is not scraped any more");
        takeover_ms.push(killed_ago_ms - first);
        // The target was due one interval after its last scrape.
        overdue_ms.push((last - interval_ms - first).max(0.0));
    }
    print_spread(
        "from the kill to the first scrape by the new owner",
        &mut takeover_ms,
    );
    print_spread("of these, after it was due", &mut overdue_ms);
    let worst = overdue_ms.last().copied().unwrap_or_default();
    assert!(worst <= TAKEOVER_MS_MAX, "a target waited {worst:.0} ms");

    let seen = testbed.fleet.report();
    eprintln!(
        "slots missed: {}, doubled: {}",
        seen["slots_missed"], seen["slots_doubled"]
    );
    let missed = seen["slots_missed"].as_u64().unwrap_or(u64::MAX);
    // The interval exceeds the failure detection time, so scrapes that were due before the takeover
    // ran late and were not missed.
    assert!(missed <= orphans.len() as u64, "{missed} slots missed");
    let survivors = seen["off_grid"].as_array().cloned().unwrap_or_default();
    for off in survivors {
        let instance = off["instance"].as_str().unwrap_or_default().to_owned();
        assert!(
            orphans.contains(&instance),
            "{off}: its owner was not killed"
        );
        assert!(off["missed"].as_u64() <= Some(1), "{off}");
    }
}

fn print_spread(what: &str, values_ms: &mut [f64]) {
    values_ms.sort_by(f64::total_cmp);
    let at = |share: f64| values_ms[((values_ms.len() - 1) as f64 * share) as usize];
    eprintln!(
        "{what}: p50 {:.0} ms, p99 {:.0} ms, max {:.0} ms",
        at(0.5),
        at(0.99),
        at(1.0)
    );
}
