//! Starts the program with Prometheus' flags for its web server and log, and checks their effect.

use ringscrape_tests::command::assert_contains;
use ringscrape_tests::engine::{Engine, Running};
use ringscrape_tests::{http, net};

use crate::LIMIT;

/// Starts ringscrape and waits until `{prefix}/-/ready` returns 200.
fn start(flags: &[&str], prefix: &str) -> Running {
    let mut running = Running::start_temp(Engine::Ringscrape, "", flags);
    let ready = || http::get(running.address, &format!("{prefix}/-/ready"));
    running.process.wait_serving(ready);
    running
}

fn location(running: &Running, path: &str) -> String {
    let response = running.send("GET", path, "");
    response.header("location").expect("a redirect").to_owned()
}

#[test]
fn all_routes_are_under_the_path_of_the_external_url() {
    let running = start(&["--web.external-url=https://proxy.test/a/b/"], "/a/b");
    let get = |path| running.get(path).expect("an answer");
    for path in [
        "/a/b/",
        "/a/b/metrics",
        "/a/b/web/main.js",
        "/a/b/api/v1/targets?state=any",
    ] {
        assert_eq!(get(path).status, 200, "{path}");
    }
    for path in ["/metrics", "/a/bmetrics", "/a/b/nothing"] {
        assert_eq!(get(path).status, 404, "{path}");
    }
    assert!(
        !get("/a/b/targets").text().contains("=\"/"),
        "a link leaves the prefix"
    );
    assert_eq!(location(&running, "/"), "/a/b/");
    assert_eq!(location(&running, "/a/b"), "/a/b/");
    assert_eq!(location(&running, "/a/b/clustering"), "/a/b/cluster");
    for (origin, status) in [("https://proxy.test", 200), ("https://other.test", 403)] {
        let response = http::request(
            running.address,
            "POST",
            "/a/b/-/reload",
            &[("Origin", origin)],
        );
        assert_eq!(response.expect("an answer").status, status, "{origin}");
    }
}

#[test]
fn a_proxy_may_take_the_prefix_off() {
    let running = start(&["--web.external-url=/agent", "--web.route-prefix=/"], "");
    assert_eq!(location(&running, "/clustering"), "/agent/cluster");
}

#[test]
fn a_second_address_is_served_and_quit_stops_the_process() {
    let second = net::free_address();
    let flags = [
        &format!("--web.listen-address={second}"),
        "--log.format=logfmt",
        "--storage.remote.flush-deadline=1m",
    ];
    let mut running = start(&flags, "");
    assert_eq!(http::get(second, "/-/quit").expect("an answer").status, 405);
    assert_eq!(
        http::post(second, "/-/quit").expect("an answer").status,
        200
    );
    assert!(running.process.wait(LIMIT).success());
    let log = running.process.log();
    assert_contains(&log, " msg=\"ringscrape starts\"");
}
