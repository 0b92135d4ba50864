//! Converts vmagent and Alloy configurations, runs the results, and checks the samples received.

mod alloy;
mod otlp;

use std::collections::BTreeSet;
use std::process::Command;

use ringscrape_tests::command::{assert_contains, run};
use ringscrape_tests::engine::{Engine, Running, ringscrape as program};
use ringscrape_tests::exporter::{Exporter, Page};
use ringscrape_tests::files::{temp_dir, write_file};
use ringscrape_tests::process::Process;
use ringscrape_tests::recorder::{Recorder, Sample};
use ringscrape_tests::{debian, net, wait};
use tempfile::TempDir;

use crate::LIMIT;

/// The value of the environment variable `SITE`; its `$b` must not be expanded a second time.
const SITE: &str = "a$b";

struct Setup {
    dir: TempDir,
    exporter: Exporter,
    recorder: Recorder,
}

impl Setup {
    fn new(body: &'static str, files: &[(&str, &str)]) -> Self {
        let setup = Self {
            dir: temp_dir(),
            exporter: Exporter::start(move |_| Page::text(body)),
            recorder: Recorder::start(),
        };
        for (name, text) in files {
            write_file(setup.dir.path().join(name), setup.fill(text));
        }
        setup
    }

    fn fill(&self, text: &str) -> String {
        let text = text.replace("TARGET", &self.exporter.address().to_string());
        text.replace("RECEIVER", &self.recorder.address().to_string())
    }

    fn command(&self, program: &std::path::Path, line: &str) -> Command {
        let mut command = Command::new(program);
        command
            .args(self.fill(line).split(' '))
            .env("SITE", SITE)
            .current_dir(&self.dir);
        command
    }

    /// Runs `ringscrape convert` and checks the exit code. Returns the converted file and the notes
    /// on stderr.
    fn convert(&self, line: &str, code: i32) -> (String, String) {
        let output = run(&mut self.command(program(), &format!("convert {line}"))).expect(code);
        (output.stdout, output.stderr)
    }

    /// Waits until exactly these series of the exporter have arrived at `path`.
    fn expect(&self, path: &str, wanted: &[&str]) {
        let describe = |sample: &Sample| {
            let labels = sample
                .labels
                .iter()
                .filter(|(name, _)| name != "__name__" && name != "instance");
            let labels: BTreeSet<String> = labels
                .map(|(name, value)| format!(" {name}={value}"))
                .collect();
            sample.name().to_owned() + &labels.into_iter().collect::<String>()
        };
        let series = || -> BTreeSet<String> {
            self.recorder
                .samples(path)
                .iter()
                .map(describe)
                .filter(|series| series.starts_with("m_"))
                .collect()
        };
        wait::until(
            path,
            LIMIT,
            || format!("{:#?}", series()),
            || series().iter().eq(wanted).then_some(()),
        );
    }
}

fn assert_names(notes: &str, wanted: &[&str]) {
    for part in wanted {
        assert!(notes.contains(part), "{part} is missing in:\n{notes}");
    }
    assert!(!notes.contains("hush"), "{notes}");
}

#[test]
fn relays_of_vmagent_and_alloy_go_on_taking_pushes() {
    let alloy = r#"
        prometheus.receive_http "in" { forward_to = [prometheus.remote_write.pushed.receiver] }
        prometheus.remote_write "pushed" { endpoint { url = "http://RECEIVER/alloy" } }
        prometheus.remote_write "scraped" { endpoint { url = "http://RECEIVER/scraped" } }
        prometheus.scrape "own" {
            targets = [{"__address__" = "TARGET"}]
            scrape_interval = "1s"
            scrape_timeout = "1s"
            forward_to = [prometheus.remote_write.scraped.receiver]
        }"#;
    let setup = Setup::new("m_a 1\n", &[("a.alloy", alloy)]);
    let flag = crate::push::FLAG;
    let vmagent = "vmagent -remoteWrite.url=http://RECEIVER/vmagent";
    let _relays = [vmagent, "alloy a.alloy"].map(|line| {
        let (config, notes) = setup.convert(line, 0);
        assert!(
            notes
                .lines()
                .any(|line| line.contains("run with") && line.contains(flag)),
            "{notes}"
        );
        let relay = crate::push::start(&config, &[]);
        let raw = ringscrape_tests::protobuf::series(&[("__name__", "m_pushed")], &[(0, 1)]);
        crate::push::push(relay.address, &[], &raw).expect(204);
        relay
    });
    setup.expect("scraped", &["m_a job=prometheus.scrape.own"]);
    setup.expect("vmagent", &["m_pushed"]);
    setup.expect("alloy", &["m_pushed"]);
    let (_, notes) = setup.convert(&format!("{vmagent} -httpAuth.username=ann"), 3);
    assert!(
        !notes
            .lines()
            .any(|line| line.contains("run with") && line.contains(flag)),
        "{notes}"
    );
}

#[test]
fn sharding_and_rate_limits_of_vmagent_are_converted() {
    let jobs = "scrape_configs: [{job_name: j, scrape_interval: 1s, static_configs: \
                [{targets: ['TARGET']}]}]";
    let setup = Setup::new("m_a 1\nm_b 1\n", &[("scrape.yml", jobs)]);
    let line = "vmagent -promscrape.config=scrape.yml -remoteWrite.flushInterval=100ms \
                -remoteWrite.url=http://RECEIVER/a,http://RECEIVER/b -remoteWrite.shardByURL";
    let more = "-remoteWrite.shardByURLReplicas=3 -remoteWrite.rateLimit=50000";
    let (config, _) = setup.convert(&format!("{line} {more}"), 0);
    assert_names(
        &config,
        &["without: []", "copies: 2", "bytes_per_second: 50000B"],
    );
    let _running = Running::start_temp(Engine::Ringscrape, &config, &[]).ready();
    for path in ["a", "b"] {
        setup.expect(path, &["m_a job=j", "m_b job=j"]);
    }
    let (_, notes) = setup.convert(&format!("{line} -remoteWrite.rateLimit=1,2"), 3);
    assert_names(&notes, &["not converted: -remoteWrite.shardByURL"]);
}

#[test]
fn a_converted_vmagent_sends_the_series_that_vmagent_sends() {
    let Some(vmagent) = debian::program("vmagent", "victoria-metrics") else {
        return;
    };
    let files = [
        ("scrape.yml", include_str!("convert/vmagent.yml")),
        ("first.yml", "- {action: drop_metrics, regex: m_b}\n"),
    ];
    let setup = Setup::new(
        "m_a 1\nm_b{dc=\"own\"} 1\nm_c 1\nm_same{x=\"apps\"} 1\n",
        &files,
    );
    let flags = |who: &str| {
        format!(
            "-promscrape.config scrape.yml --remoteWrite.url=http://RECEIVER/{who}1,http://RECEIVER/{who}2 \
             -remoteWrite.urlRelabelConfig=first.yml -remoteWrite.label=dc=$1 -sortLabels \
             -remoteWrite.flushInterval=100ms -remoteWrite.queues=1 -httpListenAddr={}",
            net::free_address()
        )
    };
    let _theirs = Process::spawn("vmagent", &mut setup.command(&vmagent, &flags("theirs")));
    let (file, _) = setup.convert(&format!("vmagent {}", flags("ours")), 0);
    let mut command = Engine::Ringscrape.command();
    command.arg("--config.expand-env").env("SITE", SITE);
    let _ours = Running::start_command(Engine::Ringscrape, command, &file);
    let both = ["m_a dc=$1 job=apps site=a$b", "m_b dc=$1 job=apps site=a$b"];
    for who in ["theirs", "ours"] {
        setup.expect(&format!("{who}1"), &both[..1]);
        setup.expect(&format!("{who}2"), &both);
    }
}

#[test]
fn credentials_of_vmagent_go_to_their_url_and_losses_are_named() {
    let jobs = "- job_name: a\n  series_limit: 5\n  relabel_configs:\n  - {if: 'x', action: drop}\n  \
                - {target_label: a, replacement: '{{b}}'}\n";
    let setup = Setup::new(
        "",
        &[("s.yml", "scrape_config_files: [j.yml]"), ("j.yml", jobs)],
    );
    let (file, notes) = setup.convert(
        "vmagent /usr/bin/vmagent -promscrape.config=s.yml -remoteWrite.url=http://RECEIVER/a \
         -remoteWrite.url=http://RECEIVER/b -remoteWrite.bearerToken=,hush -httpAuth.password=hush \
         -remoteWrite.maxDiskUsagePerURL=1.5GB -promscrape.cluster.membersCount=2 -novel \
         -memory.allowedPercent=50 -loggerLevel=WARN -promscrape.seriesLimitPerTarget=700",
        3,
    );
    assert_contains(&file, "series_limit: 5\n");
    assert_contains(&file, "replacement: \"{{b}}\"\n    dialect: vmagent\n");
    assert_contains(&file, "series_limit: 700\n");
    assert_contains(&file, "/b\n  authorization:\n    credentials: hush\n");
    assert_eq!(
        ["hush", "1500000000B"].map(|text| file.matches(text).count()),
        [1, 2]
    );
    let wanted = [
        "`series_limit`",
        "-httpAuth.password",
        "--cluster.enabled",
        "not converted: -novel",
        "not needed: -memory",
        "--log.level=warn",
    ];
    assert_names(&notes, &wanted);
}

#[test]
fn the_role_endpointslices_of_vmagent_is_renamed() {
    let entry = "{role: endpointslices, selectors: [{role: endpointslices, label: a=b}]}";
    let jobs = format!("scrape_configs: [{{job_name: a, kubernetes_sd_configs: [{entry}]}}]");
    let setup = Setup::new("", &[("s.yml", &jobs)]);
    let line = "vmagent -promscrape.config=s.yml -remoteWrite.url=http://RECEIVER/a";
    let (file, _) = setup.convert(line, 0);
    assert_eq!(file.matches("role: endpointslice\n").count(), 2, "{file}");
}
