//! Tests how samples are counted that the receiver refuses after a restart.

use super::bench::{Bench, queue_options, small, source, status};
use crate::ShardQueue;

#[test]
fn only_what_was_sent_before_a_restart_counts_as_resent_when_it_is_too_old() {
    let mimir = "beyond the out-of-order time window (err-mimir-sample-timestamp-too-old)";
    for (code, text, resent) in [
        (400, "out of bounds", 4),
        (400, "too old sample", 4),
        (400, mimir, 4),
        (409, "add 4 samples: out of bounds", 4),
        (400, "out of order sample", 24),
        (409, "add 4 samples: out of order", 24),
    ] {
        let mut bench = Bench::new(small());
        let start = bench.wal.end();
        bench.scrape(&source(0, 4));
        let cursor = (start, bench.wal.end());
        (1..6).for_each(|key| bench.scrape(&source(key, 4)));
        let options = queue_options(small(), cursor, bench.wal.end());
        bench.queue = ShardQueue::open(options, bench.now());
        bench.run(|_| status(code, text));
        assert_eq!(bench.queue.stats().samples_resent, resent, "{text}");
        assert_eq!(bench.sent_and_failed(), (0, 24 - resent), "{text}");
    }
}
