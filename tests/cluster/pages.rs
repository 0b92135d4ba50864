//! Clicks through the pages of a cluster with 10,000 targets in a real browser, and checks what
//! they show and that scraping is not disturbed.

mod browser;
mod explain;
mod series;

use browser::Browser;
use ringscrape_tests::debian;
use ringscrape_tests::load::Size;
use ringscrape_tests::place::Place;

use crate::Testbed;

const SIZE: Size = Size {
    targets: 10_000,
    series: 5,
    interval_s: 10,
};

fn click_through(browser: &mut Browser) {
    browser.expect(&["Remote write", "Samples per second"]);
    browser.click("Cluster");
    browser.expect(&["10,000", "(this node)"]);
    browser.wait_for(
        "[...document.querySelector('tbody').rows].map((row) => row.innerText[0]).join() == 'a,b,c'",
    );
    browser.click("Targets");
    browser.expect(&["10,000 of 10,000 up", "1–100 of 10,000", "/metrics"]);
    browser.click("Next");
    browser.expect(&["101–200 of 10,000"]);
    for owner in ["a", "c"] {
        browser.click("Owner");
        browser.wait_for(&format!(
            "[...document.querySelectorAll('[data-head=Owner]')].every((one) => one.innerText == '{owner}')"
        ));
    }
    browser.search("node-001234");
    browser.expect(&["1–1 of 1 ", "node-001234"]);
    browser.click("relabelling");
    browser.expect(&["scraped by", "__address__", "node-001234"]);
    browser.click("Discovery");
    browser.expect(&["10,000", "1–25"]);
    browser.click("Config file");
    browser.expect(&["scrape_configs:"]);
    browser.click("Flags");
    browser.expect(&["--cluster.node-name"]);
}

#[test]
fn pages_at_10_000_targets_do_not_stall_scraping() {
    let Some(chromium) = debian::program("chromium", "chromium") else {
        return;
    };
    let testbed = Testbed::new(SIZE, &Place::Loopback);
    let mut nodes = testbed.nodes(&["a", "b", "c"], &["--web.enable-remote-write-receiver"]);
    testbed.start(&mut nodes, 3);
    testbed.fleet.wait_rounds(1);

    let mut browser = Browser::start(&chromium, testbed.path());
    for (node, width) in nodes.iter().zip([1_000, 400]) {
        let agent = [("User-Agent", "<b>sender</b>")];
        node.send("POST", "/api/v1/write", &agent, "up 1")
            .expect(400);
        browser.open(&format!("http://{}/", node.web), width);
        browser.expect(&["Pushed samples", "<b>sender</b>", "not in snappy"]);
        click_through(&mut browser);
        let link = format!("http://{}/targets?search=node-001234", node.web);
        browser.open(&link, width);
        browser.expect(&["1–1 of 1 ", "node-001234"]);
    }
    assert!(browser.complaints.is_empty(), "{:?}", browser.complaints);
    // Open this page last, because its API request gets 404, which the browser logs as an error.
    browser.click("Stored configs");
    browser.expect(&["The scraping service is off"]);
    drop(browser);
    testbed.fleet.wait_rounds(1);
    testbed.assert_exactly_once("the pages were looked at");
    let report = testbed.fleet.report();
    eprintln!("distance from the slot: {}", report["jitter"]);
}
