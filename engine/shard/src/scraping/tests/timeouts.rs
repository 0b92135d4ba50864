//! Tests which time counts against the timeout of a scrape.

use super::*;
use ringscrape_exposition::Dialect;
use ringscrape_fetch::BodySink;

#[test]
fn a_body_gets_back_the_time_that_the_shard_spent_on_new_lines() {
    for (has_body, own_s, timeout_s) in [(true, 0, 10), (true, 5, 15), (false, 5, 10)] {
        let mut shard = Shard::new(0);
        shard.assign_last_slot(move_to("b"));
        let now_ms = shard.now_ms();
        shard.begin_fetch();
        if has_body {
            shard.scrapes.head(0, Dialect::Text).unwrap();
        }
        shard.scrapes.body_check_us = own_s * 1_000_000;
        for (at_s, scraped) in [(timeout_s - 1, 0), (timeout_s + 1, 1)] {
            shard.at(now_ms + at_s * 1_000);
            assert_eq!(shard.scraped(), scraped, "{has_body} {own_s} {at_s}");
        }
    }
}
