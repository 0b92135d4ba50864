//! Tests that an endpoint's size and age limits count only its own samples, and that its losses are
//! counted.

use crate::common::*;
use ringscrape_wal::caps::{Cap, CapAlarms};
use ringscrape_wal::definition::Route;
use ringscrape_wal::log::{EndpointCap, LogOptions};
use ringscrape_wal::scrape::Position;
use ringscrape_wal::share::samples_for;

const CAP_BYTES: u64 = 8_000;

/// Two endpoints: `b` gets most records and acknowledges them at once, while `a` gets few and is
/// down.
struct Pair {
    bench: Bench,
    now_ms: i64,
    lost: u64,
    alarms: CapAlarms,
    warned: Vec<(Cap, f64)>,
}

impl Pair {
    fn new(cap: EndpointCap) -> Self {
        let mut bench = Bench::new(LogOptions {
            segment_bytes_max: 6_000,
            keyframe_every: 4,
            salt: 5,
            ..LogOptions::default()
        });
        bench.world.routes = vec![Route::new(["a"]), Route::new(["b"])];
        bench.configure(&["a", "b"], bench.wal.begin());
        bench.wal.set_endpoint_caps(vec![cap]);
        Self {
            bench,
            now_ms: 0,
            lost: 0,
            alarms: CapAlarms::default(),
            warned: Vec::new(),
        }
    }

    /// Simulates one second: one scrape for endpoint `a`, ten for endpoint `b`, and the WAL's
    /// periodic maintenance.
    fn second(&mut self) {
        self.now_ms += 1_000;
        for number in 0..11 {
            let route = usize::from(number > 0);
            let values = [(self.now_ms + number) as f64 / 3.0];
            self.bench.append(&step(route, route, self.now_ms, &values));
        }
        self.bench.flush();
        self.bench.acknowledge_all("b");
        let wal = &mut self.bench.wal;
        let storage = &self.bench.storage;
        while let Some(asked) = wal.uncounted() {
            let samples = samples_for(storage, dir(), asked.segment, 0, &asked.owners).unwrap();
            wal.counted(&asked, &samples);
        }
        for cut in wal.cut(self.now_ms) {
            let owners = std::slice::from_ref(&cut.owner);
            let samples = samples_for(storage, dir(), cut.segment, cut.from, owners).unwrap();
            wal.lost(&cut, samples[0]);
        }
        for loss in wal.take_losses() {
            self.lost += loss.samples;
        }
        for alarm in self.alarms.update(&wal.cap_uses(self.now_ms)) {
            assert!(alarm.raised && *alarm.used.endpoint == *"a", "{alarm:?}");
            self.warned.push((alarm.used.cap, alarm.used.ratio));
        }
        self.bench.release();
    }

    fn low_water(&self) -> Position {
        self.bench.low_water("a")
    }

    /// The number of samples for endpoint `a` that lie before its cursor in the WAL.
    fn passed(&self) -> u64 {
        let appended = self.bench.appended.iter();
        let passed = appended.filter(|(position, scrape)| {
            *position < self.low_water() && scrape.route.endpoints.contains(&"a".into())
        });
        passed.map(|(_, scrape)| u64::from(scrape.layout.len)).sum()
    }
}

fn cap(bytes_max: Option<u64>, age_ms_max: Option<i64>) -> EndpointCap {
    EndpointCap {
        endpoint: "a".into(),
        former: vec![],
        bytes_max,
        age_ms_max,
    }
}

#[test]
fn only_its_own_samples_count_and_what_goes_is_counted() {
    let mut pair = Pair::new(cap(Some(CAP_BYTES), None));
    while pair.lost == 0 {
        pair.second();
        assert!(pair.now_ms < 10_000_000);
        if pair.lost == 0 {
            assert_eq!(pair.low_water(), Position::new(1, 0));
        }
    }
    // The whole WAL is far larger than the size limit of endpoint `a`, because most of it is for
    // endpoint `b`.
    let logged = pair.bench.wal.stats().record_bytes;
    assert!(
        (5 * CAP_BYTES..14 * CAP_BYTES).contains(&logged),
        "{logged}"
    );
    assert_eq!(pair.lost, pair.passed());
    let [(Cap::EndpointBytes, ratio)] = pair.warned[..] else {
        panic!("{:?}", pair.warned);
    };
    assert!((0.8..1.0).contains(&ratio), "announced at {ratio}");

    // From here on, the backlog of endpoint `a` is at its limit, so it loses samples as fast as
    // they arrive.
    for _ in 0..50 {
        pair.second();
    }
    assert_eq!(pair.lost, pair.passed());
    let segments = pair.bench.wal.segments().begin().unwrap();
    assert_eq!(segments.segment, pair.low_water().segment, "files stay");
}

#[test]
fn what_is_older_than_its_limit_goes() {
    let mut pair = Pair::new(cap(None, Some(60_000)));
    for _ in 0..59 {
        pair.second();
    }
    assert_eq!(pair.lost, 0);
    assert_eq!(pair.warned.len(), 1);
    assert_eq!(pair.warned[0].0, Cap::EndpointAge);
    for _ in 0..60 {
        pair.second();
    }
    assert!(pair.lost > 0);
    assert_eq!(pair.lost, pair.passed());
    let mut appended = pair.bench.appended.iter();
    let first_left = appended.find(|(position, _)| *position >= pair.low_water());
    let age_ms = pair.now_ms - first_left.unwrap().1.timestamp_ms;
    assert!((55_000..70_000).contains(&age_ms), "{age_ms}");
}

#[test]
fn records_for_a_former_name_and_a_backfill_are_its_own() {
    let mut pair = Pair::new(cap(Some(CAP_BYTES), None));
    let mut renamed = cap(Some(1 << 30), None);
    renamed.former = vec!["b".into()];
    pair.bench.wal.set_endpoint_caps(vec![renamed]);
    for _ in 0..20 {
        pair.second();
    }
    let used = |pair: &Pair| pair.bench.wal.cap_uses(0)[0].ratio * (1u64 << 30) as f64;
    let closed = pair.bench.wal.segments().iter().filter(|info| !info.open);
    let all: u64 = closed.map(|info| u64::from(info.bytes)).sum();
    assert_eq!(used(&pair).round() as u64, all);

    let mut pair = Pair::new(cap(Some(1 << 30), None));
    let everything = Position::new(u64::MAX, 0);
    pair.bench.wal.cursors_mut().begin_backfill("a", everything);
    for _ in 0..20 {
        pair.second();
    }
    assert_eq!(used(&pair).round() as u64, all);
}

#[test]
fn the_backlog_of_a_removed_endpoint_is_shown_until_it_is_taken_over_or_counted_as_lost() {
    // Each second has one scrape of 19 samples for it.
    for (seconds, is_taken_over, expected) in [(30, false, 570), (30, true, 570), (5, false, 0)] {
        let mut pair = Pair::new(EndpointCap {
            endpoint: "a".into(),
            former: Vec::new(),
            bytes_max: None,
            age_ms_max: None,
        });
        (0..seconds).for_each(|_| pair.second());
        let wal = &mut pair.bench.wal;
        let now_ms = pair.now_ms + 60_000;
        wal.cursors_mut().remove("a", pair.now_ms);
        while let Some(orphan) = wal.cursors().uncounted_orphan(wal.segments(), now_ms) {
            let samples = orphan.count(&pair.bench.storage, dir()).unwrap();
            wal.cursors_mut().set_orphan_count(&orphan, samples);
        }
        let cursors = wal.cursors_mut();
        let shown = Vec::from_iter((expected > 0).then_some(("a", expected)));
        assert_eq!(Vec::from_iter(cursors.orphans()), shown);
        assert!(!is_taken_over || cursors.take_over("a", "b"));
        cursors.expire(now_ms, 1);
        assert_eq!(cursors.orphans().count(), 0);
        let lost = if is_taken_over { 0 } else { expected };
        assert_eq!(cursors.orphaned_samples_lost(), lost);
    }
}
