//! Tests batching, retries, metadata and reloads of the queue, each with a few scripted responses.

use super::bench::{Bench, START_MS, Source, retry_after, small, source, status};
use super::decode::decode_body;
use super::model::endpoint;
use crate::{DropCause, Notice, SendResult};
use ringscrape_model::labels::Labels;
use ringscrape_wal::scrape::Position;
use std::sync::Arc;

#[test]
fn a_small_batch_waits_for_the_deadline_and_a_full_one_does_not() {
    let mut bench = Bench::new(small());
    let a = source(1, 4);
    let b = source(2, 6);
    bench.scrape(&a);
    assert!(bench.poll().is_empty());
    assert_eq!(bench.polled.wake_at_ms, Some(START_MS + 5_000));
    assert!(bench.after_ms(4_999).is_empty());
    assert_eq!(bench.after_ms(1).len(), 1);

    bench.scrape(&b);
    assert!(bench.poll().is_empty());
    // The batch becomes full, but cannot be sent while a request with samples of target `a` is
    // still in flight.
    bench.scrape(&a);
    assert!(bench.poll().is_empty());
    assert_eq!(bench.queue.stats().samples_pending, 14);
}

#[test]
fn a_batch_worth_a_request_waits_200_ms() {
    let mut large = endpoint();
    large.queue.samples_per_send_max = 20_000;
    let mut bench = Bench::new(large);
    // 15,000 samples of about 53 bytes each make a batch of more than 64 KiB.
    let big = source(1, 15_000);
    bench.scrape(&big);
    assert!(bench.poll().is_empty());
    assert_eq!(bench.polled.wake_at_ms, Some(START_MS + 200));
    assert_eq!(bench.after_ms(200).len(), 1);
}

#[test]
fn what_a_full_batch_leaves_over_waits_for_the_next_scrapes_unless_targets_move() {
    for (is_hurried, wait_ms) in [(false, 500), (true, 200)] {
        let mut large = endpoint();
        large.queue.samples_per_send_max = 10_000;
        let mut bench = Bench::new(large);
        if is_hurried {
            bench.queue.hurry(bench.now());
        }
        let acknowledge = |bench: &mut Bench, after_ms| {
            let requests = bench.after_ms(after_ms);
            assert_eq!(requests.len(), 1);
            let now = bench.now();
            bench
                .queue
                .on_result(requests[0].id, &status(204, ""), 1, now);
        };
        bench.scrape(&source(1, 6_000));
        bench.scrape(&source(2, 6_000));
        acknowledge(&mut bench, 0);
        assert!(bench.after_ms(wait_ms - 1).is_empty());
        acknowledge(&mut bench, 1);

        bench.scrape(&source(3, 6_000));
        assert!(bench.poll().is_empty());
        acknowledge(&mut bench, 200);
    }
}

#[test]
fn a_batch_goes_at_once_if_no_scrape_is_due_before_its_deadline() {
    let mut bench = Bench::new(small());
    let end_ms = START_MS + 5_000;
    bench.queue.expect_none_before(end_ms - 1);
    bench.scrape(&source(1, 4));
    assert!(bench.poll().is_empty());
    bench.queue.expect_none_before(end_ms);
    assert_eq!(bench.poll().len(), 1);
    assert!(bench.poll().is_empty());
}

#[test]
fn a_small_batch_goes_soon_when_targets_have_moved() {
    let mut bench = Bench::new(small());
    bench.scrape(&source(1, 4));
    assert!(bench.poll().is_empty());
    assert!(bench.after_ms(1_000).is_empty());
    bench.queue.hurry(bench.now());
    assert_eq!(bench.poll().len(), 1);

    bench.scrape(&source(2, 4));
    assert!(bench.poll().is_empty());
    assert_eq!(bench.after_ms(200).len(), 1);

    // Later batches wait for the full deadline again.
    assert!(bench.after_ms(2_000).is_empty());
    bench.scrape(&source(3, 4));
    assert!(bench.poll().is_empty());
    assert!(bench.after_ms(4_999).is_empty());
    assert_eq!(bench.after_ms(1).len(), 1);
}

#[test]
fn a_batch_goes_on_filling_while_no_request_is_free() {
    let mut bench = Bench::new(small());
    let sources: Vec<Source> = (0..5).map(|key| source(key, 3)).collect();
    bench.scrape(&sources[0]);
    bench.now_ms += 6_000;
    assert!(bench.poll_with(0).is_empty());
    bench.scrape(&sources[1]);
    bench.scrape(&sources[2]);
    assert!(bench.poll_with(0).is_empty());
    // A fourth scrape would make 12 samples, which is too many, so it goes into the next batch.
    bench.scrape(&sources[3]);
    let request = bench.only_request();
    assert_eq!(request.samples, 9);
    bench.queue.flush();
    assert_eq!(bench.only_request().samples, 3);
}

#[test]
fn a_large_record_goes_in_slices_that_may_be_in_flight_together() {
    let mut bench = Bench::new(small());
    let large = source(1, 25);
    bench.scrape(&large);
    bench.queue.flush();
    let requests = bench.poll();
    let sizes: Vec<u32> = requests.iter().map(|request| request.samples).collect();
    assert_eq!(sizes, [10, 10, 5]);
    let begin = Position::new(1, 0);
    for at in [2, 1, 0] {
        assert_eq!(bench.queue.cursor().0, begin);
        bench.respond(&requests[at], &status(200, ""));
    }
    assert_eq!(bench.queue.cursor().0, bench.wal.end());
}

#[test]
fn the_rest_of_a_large_record_does_not_wait_for_long() {
    let mut bench = Bench::new(small());
    bench.scrape(&source(1, 23));
    assert_eq!(bench.poll().len(), 2);
    assert_eq!(bench.polled.wake_at_ms, Some(START_MS + 200));
    assert_eq!(bench.after_ms(200).len(), 1);

    // The next batch waits for the full deadline.
    bench.scrape(&source(2, 3));
    assert!(bench.after_ms(1_000).is_empty());
}

#[test]
fn the_mark_waits_for_the_oldest_and_the_sent_mark_does_not() {
    let mut bench = Bench::new(small());
    for key in 0..3 {
        bench.scrape(&source(key, 10));
    }
    let requests = bench.poll();
    assert_eq!(requests.len(), 3);
    let start = bench.wal.entries[0].position;
    assert_eq!(bench.queue.cursor(), (start, bench.wal.end()));
    bench.respond(&requests[2], &status(200, ""));
    bench.respond(&requests[1], &status(200, ""));
    assert_eq!(bench.queue.cursor().0, start);
    assert_eq!(bench.queue.stats().batches_pending, 1);
    bench.now_ms += 7_000;
    let stats = bench.queue.stats();
    assert_eq!(stats.lag_ms(bench.now_ms as i64), 7_000);
    bench.respond(&requests[0], &status(200, ""));
    assert!(bench.is_done());
    assert_eq!(bench.queue.stats().lag_ms(bench.now_ms as i64), 0);
}

#[test]
fn a_failure_is_retried_for_ever_with_growing_pauses() {
    let mut bench = Bench::new(small());
    bench.scrape(&source(1, 10));
    let mut request = bench.only_request();
    let failures = [
        SendResult::TimedOut,
        SendResult::Failed("refused".to_owned()),
        status(500, ""),
        status(429, ""),
    ];
    let mut pause_ms = 30;
    for attempt in 1..100 {
        let failure = &failures[attempt as usize % failures.len()];
        bench.respond(&request, failure);
        assert!(bench.after_ms(pause_ms - 1).is_empty());
        bench.now_ms += 1;
        let again = bench.only_request();
        assert_eq!(again.attempt, attempt);
        assert_eq!(again.body, request.body);
        assert_ne!(again.id, request.id);
        request = again;
        pause_ms = (pause_ms * 2).min(5_000);
    }
    bench.respond(&request, &status(204, ""));
    let stats = bench.queue.stats();
    assert_eq!((stats.samples_sent, stats.samples_failed()), (10, 0));
    assert_eq!(stats.samples_retried, 990);
    assert_eq!(stats.timestamp_ms_highest_sent, START_MS as i64);
}

#[test]
fn an_accepted_retry_shortens_the_pauses_of_the_others() {
    let mut bench = Bench::new(small());
    for key in 0..2 {
        bench.scrape(&source(key, 10));
    }
    let mut requests = bench.poll();
    // Both go on to a pause of 960 ms.
    for pause_ms in [30, 60, 120, 240, 480] {
        for request in &requests {
            bench.respond(request, &status(503, ""));
        }
        requests = bench.after_ms(pause_ms);
    }
    let [failed, retried] = requests.try_into().unwrap();
    bench.respond(&failed, &status(503, ""));
    let failed_ms = bench.now_ms;

    // A request that never failed says nothing of those that did.
    bench.send(&source(3, 10), &status(204, ""));
    assert!(bench.after_ms(10).is_empty());
    assert_eq!(bench.polled.wake_at_ms, Some(failed_ms + 960));

    bench.respond(&retried, &status(204, ""));
    assert!(bench.after_ms(19).is_empty(), "within `min_backoff`");
    let [again] = bench.after_ms(1).try_into().unwrap();
    assert_eq!(again.body, failed.body);

    // The pause still grows, in case the fault is in the request.
    bench.respond(&again, &status(503, ""));
    assert!(bench.poll().is_empty());
    assert_eq!(bench.polled.wake_at_ms, Some(failed_ms + 30 + 1_920));
}

#[test]
fn no_younger_request_takes_the_turn_of_one_that_has_met_a_busy_store() {
    for code in [429, 500] {
        let mut bench = Bench::new(small());
        bench.send(&source(0, 10), &status(code, ""));
        bench.scrape(&source(1, 10));
        assert!(bench.after_ms(29).is_empty());
        // One error may be chance, so the first repeat has company.
        let [oldest, younger] = bench.after_ms(1).try_into().unwrap();
        bench.respond(&oldest, &status(code, ""));
        bench.respond(&younger, &status(code, ""));
        assert!(bench.after_ms(59).is_empty());
        let [again] = bench.after_ms(1).try_into().unwrap();
        assert_eq!(again.body, oldest.body);
        bench.respond(&again, &status(204, ""));
        assert_eq!(bench.only_request().body, younger.body);
    }
}

#[test]
fn retry_after_holds_everything_back_and_a_configuration_fault_is_reported() {
    let mut bench = Bench::new(small());
    bench.send(&source(0, 10), &retry_after(503, "", Some(20_000)));
    bench.scrape(&source(1, 10));
    assert!(bench.after_ms(19_999).is_empty());
    assert_eq!(bench.polled.wake_at_ms, Some(START_MS + 20_000));
    let requests = bench.after_ms(1);
    assert_eq!(requests.len(), 2);
    let retrying = Notice::Retrying {
        answer: "503:".to_owned(),
    };
    assert_eq!(bench.queue.take_notices(), [retrying]);

    bench.respond(&requests[0], &status(401, "who\nare you"));
    let notice = Notice::ConfigFault {
        code: 401,
        reason: "who are you".to_owned(),
    };
    assert_eq!(bench.queue.take_notices(), [notice]);
    assert_eq!(bench.queue.stats().config_faults, 1);
}

#[test]
fn an_age_limit_drops_what_waited_too_long() {
    let mut endpoint = small();
    endpoint.queue.sample_age_limit_ms = 60_000;
    let mut bench = Bench::new(endpoint);
    bench.scrape(&source(1, 10));
    bench.scrape(&source(2, 10));
    let requests = bench.poll();
    bench.respond(&requests[0], &status(500, ""));
    bench.respond(&requests[1], &status(200, ""));
    // This scrape exceeds the age limit before it is even read.
    bench.scrape(&source(3, 4));
    assert!(bench.after_ms(60_001).is_empty());
    assert_eq!(bench.dropped(DropCause::TooOld), 14);
    assert!(bench.is_done());
}

#[test]
fn a_cap_drops_batches_except_those_in_flight() {
    let mut bench = Bench::new(small());
    bench.scrape(&source(1, 10));
    bench.scrape(&source(2, 10));
    bench.scrape(&source(3, 3));
    let requests = bench.poll();
    assert_eq!(requests.len(), 2);
    bench.respond(&requests[0], &status(503, ""));
    bench.scrape(&source(4, 5));
    let until = bench.wal.end();
    bench.scrape(&source(5, 4));
    // The 8 samples of targets 3 and 4 were never sent.
    bench.queue.lose(until, DropCause::DiskUsage, 8);
    assert_eq!(bench.dropped(DropCause::DiskUsage), 18);
    bench.respond(&requests[1], &status(200, ""));
    let last = bench.after_ms(5_000);
    let last = last.first().or(bench.after_ms(5_000).first()).cloned();
    let last = last.expect("what came after it is sent");
    assert_eq!(last.samples, 4);
    bench.respond(&last, &status(200, ""));
    assert_eq!(bench.queue.stats().samples_sent, 14);
    assert!(bench.is_done());
}

fn with_metadata() -> Bench {
    let mut endpoint = endpoint();
    endpoint.send_metadata = true;
    Bench::new(endpoint)
}

#[test]
fn no_metadata_is_sent_while_a_metadata_request_is_in_flight() {
    let mut bench = with_metadata();
    bench.scrape(&source(1, 3));
    assert_eq!(bench.after_ms(5_000).len(), 0);
    assert_eq!(bench.after_ms(5_000).len(), 2);
    for _ in 0..120 {
        bench.scrape(&source(1, 3));
        for request in bench.after_ms(1_000) {
            assert_ne!(request.samples, 0);
            bench.respond(&request, &status(200, ""));
        }
    }
    assert_eq!(bench.queue.stats().requests_in_flight, 2);
}

#[test]
fn metadata_that_fails_is_sent_in_the_next_round() {
    let mut bench = with_metadata();
    let source = source(1, 3);
    let mut rounds = 0;
    for _ in 0..200 {
        bench.scrape(&source);
        for request in bench.after_ms(1_000) {
            let mut code = 200;
            if request.samples == 0 {
                let decoded = decode_body(&request.body);
                assert!(decoded.series.is_empty());
                assert_eq!(decoded.metadata[0].name, "m0");
                rounds += 1;
                code = if rounds == 1 { 500 } else { 200 };
            }
            bench.respond(&request, &status(code, ""));
        }
    }
    // Metadata is sent at 10, 70, 130 and 190 s.
    assert_eq!(rounds, 4);
    let stats = bench.queue.stats();
    assert_eq!((stats.metadata_failed, stats.metadata_sent), (1, 3));
    assert_eq!(stats.samples_failed(), 0);
}

#[test]
fn one_poll_does_a_bounded_amount_of_work() {
    let mut bench = Bench::new(endpoint());
    let source = source(1, 1_000);
    for _ in 0..100 {
        bench.scrape(&source);
    }
    let request = bench.only_request();
    assert!(bench.polled.more);
    assert_eq!(bench.queue.stats().samples_pending, 10_000);
    // The next batch has the same target, so it is filled and then waits for the response.
    assert!(bench.poll().is_empty());
    assert!(bench.poll().is_empty());
    assert!(!bench.polled.more);
    assert_eq!(bench.queue.stats().samples_pending, 20_000);
    bench.respond(&request, &status(200, ""));
    assert_eq!(bench.run(|_| status(200, "")), 9);
}

#[test]
fn new_settings_end_the_pause_of_a_configuration_fault() {
    let mut bench = Bench::new(small());
    bench.scrape(&source(1, 1));
    bench.run_for(300_000, |_| status(403, ""));
    while bench.run_for(100, |_| status(403, "")) == 0 {}
    assert!(bench.after_ms(1_000).is_empty());
    bench.queue.0.reconfigure(Arc::new(small()), bench.now());
    assert!(bench.only_request().attempt > 1);
}

#[test]
fn new_settings_hold_for_what_is_read_after() {
    let mut bench = Bench::new(small());
    bench.scrape(&source(1, 10));
    let old = bench.only_request();
    let mut changed = small();
    changed.external_labels = Labels::from_pairs([("cluster", "eu")]);
    bench.queue.0.reconfigure(Arc::new(changed), bench.now());
    bench.scrape(&source(2, 10));
    let new = bench.only_request();
    assert_eq!(decode_body(&old.body).series[0].labels.len(), 2);
    let labels = &decode_body(&new.body).series[0].labels;
    assert_eq!(labels[1], ("cluster".to_owned(), "eu".to_owned()));
    bench.respond(&old, &status(200, ""));
    bench.respond(&new, &status(200, ""));
    assert!(bench.queue.is_drained());
}

#[test]
fn metadata_comes_soon_after_a_start_though_the_first_scrape_comes_late() {
    let mut bench = with_metadata();
    assert!(bench.after_ms(10_000).is_empty());
    bench.scrape(&source(1, 3));
    assert!(bench.poll().is_empty());
    let requests = bench.after_ms(10_000);
    let metadata = requests.iter().filter(|request| request.samples == 0);
    assert_eq!((requests.len(), metadata.count()), (2, 1));
}
