//! Opens more connections than the web server has capacity for, and checks that probes are
//! answered.

use std::io::Write as _;
use std::net::TcpStream;

use ringscrape_tests::engine::Running;

use crate::ringscrape;

#[test]
fn probes_and_writes_pass_a_crowd_of_unfinished_requests() {
    let Some(engine) = ringscrape() else { return };
    let config = "scraping_service: {enabled: true, kvstore: {store: local}}\n";
    let running = Running::start_temp(engine, config, &["--shards=1"]).ready();
    let head = "PUT /agent/api/v1/config/a HTTP/1.1\r\nHost: localhost\r\n";
    let mut evicted = 0.0;
    for (number, rest) in ["", "Content-Length: 100\r\n\r\na"].iter().enumerate() {
        let stall = |_| {
            let mut client = TcpStream::connect(running.address).unwrap();
            client.write_all([head, rest].concat().as_bytes()).unwrap();
            client
        };
        let _crowd = Vec::from_iter((0..160).map(stall));
        for path in ["/-/healthy", "/-/ready", "/metrics"] {
            running.get(path).unwrap().expect(200);
        }
        let stored = running.put_config(&format!("c{number}"), "scrape_configs: []\n");
        stored.expect(201);
        // The space was made by eviction, not by a timeout.
        let metric = "ringscrape_web_connections_evicted_total";
        evicted = running.wait_for_metric(metric, &[], evicted + 32.0);
    }
}
