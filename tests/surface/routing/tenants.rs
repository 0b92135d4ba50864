//! Sends to tenants of a receiver that tells them apart by `X-Scope-OrgID`, as Mimir does.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use ringscrape_tests::engine::Running;
use ringscrape_tests::exporter::{Exporter, Page};
use ringscrape_tests::files::temp_dir;
use ringscrape_tests::node::Node;
use ringscrape_tests::place::Place;
use ringscrape_tests::recorder::decode;
use ringscrape_tests::server::{After, Server, answer};
use ringscrape_tests::wait;

use super::{LIMIT, Scrapes, TWO_SHARDS, configuration, scrape_for, served, wait_for_all};
use crate::ringscrape;

const DROPPED: &str = "prometheus_remote_storage_samples_dropped_total";
/// Stands for a request that gets no response.
const HANGS: u16 = 0;

#[derive(Default)]
struct State {
    /// The status for each tenant that is not served.
    faults: BTreeMap<String, u16>,
    /// For each tenant and value of `i`, the values of `x`.
    stored: BTreeMap<(String, u64), BTreeSet<u64>>,
    /// The greatest age of an arriving sample, by tenant.
    lags_ms: BTreeMap<String, i64>,
}

/// Like a receiver without an out-of-order window, it stores no value below one that it has.
struct Receiver {
    server: Server,
    state: Arc<Mutex<State>>,
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Receiver {
    fn start(faults: &[(&str, u16)]) -> Self {
        let state = Arc::new(Mutex::new(State::default()));
        lock(&state).faults = faults
            .iter()
            .map(|(id, code)| ((*id).to_owned(), *code))
            .collect();
        let shared = state.clone();
        let host = IpAddr::V4(Ipv4Addr::LOCALHOST);
        let server = Server::start(&[host], 0, move |request, stream| {
            let tenant = request.header("x-scope-orgid").unwrap_or_default();
            let fault = || lock(&shared).faults.get(tenant).copied();
            match fault().or(tenant.is_empty().then_some(401)) {
                Some(HANGS) => {
                    let limit = Duration::from_secs(20);
                    wait::within(limit, || fault().is_none().then_some(()));
                    Ok(After::Close)
                }
                Some(code) => answer(stream, code, &[("Retry-After", "3")], b"no"),
                None => {
                    let series = decode(request).map_err(std::io::Error::other)?;
                    series.iter().for_each(|series| {
                        let label = |name| series.labels.iter().find(|(have, _)| have == name);
                        if label("__name__").is_some_and(|(_, name)| name == "x") {
                            let i = label("i").and_then(|(_, i)| i.parse().ok());
                            lock(&shared).store(tenant, i.unwrap_or(u64::MAX), &series.samples);
                        }
                    });
                    answer(stream, 204, &[], b"")
                }
            }
        });
        Self { server, state }
    }

    fn endpoint(&self, keys: &str) -> String {
        let address = self.server.address();
        format!("{{url: 'http://{address}/', name: m, {keys}}}")
    }

    /// The scrapes that have arrived at the tenant that their label `i` names.
    fn scrapes(&self) -> Scrapes {
        let state = lock(&self.state);
        let own = state
            .stored
            .iter()
            .filter(|((tenant, i), _)| *tenant == i.to_string());
        own.flat_map(|((_, i), values)| values.iter().map(|value| (*i, *value)))
            .collect()
    }

    fn recover(&self) {
        lock(&self.state).faults.clear();
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        self.recover();
    }
}

impl State {
    fn store(&mut self, tenant: &str, i: u64, samples: &[(u64, i64)]) {
        let since = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let values = self.stored.entry((tenant.to_owned(), i)).or_default();
        for (bits, at_ms) in samples {
            let value = f64::from_bits(*bits) as u64;
            if values.last() < Some(&value) {
                values.insert(value);
            }
            let lag_ms = self.lags_ms.entry(tenant.to_owned()).or_default();
            *lag_ms = (*lag_ms).max(since.as_millis() as i64 - at_ms);
        }
    }
}

/// The scrapes so far, without each target's last, which a stop may have cut off.
fn finished(exporter: &Exporter) -> Scrapes {
    let all = served(exporter);
    let has_next = |(i, number): &&(u64, u64)| all.contains(&(*i, number + 1));
    all.iter().filter(has_next).copied().collect()
}

const BY_I: &str = "tenant: {label: i}, queue_config: {batch_send_deadline: 200ms}";

#[test]
fn failing_tenants_hold_up_no_other_and_get_their_backlog_after_a_kill() {
    let Some(engine) = ringscrape() else { return };
    let receiver = Receiver::start(&[("0", 401), ("1", 429), ("2", HANGS)]);
    let exporter = Exporter::counting();
    let config = configuration(&exporter, 10, &receiver.endpoint(BY_I));
    let mut running = Running::start_temp(engine, &config, TWO_SHARDS).ready();
    scrape_for(&exporter, 10, 2);
    let early = finished(&exporter);
    running.wait_for_metric("ringscrape_remote_storage_tenants_late", &[], 3.0);
    let lag = "ringscrape_remote_storage_tenant_lag_seconds";
    running.wait_for_metric(lag, &["tenant=\"0\""], 3.0);
    running.process.wait_for_line(&["401", "tenant 0"]);
    let view = running.send("GET", "/api/v1/routing", "").json();
    assert_eq!(view["data"]["endpoints"][0]["tenants"]["count"], 10);
    let mut others = finished(&exporter);
    others.retain(|(i, _)| *i > 2);
    wait_for_all(&others, || receiver.scrapes());

    // What a kill may lose is what has not reached the WAL's files.
    wait::until_true("the log is synced again", LIMIT, {
        let syncs = || running.metric("ringscrape_wal_syncs_total", &[]);
        let before = syncs();
        move || syncs() >= before + 4.0
    });
    running.process.kill();
    receiver.recover();
    running.restart();
    wait_for_all(&early, || receiver.scrapes());
}

#[test]
fn a_tenants_backlog_arrives_in_order_after_the_number_of_shards_has_changed() {
    let Some(engine) = ringscrape() else { return };
    let receiver = Receiver::start(&[("0", 503)]);
    let exporter = Exporter::counting();
    let dir = temp_dir();
    let config = configuration(&exporter, 6, &receiver.endpoint(BY_I));
    let mut running = Running::start(engine, dir.path(), &config, TWO_SHARDS).ready();
    scrape_for(&exporter, 6, 3);
    running.process.terminate(LIMIT);
    let cut_off = &served(&exporter) - &finished(&exporter);
    let _running = Running::start(engine, dir.path(), &config, &["--shards=3"]).ready();
    scrape_for(&exporter, 6, 2);
    receiver.recover();
    wait_for_all(&(&served(&exporter) - &cut_off), || receiver.scrapes());
}

#[test]
fn only_the_targets_own_label_chooses_the_tenant() {
    let Some(engine) = ringscrape() else { return };
    let receiver = Receiver::start(&[]);
    let exporter = Exporter::start(|_| Page::text("x{team=\"exposed\"} 1\ny 1\n"));
    let group = |i: u32, team: &str| {
        let address = exporter.address();
        format!("{{targets: ['{address}'], labels: {{i: '{i}', team: '{team}'}}}}")
    };
    let groups = [group(0, "own"), group(1, ""), group(2, "own|other")].join(", ");
    let config = |default: &str| {
        let keys = format!("tenant: {{label: team, default: '{default}'}}");
        let endpoint = receiver.endpoint(&(keys + ", queue_config: {batch_send_deadline: 100ms}"));
        format!(
            "global: {{scrape_interval: 1s}}\nremote_write: [{endpoint}]\nscrape_configs:\n\
             - job_name: x\n  honor_labels: true\n  static_configs: [{groups}]\n  \
             metric_relabel_configs: [{{target_label: team, replacement: relabelled}}]\n"
        )
    };
    let running = Running::start_temp(engine, &config(""), &[]).ready();
    for cause in ["cause=\"no_tenant\"", "cause=\"invalid_tenant\""] {
        running.wait_for_metric(DROPPED, &[cause], 7.0);
    }
    running
        .process
        .wait_for_line(&["no usable tenant", "own|other"]);
    let arrived = || Vec::from_iter(lock(&receiver.state).stored.keys().cloned());
    wait::until_true("a tenant gets samples", LIMIT, || !arrived().is_empty());
    let explained = running
        .send("GET", "/api/v1/explain/series?match=y", "")
        .text();
    assert!(explained.contains("(tenant own)"), "{explained}");
    assert!(explained.contains("a tenant id must be"), "{explained}");
    running.reload(&config("shared")).expect(200);
    wait::until_true("both tenants get samples", LIMIT, || arrived().len() >= 2);
    assert_eq!(arrived(), [("own".to_owned(), 0), ("shared".to_owned(), 1)]);
}

#[test]
#[ignore = "takes half a minute"]
fn a_cap_counts_only_the_samples_of_the_tenant_that_loses_them() {
    let Some(engine) = ringscrape() else { return };
    let receiver = Receiver::start(&[("0", 503)]);
    // Values that do not compress, so that segments fill.
    let exporter = Exporter::start(|scrape| {
        let line = |n: u64| format!("y{{n=\"{n}\"}} {}\n", ((n + scrape.number) as f64).sin());
        let lines: String = (0..2_994).map(line).collect();
        Page::text(format!("x {}\n{lines}", scrape.number))
    });
    let keys =
        "tenant: {label: i}, queue_config: {batch_send_deadline: 200ms, max_disk_usage: 1MB}";
    let config = configuration(&exporter, 4, &receiver.endpoint(keys));
    let running = Running::start_temp(engine, &config, &["--shards=1"]).ready();
    scrape_for(&exporter, 4, 20);
    let cause = ["cause=\"max_disk_usage\""];
    running.wait_for_metric(DROPPED, &cause, 1.0);
    receiver.recover();
    let mut wanted = finished(&exporter);
    let last = wanted.range(..(1, 0)).next_back().copied().unwrap();
    wanted.retain(|scrape| *scrape >= last);
    wait_for_all(&wanted, || receiver.scrapes());
    let lost = last.1 - receiver.scrapes().range(..=last).count() as u64;
    assert_eq!(running.metric(DROPPED, &cause), (lost * 3_000) as f64);
}

#[test]
#[ignore = "takes half a minute"]
fn in_a_cluster_a_failing_tenant_delays_no_other_when_targets_move() {
    if ringscrape().is_none() {
        return;
    }
    let receiver = Receiver::start(&[("0", 503), ("1", 503), ("2", 503), ("3", 503), ("4", 503)]);
    let exporter = Exporter::counting();
    let config = configuration(&exporter, 30, &receiver.endpoint(BY_I));
    let dir = temp_dir();
    let node = |name| Node::new(dir.path(), name, &config, &[], Place::Loopback);
    let [mut a, mut b] = ["a", "b"].map(node);
    let join = format!("{},{}", a.gossip, b.gossip);
    let others_arrive = || {
        scrape_for(&exporter, 30, 8);
        let mut others = finished(&exporter);
        others.retain(|(i, _)| *i > 4);
        wait_for_all(&others, || receiver.scrapes());
    };
    a.start(&join);
    others_arrive();
    b.start(&join);
    others_arrive();
    a.stop();
    others_arrive();
    receiver.recover();
    wait_for_all(&finished(&exporter), || receiver.scrapes());
}

#[test]
#[ignore = "takes over a minute"]
fn a_thousand_tenants_take_little_memory_and_lose_nothing_over_a_restart() {
    let Some(engine) = ringscrape() else { return };
    let exporter = Exporter::start(|scrape| {
        let family = |n| format!("# HELP y{n} Some help.\n# TYPE y{n} gauge\ny{n} {n}\n");
        let families: String = (0..50).map(family).collect();
        Page::text(format!("x {}\n{families}", scrape.number))
    });
    let start = |receiver: &Receiver, keys: &str| {
        let config = configuration(&exporter, 1_000, &receiver.endpoint(keys));
        let config = config.replace("interval: 1s", "interval: 5s");
        let running = Running::start_temp(engine, &config, TWO_SHARDS).ready();
        scrape_for(&exporter, 1_000, 5);
        running
    };
    let receiver = Receiver::start(&[("7", 401), ("8", HANGS)]);
    let mut running = start(&receiver, "tenant: {label: i}");
    let mut others = finished(&exporter);
    others.retain(|(i, _)| ![7, 8].contains(i));
    wait_for_all(&others, || receiver.scrapes());
    let with_tenants = running.process.megabytes("RssAnon:");
    let lag_ms = lock(&receiver.state).lags_ms.values().copied().max();

    let mut wanted = finished(&exporter);
    running.process.terminate(LIMIT);
    let cut_off = &served(&exporter) - &finished(&exporter);
    running.restart();
    scrape_for(&exporter, 1_000, 2);
    receiver.recover();
    wanted.extend(finished(&exporter).difference(&cut_off));
    wait_for_all(&wanted, || receiver.scrapes());
    drop(running);

    let without = start(&receiver, "headers: {X-Scope-OrgID: all}");
    let kb_each = with_tenants - without.process.megabytes("RssAnon:");
    eprintln!("{kb_each:.1} KB for each tenant; the others' greatest lag was {lag_ms:?} ms");
    assert!(kb_each < 50.0);
}
