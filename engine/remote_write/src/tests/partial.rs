//! Runs a queue against simulated receivers that store the valid samples of a request that they
//! refuse, and against receivers that only look like these.

use super::bench::{Bench, Rng, Source, name, retry_after, small, source, status, written};
use super::decode::{TimeSeries, decode_body};
use super::model::endpoint;
use crate::{DropCause, QueueStats, Request, SendResult};
use ringscrape_model::settings::{EndpointConfig, ProtobufMessage};
use std::collections::{HashMap, HashSet};
use std::ops::Range;

const TARGETS: u64 = 6;
const SERIES: u64 = 16;
const INTERVAL_MS: u64 = 3_000;
const STEP_MS: u64 = 20;

/// A response: the status code, the text about refused series and that about samples out of order.
type Texts = (u16, &'static str, &'static str);
const CORTEX: Texts = (
    400,
    "user=a: per-user series limit of 9 exceeded",
    "user=a: err: out of order sample",
);
const MIMIR: Texts = (
    429,
    "set to 9. # series were rejected from this request (err-mimir-max-active-series)",
    "(err-mimir-sample-out-of-order)",
);
const THANOS: Texts = (409, "add # series: conflict", "add # samples: out of order");
const UNKNOWN: [Texts; 3] = [
    (400, "quota reached for # series", "point is out-of-order"),
    (
        422,
        r#"{"error": "quota", "count": #}"#,
        r#"{"error": "late"}"#,
    ),
    (400, "", ""),
];

/// What a receiver does with the valid samples of a request that it refuses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Keeps {
    All,
    /// Those before the first invalid one.
    First,
    None,
}

/// Which samples a receiver accepts of those that are not newer than their series' latest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Takes {
    Nothing,
    Latest,
    Any,
}

/// Whether the receiver refuses a target's series in a round of scrapes.
type Invalid = fn(target: u64, series: u64, round: u64) -> bool;
const PATTERNS: [Invalid; 4] = [
    |target, series, round| round > 1 && (target, series) == (1, 0),
    |_, series, round| round > 1 && series % 8 == 5,
    |target, series, round| round > 1 && target % 2 == 0 && series >= 4,
    |target, series, round| round > 1 && target < 2 && series % 2 == 1,
];

#[derive(Debug, Clone)]
struct Case {
    texts: Texts,
    keeps: Keeps,
    takes: Takes,
    invalid: Invalid,
    /// Longer than the interval, it puts several scrapes of a target into one request.
    deadline_ms: u64,
    rounds: u64,
    outage_rounds: Range<u64>,
}

#[derive(Default)]
struct Receiver {
    stored: HashSet<(u64, u64, u64)>,
    latest: HashMap<(u64, u64), u64>,
    requests: u64,
}

impl Receiver {
    fn respond(&mut self, case: &Case, samples: &[(u64, u64, u64)]) -> SendResult {
        self.requests += 1;
        let mut valid = Vec::new();
        let mut errors = Vec::new();
        for &(target, series, round) in samples {
            let latest = self.latest.get(&(target, series)).copied();
            let is_late = match case.takes {
                Takes::Nothing => latest >= Some(round),
                Takes::Latest => latest > Some(round),
                Takes::Any => false,
            };
            if (case.invalid)(target, series, round) {
                errors.push(case.texts.1);
            } else if is_late {
                errors.push(case.texts.2);
            } else if errors.is_empty() || case.keeps == Keeps::All {
                valid.push((target, series, round));
            }
        }
        if errors.is_empty() || case.keeps != Keeps::None {
            for (target, series, round) in valid {
                self.stored.insert((target, series, round));
                self.latest.insert((target, series), round);
            }
        }
        let Some(first) = errors.first() else {
            return status(204, "");
        };
        let text = first.replace('#', &errors.len().to_string());
        retry_after(case.texts.0, &text, Some(60_000))
    }
}

/// Runs a case, and checks that no valid sample is lost and that each sample is counted once.
/// Returns the number of requests and the queue's counters.
fn run(case: &Case, seed: u64) -> (u64, QueueStats) {
    let mut rng = Rng(seed);
    let mut settings = endpoint();
    settings.queue.batch_send_deadline_ms = case.deadline_ms;
    let mut bench = Bench::with_search(settings, 100.0);
    let start_ms = bench.now_ms;
    let sources = (0..TARGETS).map(|key| source(key, SERIES as usize));
    let sources: Vec<Source> = sources.collect();
    let place = |series: &TimeSeries| {
        let number = |text: &str| text[1..].parse::<u64>().expect("a letter and a number");
        let round = (series.samples[0].1 as u64 - start_ms) / INTERVAL_MS;
        (number(&series.labels[1].1), number(name(series)), round)
    };
    let mut receiver = Receiver::default();
    let mut in_flight: Vec<(u64, Request)> = Vec::new();
    loop {
        let now_ms = bench.now_ms;
        let since_ms = bench.now_ms - start_ms;
        let round = since_ms / INTERVAL_MS;
        let gap_ms = INTERVAL_MS / TARGETS;
        if round >= case.rounds && bench.is_done() {
            break;
        }
        assert!(
            round < case.rounds + 20,
            "{case:?} is behind: {:?}",
            bench.queue.stats()
        );
        if round < case.rounds && since_ms.is_multiple_of(gap_ms) {
            bench.scrape(&sources[(since_ms / gap_ms % TARGETS) as usize]);
        }
        for (_, request) in in_flight.extract_if(.., |(at_ms, _)| *at_ms <= now_ms) {
            let mut series = decode_body(&request.body).series;
            series.retain(|series| name(series) != crate::encode::canary::CANARY_NAME);
            let samples = Vec::from_iter(series.iter().map(place));
            let response = match case.outage_rounds.contains(&round) {
                true => SendResult::Unreached("connection refused".to_owned()),
                false => receiver.respond(case, &samples),
            };
            bench.respond(&request, &response);
        }
        for request in bench.poll_with(4 - in_flight.len() as u32) {
            in_flight.push((now_ms + rng.below(3 * STEP_MS), request));
        }
        bench.now_ms += STEP_MS;
    }
    let logged = case.rounds * TARGETS * SERIES;
    let all = (0..logged).map(|n| (n / SERIES % TARGETS, n % SERIES, n / SERIES / TARGETS));
    let valid = all.filter(|(target, series, round)| !(case.invalid)(*target, *series, *round));
    let lost = Vec::from_iter(valid.filter(|sample| !receiver.stored.contains(sample)));
    assert_eq!(lost.first(), None, "{} lost in {case:?}", lost.len());
    let stats = bench.queue.stats();
    assert_eq!(
        stats.samples_sent + stats.samples_failed() + stats.samples_resent,
        logged,
        "{case:?}"
    );
    assert!(
        stats.samples_sent <= receiver.stored.len() as u64,
        "{case:?}"
    );
    (receiver.requests, stats)
}

/// Each pattern of invalid series with one and with several scrapes of a target in a request.
fn cases(texts: Texts, keeps: Keeps, takes: Takes, rounds: u64) -> impl Iterator<Item = Case> {
    PATTERNS.into_iter().flat_map(move |invalid| {
        [(400, 0..0), (400, 1..6), (7_000, 0..0)].map(|(deadline_ms, outage_rounds)| Case {
            texts,
            keeps,
            takes,
            invalid,
            deadline_ms,
            rounds,
            outage_rounds,
        })
    })
}

/// The number of requests if no series is invalid.
fn requests_needed(case: &Case, seed: u64) -> u64 {
    let healthy = Case {
        invalid: |_, _, _| false,
        ..case.clone()
    };
    run(&healthy, seed).0
}

#[test]
fn nothing_is_sent_twice_to_known_receivers_that_store_the_rest() {
    for texts in [CORTEX, MIMIR, THANOS] {
        for case in cases(texts, Keeps::All, Takes::Latest, 10) {
            assert_eq!(run(&case, 1).0, requests_needed(&case, 1), "{case:?}");
        }
    }
}

#[test]
fn unknown_receivers_that_store_the_rest_lose_no_valid_sample() {
    for texts in UNKNOWN {
        for takes in [Takes::Nothing, Takes::Latest, Takes::Any] {
            for (seed, case) in (0..).zip(cases(texts, Keeps::All, takes, 16)) {
                run(&case, seed);
            }
        }
    }
}

/// Many seeds, and random sets of invalid series that grow from round to round.
#[test]
#[ignore = "takes a minute; runs with --deep"]
fn no_valid_sample_is_lost_while_more_series_become_invalid() {
    let patterns: [Invalid; 3] = [
        |target, series, round| Rng(target * SERIES + series).below(60) < round.min(12),
        |target, series, round| Rng(target * SERIES + series).below(25) < round,
        |target, _, round| round > 2 * target + 1 && target < 4,
    ];
    for (seed, invalid) in (0..30).zip(patterns.into_iter().cycle()) {
        for texts in UNKNOWN {
            for takes in [Takes::Nothing, Takes::Latest, Takes::Any] {
                for case in cases(texts, Keeps::All, takes, 20).take(3) {
                    run(&Case { invalid, ..case }, seed);
                }
            }
        }
    }
}

#[test]
fn unknown_receivers_that_store_less_lose_no_valid_sample_either() {
    for keeps in [Keeps::None, Keeps::First] {
        for texts in UNKNOWN {
            for (seed, case) in (0..).zip(cases(texts, keeps, Takes::Latest, 16)) {
                if case.deadline_ms < INTERVAL_MS && case.outage_rounds.is_empty() {
                    let (_, stats) = run(&case, seed);
                    assert_eq!(stats.requests_partly_stored, 0, "{case:?}");
                }
            }
        }
    }
}

#[test]
fn prometheus_gets_the_valid_samples_of_requests_that_it_rolls_back() {
    let texts = (400, "out of order sample", "out of order sample");
    for case in cases(texts, Keeps::None, Takes::Latest, 10).take(3) {
        let (_, stats) = run(&case, 1);
        assert_eq!(stats.samples_failed(), 8, "{case:?}");
    }
}

#[test]
fn a_backlog_that_is_refused_as_too_old_counts_as_failed() {
    let too_old = "the timestamp is too old (err-mimir-sample-timestamp-too-old)";
    for response in [
        status(400, too_old),
        written(400, too_old, 10),
        status(400, "user=a: err: out of bounds"),
        status(409, "add 10 samples: out of bounds"),
        status(
            409,
            "2 errors: add 4 samples: too old; add 3 samples: too old",
        ),
        status(409, "add 4000000000 samples: out of bounds"),
    ] {
        let protobuf_message = match response {
            SendResult::Status { written: None, .. } => ProtobufMessage::Version1,
            _ => ProtobufMessage::Version2,
        };
        let mut bench = Bench::new(EndpointConfig {
            protobuf_message,
            ..small()
        });
        bench.send(&source(1, 10), &response);
        assert!(bench.is_done(), "{response:?}");
        assert_eq!(bench.sent_and_failed(), (0, 10), "{response:?}");
        assert_eq!(bench.dropped(DropCause::OutOfOrder), 10, "{response:?}");
    }
}

#[test]
fn mimir_says_how_many_series_are_above_its_limit() {
    let mut bench = Bench::new(small());
    let response = retry_after(429, &MIMIR.1.replace('#', "3"), Some(60_000));
    for _ in 0..2 {
        bench.send(&source(1, 10), &response);
    }
    assert_eq!(bench.sent_and_failed(), (14, 6));
    assert_eq!(bench.dropped(DropCause::SeriesLimit), 6);
}
