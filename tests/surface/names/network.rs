//! A network namespace with its own `dnsmasq`, `/etc/hosts` and `/etc/resolv.conf`, in which the
//! program and its targets run.

use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use ringscrape_tests::engine::{self, Engine, Running, sum_of_metric};
use ringscrape_tests::exporter::{Exporter, Fault, Page};
use ringscrape_tests::files::temp_dir;
use ringscrape_tests::lan::Lan;
use ringscrape_tests::place::Place;
use ringscrape_tests::process::Process;
use ringscrape_tests::{debian, wait};
use serde_json::Value;

use crate::LIMIT;

/// An address that drops all packets.
pub(super) const NOBODY: &str = "10.77.0.99";
/// The line of `resolv.conf` that names `dnsmasq`.
pub(super) const SERVER: &str = "nameserver 127.0.0.53\n";

pub(super) struct Network {
    server: Option<Process>,
    program: PathBuf,
    pub(super) dir: tempfile::TempDir,
    pub(super) lan: Arc<Lan>,
}

/// The address `127.0.0.last`.
pub(super) fn local(last: u8) -> IpAddr {
    Ipv4Addr::new(127, 0, 0, last).into()
}

impl Network {
    /// Returns `None` if the test must be skipped.
    pub(super) fn new(resolv_conf: &str) -> Option<Self> {
        crate::ringscrape()?;
        let network = Self {
            server: None,
            program: debian::program("dnsmasq", "dnsmasq-base")?,
            dir: temp_dir(),
            lan: Lan::or_skip(1)?,
        };
        network.write("resolv.conf", resolv_conf);
        network.write("nsswitch.conf", "hosts: files dns\n");
        network.write("hosts", "");
        Some(network)
    }

    /// Writes a file of the namespace's `/etc`.
    pub(super) fn write(&self, name: &str, text: &str) {
        let written = self.lan.write_etc(0, name, text);
        written.expect("the namespace has its own files");
    }

    /// Starts `dnsmasq` for the zone `test`, with a TTL of 1 s. `records` is in the format of
    /// `/etc/hosts`. It forwards the queries for `far.test` that it has no record for to nobody.
    pub(super) fn serve(&mut self, records: &str) {
        self.stop_server();
        let file = self.dir.path().join("records");
        std::fs::write(&file, records).expect("the directory is writable");
        let mut command = self.lan.command(0, &self.program);
        let flags = "--keep-in-foreground --conf-file=/dev/null --no-resolv --no-hosts \
                     --bind-interfaces --user=root --pid-file= --log-facility=- --local=/test/ \
                     --local-ttl=1 --listen-address=127.0.0.53 --dns-forward-max=5000";
        command.args(flags.split_whitespace());
        command.arg(format!("--server=/far.test/{NOBODY}"));
        command.arg(format!("--addn-hosts={}", file.display()));
        let server = Process::spawn("dnsmasq", &mut command);
        server.wait_for_log(&format!("read {}", file.display()));
        self.server = Some(server);
    }

    /// Replaces the records without a gap in the service.
    pub(super) fn change(&mut self, records: &str) {
        let file = self.dir.path().join("records");
        std::fs::write(file, records).expect("the directory is writable");
        let server = self.server.as_mut().expect("the server runs");
        server.signal(libc::SIGHUP);
        wait::until_true("dnsmasq reads the records again", LIMIT, || {
            server.log().matches("/records - ").count() > 1
        });
    }

    pub(super) fn signal_server(&mut self, signal: i32) {
        let server = self.server.as_mut().expect("the server runs");
        server.signal(signal);
    }

    pub(super) fn stop_server(&mut self) {
        self.server = None;
    }

    /// Runs `work` in the namespace.
    pub(super) fn within<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        self.lan.within(0, work).expect("the namespace exists")
    }

    /// Serves port 9100 of 127.0.0.1 to 127.0.0.3. `/kept` keeps connections open; other paths
    /// close them.
    pub(super) fn exporter(&self) -> Exporter {
        self.within(|| {
            Exporter::start_on(&[1, 2, 3].map(local), 9100, |scrape| {
                let is_kept = scrape.request.path() == "/kept";
                let fault = if is_kept {
                    Fault::None
                } else {
                    Fault::UntilClose
                };
                Page::text("x 1\n").with(fault)
            })
        })
    }

    pub(super) fn place(&self) -> Place {
        Place::Host(Arc::clone(&self.lan), 0)
    }

    /// Starts the program.
    pub(super) fn run(&self, config: &str) -> Agent {
        self.start(self.lan.command(0, engine::ringscrape()), config)
    }

    /// Starts the program with a limit on open files.
    pub(super) fn run_with_files(&self, files_max: u64, config: &str) -> Agent {
        let mut command = self.lan.command(0, Path::new("prlimit"));
        command.arg(format!("--nofile={files_max}"));
        command.arg(engine::ringscrape());
        self.start(command, config)
    }

    fn start(&self, mut command: Command, config: &str) -> Agent {
        command.args(Engine::Ringscrape.command().get_args());
        command.args(["--shards=1", "--web.enable-lifecycle"]);
        let mut running = Running::start_command(Engine::Ringscrape, command, config);
        let place = self.place();
        let address = running.address;
        let ready = || place.get(address, "/-/ready");
        running.process.wait_serving(ready);
        Agent { running, place }
    }
}

/// The program, running in the namespace.
pub(super) struct Agent {
    pub(super) running: Running,
    place: Place,
}

impl Agent {
    fn get(&self, path: &str) -> ringscrape_tests::http::Response {
        let response = self.place.get(self.running.address, path);
        response.expect("the program answers")
    }

    /// The health and the error of the first target of `job`, joined by a colon.
    fn state(&self, job: &str) -> String {
        let all: Value = self
            .get(&format!("/api/v1/targets?scrapePool={job}"))
            .json();
        let text = |key: &str| all["data"]["activeTargets"][0][key].as_str().unwrap_or("");
        format!("{}:{}", text("health"), text("lastError"))
    }

    /// Waits until the target of `job` has been scraped, and returns its health and error.
    pub(super) fn first_state(&self, job: &str) -> String {
        wait::until_some(&format!("{job} is scraped"), LIMIT, || {
            Some(self.state(job))
                .filter(|state| state.starts_with("up") || state.starts_with("down"))
        })
    }

    /// Waits until the target of `job` is up and has no error.
    #[track_caller]
    pub(super) fn wait_up(&self, job: &str) {
        self.wait_until(job, "up", |state| state == "up:");
    }

    /// Waits until the target of `job` has this health, and `error` in its error.
    #[track_caller]
    pub(super) fn wait_for(&self, job: &str, health: &str, error: &str) {
        self.wait_until(job, &format!("{health} with {error:?}"), |state| {
            state.starts_with(health) && state.contains(error)
        });
    }

    #[track_caller]
    fn wait_until(&self, job: &str, what: &str, holds: impl Fn(&str) -> bool) {
        let state = || self.state(job);
        wait::until(&format!("{job} is {what}"), LIMIT, state, || {
            holds(&state()).then_some(())
        });
    }

    /// The numbers of successful and of failed scrapes.
    pub(super) fn scrapes(&self) -> (u64, u64) {
        let text = self.get("/metrics").text();
        let sum = |labels| sum_of_metric(&text, "ringscrape_scrapes_total", labels) as u64;
        let ok = sum(&["result=\"ok\""]);
        (ok, sum(&[]) - ok)
    }
}
