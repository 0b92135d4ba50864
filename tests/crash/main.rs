//! Kills the engine at random moments under load, and checks that no synced sample is lost or out
//! of order.
//!
//! Each sample's value encodes its target and scrape number, so the receiver can tell which scrapes
//! arrived and whether any arrived under another target's labels. No two targets expose the same
//! series, so state wrongly reused between targets is detected. In every other round the receiver
//! rejects writes for a while before the kill, so the pending samples exist only in the
//! WAL. A round ends with SIGKILL, SIGTERM, or SIGSTOP followed by SIGKILL; after SIGSTOP and
//! SIGCONT the same process continues.
//!
//! Set `RINGSCRAPE_TEST_KILLS=200` to run more rounds than the default.

mod order;
mod prometheus;
mod shards;

use std::collections::{BTreeSet, HashMap};
use std::fmt::Write as _;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use order::Order;
use ringscrape_tests::engine::{Engine, Running};
use ringscrape_tests::exporter::{Exporter, Page, Served};
use ringscrape_tests::files::temp_dir;
use ringscrape_tests::recorder::{Recorder, Sample};
use ringscrape_tests::wait;

const KILLS: usize = 40;
const TARGETS: u64 = 100;
const SERIES: usize = 50;
/// Samples scraped at least this long before a kill must arrive: the sync interval of 1 s, plus
/// half a second for the scrape and the sync. Samples sent at least this long before a kill must
/// not be resent, since each endpoint's send position is saved at the same interval.
const SYNCED_AFTER: Duration = Duration::from_millis(1500);
/// A scrape that began less than this long before the process was interrupted may be unfinished.
/// The value is the job's `scrape_timeout`.
const SCRAPE_MAX: Duration = Duration::from_millis(900);
/// A round lasts `ROUND_MIN` plus a random time of up to `ROUND_MORE_MS`.
const ROUND_MIN: Duration = Duration::from_millis(300);
const ROUND_MORE_MS: u64 = 2400;
/// The longest time for which the process stays paused by SIGSTOP.
const STOPPED_MS: u64 = 700;
const LIMIT: Duration = Duration::from_secs(60);

/// The signals that end a round.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Signal {
    Kill,
    Terminate,
    /// SIGSTOP, then SIGKILL.
    StopKill,
    /// SIGSTOP, then SIGCONT: the round goes on.
    StopContinue,
}

/// One interruption of the process, with its start and end.
#[derive(Debug, Clone, Copy)]
struct Interruption {
    signal: Signal,
    from: Instant,
    to: Instant,
    /// Work that was done at least this long before the interruption must be on disk.
    before: Duration,
    /// When the receiver began rejecting batches. The saved send position in the WAL stays at the
    /// oldest rejected batch, so later batches are resent even if they were accepted.
    held_since: Option<Instant>,
}

impl Interruption {
    /// Records an interruption. The period before it in which work may be lost is extended by the
    /// recent pauses in `interruptions`, because a paused process saves nothing.
    fn new(signal: Signal, from: Instant, interruptions: &[Self]) -> Self {
        let before = match signal {
            Signal::Kill | Signal::StopKill => SYNCED_AFTER,
            Signal::Terminate | Signal::StopContinue => SCRAPE_MAX,
        };
        let stops = interruptions.iter().filter(|interruption| {
            let reach = before + Duration::from_millis(STOPPED_MS);
            interruption.signal == Signal::StopContinue && interruption.to + reach > from
        });
        let stopped: Duration = stops
            .map(|interruption| interruption.to - interruption.from)
            .sum();
        Self {
            signal,
            from,
            to: Instant::now(),
            before: before + stopped,
            held_since: None,
        }
    }

    /// Whether a scrape at this time may have been lost to this interruption.
    fn excuses(&self, scrape: Instant) -> bool {
        scrape <= self.to && scrape + self.before > self.from
    }

    /// Whether this interruption explains why a sample sent at `first` was resent at `again`.
    fn repeats(&self, first: Instant, again: Instant) -> bool {
        matches!(self.signal, Signal::Kill | Signal::StopKill)
            && (first..=again).contains(&self.to)
            && first + self.before > self.held_since.unwrap_or(self.from)
    }
}

#[test]
fn synced_samples_survive_kills() {
    let engine = Engine::subject();
    if !engine.is_there() {
        return;
    }
    let rounds = std::env::var("RINGSCRAPE_TEST_KILLS").ok();
    let rounds = rounds.and_then(|n| n.parse().ok()).unwrap_or(KILLS);
    let mut random = Random::new();
    eprintln!("seed {}, {rounds} kills", random.seed);
    let setup = Setup::new(engine);
    let Setup {
        exporter, recorder, ..
    } = &setup;

    let mut interruptions = Vec::new();
    let mut running = setup.start(&[]);
    let mut held_since = None;
    for round in 0..rounds {
        if round % 2 == 1 {
            held_since = held_since.or(Some(Instant::now()));
            recorder.set_unavailable(true);
        }
        // Sleep for a random time, so that the interruption hits an arbitrary moment.
        std::thread::sleep(ROUND_MIN + Duration::from_millis(random.below(ROUND_MORE_MS)));
        let mut interruption = interrupt(&setup, &mut random, &mut running, &interruptions);
        interruption.held_since = held_since;
        interruptions.push(interruption);
        recorder.set_unavailable(false);
        if interruption.signal != Signal::StopContinue {
            held_since = None;
            running = setup.start(&[]);
        }
    }
    let served = exporter.served().len();
    let required = required_scrapes(exporter, &interruptions);
    setup.wait_for(&required);
    let status = running.process.terminate(LIMIT);

    let samples = recorder.samples("w");
    let order = Order::of(&samples);
    let (late, earliest) = repeated_without_cause(&order, &recorder.arrivals("w"), &interruptions);
    let signals: Vec<Signal> = interruptions
        .iter()
        .map(|interruption| interruption.signal)
        .collect();
    eprintln!(
        "{signals:?}\n{} of {served} scrapes required; {} of {} samples repeated, first sent at \
         most {earliest:?} before a kill or the refusals",
        required.len(),
        order.again.len(),
        samples.len()
    );
    let first = |faults: &[String]| faults.iter().take(5).cloned().collect::<Vec<_>>();
    assert_eq!(first(&order.faults), [""; 0], "out of order");
    assert_eq!(first(&order.mislabelled), [""; 0], "of another target");
    assert_eq!(first(&late), [""; 0], "sent again without a reason");
    assert_eq!(recorder.violations(), [""; 0]);
    assert!(status.success(), "the last engine ended with {status}");
}

/// Interrupts the process in a random way.
fn interrupt(
    setup: &Setup,
    random: &mut Random,
    running: &mut Running,
    interruptions: &[Interruption],
) -> Interruption {
    let signal = match random.below(10) {
        0..6 => Signal::Kill,
        6 => Signal::Terminate,
        7 => Signal::StopKill,
        _ => Signal::StopContinue,
    };
    let from = Instant::now();
    if matches!(signal, Signal::StopKill | Signal::StopContinue) {
        running.process.signal(libc::SIGSTOP);
        std::thread::sleep(Duration::from_millis(random.below(STOPPED_MS)));
    }
    match signal {
        Signal::Kill | Signal::StopKill => {
            running.process.kill();
        }
        Signal::Terminate => {
            let status = running.process.terminate(LIMIT);
            assert!(status.success(), "ended with {status}");
        }
        Signal::StopContinue => running.process.signal(libc::SIGCONT),
    }
    if signal != Signal::StopContinue {
        setup.wait_idle();
    }
    Interruption::new(signal, from, interruptions)
}

/// Returns the resent samples that no kill explains. Also returns, for the samples that a kill does
/// explain, the longest time from their first send to that kill.
fn repeated_without_cause(
    order: &Order,
    arrivals: &[(Instant, usize)],
    interruptions: &[Interruption],
) -> (Vec<String>, Duration) {
    let arrival = |place: usize| {
        let request = arrivals.partition_point(|(_, samples)| *samples <= place);
        arrivals[request].0
    };
    let mut without = Vec::new();
    let mut longest = Duration::ZERO;
    for (first, again) in &order.again {
        let first = arrival(*first);
        let again = arrival(*again);
        match interruptions
            .iter()
            .find(|interruption| interruption.repeats(first, again))
        {
            Some(interruption) => {
                let end = interruption.held_since.unwrap_or(interruption.from);
                longest = longest.max(end.saturating_duration_since(first));
            }
            None => {
                let between = interruptions
                    .iter()
                    .filter(|interruption| (first..=again).contains(&interruption.to));
                let since = |time: Instant| time.saturating_duration_since(first);
                let between: Vec<_> = between
                    .map(|interruption| {
                        (
                            interruption.signal,
                            since(interruption.from),
                            interruption.held_since.map(since),
                        )
                    })
                    .collect();
                let after = again - first;
                without.push(format!(
                    "again after {after:?}; signals and starts of refusals since: {between:?}"
                ));
            }
        }
    }
    (without, longest)
}

/// Serves targets at `/0`, `/1` and so on. Each value encodes the target and the scrape number.
fn exporter() -> Exporter {
    Exporter::start(|scrape| {
        let mut body = String::with_capacity(SERIES * 24);
        let target: u64 = scrape.request.path()[1..].parse().unwrap_or(0);
        for series in 0..SERIES {
            let value = value_of(target, scrape.number);
            let _ = writeln!(body, "load{{i=\"{series}\",of=\"{target}\"}} {value}");
        }
        Page::text(body)
    })
}

fn configuration(exporter: &Exporter, url: &str, targets: u64) -> String {
    format!(
        "global: {{scrape_interval: 1s, scrape_timeout: 900ms, external_labels: {{from: x}}}}\n\
         remote_write:\n- url: {url}\n  queue_config: {{batch_send_deadline: 100ms}}\n\
         scrape_configs:\n- job_name: load\n  static_configs: {}\n",
        exporter.static_configs(targets, "t")
    )
}

/// The targets, the receiver and the storage directory, which persist across engine restarts.
struct Setup {
    engine: Engine,
    dir: tempfile::TempDir,
    exporter: Exporter,
    recorder: Recorder,
    config: String,
}

impl Setup {
    fn new(engine: Engine) -> Self {
        let exporter = exporter();
        let recorder = Recorder::start();
        Self {
            engine,
            dir: temp_dir(),
            config: configuration(&exporter, &recorder.url("w"), TARGETS),
            exporter,
            recorder,
        }
    }

    /// Starts the engine and waits until it has scraped.
    fn start(&self, flags: &[&str]) -> Running {
        let before = self.exporter.served().len();
        let mut running = Running::start(self.engine, self.dir.path(), &self.config, flags);
        wait::until_true("the engine scrapes", LIMIT, || {
            assert!(running.process.is_alive(), "the engine ended early");
            self.exporter.served().len() > before
        });
        running
    }

    /// Waits until the last requests of an exited process are recorded, so that they are not
    /// attributed to the next process.
    fn wait_idle(&self) {
        self.exporter.wait_idle();
        self.recorder.wait_idle();
    }

    /// Waits until every sample of these scrapes has arrived.
    fn wait_for(&self, required: &[Served]) {
        let lost = || self.recorder.with("w", |all| missing(required, all));
        let state = || {
            let lost = lost();
            let failed = self.recorder.count("w", is_down);
            format!("lost, as target and number: {lost:?}; {failed} scrapes reported up=0")
        };
        wait::until("all required scrapes arrive", LIMIT, state, || {
            // Poll only once a second, because each check reads all samples.
            std::thread::sleep(Duration::from_secs(1));
            lost().is_empty().then_some(())
        });
    }
}

/// The scrapes whose samples must arrive: all so far, except those an interruption may have lost.
fn required_scrapes(exporter: &Exporter, interruptions: &[Interruption]) -> Vec<Served> {
    let mut scrapes = exporter.served();
    scrapes.retain(|scrape| {
        !interruptions
            .iter()
            .any(|interruption| interruption.excuses(scrape.at))
    });
    scrapes
}

/// The sample value that `target` exposes in its scrape `number`.
fn value_of(target: u64, number: u64) -> u64 {
    target * 1_000_000 + number
}

/// The target and the scrape number that are encoded in a sample's value.
fn scrape_of(sample: &Sample) -> (u64, u64) {
    scrape_of_value(sample.value())
}

fn scrape_of_value(value: f64) -> (u64, u64) {
    let value = value as u64;
    (value / 1_000_000, value % 1_000_000)
}

/// The required scrapes with at least one missing sample, as (target, scrape number). One that has
/// timed out on a busy machine has no other sample than its `up`.
fn missing(required: &[Served], samples: &[Sample]) -> Vec<(u64, u64)> {
    let mut arrived: HashMap<(u64, u64), BTreeSet<&str>> = HashMap::new();
    for sample in samples {
        if sample.name() == "load"
            && !sample.is_stale()
            && let Some(Ok(target)) = sample.label("t").map(str::parse)
        {
            let series = arrived.entry((target, scrape_of(sample).1)).or_default();
            series.extend(sample.label("i"));
        }
    }
    let failures = Vec::from_iter(samples.iter().filter(|sample| is_down(sample)));
    let is_missing = |scrape: &&Served| {
        let series = arrived.get(&target_and_number(scrape));
        series.map_or(0, BTreeSet::len) < SERIES
            && !failures.iter().any(|up| is_report_of(up, scrape))
    };
    Vec::from_iter(required.iter().filter(is_missing).map(target_and_number))
}

fn is_down(sample: &Sample) -> bool {
    sample.name() == "up" && sample.value() == 0.0
}

/// Whether `up` is of the target of `scrape`, from the interval that ends when that was served.
fn is_report_of(up: &Sample, scrape: &Served) -> bool {
    let began = UNIX_EPOCH + Duration::from_millis(up.timestamp_ms.unsigned_abs());
    let waited = (SystemTime::now() - scrape.at.elapsed()).duration_since(began);
    up.label("t") == Some(&scrape.target.1[1..])
        && waited.is_ok_and(|duration| duration.as_secs() == 0)
}

fn target_and_number(scrape: &Served) -> (u64, u64) {
    let target = scrape.target.1[1..].parse();
    (target.expect("the path is a number"), scrape.number)
}

/// A seeded random number generator. Set `RINGSCRAPE_TEST_SEED` to reproduce a run's timing.
struct Random {
    seed: u64,
    state: u64,
}

impl Random {
    fn new() -> Self {
        let given = std::env::var("RINGSCRAPE_TEST_SEED")
            .ok()
            .and_then(|seed| seed.parse().ok());
        let seed = given.unwrap_or_else(|| {
            let now = SystemTime::now()
                .duration_since(UNIX_EPOCH)
                .unwrap_or_default();
            u64::from(now.subsec_nanos()) + 1
        });
        Self { seed, state: seed }
    }

    /// A number below `limit`. Source: xorshift64*, Vigna 2016.
    fn below(&mut self, limit: u64) -> u64 {
        self.state ^= self.state >> 12;
        self.state ^= self.state << 25;
        self.state ^= self.state >> 27;
        (self.state.wrapping_mul(0x2545_f491_4f6c_dd1d) >> 32) % limit
    }
}

#[test]
fn an_interruption_explains_only_losses_and_repeats_near_it() {
    let from = Instant::now() + Duration::from_secs(10);
    let ms = Duration::from_millis;
    let interruption = |signal| Interruption {
        signal,
        to: from + ms(500),
        ..Interruption::new(signal, from, &[])
    };
    let kill = interruption(Signal::Kill);
    let end = interruption(Signal::Terminate);
    assert!(kill.excuses(from - ms(1400)) && !kill.excuses(from - ms(1600)));
    assert!(end.excuses(from - ms(800)) && !end.excuses(from - ms(1000)));
    assert!(kill.excuses(from + ms(400)) && !kill.excuses(from + ms(600)));
    let later = from + ms(2000);
    assert!(kill.repeats(from - ms(1400), later) && !kill.repeats(from - ms(1600), later));
    assert!(
        !kill.repeats(from - ms(100), from + ms(100)),
        "before its end"
    );
    assert!(
        !end.repeats(from - ms(100), later),
        "cursors are saved at a stop"
    );
    let held = Interruption {
        held_since: Some(from - ms(900)),
        ..kill
    };
    assert!(held.repeats(from - ms(2300), later) && !held.repeats(from - ms(2500), later));
    let stopped = Interruption {
        to: from - ms(200),
        ..Interruption::new(Signal::StopContinue, from - ms(600), &[])
    };
    let after = Interruption {
        to: from,
        ..Interruption::new(Signal::Kill, from, &[stopped, kill])
    };
    assert!(after.excuses(from - ms(1800)) && !after.excuses(from - ms(2000)));
}
