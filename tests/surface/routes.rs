//! Checks that every HTTP route in `tests/released/routes.txt` is still served.

use ringscrape_tests::engine::Running;

use crate::{LIMIT, ringscrape};

#[test]
fn released_routes_are_served() {
    let Some(engine) = ringscrape() else { return };
    let config = "scraping_service: {enabled: true, kvstore: {store: local}}\n";
    let mut running = Running::start_temp(engine, config, &[]).ready();
    let mut is_served = |route: &str| {
        let (method, path) = route.split_once(' ').expect("METHOD PATH");
        let answer = running.send(method, path, "");
        if path == "/-/quit" && answer.status == 200 {
            assert!(running.process.wait(LIMIT).success());
            running.restart();
        }
        // A 404 or 405 from the router has no body, whereas one from a handler has an error
        // message.
        !(matches!(answer.status, 404 | 405) && answer.body.is_empty())
    };
    assert!(!is_served("GET /api/v1/nothing") && !is_served("DELETE /metrics"));
    let routes = include_str!("../released/routes.txt").lines();
    let gone: Vec<&str> = routes.filter(|route| !is_served(route)).collect();
    assert!(
        gone.is_empty(),
        "these routes must keep working (engine/docs/compatibility.md): {gone:#?}"
    );
}
