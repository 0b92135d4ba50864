//! Checks that the health checks add little to the traffic of a large cluster.

use ringscrape_simulator::steady_traffic;

/// The bytes per node and second that the simulator of release `0b7c0af` sends in the same run.
const RELEASED: f64 = 1_052.0;

#[test]
fn a_hundred_nodes_send_at_most_half_more_than_the_release() {
    // Reports stop growing at this number of jobs.
    let traffic = steady_traffic(100, 2_048).unwrap();
    assert!(traffic.reports > 0.0, "{traffic:?}");
    assert!(
        traffic.membership + traffic.reports <= 1.5 * RELEASED,
        "{traffic:?}"
    );
}
