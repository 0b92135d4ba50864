//! Tests that samples are dropped when the receiver refuses them for what they are, and only then.

use super::bench::{Bench, name, small, source, status, written};
use super::decode::{TimeSeries, decode_body};
use super::model::endpoint;
use crate::DropCause;
use crate::encode::canary;
use ringscrape_model::labels::Labels;
use ringscrape_model::settings::{EndpointConfig, ProtobufMessage};
use ringscrape_wal::scrape::{OptionalColumns, STALE_NAN_BITS, SideTimestamp};
use std::collections::{HashMap, HashSet};

#[test]
fn a_refusal_that_every_request_gets_drops_nothing_and_causes_no_flood() {
    for code in [400, 404, 409, 413, 422, 429, 503] {
        for (targets, series) in [(1, 100), (50, 4)] {
            let mut bench = Bench::with_search(endpoint(), 100.0);
            let sources = Vec::from_iter((0..targets).map(|key| source(key, series)));
            let mut requests = 0;
            for target in sources.iter().cycle().take(120 * sources.len()) {
                bench.scrape(target);
                requests += bench.run_for(15_000 / targets, |_| status(code, "no"));
            }
            assert!(requests < 2 * 1_800, "{requests} in half an hour of {code}");
            bench.run(|_| status(204, ""));
            assert_eq!(
                bench.sent_and_failed(),
                (120 * targets * series as u64, 0),
                "{code}"
            );
        }
    }
}

#[test]
fn an_error_that_was_about_samples_drops_nothing_when_every_request_gets_it() {
    let mut bench = Bench::new(small());
    bench.scrape(&source(1, 10));
    bench.run(|all| {
        status(
            if all.iter().any(|series| name(series) == "m3") {
                400
            } else {
                204
            },
            "",
        )
    });
    for key in 2..12 {
        bench.scrape(&source(key, 10));
        bench.run_for(5_000, |request| {
            status(
                if request.samples == 0 && key % 2 == 0 {
                    204
                } else {
                    400
                },
                "",
            )
        });
    }
    bench.run(|_| status(204, ""));
    assert_eq!(bench.sent_and_failed(), (109, 1));
}

#[test]
fn a_tenant_far_above_its_rate_loses_nothing() {
    for (code, text) in [(429, "ingestion rate limit (20) exceeded"), (429, "")] {
        let mut bench = Bench::with_search(endpoint(), 100.0);
        let mut tokens = 2_500;
        let mut requests = 0;
        for second in 0..240 {
            (0..4).for_each(|key| bench.scrape(&source(second % 5 * 4 + key, 100)));
            tokens += 20;
            requests += bench.run_for(1_000, |request| match request.samples <= tokens {
                true => {
                    tokens -= request.samples;
                    status(204, "")
                }
                false => status(code, text),
            });
        }
        assert!(requests < 3 * 240, "{requests}");
        bench.run(|_| status(204, ""));
        assert_eq!(bench.sent_and_failed(), (96_000, 0), "{code}");
    }
}

/// Sends a backlog of half an hour, of which the first 50 of 120 rounds are refused with `text`.
/// Returns the samples sent and the time taken.
fn after_too_long_an_outage(text: &str) -> (u64, u64) {
    let mut bench = Bench::with_search(endpoint(), 100.0);
    let sources = [0, 1, 2].map(|key| source(key, 100));
    let oldest_ms = bench.now_ms + 50 * 15_000;
    for target in sources.iter().cycle().take(360) {
        bench.scrape(target);
        bench.now_ms += 5_000;
    }
    let start_ms = bench.now_ms;
    let is_too_old = |series: &TimeSeries| series.samples[0].1 < oldest_ms as i64;
    bench.run(|all| status(if all.iter().any(is_too_old) { 400 } else { 204 }, text));
    let (sent, failed) = bench.sent_and_failed();
    assert_eq!(sent + failed, 36_000);
    (sent, bench.now_ms - start_ms)
}

#[test]
fn samples_that_are_too_old_go_and_take_at_most_a_small_request_of_each_target_along() {
    for text in [
        "out of bounds",
        "outside of the retention",
        "points beyond retention policy",
        "",
    ] {
        let (sent, took_ms) = after_too_long_an_outage(text);
        assert!(
            (70 * 300 - 3 * 2_000..=70 * 300).contains(&sent),
            "{text}: {sent}"
        );
        assert!(took_ms < 60_000, "{text}: {took_ms}");
    }
}

/// Scrapes targets whose own timestamps are off by `error_ms` in the first `wrong` rounds. Returns
/// the rounds of the next 40 that lack samples at a receiver that refuses those with `text`.
fn missing_after_wrong_clocks(
    (targets, series): (u64, u32),
    (wrong, interval_ms): (u32, u64),
    error_ms: i64,
    text: &str,
) -> Vec<u64> {
    let mut bench = Bench::with_search(endpoint(), 100.0);
    let mut stored = HashSet::new();
    let sources = Vec::from_iter((0..targets).map(|key| source(key, series as usize)));
    let start_ms = bench.now_ms as i64;
    let mut receiver = |request: &crate::Request| {
        let all = decode_body(&request.body).series;
        let is_right = |(_, at_ms): &(u64, i64)| at_ms.abs_diff(start_ms) < 3_600_000;
        if !all.iter().flat_map(|series| &series.samples).all(is_right) {
            return status(400, text);
        }
        for series in all
            .iter()
            .filter(|series| name(series) != canary::CANARY_NAME)
        {
            stored.extend(
                series
                    .samples
                    .iter()
                    .map(|sample| (series.labels.clone(), sample.1)),
            );
        }
        status(204, "")
    };
    for round in 0..wrong + 40 {
        for target in &sources {
            let mut scrape = target.scrape(bench.now_ms as i64, || 1.5);
            let timestamp_ms = scrape.timestamp_ms + i64::from(round < wrong) * error_ms;
            let own = (0..series).map(|index| SideTimestamp {
                index,
                timestamp_ms,
            });
            scrape.sides = Some(Box::new(OptionalColumns {
                timestamps: own.collect(),
                ..OptionalColumns::default()
            }));
            bench.wal.append(scrape);
        }
        bench.run_for(interval_ms, &mut receiver);
    }
    bench.run_for(300_000, &mut receiver);
    let mut missing = [targets * u64::from(series); 40];
    for (_, at_ms) in stored {
        missing[(at_ms.abs_diff(start_ms) / interval_ms) as usize - wrong as usize] -= 1;
    }
    Vec::from_iter((0..40).filter(|round| missing[*round as usize] > 0))
}

/// Scrapes that share a request with the last wrong one are dropped with it.
#[test]
fn once_a_wrong_clock_is_set_right_only_neighbours_in_a_request_are_lost() {
    for text in ["", "out of bounds", "outside of the retention"] {
        for size in [(1, 1), (1, 5), (1, 200), (4, 20)] {
            for time in [
                (2, 2_000),
                (16, 2_000),
                (17, 2_000),
                (41, 1_000),
                (20, 15_000),
            ] {
                for error_ms in [-10_800_000, 10_800_000] {
                    let missing = missing_after_wrong_clocks(size, time, error_ms, text);
                    let case = format!("{size:?} {time:?} {error_ms} {text}: {missing:?}");
                    let is_alone = time.1 > endpoint().queue.batch_send_deadline_ms;
                    assert!(missing.is_empty() || !is_alone, "{case}");
                    let neighbours = 2_000 / (size.0 * u64::from(size.1));
                    assert!(
                        missing.iter().all(|round| *round < neighbours.min(35)),
                        "{case}"
                    );
                }
            }
        }
    }
}

#[test]
fn cortex_has_stored_the_rest_although_its_headers_count_nothing() {
    let mut bench = Bench::new(EndpointConfig {
        protobuf_message: ProtobufMessage::Version2,
        ..small()
    });
    bench.send(
        &source(1, 10),
        &written(400, "user=a: per-user series limit of 9 exceeded", 0),
    );
    assert_eq!(bench.dropped(DropCause::SeriesLimit), 1);
    assert_eq!(bench.dropped(DropCause::BudgetSpent), 9);
}

#[test]
fn a_receiver_that_takes_only_empty_requests_for_an_hour_costs_nothing_and_nothing_overtakes() {
    for text in ["", "Bad Request", "too many HA clusters"] {
        for down_ms in [0, 1_800_000] {
            let mut bench = Bench::with_search(endpoint(), 100.0);
            let target = source(1, 20);
            let up_ms = bench.now_ms + down_ms;
            let mut firsts = HashMap::new();
            for _ in 0..240 {
                bench.scrape(&target);
                let is_down = bench.now_ms < up_ms;
                bench.run_for(15_000, |request| {
                    // Any of these requests could be the first one after the outage.
                    if let [series] = &decode_body(&request.body).series[..]
                        && name(series) != canary::CANARY_NAME
                    {
                        firsts.insert(series.samples[0].1, series.labels.clone());
                    }
                    match request.samples {
                        _ if is_down => status(503, ""),
                        0 => status(204, ""),
                        _ => status(400, text),
                    }
                });
            }
            assert_eq!(firsts.len(), 1, "{text}: {firsts:?}");
            bench.run(|_| status(204, ""));
            assert_eq!(bench.sent_and_failed(), (4_800, 0), "{text}");
        }
    }
}

#[test]
fn an_outage_without_words_costs_a_target_with_a_refused_series_nothing_else() {
    for text in ["", "<html><head><title>400 Bad Request</title>"] {
        let mut bench = Bench::with_search(small(), 100.0);
        let target = source(1, 10);
        let usual = |all: &[TimeSeries]| match all.iter().any(|series| name(series) == "m3") {
            true => status(400, text),
            false => status(204, ""),
        };
        for round in 0..20 {
            bench.scrape(&target);
            bench.run_for(15_000, |request| match round > 2 && request.samples > 0 {
                true => status(400, text),
                false => usual(&decode_body(&request.body).series),
            });
        }
        bench.run(usual);
        assert_eq!(bench.sent_and_failed(), (180, 20), "{text}");
    }
}

#[test]
fn the_canary_shows_that_all_samples_at_hand_are_invalid() {
    for protobuf_message in [ProtobufMessage::Version1, ProtobufMessage::Version2] {
        let mut bench = Bench::with_search(
            EndpointConfig {
                external_labels: Labels::single("Site", "a"),
                protobuf_message,
                ..small()
            },
            100.0,
        );
        bench.scrape(&source(1, 10));
        bench.run_for(120_000, |request| {
            match &decode_body(&request.body).series[..] {
                [series] if series.samples[0].0 == STALE_NAN_BITS => {
                    let labels = [("Site", "a"), ("__name__", canary::CANARY_NAME)];
                    assert_eq!(
                        series.labels[..2],
                        labels.map(|(name, value)| (name.into(), value.into()))
                    );
                    assert!(
                        series.labels[2..]
                            .iter()
                            .all(|(name, _)| name == "ringscrape_age")
                    );
                    written(204, "", 1)
                }
                _ => written(400, "no such label is allowed", 0),
            }
        });
        assert!(bench.is_done());
        assert_eq!(bench.sent_and_failed(), (0, 10));
    }
}

#[test]
fn the_canary_does_not_make_a_backlog_too_old() {
    let mut bench = Bench::with_search(small(), 100.0);
    let target = source(1, 10);
    let first_ms = bench.now_ms as i64;
    let newest_ms = std::cell::Cell::new(0);
    for _ in 0..36 {
        bench.scrape(&target);
        bench.now_ms += 300_000;
    }
    bench.run(|all| {
        let is_refused = |series: &TimeSeries| {
            let at_ms = series.samples[0].1;
            (at_ms == first_ms && name(series) != canary::CANARY_NAME)
                || at_ms < newest_ms.get() - 3_600_000
        };
        if all.iter().any(is_refused) {
            return status(400, "");
        }
        newest_ms.set(
            all.iter()
                .map(|series| series.samples[0].1)
                .fold(newest_ms.get(), i64::max),
        );
        status(204, "")
    });
    assert_eq!(bench.sent_and_failed(), (350, 10));
}

#[test]
fn a_receiver_that_takes_no_canary_can_show_by_another_part_that_it_works() {
    let mut bench = Bench::with_search(small(), 100.0);
    bench.scrape(&source(1, 5));
    bench.now_ms += 3_600_000;
    bench.run(|all| match all {
        [series] if name(series) == canary::CANARY_NAME => status(500, "NaN"),
        _ if all.iter().all(|series| name(series) == "m2") => status(204, ""),
        _ => status(400, "invalid"),
    });
    assert_eq!(bench.sent_and_failed(), (1, 4));
}
