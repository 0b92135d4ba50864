//! Checks that targets that come and go do not pile up in the open segment.

use ringscrape_wal::definition::{Layout, Route, Target, next_id};
use ringscrape_wal::log::{LogOptions, ShardLog};
use ringscrape_wal::scrape::Scrape;
use std::sync::Arc;

#[test]
fn a_segment_is_closed_once_most_of_its_targets_are_gone() {
    for (forgets, segments) in [(false, 1), (true, 2)] {
        let mut wal = ShardLog::new(LogOptions::default(), 1);
        let route = Route::new([]);
        let layout = Arc::new(Layout {
            id: next_id(),
            runs: Box::default(),
            len: 0,
        });
        for key in 0..11_000 {
            let target = Target::new(key, Box::default());
            let scrape = Scrape {
                target: target.clone(),
                route: route.clone(),
                timestamp_ms: 0,
                layout: layout.clone(),
                values: Vec::new(),
                stale: Box::default(),
                sides: None,
            };
            wal.append(Arc::new(scrape), 0);
            if forgets {
                wal.forget_target(target.id);
            }
        }
        assert_eq!(wal.stats().segments_created, segments);
    }
}
