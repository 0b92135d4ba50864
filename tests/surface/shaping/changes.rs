//! Checks that no input is lost when rules change, and that no state outlasts its rule.

use std::collections::BTreeSet;
use std::path::Path;

use ringscrape_tests::command::{cli, run};
use ringscrape_tests::engine::Running;
use ringscrape_tests::exporter::{Exporter, Page};
use ringscrape_tests::files::{temp_dir, write_file};
use ringscrape_tests::recorder::{Recorder, Sample};
use ringscrape_tests::wait;

use crate::{LIMIT, ringscrape};

/// A target whose metrics `a` and `b` have the scrape's number, and two receivers. `far` has the
/// rules, and is away at first.
struct Setup {
    exporter: Exporter,
    near: Recorder,
    far: Recorder,
}

impl Setup {
    fn new() -> Self {
        let far = Recorder::start();
        far.set_unavailable(true);
        Self {
            exporter: Exporter::start(|scrape| {
                Page::text(format!("a {0}\nb {0}\n", scrape.number))
            }),
            near: Recorder::start(),
            far,
        }
    }

    /// Runs a rule that matches these names, or none if `names` is empty.
    fn config(&self, names: &str, output: &str) -> String {
        let rule = format!(
            ", aggregation: {{rules: [{{match: '{{__name__=~\"{names}\"}}', interval: 1s, \
             by: [job], outputs: [{output}]}}]}}"
        );
        let queue = "queue_config: {batch_send_deadline: 100ms, max_backoff: 100ms, \
                     capacity: 10, max_samples_per_send: 10}";
        format!(
            "global: {{scrape_interval: 100ms}}\n\
             scrape_configs: [{{job_name: j, static_configs: {}}}]\n\
             remote_write: [{{url: '{}', {queue}}}, {{name: far, url: '{}', {queue}{}}}]\n",
            self.exporter.static_configs(1, "pod"),
            self.near.url("w"),
            self.far.url("w"),
            if names.is_empty() { "" } else { &rule },
        )
    }

    /// Waits for `count` more scrapes, and returns the numbers of all so far.
    fn scrape(&self, count: usize) -> BTreeSet<u64> {
        let is_b = |sample: &Sample| sample.name() == "b" && !sample.is_stale();
        self.near
            .wait_for("w", self.near.count("w", is_b) + count, is_b);
        BTreeSet::from_iter(self.near.values("w", "b"))
    }

    /// Ends the outage, and waits until `far` has these scrapes of `b` raw, and then results.
    #[track_caller]
    fn expect_raw(&self, backlog: &BTreeSet<u64>) {
        self.far.set_unavailable(false);
        let raw = || BTreeSet::from_iter(self.far.values("w", "b"));
        let state = || format!("{:?} of {backlog:?}", raw());
        wait::until("the backlog arrives raw", LIMIT, state, || {
            raw().is_superset(backlog).then_some(())
        });
        // The second of these began after the rule.
        let covered = self.scrape(2).last().copied();
        let last = || self.far.values("w", "b:1s_by_job_last").last().copied();
        wait::until_true("later scrapes are aggregated", LIMIT, || last() > covered);
        assert!(raw().last().copied() < last(), "{}", state());
    }
}

fn checkpoints(dir: &Path) -> usize {
    let storages = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let folders = storages.flat_map(|entry| std::fs::read_dir(entry.path().join("aggregation")));
    let files = folders.flatten().flatten();
    files
        .filter(|entry| entry.path().extension().is_none())
        .count()
}

#[test]
fn a_wider_match_loses_no_backlog_even_after_a_restart() {
    let Some(engine) = ringscrape() else { return };
    let setup = Setup::new();
    let dir = temp_dir();
    let config = setup.config("a", "last");
    let mut running = Running::start(engine, dir.path(), &config, &["--shards=1"]).ready();
    let backlog = setup.scrape(10);
    assert_eq!(running.reload(&setup.config("a|b", "last")).status, 200);
    setup.scrape(15);
    running.process.kill();
    running.restart();
    setup.expect_raw(&backlog);
}

#[test]
fn a_new_rule_loses_no_backlog_of_another_number_of_shards() {
    let Some(engine) = ringscrape() else { return };
    let setup = Setup::new();
    let dir = temp_dir();
    let config = setup.config("a", "last");
    let mut running = Running::start(engine, dir.path(), &config, &["--shards=1"]).ready();
    wait::until_true("there is a checkpoint", LIMIT, || {
        checkpoints(dir.path()) == 1
    });
    let backlog = setup.scrape(10);
    assert!(running.process.terminate(LIMIT).success());
    let added = "rules: [{match: b, interval: 1s, by: [job], outputs: [last]}, ";
    let config = config.replace("rules: [", added);
    let _running = Running::start(engine, dir.path(), &config, &["--shards=2"]).ready();
    setup.expect_raw(&backlog);
    // The rule that was there before has aggregated its inputs.
    assert_eq!(setup.far.values("w", "a"), [0; 0]);
}

#[test]
fn wal_send_sends_what_the_writer_would_have_whatever_its_own_rules_are() {
    let Some(engine) = ringscrape() else { return };
    for senders_rule in ["a|b", ""] {
        let setup = Setup::new();
        let dir = temp_dir();
        let config = setup.config("a", "last");
        let mut running = Running::start(engine, dir.path(), &config, &["--shards=1"]).ready();
        let uncovered = setup.scrape(10);
        assert_eq!(running.reload(&setup.config("a|b", "last")).status, 200);
        let covered = setup.scrape(10).last().copied();
        assert!(running.process.terminate(LIMIT).success());
        setup.far.set_unavailable(false);
        write_file(
            dir.path().join("send.yml"),
            setup.config(senders_rule, "last"),
        );
        let words = ["wal", "send", "data", "--config.file=send.yml"];
        run(cli(&words).current_dir(dir.path())).expect(0);
        let raw = BTreeSet::from_iter(setup.far.values("w", "b"));
        assert!(raw.is_superset(&uncovered), "{raw:?}");
        assert!(raw.last().copied() < covered, "{raw:?}");
        assert_eq!(setup.far.values("w", "a"), [0; 0]);
        assert_ne!(setup.far.values("w", "a:1s_by_job_last"), [0; 0]);
    }
}

#[test]
fn other_outputs_send_no_backlog_raw() {
    let Some(engine) = ringscrape() else { return };
    let setup = Setup::new();
    let running = Running::start_temp(engine, &setup.config("b", "max"), &["--shards=1"]).ready();
    setup.scrape(10);
    assert_eq!(running.reload(&setup.config("b", "last")).status, 200);
    setup.expect_raw(&BTreeSet::new());
    assert_eq!(setup.far.values("w", "b"), [0; 0]);
}

#[test]
fn a_start_without_a_rule_deletes_its_checkpoint() {
    let Some(engine) = ringscrape() else { return };
    let setup = Setup::new();
    let dir = temp_dir();
    setup.far.set_unavailable(false);
    for (names, expected) in [("a", 1), ("b", 1), ("", 0)] {
        let config = setup.config(names, "last");
        let mut running = Running::start(engine, dir.path(), &config, &["--shards=1"]).ready();
        let result = format!("{names}:1s_by_job_last");
        setup
            .far
            .wait_for("w", expected, |sample| sample.name() == result);
        wait::until_true("only the running rule has a checkpoint", LIMIT, || {
            checkpoints(dir.path()) == expected
        });
        assert!(running.process.terminate(LIMIT).success());
    }
}

/// The open interval of a day is all that these runs have, and its inputs are not sent raw.
#[test]
fn an_open_interval_outlasts_a_kill_with_other_rules_other_shards_or_wal_send() {
    let Some(engine) = ringscrape() else { return };
    for next in ["--shards=2", "--shards=3", "wal send"] {
        let setup = Setup::new();
        let dir = temp_dir();
        setup.far.set_unavailable(false);
        let config = setup
            .config("b", "count_samples")
            .replace("interval: 1s", "interval: 24h");
        let mut running = Running::start(engine, dir.path(), &config, &["--shards=2"]).ready();
        wait::until_true("there is a checkpoint", LIMIT, || {
            checkpoints(dir.path()) == 1
        });
        let logged = setup.scrape(10).len() as u64;
        // The last scrapes before a kill may not be in a file.
        setup.scrape(15);
        running.process.kill();

        let config = setup.config("", "").replace("name: far", "name: renamed");
        let _running =
            (next != "wal send").then(|| Running::start(engine, dir.path(), &config, &[next]));
        write_file(dir.path().join("send.yml"), &config);
        for _ in (0..2).filter(|_| next == "wal send") {
            run(cli(&["wal", "send", "data", "--config.file=send.yml"]).current_dir(dir.path()));
        }
        let name = "b:24h_by_job_count_samples";
        let markers = usize::from(next != "wal send");
        setup.far.wait_for("w", markers, |sample| {
            sample.name() == name && sample.is_stale()
        });
        let counted: u64 = setup.far.values("w", name).iter().sum();
        let first_raw = setup.far.values("w", "b").first().copied();
        let scraped = first_raw.unwrap_or(2 * setup.scrape(0).len() as u64 - logged);
        assert!(
            (logged..=scraped).contains(&counted),
            "{next}: {counted}, not {logged} to {scraped}"
        );
    }
}
