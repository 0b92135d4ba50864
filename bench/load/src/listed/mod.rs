//! Measures what a long list of targets costs ringscrape: its first list, a change, and reloads.
//!
//! The targets are scraped once a day and refuse connections, so the measurements are those of
//! listing.

mod sources;

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::ops::Range;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use clap::Args;
use nix::sys::signal::Signal;

use crate::error::Error;
use crate::http::client;
use crate::process::{self, Process};
use crate::{output, sys};
use sources::{Kind, Source};

/// How many targets go and come in the change. They differ, so that the count shows its end.
const GONE: u32 = 600;
const NEW: u32 = 400;
const STEP_TIMEOUT: Duration = Duration::from_secs(300);
/// The wait after a step: clean-up counts towards it, and discovery is at rest before the next.
const SETTLE: Duration = Duration::from_secs(6);
const PROBE_PAUSE: Duration = Duration::from_millis(20);
/// What the page of targets asks for, and the pause after it.
const PAGE: &str = "/api/v1/cluster/targets?sort=health&limit=100&per_job=10&scope=all";
const PAGE_PAUSE: Duration = Duration::from_secs(1);
const COUNT: &str = "prometheus_target_scrape_pool_targets{";

/// The flags of `ringscrape load listed`.
#[derive(Args, Clone, Debug)]
pub struct Arguments {
    /// Number of targets to list. Repeat the flag to compare several.
    #[arg(long, default_value = "100000")]
    #[arg(value_parser = clap::value_parser!(u32).range(1_000..=4_000_000))]
    targets: Vec<u32>,
    /// How the targets are discovered. Repeat the flag to compare several.
    #[arg(long, value_enum, default_value = "file")]
    source: Vec<Kind>,
    /// Loopback address of the first target. Each address has 16 targets.
    #[arg(long, value_name = "IP", default_value = "127.1.0.0")]
    first_ip: Ipv4Addr,
    /// The ringscrape program to measure. Defaults to this one.
    #[arg(long, value_name = "PATH")]
    program: Option<PathBuf>,
}

/// The addresses of the targets.
#[derive(Clone)]
struct Addresses {
    first_ip: Ipv4Addr,
    ports: [u16; 16],
}

impl Addresses {
    fn of(&self, target: u32) -> SocketAddr {
        let ip = Ipv4Addr::from_bits(self.first_ip.to_bits() + target / 16);
        (ip, self.ports[target as usize % 16]).into()
    }
}

/// Runs the steps for each source and number of targets, and prints a table.
///
/// # Errors
/// The addresses leave the loopback network, or ringscrape fails or does not finish a step.
pub fn run(arguments: Arguments) -> Result<ExitCode, Error> {
    let first_ip = arguments.first_ip;
    let most = arguments.targets.iter().max();
    let last_ip = first_ip
        .to_bits()
        .saturating_add((most.unwrap_or(&0) + NEW) / 16);
    if !first_ip.is_loopback() || !Ipv4Addr::from_bits(last_ip).is_loopback() {
        let text = format!("--first-ip {first_ip}: all targets must lie within 127.0.0.0/8");
        return Err(Error::Invalid(text));
    }
    // While these ports are held, no program can listen on them at all addresses, and be scraped.
    let mut held = Vec::new();
    let mut ports = [0; 16];
    for port in &mut ports {
        let listener = TcpListener::bind((first_ip, 0)).map_err(Error::io("reserve a port"))?;
        *port = listener
            .local_addr()
            .map_err(Error::io("reserve a port"))?
            .port();
        held.push(listener);
    }
    let program = arguments.program.map_or_else(std::env::current_exe, Ok);
    let program = program.map_err(Error::io("find this program"))?;
    sys::catch_signals();
    let titles = "ms,CPU s,resident MB,peak MB,`/-/ready` ms,`/metrics` ms,page ms".split(',');
    output::print(&output::table_head(titles.map(String::from).collect()))?;
    for kind in arguments.source {
        for count in &arguments.targets {
            Run::start(&program, kind, Addresses { first_ip, ports }, *count)?.steps()?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// One ringscrape process with its source of targets.
struct Run {
    engine: Process,
    web: SocketAddr,
    source: Source,
    addresses: Addresses,
    count: u32,
    dir: tempfile::TempDir,
}

impl Run {
    fn start(
        program: &std::path::Path,
        kind: Kind,
        addresses: Addresses,
        count: u32,
    ) -> Result<Self, Error> {
        let dir = tempfile::tempdir().map_err(Error::io("create a temporary folder"))?;
        let source = Source::new(kind, dir.path(), addresses.clone(), count)?;
        let config = dir.path().join("config.yml");
        let web = process::free_address(0)?;
        std::fs::write(&config, "{}").map_err(Error::io("write the configuration"))?;
        let arguments = [
            "run".to_owned(),
            format!("--config.file={}", config.display()),
            format!("--storage.path={}", dir.path().join("data").display()),
            format!("--web.listen-address={web}"),
        ];
        let log = dir.path().join("log");
        let mut run = Self {
            engine: Process::start("ringscrape", program, &arguments, log, None)?,
            web,
            source,
            addresses,
            count,
            dir,
        };
        run.wait_until(&mut || client::get(web, "/-/ready").is_ok())?;
        Ok(run)
    }

    fn steps(mut self) -> Result<(), Error> {
        let left = self.count - GONE + NEW;
        self.reload("first list", self.count, 0..0, "")?;
        let publish = self.source.change()?;
        self.measure("1,000 targets go or come", left, publish)?;
        let other = format!(
            "- {{job_name: other, static_configs: [targets: ['{}']]}}",
            self.addresses.of(0)
        );
        self.reload("reload with another job", left + 1, 0..0, &other)?;
        self.reload("reload with another rule", left - 1, 1..2, "")?;
        let limit = "  sample_limit: 1000";
        self.reload("reload with another limit", left - 2, 1..3, limit)
    }

    /// Reloads a job that drops the targets `dropped` and has the lines `more`.
    fn reload(
        &mut self,
        step: &str,
        expected: u32,
        dropped: Range<u32>,
        more: &str,
    ) -> Result<(), Error> {
        let dropped = dropped.map(|n| self.addresses.of(self.count + NEW - n).to_string());
        let config = format!(
            "global: {{scrape_interval: 1d}}\nscrape_configs:\n- job_name: a\n  {}\n  \
             relabel_configs:\n  - {{source_labels: [__address__], regex: '{}', action: drop}}\n  \
             - {{source_labels: [__meta_kubernetes_pod_name], target_label: pod}}\n{more}\n",
            self.source.config(),
            Vec::from_iter(dropped).join("|"),
        );
        let path = self.dir.path().join("config.yml");
        std::fs::write(path, config).map_err(Error::io("write the configuration"))?;
        self.engine.signal(Signal::SIGHUP);
        self.measure(step, expected, Box::new(|| Ok(())))
    }

    /// Takes an action, waits until the shards have `expected` targets, and prints a row.
    fn measure(&mut self, step: &str, expected: u32, action: sources::Action) -> Result<(), Error> {
        let began = Instant::now();
        let before = self.engine.usage();
        let web = self.web;
        let is_over = AtomicBool::new(false);
        let mut metrics_wait = Duration::ZERO;
        let probe = |path, pause| {
            let mut longest = Duration::ZERO;
            while !is_over.load(Relaxed) {
                timed_get(web, path, &mut longest);
                std::thread::sleep(pause);
            }
            longest
        };
        let (took, [ready_wait, page_wait]) = std::thread::scope(|scope| {
            let probes = [("/-/ready", PROBE_PAUSE), (PAGE, PAGE_PAUSE)];
            let probes = probes.map(|(path, pause)| scope.spawn(move || probe(path, pause)));
            let mut is_done = || target_count(&timed_get(web, "/metrics", &mut metrics_wait));
            let done = action().and_then(|()| self.wait_until(&mut || is_done() == expected));
            let took = done.map(|()| began.elapsed());
            if took.is_ok() {
                std::thread::sleep(SETTLE);
            }
            is_over.store(true, Relaxed);
            (took, probes.map(|probe| probe.join().unwrap_or_default()))
        });
        let after = self.engine.usage();
        let cells = [
            took?.as_millis().to_string(),
            format!("{:.2}", after.cpu_seconds() - before.cpu_seconds()),
            (after.resident_bytes / 1_000_000).to_string(),
            (peak_bytes(self.engine.id()) / 1_000_000).to_string(),
            ready_wait.as_millis().to_string(),
            metrics_wait.as_millis().to_string(),
            page_wait.as_millis().to_string(),
        ];
        let title = format!("{} {}: {step}", self.count, self.source.name());
        output::print(&output::table_row(&title, cells.into_iter()))
    }

    fn wait_until(&mut self, is_done: &mut dyn FnMut() -> bool) -> Result<(), Error> {
        let began = Instant::now();
        while !is_done() {
            self.engine.check()?;
            if sys::signalled() {
                return Err(Error::Child("interrupted".into()));
            } else if began.elapsed() > STEP_TIMEOUT {
                return Err(Error::Child(format!("a step took over {STEP_TIMEOUT:?}")));
            }
            // Ask less often as time passes, because the responses cost the process CPU too.
            std::thread::sleep((began.elapsed() / 20).max(Duration::from_millis(5)));
        }
        Ok(())
    }
}

/// The text of a page, which is empty if the request fails. Raises `longest` to the time it took.
fn timed_get(web: SocketAddr, path: &str, longest: &mut Duration) -> String {
    let asked = Instant::now();
    let body = client::get(web, path).unwrap_or_default();
    *longest = asked.elapsed().max(*longest);
    String::from_utf8(body).unwrap_or_default()
}

fn target_count(metrics: &str) -> u32 {
    let lines = metrics.lines().filter(|line| line.starts_with(COUNT));
    let counts = lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok());
    counts.sum::<f64>() as u32
}

/// The most resident memory that the process has had since its start.
fn peak_bytes(process: u32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{process}/status")).unwrap_or_default();
    let mut words = status
        .split_whitespace()
        .skip_while(|word| *word != "VmHWM:");
    words.nth(1).and_then(|word| word.parse().ok()).unwrap_or(0) * 1024
}
