//! Checks that samples which are refused for coming twice are told from those that are refused for
//! good, with a receiver that takes a request whole or not at all.

use super::bench::{Bench, Source, queue_options, source, status};
use super::decode::{TimeSeries, decode_scraped};
use super::model::{block, endpoint, map};
use super::simulation::Receiver;
use crate::{SendResult, ShardQueue};

const SCRAPES: usize = 12;

/// A target with four series. If it `has_up`, the third is its own, and the first a federated one.
fn target(key: u64, has_up: bool) -> Source {
    let series = (0..4).map(|index| match (has_up, index) {
        (true, 0 | 2) => map(&[("__name__", "up"), ("n", &index.to_string())]),
        (true, 3) => map(&[("__name__", "scrape_duration_seconds"), ("n", "3")]),
        _ => map(&[("__name__", "m"), ("n", &index.to_string())]),
    });
    Source {
        block: block(&["target".to_owned()], &Vec::from_iter(series), &[]),
        ..source(key, 0)
    }
}

/// Why the queue does not know whether the receiver has its backlog.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Doubt {
    LostResponse,
    Restart,
}

struct Case {
    bench: Bench,
    receiver: Receiver,
}

impl Case {
    /// Appends a backlog that fits in one request, and makes its fate unknown.
    fn new(targets: u64, has_up: bool, doubt: Doubt, has_arrived: bool) -> Self {
        let mut bench = Bench::with_search(endpoint(), 1_000.0);
        let start = bench.wal.end();
        let targets = Vec::from_iter((0..targets).map(|key| target(key, has_up)));
        for _ in 0..SCRAPES {
            bench.now_ms += 10_000;
            targets.iter().for_each(|target| bench.scrape(target));
        }
        bench.now_ms += 60_000;
        bench.queue.flush();
        let request = bench.only_request();
        let mut receiver = Receiver {
            series_max: usize::MAX,
            ..Receiver::default()
        };
        if has_arrived {
            receiver.take(request.form, &decode_scraped(&request.body).series);
        }
        match doubt {
            Doubt::LostResponse => bench.respond(&request, &SendResult::TimedOut),
            Doubt::Restart => {
                let options = queue_options(endpoint(), (start, start), bench.wal.end());
                bench.queue = ShardQueue::open(options, bench.now());
            }
        }
        Self { bench, receiver }
    }

    /// Sends everything. Requests in which `refusal` finds fault with a series are refused with
    /// that text. Returns the number of requests, and of samples at the receiver.
    fn run(&mut self, refusal: impl Fn(&TimeSeries) -> Option<&'static str>) -> (usize, usize) {
        let mut requests = 0;
        while !self.bench.is_done() {
            for request in self.bench.after_ms(100) {
                requests += 1;
                let series = decode_scraped(&request.body).series;
                let (code, text) = match series.iter().find_map(&refusal) {
                    Some(text) => (400, text),
                    None => self.receiver.take(request.form, &series),
                };
                self.bench.respond(&request, &status(code, text));
            }
        }
        (requests, self.receiver.stored.values().map(Vec::len).sum())
    }
}

fn cases() -> impl Iterator<Item = (u64, bool, Doubt)> {
    let doubts = [Doubt::LostResponse, Doubt::Restart];
    let kinds = [(1, true), (1, false), (3, true), (3, false)].into_iter();
    kinds.flat_map(move |(targets, has_up)| doubts.map(|doubt| (targets, has_up, doubt)))
}

#[test]
fn what_had_arrived_counts_as_resent_after_few_requests() {
    for case @ (targets, has_up, doubt) in cases() {
        let mut trial = Case::new(targets, has_up, doubt, true);
        let (requests, stored) = trial.run(|_| None);
        let stats = trial.bench.queue.stats();
        let records = SCRAPES * targets as usize;
        assert_eq!(stored, 4 * records);
        assert_eq!(stats.samples_sent + stats.samples_resent, stored as u64);
        assert_eq!(stats.samples_failed(), 0, "{case:?}");
        // Two for each scrape, and two for each credit that a search by series may take.
        let requests_max = 2 * records + 2 * (64 + stats.requests[2] as usize);
        assert!(requests <= requests_max, "{case:?}: {requests}");
    }
}

#[test]
fn a_series_that_is_always_refused_takes_no_others_along() {
    for case @ (targets, has_up, doubt) in cases() {
        for text in ["out of order sample", "out of bounds"] {
            for (index, bad_targets) in [("0", 1), ("1", 1), ("3", 1), ("0", targets)] {
                let mut trial = Case::new(targets, has_up, doubt, false);
                let is_bad = |series: &TimeSeries| {
                    series.labels[1].1 == index && series.labels[2].1 < format!("t{bad_targets}")
                };
                let (_, stored) = trial.run(|series| is_bad(series).then_some(text));
                let valid = SCRAPES * (4 * targets - bad_targets) as usize;
                assert_eq!(stored, valid, "{case:?} {text} {index} {bad_targets}");
            }
        }
    }
}

#[test]
fn a_scrape_that_is_too_old_takes_no_newer_ones_along() {
    for case @ (targets, has_up, doubt) in cases() {
        let mut trial = Case::new(targets, has_up, doubt, false);
        let oldest_ms = trial.bench.wal.entries[0].scrape.timestamp_ms;
        let (_, stored) =
            trial.run(|series| (series.samples[0].1 == oldest_ms).then_some("out of bounds"));
        assert_eq!(stored, (SCRAPES - 1) * 4 * targets as usize, "{case:?}");
    }
}

#[test]
fn a_record_that_arrived_in_part_is_completed_although_repeats_are_refused() {
    for (has_up, arrived) in [(true, ["2", "3"]), (false, ["0", "3"])] {
        let mut trial = Case::new(1, has_up, Doubt::Restart, false);
        let oldest_ms = trial.bench.wal.entries[0].scrape.timestamp_ms;
        let (_, stored) = trial.run(|series| {
            let is_repeat =
                series.samples[0].1 == oldest_ms && arrived.contains(&&*series.labels[1].1);
            is_repeat.then_some("duplicate sample for timestamp")
        });
        assert_eq!(stored, SCRAPES * 4 - 2);
        assert_eq!(trial.bench.queue.stats().samples_resent, 2);
    }
}

#[test]
fn a_slot_that_another_node_has_scraped_too_takes_no_newer_ones_along() {
    for case @ (targets, has_up, doubt) in cases() {
        let mut trial = Case::new(targets, has_up, doubt, false);
        let oldest_ms = trial.bench.wal.entries[0].scrape.timestamp_ms;
        let (_, stored) = trial.run(|series| {
            (series.samples[0].1 == oldest_ms).then_some("duplicate sample for timestamp")
        });
        assert_eq!(stored, (SCRAPES - 1) * 4 * targets as usize, "{case:?}");
    }
}
