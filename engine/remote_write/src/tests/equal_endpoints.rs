//! Checks that equal endpoints share their bodies, and that each still gets exactly its samples.

use super::bench::{Rng, START_MS, Source, expected_series, now_of, queue_options};
use super::bench::{source, status, written};
use super::decode::{TimeSeries, decode_scraped};
use super::log::Log;
use super::model::endpoint;
use crate::Request;
use crate::internal::{EndpointQueue, EqualEndpoints, Outgoing};
use crate::source::{LogSource, Next};
use bytes::Bytes;
use proptest::prelude::*;
use ringscrape_model::relabel::{Action, RuleConfig, Rules};
use ringscrape_model::routing::Tenants;
use ringscrape_model::settings::{Endpoint, ProtobufMessage};
use ringscrape_wal::definition::Route;
use ringscrape_wal::scrape::{Position, Scrape};
use std::collections::BTreeMap;
use std::sync::Arc;

const NAMES: [&str; 3] = ["a", "b", "c"];

/// The records of a log that are for one endpoint.
struct Routed<'a>(&'a Log, &'a str);

impl LogSource for Routed<'_> {
    fn next(&mut self, from: Position) -> Next {
        let entries = &self.0.entries;
        match entries.get(entries.partition_point(|entry| entry.position < from)) {
            None => Next::End,
            Some(one) if one.scrape.route.endpoints.contains(&self.1.into()) => {
                Next::Record(one.clone())
            }
            Some(one) => Next::Skip { next: one.end },
        }
    }
}

/// A queue and its receiver.
struct Member {
    queue: EndpointQueue,
    in_flight: Vec<(u64, Request)>,
    latency_ms: u64,
    is_down: bool,
    samples_max: u32,
    accepted: Vec<Bytes>,
}

struct World {
    log: Log,
    sources: Vec<Source>,
    members: [Member; 3],
    now_ms: u64,
}

impl World {
    fn new(endpoints: [Endpoint; 3]) -> Self {
        let (log, equal) = (Log::new(), EqualEndpoints::default());
        let members = endpoints.map(|endpoint| {
            let options = queue_options(endpoint, (log.end(), log.end()), log.end());
            let mut queue = EndpointQueue::new(options, &[], (Arc::default(), 1), now_of(START_MS));
            queue.share_with(&equal);
            Member {
                queue,
                in_flight: Vec::new(),
                latency_ms: 0,
                is_down: false,
                samples_max: u32::MAX,
                accepted: Vec::new(),
            }
        });
        let sizes = [1, 7, 3, 12, 2, 45, 5].into_iter().cycle();
        Self {
            log,
            sources: Vec::from_iter((0..30).zip(sizes).map(|(key, len)| source(key, len))),
            members,
            now_ms: START_MS,
        }
    }

    fn scrape(&mut self, names: &[&str]) {
        let number = self.log.entries.len();
        let source = &self.sources[number % self.sources.len()];
        self.log.append(Scrape {
            route: Route::new(names.iter().copied()),
            ..source.scrape(now_of(self.now_ms).unix_ms, || number as f64)
        });
    }

    fn step(&mut self, pause_ms: u64) {
        self.now_ms += pause_ms;
        let now = now_of(self.now_ms);
        for (one, name) in self.members.iter_mut().zip(NAMES) {
            for (_, request) in one.in_flight.extract_if(.., |due| due.0 <= self.now_ms) {
                let answer = match request.samples {
                    _ if one.is_down => status(503, ""),
                    samples if samples > one.samples_max => status(413, ""),
                    samples => {
                        one.accepted.extend((samples > 0).then_some(request.body));
                        written(204, "", samples.into())
                    }
                };
                one.queue.on_result(request.id, &answer, 1_000, now);
            }
            let (free, mut out) = (one.queue.requests_free(4), Vec::new());
            (one.queue).poll(&mut Routed(&self.log, name), now, free, &mut out);
            let due = |sent: Outgoing| (self.now_ms + one.latency_ms, sent.request);
            one.in_flight.extend(out.into_iter().map(due));
        }
    }

    fn run(&mut self, scrapes: usize, names: &[&str]) {
        for _ in 0..scrapes {
            self.scrape(names);
            self.step(100);
        }
    }

    /// Whether the latest bodies of member `a` are the very bytes that `b` has sent.
    fn shares(&self, a: usize, b: usize) -> bool {
        let [own, others] = [a, b].map(|index| &self.members[index].accepted);
        let is_shared = |body: &Bytes| others.iter().any(|one| one.as_ptr() == body.as_ptr());
        own[own.len() - 15..][..10].iter().all(is_shared)
    }

    /// Checks that each receiver gets once and in order the samples that it `wants` of its records.
    fn finish(mut self, wants: impl Fn(usize, &TimeSeries) -> bool) {
        self.members.iter_mut().for_each(|one| one.is_down = false);
        (0..3_000).for_each(|_| self.step(500));
        for (index, one) in self.members.iter().enumerate() {
            let scrapes = self.log.entries.iter().map(|entry| &*entry.scrape);
            let own = scrapes.filter(|one| one.route.endpoints.contains(&NAMES[index].into()));
            let expected = own
                .flat_map(expected_series)
                .filter(|series| wants(index, series));
            let got = one
                .accepted
                .iter()
                .flat_map(|body| decode_scraped(body).series);
            assert!(by_series(got) == by_series(expected), "{}", NAMES[index]);
        }
    }
}

type Labels = Vec<(String, String)>;

fn by_series(all: impl Iterator<Item = TimeSeries>) -> BTreeMap<Labels, Vec<(u64, i64)>> {
    let mut samples = BTreeMap::<_, Vec<_>>::new();
    for series in all {
        samples
            .entry(series.labels)
            .or_default()
            .extend(series.samples);
    }
    samples
}

fn usual() -> Endpoint {
    let mut endpoint = endpoint();
    endpoint.queue.samples_per_send_max = 40;
    endpoint.queue.sample_age_limit_ms = 86_400_000;
    endpoint
}

fn without_m0(mut endpoint: Endpoint) -> Endpoint {
    let drop = RuleConfig {
        source_labels: Some(vec!["__name__".into()]),
        regex: Some("m0".into()),
        action: Action::Drop,
        ..RuleConfig::default()
    };
    let settings = endpoint.settings().clone();
    endpoint.write_relabel_configs = Rules::new(vec![drop]).unwrap();
    endpoint.with_settings(|own| *own = settings)
}

#[test]
fn equal_endpoints_share_bodies_whichever_is_slower_and_again_after_an_outage() {
    for (slow, message) in [
        (0, ProtobufMessage::Version1),
        (1, ProtobufMessage::Version2),
    ] {
        let equal = Endpoint {
            protobuf_message: message,
            ..usual()
        };
        let mut world = World::new([equal.clone(), equal.clone(), without_m0(equal)]);
        world.members[slow].latency_ms = 500;
        world.run(100, &NAMES);
        assert!(world.shares(0, 1) && !world.shares(0, 2));
        world.members[slow].is_down = true;
        let before = world.members[1 - slow].accepted.len();
        world.run(100, &NAMES);
        assert!(world.members[1 - slow].accepted.len() > before + 20);
        world.members[slow].is_down = false;
        world.run(900, &NAMES);
        assert!(world.shares(0, 1));
        world.finish(|index, series| index < 2 || series.labels[0].1 != "m0");
    }
}

#[test]
fn an_endpoint_that_gets_more_records_leaves_the_others_to_share() {
    let mut world = World::new([usual(), usual(), usual()]);
    for _ in 0..100 {
        world.run(2, &NAMES);
        world.run(1, &NAMES[..1]);
    }
    assert!(world.shares(1, 2) && !world.shares(0, 1));
    world.finish(|_, _| true);
}

#[test]
fn new_rules_of_one_endpoint_do_not_reach_the_body_that_it_has_shared() {
    for scrapes in 60..67 {
        let mut world = World::new([usual(), usual(), usual()]);
        world.run(scrapes, &NAMES);
        let now = now_of(world.now_ms);
        (world.members[0].queue).reconfigure(Arc::new(without_m0(usual())), now);
        world.run(20, &NAMES);
        world.finish(|index, series| {
            index > 0 || series.labels[0].1 != "m0" || series.samples[0].1 < now.unix_ms
        });
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn each_endpoint_gets_its_samples_whatever_happens_to_the_others(seed: u64) {
        let (mut rng, mut equal) = (Rng(seed), usual());
        if rng.chance(50) {
            equal.protobuf_message = ProtobufMessage::Version2;
        }
        let tenants = rng.chance(30).then(|| Tenants {
            label: "target".into(),
            header: "X-Scope-OrgID".into(),
            default: None,
            count_max: 30,
        });
        let equal = equal.with_settings(|own| own.routing.tenants = tenants);
        let drops = rng.chance(50);
        let equal = if drops { without_m0(equal) } else { equal };
        let mut world = World::new([equal.clone(), equal.clone(), equal]);
        for _ in 0..40 {
            let one = &mut world.members[rng.below(3) as usize];
            match rng.below(12) {
                0 => one.is_down = true,
                1..4 => one.is_down = false,
                4 | 5 => one.latency_ms = rng.below(1_500),
                6 => one.samples_max = 20 + rng.below(40) as u32,
                7 => one.queue.hurry(now_of(world.now_ms)),
                8 => (0..36).for_each(|_| one.queue.sweep_derived()),
                9 if rng.chance(20) => world.scrape(&NAMES[1..]),
                _ => (0..rng.below(9)).for_each(|_| world.scrape(&NAMES)),
            }
            world.run(rng.below(9) as usize, &NAMES);
            world.step(1 + rng.below(2) * rng.below(9_000));
        }
        world.finish(|_, series| !drops || series.labels[0].1 != "m0");
    }
}
