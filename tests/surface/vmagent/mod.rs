//! Converts vmagent's settings, and compares what the result sends with what a real vmagent sends.

mod conversion;
mod keys;
mod random_rules;
mod same_series;
mod web;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Command;

use ringscrape_tests::command::{Output, run};
use ringscrape_tests::engine::{Engine, Running, ringscrape as program};
use ringscrape_tests::files::{temp_dir, write_file};
use ringscrape_tests::process::Process;
use ringscrape_tests::recorder::{Recorder, Sample};
use ringscrape_tests::{debian, net, wait};
use tempfile::TempDir;

use crate::LIMIT;

/// A folder with vmagent's files, of which `scrape.yml` has the jobs, and a receiver.
struct Setup {
    dir: TempDir,
    recorder: Recorder,
    variables: Vec<(&'static str, String)>,
}

impl Setup {
    fn new(scrape_file: &str) -> Self {
        let setup = Self {
            dir: temp_dir(),
            recorder: Recorder::start(),
            variables: Vec::new(),
        };
        setup.file("scrape.yml", scrape_file)
    }

    fn file(self, name: &str, text: &str) -> Self {
        write_file(self.dir.path().join(name), text);
        self
    }

    fn variable(mut self, name: &'static str, value: &str) -> Self {
        self.variables.push((name, value.to_owned()));
        self
    }

    /// Adds the flags of an agent that sends to the path `who`.
    fn prepare(&self, command: &mut Command, who: &str, flags: &[&str]) {
        command
            .arg("-promscrape.config=scrape.yml")
            .arg(format!("-remoteWrite.url={}", self.recorder.url(who)))
            .args(["-remoteWrite.flushInterval=100ms", "-remoteWrite.queues=1"])
            .args(flags)
            .env_clear()
            .envs(self.variables.clone())
            .current_dir(&self.dir);
    }

    fn convert(&self, flags: &[&str]) -> Output {
        let mut command = Command::new(program());
        self.prepare(command.args(["convert", "vmagent"]), "ours", flags);
        run(&mut command)
    }

    /// Runs the converted file as its note says.
    fn start_ours(&self, converted: &Output) -> Running {
        let mut command = Engine::Ringscrape.command();
        command.arg("--web.enable-lifecycle");
        let flag = "--config.expand-env";
        command.args(converted.stderr.contains(flag).then_some(flag));
        command.envs(self.variables.clone());
        Running::start_command(Engine::Ringscrape, command, &converted.stdout).ready()
    }

    fn start_theirs(&self, vmagent: &Vmagent, flags: &[&str]) -> Process {
        let address = net::free_address();
        let mut command = Command::new(&vmagent.program);
        self.prepare(&mut command, "theirs", flags);
        command.arg(format!("-httpListenAddr={address}"));
        let mut process = Process::spawn("vmagent", &mut command);
        process.wait_serving(|| ringscrape_tests::http::get(address, "/health"));
        process
    }

    /// What `describe` makes of the samples that have arrived at the path `who`.
    fn received(
        &self,
        who: &str,
        describe: &dyn Fn(&Sample) -> Option<String>,
    ) -> BTreeSet<String> {
        self.recorder.with(who, |samples| {
            let present = samples.iter().filter(|sample| !sample.is_stale());
            present.filter_map(describe).collect()
        })
    }

    /// Waits until both agents have sent the same, and `is_complete` holds for it.
    fn expect_same(
        &self,
        describe: &dyn Fn(&Sample) -> Option<String>,
        is_complete: &dyn Fn(&BTreeSet<String>) -> bool,
    ) -> BTreeSet<String> {
        let both = || ["ours", "theirs"].map(|who| self.received(who, describe));
        let state = || {
            let [ours, theirs] = both();
            let only = |series: &BTreeSet<String>, other| {
                Vec::from_iter(series.difference(other).take(40).cloned()).join("\n")
            };
            let added = only(&ours, &theirs);
            let missing = only(&theirs, &ours);
            format!(
                "{} of vmagent\nonly ours:\n{added}\nonly theirs:\n{missing}",
                theirs.len()
            )
        };
        wait::until("both agents send the same", 2 * LIMIT, state, || {
            let [ours, theirs] = both();
            (ours == theirs && is_complete(&ours)).then_some(ours)
        })
    }
}

/// The name and the sorted labels of a sample.
fn series(sample: &Sample) -> String {
    let labels = sample.labels.iter().filter(|(name, _)| name != "__name__");
    let mut labels = Vec::from_iter(labels.map(|(name, value)| format!("{name}={value:?}")));
    labels.sort();
    format!("{}{{{}}}", sample.name(), labels.join(","))
}

struct Vmagent {
    program: PathBuf,
    /// Whether it is like version 1.145. That of Debian 12 lacks some actions, quoted names and
    /// addresses with a path, and its `if` matches other series.
    is_recent: bool,
}

impl Vmagent {
    /// Uses `RINGSCRAPE_TEST_VMAGENT`, or else Debian's.
    fn find() -> Option<Self> {
        let given = std::env::var_os("RINGSCRAPE_TEST_VMAGENT").map(PathBuf::from);
        let program = given.or_else(|| debian::program("vmagent", "victoria-metrics"))?;
        let help = run(Command::new(&program).arg("-help"));
        let is_recent = (help.stdout + &help.stderr).contains("-enableMetadata");
        Some(Self { program, is_recent })
    }
}
