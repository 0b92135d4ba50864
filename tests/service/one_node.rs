//! Adds, changes and deletes configurations on a node with a local store. Checks that they take
//! effect and that a bad configuration does not affect the others.

use std::time::Duration;

use ringscrape_tests::command::assert_contains;
use ringscrape_tests::engine::{Engine, Running};
use ringscrape_tests::exporter::{Exporter, Page};
use ringscrape_tests::recorder::{Recorder, Sample};
use ringscrape_tests::wait;

use super::{LIMIT, delete, status};

/// The deadline for a change to take effect.
const SOON: Duration = Duration::from_secs(2);

const SERVICE: &str = "scraping_service:
  enabled: true
  kvstore: {store: local}
  limits: {targets: 3, jobs: 2}
  allow_networks: [127.0.0.1]
";

fn config(target: &str, receiver: &str, job: &str, more: &str) -> String {
    format!(
        "scrape_configs:
- {{job_name: {job}, scrape_interval: 1s, static_configs: [{{targets: ['{target}']}}]}}
remote_write:
- {{url: '{receiver}', queue_config: {{batch_send_deadline: 100ms}}}}
{more}"
    )
}

fn is_up(job: &'static str) -> impl Fn(&Sample) -> bool {
    move |sample| sample.name() == "up" && sample.label("job") == Some(job) && sample.value() == 1.0
}

#[test]
fn configurations_come_change_and_go_beside_those_of_the_file() {
    let target = Exporter::start(|_| Page::text("m 1\n"));
    let target = target.address().to_string();
    let receiver = Recorder::start();
    let file = format!(
        "global: {{external_labels: {{dc: a}}}}
{SERVICE}{}",
        config(&target, &receiver.url("/file"), "of-file", "")
    );
    let node = Running::start_temp(Engine::Ringscrape, &file, &[]).ready();
    let address = node.address;
    let own = |path: &str, job: &str, more: &str| config(&target, &receiver.url(path), job, more);
    node.put_config("x", &own("/x", "jx", "")).expect(201);
    node.put_config("y", &own("/y", "jy", "external_labels: {dc: b}\n"))
        .expect(201);
    receiver.wait_for("/x", 1, is_up("jx"));
    receiver.wait_for("/y", 1, is_up("jy"));
    // Each configuration sends to its own receiver, with its own labels.
    let wrong = |path, job: &'static str, dc: &'static str| {
        receiver.count(path, move |sample| {
            sample.label("job") != Some(job) || sample.label("dc") != Some(dc)
        })
    };
    assert_eq!((wrong("/x", "jx", "a"), wrong("/y", "jy", "b")), (0, 0));
    assert_eq!(wrong("/file", "of-file", "a"), 0);
    let view = status(address, "x").unwrap();
    assert_eq!(
        (&view["targets"], &view["is_running"]),
        (&1.into(), &true.into())
    );
    assert_eq!(view["jobs"][0], "jx");

    // Change the job and the tenant; this must take effect within `SOON`.
    node.put_config("x", &own("/insert/2/a", "jx2", ""))
        .expect(200);
    wait::until_some("the change runs", SOON, || {
        let view = status(address, "x")?;
        (view["jobs"][0] == "jx2" && view["targets"] == 1).then_some(())
    });
    receiver.wait_for("/insert/2/a", 1, is_up("jx2"));
    // The staleness markers of the old series go to the old receiver.
    receiver.wait_for("/x", 1, |sample| sample.name() == "m" && sample.is_stale());
    // A new URL of the same tenant continues the old one, so it gets them.
    node.put_config("x", &own("/insert/2/b", "jx3", ""))
        .expect(200);
    receiver.wait_for("/insert/2/b", 1, |sample| {
        sample.label("job") == Some("jx2") && sample.is_stale()
    });
    delete(&node, "x").expect(200);
    wait::until_true("it is gone", SOON, || status(address, "x").is_none());
    delete(&node, "x").expect(404);

    // If the reloaded configuration file has the same job name as a stored configuration, the file
    // wins, and the stored configuration's status gives the reason.
    node.reload(&file.replace("of-file", "jy")).expect(200);
    let view = status(address, "y").unwrap();
    assert_eq!(view["is_running"], false);
    let reason = view["refusals"][0].as_str().unwrap();
    assert_contains(reason, "taken by a job of the node's file");
    node.reload(&file).expect(200);
    wait::until_some("it runs again", SOON, || {
        (status(address, "y")?["is_running"] == true).then_some(())
    });
    let without_service = node.reload(&file.replace(SERVICE, ""));
    assert_ne!(without_service.status, 200, "that needs a restart");
    assert_eq!(receiver.violations(), [""; 0]);
}

#[test]
fn a_bad_configuration_harms_only_itself() {
    let target = Exporter::start(|_| Page::text("m 1\n"));
    let target = target.address().to_string();
    let receiver = Recorder::start();
    let mut node = Running::start_temp(Engine::Ringscrape, SERVICE, &[]).ready();
    let address = node.address;
    let url = receiver.url("/good");
    let forbidden = Exporter::start_on(&[[127, 0, 0, 2].into()], 0, |_| Page::text(""));
    let outside = forbidden.address().to_string();
    node.put_config("good", &config(&target, &url, "good", ""))
        .expect(201);
    for (yaml, reason) in [
        (config(&target, &url, "good", ""), "good"),
        (
            config(&target, &format!("http://{outside}/"), "bad", ""),
            "none of the networks",
        ),
        (
            config(&target, &url, "bad", "host_filter: true\n"),
            "line 5",
        ),
        (
            "scrape_configs: [{job_name: a, file_sd_configs: [{files: [/etc/x.yml]}]}]".into(),
            "file_sd_configs",
        ),
        (
            "scrape_configs: [{job_name: a}, {job_name: b}, {job_name: c}]".into(),
            "3 jobs",
        ),
    ] {
        assert_contains(&node.put_config("bad", &yaml).expect(400).text(), reason);
    }
    // Store three bad configurations: one with too many targets, one with an unreachable
    // remote-write endpoint, and one with a target outside `allow_networks`.
    let many = "scrape_configs:
- job_name: many
  scrape_interval: 1s
  http_sd_configs: [{url: 'http://TARGET/sd', refresh_interval: 1s}]
remote_write: [{url: 'http://127.0.0.1:1/'}]
";
    let list = Exporter::start(|_| {
        Page::text(r#"[{"targets": ["127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3", "127.0.0.1:4"]}]"#)
            .typed("application/json")
    });
    let many = many.replace("TARGET", &list.address().to_string());
    node.put_config("many", &many).expect(201);
    let outside = config(&outside, &receiver.url("/outside"), "outside", "");
    node.put_config("outside", &outside).expect(201);
    wait::until_some("both fail, and say why", LIMIT, || {
        let error = |name| {
            status(address, name)?["last_error"]
                .as_str()
                .map(str::to_owned)
        };
        let many = error("many")?.contains("too many targets (4, limit: 3)");
        (many && error("outside")?.contains("none of the networks")).then_some(())
    });
    receiver.clear();
    receiver.wait_for("/good", 2, is_up("good"));
    assert_eq!(forbidden.scrapes(), 0);
    // The node can restart with these bad configurations in its store.
    node.process.terminate(LIMIT);
    receiver.clear();
    node.restart();
    receiver.wait_for("/good", 1, is_up("good"));
    assert_eq!(receiver.violations(), [""; 0]);
}
