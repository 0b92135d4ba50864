//! Tests that series which keep failing wait in the log, also over a restart, while the rest go on.

use super::bench::{START_MS, name, now_of, queue_options, source, status};
use super::decode::{TimeSeries, decode_scraped};
use super::log::Log;
use super::model::endpoint;
use super::simulation::Receiver;
use crate::queue::causes::Cause;
use crate::queue::endpoint::{Asker, EndpointQueue, Event, Fronts};
use ringscrape_model::relabel::{RuleConfig, Rules};
use ringscrape_model::routing::Tenants;
use ringscrape_model::settings::Endpoint;
use ringscrape_wal::cursor::Part;

const TARGETS: usize = 4;
const SERIES: usize = 10;

type IsBad = fn(&TimeSeries) -> bool;
const NOTHING: IsBad = |_| false;
const A_TARGET: IsBad = |one| one.labels[1].1 == "t1";
const A_SERIES: IsBad = |one| A_TARGET(one) && name(one) == "m3";

struct World {
    endpoint: Endpoint,
    log: Log,
    queue: EndpointQueue,
    parts: Vec<Part>,
    receiver: Receiver,
    now_ms: u64,
    /// Whether samples may be sent again that are older than those stored.
    may_repeat: bool,
}

impl World {
    fn new(has_tenants: bool) -> Self {
        let tenants = Tenants {
            label: "target".into(),
            header: "X-Scope-OrgID".into(),
            default: None,
            count_max: 9,
        };
        let endpoint =
            endpoint().with_settings(|own| own.routing.tenants = has_tenants.then_some(tenants));
        let log = Log::new();
        let options = queue_options(endpoint.clone(), (log.end(), log.end()), log.end());
        Self {
            queue: EndpointQueue::new(options, &[], (Default::default(), 1), now_of(START_MS)),
            endpoint,
            log,
            parts: Vec::new(),
            receiver: Receiver {
                series_max: usize::MAX,
                ..Receiver::default()
            },
            now_ms: START_MS,
            may_repeat: false,
        }
    }

    fn restart(&mut self) {
        self.log.segment += 1;
        let options = queue_options(self.endpoint.clone(), self.queue.cursor(), self.log.end());
        self.queue = EndpointQueue::new(
            options,
            &self.parts,
            (Default::default(), 1),
            now_of(self.now_ms),
        );
    }

    /// Returns the number of samples stored after these rounds of scrapes.
    fn run(&mut self, rounds: usize, code: u16, is_bad: IsBad) -> usize {
        for _ in 0..rounds * 150 {
            self.step(code, is_bad);
        }
        self.receiver.stored.values().map(Vec::len).sum()
    }

    /// Scrapes every 15 s. No sample may come out of order. Returns the timestamps stored.
    fn step(&mut self, code: u16, is_bad: IsBad) -> Vec<i64> {
        let is_due = (self.now_ms - START_MS).is_multiple_of(15_000);
        self.now_ms += 100;
        for key in (0..TARGETS as u64).filter(|_| is_due) {
            self.log
                .append(source(key, SERIES).scrape(self.now_ms as i64, || 1.5));
        }
        let (now, mut out, mut stored) = (now_of(self.now_ms), Vec::new(), Vec::new());
        self.queue.poll(&mut self.log, now, 8, &mut out);
        if let Some(parts) = self.queue.take_parts() {
            self.parts = parts;
        }
        for request in out.into_iter().map(|one| one.request) {
            let series = decode_scraped(&request.body).series;
            let (code, text) = match series.iter().any(is_bad) {
                true => (code, ""),
                false => self.receiver.take(request.form, &series),
            };
            assert!(code != 400 || self.may_repeat, "{text}");
            if code == 204 {
                stored.extend(series.iter().map(|one| one.samples[0].1));
            }
            self.queue
                .on_result(request.id, &status(code, text), 1_000, now);
        }
        stored
    }
}

#[test]
fn the_rest_goes_on_and_what_has_failed_arrives_later() {
    for (is_bad, bad) in [(A_SERIES, 1), (A_TARGET, SERIES)] {
        for (code, has_tenants) in [(403, false), (429, false), (500, false), (500, true)] {
            let (mut world, good) = (World::new(has_tenants), TARGETS * SERIES - bad);
            assert_eq!(
                world.run(20, code, is_bad),
                20 * good,
                "{code} {has_tenants}"
            );
            assert!(world.queue.refused_series()[0].labels.contains("t1"));
            assert!(matches!(world.queue.take_events()[0], Event::Deferred(_)));
            world.restart();
            assert_eq!(
                world.run(20, code, is_bad),
                40 * good,
                "{code} {has_tenants}"
            );
            assert_eq!(world.queue.stats().samples_pending, 40 * bad as u64);
            assert_eq!(world.run(4, code, NOTHING), 44 * TARGETS * SERIES);
            assert_eq!(world.queue.cursor().0, world.log.end());
            assert_eq!(
                (world.queue.stats().samples_failed(), world.parts.len()),
                (0, 0)
            );
        }
    }
}

#[test]
fn a_cap_counts_the_deferred_samples_that_it_deletes() {
    let mut world = World::new(false);
    world.run(20, 500, A_SERIES);
    world.log.segment += 1;
    world.queue.lose_by(world.log.end(), Cause::DiskUsage, 0);
    assert_eq!(world.run(4, 500, NOTHING), 24 * TARGETS * SERIES - 20);
    assert_eq!(world.queue.stats().samples_dropped.iter().sum::<u64>(), 20);
}

#[test]
fn a_fence_stays_closed_only_for_deferred_targets() {
    let (mut former, mut next) = (World::new(false), World::new(false));
    former.run(8, 429, A_TARGET);
    next.queue.hold(1, &[0, 1, 2], next.log.end());
    assert_eq!(next.run(2, 429, NOTHING), 2 * SERIES);
    for (rounds, targets) in [(4, TARGETS - 1), (6, TARGETS)] {
        let lacking = former.queue.lacking(former.log.end(), true, Asker::FOR_ALL);
        next.queue.let_go(1, &lacking.unwrap());
        assert_eq!(next.run(2, 429, NOTHING), rounds * targets * SERIES);
        former.run(4, 429, NOTHING);
    }
}

#[test]
fn a_forbidden_sample_frees_the_log_within_an_hour_but_a_5xx_drops_none() {
    for (code, failed) in [(403, 1), (500, 0)] {
        let mut world = World::new(false);
        world.run(220, code, |one| {
            A_SERIES(one) && one.samples[0].1 < START_MS as i64 + 1_000
        });
        assert_eq!(world.queue.stats().samples_failed(), failed);
        assert_eq!(world.queue.is_drained(), failed > 0);
    }
}

#[test]
fn a_target_goes_on_if_only_its_failing_series_is_left_of_a_scrape() {
    let mut world = World::new(false);
    world.endpoint.queue.samples_per_send_max = 1;
    world.restart();
    assert_eq!(world.run(20, 403, A_SERIES), 20 * (TARGETS * SERIES - 1));
}

/// The other queue is nine hours behind, and stands still.
#[test]
fn a_try_does_not_overtake_the_backlog_of_another_queue() {
    let (mut slow, mut fresh, fronts) = (World::new(false), World::new(false), Fronts::default());
    fresh.now_ms += 9 * 3_600_000;
    slow.queue
        .join(&fronts, START_MS as i64, now_of(fresh.now_ms));
    fresh
        .queue
        .join(&fronts, fresh.now_ms as i64, now_of(fresh.now_ms));
    assert_eq!(fresh.run(5, 500, NOTHING), 0);
    assert_eq!(fresh.queue.stats().requests[2], 1);
    assert_eq!(fresh.run(3, 500, NOTHING), 8 * TARGETS * SERIES);
}

#[test]
fn the_next_owner_holds_back_only_the_deferred_series_also_over_a_restart() {
    for has_tenants in [false, true] {
        let (mut former, mut next) = (World::new(has_tenants), World::new(has_tenants));
        let (from, good) = (next.log.end(), TARGETS * SERIES - 1);
        former.run(100, 500, A_SERIES);
        for rounds in [4, 8] {
            next.restart();
            next.queue.hold(1, &[0, 1, 2], from);
            next.run(2, 500, NOTHING);
            let lacking = former.queue.lacking(former.log.end(), true, Asker::FOR_ALL);
            next.queue.let_go(1, &lacking.unwrap());
            assert_eq!(next.run(2, 500, NOTHING), rounds * good, "{has_tenants}");
        }
        next.queue.let_go(1, &[]);
        assert_eq!(next.run(2, 500, NOTHING), 10 * TARGETS * SERIES);
        assert!(next.queue.is_drained());
    }
}

#[test]
fn queues_keep_in_step_after_hours_in_which_only_empty_requests_passed() {
    for has_tenants in [false, true] {
        let (mut worlds, fronts) = ([0, 1].map(|_| World::new(has_tenants)), Fronts::default());
        worlds[0].endpoint.queue.samples_per_send_max = 10;
        for world in &mut worlds {
            world.restart();
            world.queue.join(&fronts, START_MS as i64, now_of(START_MS));
        }
        let mut newest_ms = 0;
        for step in 0..800 * 150 {
            let is_bad: IsBad = if step < 720 * 150 { |_| true } else { NOTHING };
            for at_ms in worlds.iter_mut().flat_map(|one| one.step(503, is_bad)) {
                newest_ms = at_ms.max(newest_ms);
                assert!(newest_ms - at_ms < 3_600_000, "{has_tenants}: step {step}");
            }
        }
        assert_eq!(
            worlds.map(|mut one| one.run(0, 503, NOTHING)),
            [800 * TARGETS * SERIES; 2]
        );
    }
}

#[test]
fn a_target_that_returns_sends_its_deferred_series_only_up_to_its_absence() {
    let (mut own, mut other, good) = (World::new(false), World::new(false), TARGETS * SERIES - 1);
    own.run(8, 500, A_SERIES);
    other.run(8, 500, A_SERIES);
    own.queue.hold(1, &[1], own.log.end());
    let lacking = other.queue.lacking(other.log.end(), true, Asker::FOR_ALL);
    own.queue.let_go(1, &lacking.unwrap());
    own.run(4, 500, A_SERIES);
    // The other node now defers the whole target.
    own.queue.let_go(1, &["#1"]);
    assert_eq!(own.run(4, 500, NOTHING), 16 * good + 8);
    own.queue.let_go(1, &[]);
    assert_eq!(own.run(2, 500, NOTHING), 18 * TARGETS * SERIES);
}

#[test]
fn a_deferred_series_arrives_whole_whether_or_not_a_new_rule_changes_it() {
    for (regex, label) in [
        ("m3;t1", "version"),
        ("m3;t1", "__name__"),
        ("another", "version"),
    ] {
        let mut world = World::new(false);
        world.run(20, 403, A_SERIES);
        let rule = RuleConfig {
            source_labels: Some(vec!["__name__".into(), "target".into()]),
            regex: Some(regex.into()),
            target_label: label.into(),
            replacement: "new".into(),
            ..RuleConfig::default()
        };
        world.endpoint.write_relabel_configs = Rules::new(vec![rule]).unwrap();
        world.may_repeat = true;
        world.restart();
        assert_eq!(world.run(4, 403, NOTHING), 24 * TARGETS * SERIES, "{regex}");
    }
}

#[test]
fn a_tenant_that_is_forgotten_leaves_no_front_behind() {
    for phase in 0..20 {
        let (mut world, fronts) = (World::new(true), Fronts::default());
        world.queue.join(&fronts, START_MS as i64, now_of(START_MS));
        world.step(503, |_| true);
        // No step meets the time of a scrape again.
        world.now_ms += 20 * 60_000 + 1;
        let has_front = |world: &World| {
            (fronts.standings(now_of(world.now_ms)).iter()).any(|one| one.1.is_some())
        };
        (0..10 + 7 * phase).for_each(|_| drop(world.step(503, |_| true)));
        assert!(has_front(&world));
        assert_eq!(world.run(2, 503, NOTHING), TARGETS * SERIES);
        assert!(!has_front(&world), "{phase}");
    }
}
