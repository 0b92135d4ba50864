//! Follows a flood of series from the first page to its label, and looks at a target that fails,
//! with markup in all that the targets send.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use ringscrape_tests::exporter::{Exporter, Page};
use ringscrape_tests::files::temp_dir;
use ringscrape_tests::recorder::Recorder;
use ringscrape_tests::{debian, node};

use super::browser::Browser;

const MARKUP: &str = "<img src=x onerror=alert(1)><b>";
const HAS_NO_MARKUP: &str = "document.querySelector('main img, main b') === null";

fn first_row_is(browser: &mut Browser, start: &str) {
    browser.wait_for(&format!(
        "document.querySelector('tbody th').innerText.startsWith({start:?}) && {HAS_NO_MARKUP}"
    ));
}

fn find_the_flood(browser: &mut Browser) {
    browser.expect(&["Series that changed most", "+300"]);
    browser.click("shop");
    browser.expect(&["job shop", "+300"]);
    first_row_is(browser, "orders_total");
    browser.click("orders_total");
    first_row_is(browser, "user_id");
    browser.click("user_id");
    first_row_is(browser, MARKUP);
    browser.click("saves 20");
    browser.expect(&[
        "[__name__, user_id]",
        r"orders_total;<img src=x onerror=alert\(1\)><b>",
    ]);
    browser.click("Before the rules");
    browser.expect(&["320 after the rules", MARKUP]);
    browser.wait_for("document.querySelector('.tabs nav a').click(), true");
    first_row_is(browser, "shop");
}

fn look_at_targets(browser: &mut Browser) {
    browser.click("Targets");
    browser.expect(&["20 of 21 up"]);
    browser.click("Samples");
    browser.wait_for("document.querySelector('[data-head=Samples]').innerText == '802'");
    browser.click("Size");
    browser.wait_for("document.querySelector('[aria-sort=descending]').innerText == 'Size'");
    browser.wait_for("document.querySelector('tbody a').click(), true");
    browser.expect(&["from 802 samples", "3 earlier", "orders_total"]);
    browser.click("Fetch now");
    browser.expect(&[&format!("user_id=\"{MARKUP}\"")]);
    browser.wait_for(HAS_NO_MARKUP);

    browser.click("Overview");
    // Until the first page is there, the next click would follow the link to the target itself.
    browser.expect(&["Targets that are down"]);
    browser.click("http://");
    browser.expect(&[
        "status 503",
        "The body began with",
        &format!("{MARKUP} is busy"),
    ]);
    browser.click("Fetch now");
    browser.wait_for("document.querySelectorAll('pre.body').length == 2");
    browser.wait_for(HAS_NO_MARKUP);
    browser.click("Cluster");
    browser.expect(&["Members", "Lag of", "peak"]);
}

#[test]
fn three_clicks_lead_to_the_label_of_a_flood() {
    let Some(chromium) = debian::program("chromium", "chromium") else {
        return;
    };
    let is_flooding = Arc::new(AtomicBool::new(false));
    let flood = is_flooding.clone();
    let exporter = Exporter::start(move |scrape| {
        let path = scrape.request.path();
        if path == "/20" {
            let page = Page::text(format!("{MARKUP} is busy"));
            return Page {
                status: 503,
                ..page
            };
        }
        let users = if path == "/7" && flood.load(Relaxed) {
            300
        } else {
            0
        };
        let large = (0..500).map(|number| format!("large{{number=\"{number}\"}} 1\n"));
        let users = (0..users).map(|user| format!("orders_total{{user_id=\"{user}\"}} 1\n"));
        let known = format!("orders_total{{user_id=\"{MARKUP}\"}} 1\nsmall 1\n");
        Page::text(String::from_iter(large.chain(users).chain([known])))
    });
    let recorder = Recorder::start();
    let dir = temp_dir();
    let config = format!(
        "remote_write: [{{url: '{}'}}]\n\
         scrape_configs: [{{job_name: shop, scrape_interval: 2s, static_configs: {}}}]",
        recorder.url("w"),
        exporter.static_configs(21, "instance"),
    );
    let mut nodes = node::on_loopback(dir.path(), &["a", "b"], &config, &[]);
    let peers = node::addresses(&nodes);
    nodes.iter_mut().for_each(|node| node.start(&peers));
    node::wait_shared(&nodes, 21);
    let mut browser = Browser::start(&chromium, dir.path());
    browser.open(&format!("http://{}/cardinality", nodes[0].web), 1_400);
    browser.expect(&["10,145", "on 2 of 2 nodes"]);
    is_flooding.store(true, Relaxed);

    // Each target is looked at through its owner and through the other node.
    for (node, width) in nodes.iter().zip([1_400, 400]) {
        browser.open(&format!("http://{}/", node.web), width);
        find_the_flood(&mut browser);
        look_at_targets(&mut browser);
    }
    assert!(browser.complaints.is_empty(), "{:?}", browser.complaints);
}
