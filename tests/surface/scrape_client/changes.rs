//! Replaces credential files and restarts servers, and checks that the engine adapts without a
//! reload.

use super::site::{Site, TLS, UP, https};
use ringscrape_tests::net::free_address;

#[test]
fn files_that_are_missing_wrong_and_replaced() {
    let Some(mut site) = Site::new() else { return };
    let tls = free_address();
    let password = site.demand("$http_authorization", "Basic bWU6aHVzaA==");
    let subject = site.demand("$ssl_client_s_dn", "CN=client");
    site.nginx(&[format!("listen {tls} ssl; ssl_verify_client optional;")]);
    let basic = "basic_auth: {username: me, password_file: now.txt}";
    site.job(tls, &[TLS, basic, &password], "password_file*now.txt");
    site.job(
        tls,
        &[&https("cert_file: now.pem, key_file: now.key"), &subject],
        "now.pem",
    );
    site.job(
        tls,
        &["scheme: https, tls_config: {ca_file: now.ca}"],
        "ca_file*now.ca",
    );
    let engine = site.engine("auto");
    engine.expect(&site.expected);
    let copy = |from, to| site.write(to, &site.read(from));

    site.write("now.txt", "hushed");
    copy("server.pem", "now.pem");
    copy("server.key", "now.key");
    copy("ca.pem", "now.ca");
    engine.expect(&["401", "401", UP]);

    site.write("now.txt", "hush");
    copy("client.pem", "now.pem");
    copy("other.pem", "now.ca");
    engine.expect(&[UP, "is not the key of", "unknown authority"]);

    std::fs::remove_file(site.path("now.txt")).expect("it was written");
    copy("client.key", "now.key");
    copy("ca.pem", "now.ca");
    engine.expect(&["now.txt", UP, UP]);
}

#[test]
fn many_targets_that_restart_together_are_reached_again() {
    let Some(mut site) = Site::new() else { return };
    let tls = free_address();
    let servers = [format!("listen {tls} ssl backlog=1024;")];
    site.nginx(&servers);
    site.targets_per_job = 600;
    // One server does all handshakes, at 2 ms each. If it falls behind by a timeout, every scrape
    // needs another one, and it never catches up.
    site.job(tls, &[TLS, "scrape_interval: 10s, scrape_timeout: 10s"], UP);
    let engine = site.engine("auto");
    engine.expect(&[UP]);
    site.servers.clear();
    engine.expect(&["connection refused"]);
    site.authority
        .issue("server", "/CN=renewed", "IP:127.0.0.1");
    site.nginx(&servers);
    engine.expect(&[UP]);
}
