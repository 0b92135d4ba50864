//! Tests with a name server that does what `dnsmasq` cannot: it answers late, or fails once.

use std::collections::BTreeSet;
use std::net::UdpSocket;
use std::sync::atomic::{AtomicU8, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use super::*;

const SERVER_FAILURE: u8 = 2;
const NO_SUCH_NAME: u8 = 3;

/// Serves DNS until the result is dropped. For the name of an A query, `script` returns the last
/// byte of a loopback address, whose TTL is an hour, or a response code. It may sleep.
fn name_server(
    network: &Network,
    script: impl Fn(&str) -> Result<u8, u8> + Send + Sync + 'static,
) -> Arc<()> {
    let socket = network.within(|| UdpSocket::bind("127.0.0.53:53").expect("the port is free"));
    socket
        .set_read_timeout(Some(Duration::from_secs(1)))
        .expect("it is a socket");
    let guard = Arc::new(());
    let alive = Arc::downgrade(&guard);
    thread::spawn(move || {
        let socket = &socket;
        let script = &script;
        let mut query = [0; 512];
        thread::scope(|scope| {
            while alive.strong_count() > 0 {
                if let Ok((_, client)) = socket.recv_from(&mut query) {
                    scope.spawn(move || socket.send_to(&respond(&query, script), client));
                }
            }
        });
    });
    guard
}

fn respond(query: &[u8], script: impl Fn(&str) -> Result<u8, u8>) -> Vec<u8> {
    let mut at = 12;
    let mut labels = Vec::new();
    while let length @ 1.. = usize::from(query[at]) {
        labels.push(String::from_utf8_lossy(&query[at + 1..][..length]));
        at += 1 + length;
    }
    let is_a = query[at + 2] == 1;
    let reply = if is_a {
        script(&labels.join("."))
    } else {
        Err(0)
    };
    let code = reply.err().unwrap_or(0);
    let count = u8::from(reply.is_ok());
    let header = [0x81, 0x80 | code, 0, 1, 0, count, 0, 0, 0, 0];
    let mut response = [&query[..2], &header, &query[12..at + 5]].concat();
    if let Ok(last) = reply {
        response.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 14, 16, 0, 4, 127, 0, 0, last]);
    }
    response
}

#[test]
fn a_slow_response_or_one_failure_does_not_lead_to_the_next_search_domain() {
    let resolv_conf = format!("{SERVER}search own.test other.test\noptions timeout:20\n");
    let Some(network) = Network::new(&resolv_conf) else {
        return;
    };
    let failed = Mutex::new(BTreeSet::new());
    let _server = name_server(&network, move |name| match name.split_once('.') {
        Some((_, "other.test")) => Ok(3),
        Some((host, "own.test")) if host.starts_with("slow") => {
            thread::sleep(Duration::from_millis(2_600));
            Ok(2)
        }
        Some(_) if failed.lock().unwrap().insert(name.to_owned()) => Err(SERVER_FAILURE),
        Some(_) => Ok(2),
        None => Err(NO_SUCH_NAME),
    });
    let exporter = network.exporter();
    let mut jobs = Vec::new();
    let mut endpoints = Vec::new();
    for kind in ["slow", "shaky"] {
        let target = format!("{kind}-target");
        let found = format!("{kind}-found");
        jobs.push(job(&target, &target));
        let source = json!([{"names": [found], "type": "A", "port": 9100}]);
        let path = format!("/{found}");
        jobs.push(json!({"job_name": found, "metrics_path": path, "dns_sd_configs": source}));
        let url = format!("http://{kind}-receiver:9100/{kind}-receiver");
        endpoints.push(json!({"url": url, "queue_config": {"batch_send_deadline": "1s"}}));
    }
    let mut config = config(1, &jobs);
    config["remote_write"] = endpoints.into();
    let _agent = network.run(&config.to_string());
    for role in ["target", "found", "receiver"] {
        for path in [format!("/slow-{role}"), format!("/shaky-{role}")] {
            let count = |last| exporter.count(local(last), &path);
            wait::until_true(&path, LIMIT, || count(2) + count(3) > 0);
            assert_eq!(count(3), 0, "{path}");
        }
    }
}

#[test]
fn a_name_with_a_long_ttl_is_looked_up_after_a_failure_and_after_a_few_seconds() {
    let Some(network) = Network::new(SERVER) else {
        return;
    };
    // Nothing listens at the first address.
    let last = Arc::new(AtomicU8::new(9));
    let current = last.clone();
    let _server = name_server(&network, move |_| Ok(current.load(Relaxed)));
    let exporter = network.exporter();
    let agent = network.run(&config(1, &[job("app", "app.test")]).to_string());
    agent.wait_for("app", "down", "connection refused");
    last.store(2, Relaxed);
    let refused = || agent.scrapes().1;
    let before = refused();
    wait_scraped(&exporter, 2, "/app", 1);
    // The metric may lag by one scrape, and one may have been on its way.
    assert!(
        refused() - before <= 3,
        "{} more failures",
        refused() - before
    );

    last.store(3, Relaxed);
    let before = exporter.count(local(2), "/app");
    wait_scraped(&exporter, 3, "/app", 1);
    assert!(exporter.count(local(2), "/app") - before <= 10);
}
