//! Checks that every HTTP route in `tests/released/routes.txt` is still served, and that the port
//! without a password serves no more than it should.

use ringscrape_tests::engine::Running;
use ringscrape_tests::files::{temp_dir, write_file};
use ringscrape_tests::http;
use ringscrape_tests::place::Place;

use crate::{LIMIT, ringscrape};

#[test]
fn released_routes_are_served() {
    let Some(engine) = ringscrape() else { return };
    let config = "scraping_service: {enabled: true, kvstore: {store: local}}\n";
    let mut running = Running::start_temp(engine, config, &[]).ready();
    let mut is_served = |route: &str| {
        let (method, path) = route.split_once(' ').expect("METHOD PATH");
        let response = running.send(method, path, "");
        if path == "/-/quit" && response.status == 200 {
            assert!(running.process.wait(LIMIT).success());
            running.restart();
        }
        // A 404 or 405 from the router has no body, whereas one from a handler has an error
        // message.
        !(matches!(response.status, 404 | 405) && response.body.is_empty())
    };
    assert!(!is_served("GET /api/v1/nothing") && !is_served("DELETE /metrics"));
    let routes = include_str!("../released/routes.txt").lines();
    let gone: Vec<&str> = routes.filter(|route| !is_served(route)).collect();
    assert!(
        gone.is_empty(),
        "these routes must keep working (engine/docs/compatibility.md): {gone:#?}"
    );
}

#[test]
fn the_monitoring_address_serves_only_probes_and_metrics_and_needs_no_password() {
    let Some(engine) = ringscrape() else { return };
    let dir = temp_dir();
    let open = Place::Loopback.address(9096);
    let file = dir.path().join("web.yml");
    let hash = "$2y$10$X0h1gDsPszWURQaxFh.zoubFi6DXncSjhoQNJgRrnGs7EsimhC7zG";
    write_file(&file, format!("basic_auth_users: {{ann: {hash}}}"));
    let users = format!("--web.config.file={}", file.display());
    let address = format!("--web.monitoring-address={open}");
    let mut running = Running::start_temp(engine, "{}", &[&users, &address]);
    running.process.wait_serving(|| http::get(open, "/-/ready"));
    for route in include_str!("../released/routes.txt").lines() {
        let (method, path) = route.split_once(' ').expect("METHOD PATH");
        running.send(method, path, "").expect(401);
        let is_open = ["/-/healthy", "/-/ready", "/metrics"].contains(&path);
        let response = http::request(open, method, path, &[]).expect("the node answers");
        assert_eq!(response.status, if is_open { 200 } else { 404 }, "{route}");
    }
}
