//! Checks the files, notes and exit codes of `convert vmagent`.

use ringscrape_tests::command::{Output, assert_contains};
use ringscrape_tests::exporter::{Exporter, Page};
use ringscrape_tests::files::{temp_dir, write_file};
use ringscrape_tests::recorder::Sample;
use ringscrape_tests::wait;

use super::{Setup, series};
use crate::LIMIT;

const ONE_JOB: &str = "scrape_configs: [{job_name: a, static_configs: [targets: ['h:1']]}]";

fn assert_all(text: &str, parts: &[&str]) {
    parts.iter().for_each(|part| assert_contains(text, part));
}

fn assert_no_secret(output: &Output) {
    assert!(
        !output.stdout.contains("hush") && !output.stderr.contains("hush"),
        "{output:?}"
    );
}

/// Waits until exactly these series of a metric `m` have arrived, without `instance`.
fn expect_series(setup: &Setup, instance: &str, wanted: &[&str]) {
    let without = format!("instance=\"{instance}\",");
    let describe = |sample: &Sample| {
        sample
            .name()
            .starts_with('m')
            .then(|| series(sample).replace(&without, ""))
    };
    let received = || setup.received("ours", &describe);
    let state = || format!("{:#?}", received());
    wait::until("the series arrive", LIMIT, state, || {
        received().iter().eq(wanted).then_some(())
    });
}

#[test]
fn paths_conditions_and_bounds_are_carried_over() {
    let exporter = Exporter::start(|scrape| {
        Page::text(format!(
            "# TYPE m histogram\nm_bucket{{le=\"1\",url={:?}}} 1\nm_bucket{{le=\"25\"}} 1\n\
             m_empty{{size=\"0\"}} 1\n",
            scrape.request.target
        ))
    });
    let address = exporter.address();
    let dir = temp_dir();
    let listed = dir.path().join("listed.yml");
    write_file(&listed, format!("- targets: ['{address}/found']"));
    let setup = Setup::new(&format!(
        r#"
scrape_configs:
- job_name: a
  scrape_interval: 1s
  static_configs: [targets: ['{address}/given', 'http://{address}/whole?x=1']]
  file_sd_configs: [files: [{listed:?}]]
  relabel_configs: [{{if: '{{__address__=~".*=1"}}', target_label: query, replacement: '{{{{job}}}}'}}]
  metric_relabel_configs:
  - {{action: drop, source_labels: [le], regex: '25'}}
  - {{if: 'm_empty{{size="0"}}', action: drop}}
"#
    ));
    let _ours = setup.start_ours(&setup.convert(&[]).expect(0));
    let wanted = [
        r#"m_bucket{job="a",le="1",query="a",url="/whole?x=1"}"#,
        r#"m_bucket{job="a",le="1",url="/found"}"#,
        r#"m_bucket{job="a",le="1",url="/given"}"#,
    ];
    expect_series(&setup, &address.to_string(), &wanted);
}

#[test]
fn flags_without_effect_fail_nothing_and_flags_come_from_the_environment() {
    let flags = [
        "-envflag.enable",
        "-envflag.prefix=VM_",
        "-promscrape.cluster.membersCount=1",
        "-promscrape.cluster.replicationFactor=1",
        "-remoteWrite.streamAggr.config=none.yml",
        "-remoteWrite.streamAggr.keepInput",
        "-remoteWrite.maxHourlySeries=0",
        "-influxListenAddr=",
        "-http.connTimeout=1m",
    ];
    let setup = Setup::new(ONE_JOB).file("none.yml", "# No rules yet.\n");
    let plain = setup.convert(&flags).expect(0);
    assert!(!plain.stderr.contains("--cluster") && !plain.stderr.contains("expand-env"));
    let converted = setup
        .variable("VM_remoteWrite_label", "region=west")
        .variable("VM_remoteWrite_queues", "77")
        .variable("VM_remoteWrite_bearerToken", "hush")
        .variable("VM_VERSION", "1")
        .variable("remoteWrite_tlsServerName", "hush")
        .convert(&flags)
        .expect(0);
    let parts = [
        "replacement: west",
        "max_shards: 1\n",
        "${VM_remoteWrite_bearerToken}",
    ];
    assert_all(&converted.stdout, &parts);
    assert_no_secret(&converted);
}

#[test]
fn a_cluster_gets_its_flags_and_replicas_keep_their_labels() {
    let flags = [
        "membersCount=3",
        "memberNum=agent-1",
        "replicationFactor=2",
        "name=main",
    ];
    let flags = flags.map(|flag| format!("-promscrape.cluster.{flag}"));
    let converted = Setup::new(ONE_JOB).convert(&flags.each_ref().map(String::as_str));
    let parts = [
        "--cluster.enabled --cluster.join-addresses=",
        "replication_factor: 2",
        "- action: labeldrop\n    regex: ringscrape_replica",
    ];
    assert_all(&converted.expect(0).stdout, &parts);
}

#[test]
fn variables_stay_references_and_work() {
    let exporter = Exporter::start(|scrape| match scrape.request.header("authorization") {
        Some("Bearer hush: [$x") => Page::text("m{a=\"one\"} 1\n"),
        _ => Page::error(401),
    });
    let setup = Setup::new(
        r#"
# %{ONLY_IN_A_COMMENT}
global:
  scrape_interval: %{INTERVAL}
  external_labels: {site: '%{SITE}', price: '${5}'}
scrape_configs:
- job_name: a
  headers: ["Authorization: Bearer %{TOKEN}"]
  static_configs: [{targets: [%{TARGET}], labels: {text: '${SITE}'}}]
  metric_relabel_configs:
  - source_labels: [a]
    regex: '(?P<head>.)(.*)'
    target_label: a
    replacement: '${2}${head}%{ZONE}'
"#,
    )
    .variable("INTERVAL", "1s")
    .variable("SITE", "a$b")
    .variable("ZONE", "-z")
    .variable("TOKEN", "hush: [$x")
    .variable("TARGET", &exporter.address().to_string());
    let flags = [
        "-remoteWrite.label=zone=%{ZONE}",
        "-remoteWrite.headers=X-Key: %{SITE}",
    ];
    let converted = setup.convert(&flags).expect(0);
    assert_all(
        &converted.stdout,
        &["${INTERVAL}", "${TARGET}", "X-Key: \"${SITE}\""],
    );
    assert_no_secret(&converted);
    let _ours = setup.start_ours(&converted);
    let wanted = r#"m{a="neo-z",job="a",price="${5}",site="a$b",text="${SITE}",zone="-z"}"#;
    expect_series(&setup, &exporter.address().to_string(), &[wanted]);
}

#[test]
fn variables_need_not_be_set_unless_the_conversion_reads_them() {
    let setup = Setup::new(&ONE_JOB.replace("'h:1'", "%{TARGETS}"));
    let flags = [
        "-remoteWrite.url=%{URL}",
        "-remoteWrite.basicAuth.password=%{PASSWORD}",
    ];
    assert_all(
        &setup.convert(&flags).expect(0).stdout,
        &["${URL}", "${PASSWORD}", "${TARGETS}"],
    );
    let unset = setup
        .convert(&["-promscrape.maxScrapeSize=%{SIZE}"])
        .expect(3);
    assert_contains(&unset.stderr, "%{SIZE}: set this environment variable");
    let listed = setup.variable("TARGETS", "h:1, h:2").convert(&[]).expect(0);
    assert_contains(&listed.stdout, "- h:1\n    - h:2\n");
}

#[test]
fn a_secret_is_not_written_even_if_its_variable_cannot_stay() {
    let file = ONE_JOB.replace("job_name: a", "job_name: a, %{AUTH}");
    let setup = Setup::new(&file)
        .variable("AUTH", "basic_auth: {username: u, password: hush}")
        .variable("HEADERS", "X-A:hush^^Authorization: Bearer hush")
        .variable("URLS", "http://u:hush@a/,http://u:hush@b/");
    let flags = [
        "-remoteWrite.headers=%{HEADERS}",
        "-remoteWrite.url=%{URLS}",
    ];
    let converted = setup.convert(&flags).expect(3);
    assert_no_secret(&converted);
    assert_all(
        &converted.stdout,
        &["${HEADERS_2}", "type: Bearer", "${URLS_2}"],
    );
    assert_all(&converted.stderr, &["not converted: %{AUTH}", "set URLS_1"]);
}
