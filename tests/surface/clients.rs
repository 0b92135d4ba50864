//! Tests remote write and discovery with TLS, credentials and proxies, by inspecting the requests
//! that servers receive.
//!
//! Every secret here contains `hush`, and each test ends by checking that this word has not leaked.

mod check;
mod clouds;
mod oauth2;
mod proxies;
mod redirects;
mod servers;
mod stored;
mod tls;

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use ringscrape_tests::command::{command_in, run};
use ringscrape_tests::exporter::{Exporter, Page};
use ringscrape_tests::files::{temp_dir, write_file};
use ringscrape_tests::process::Process;
use ringscrape_tests::{engine, http, net, wait};
use serde_json::Value;
use tempfile::TempDir;

use crate::LIMIT;

/// A temporary directory, or `None` if ringscrape is not under test or one of `programs` is
/// missing.
fn folder(programs: &[&str]) -> Option<TempDir> {
    crate::ringscrape()?;
    for program in programs {
        ringscrape_tests::debian::program(program, program)?;
    }
    Some(temp_dir())
}

/// Replaces a file atomically.
fn write(dir: &Path, name: &str, text: &str) {
    write_file(dir.join("new"), text);
    std::fs::rename(dir.join("new"), dir.join(name)).expect("cannot rename a file");
}

fn read(dir: &Path, name: &str) -> String {
    std::fs::read_to_string(dir.join(name)).unwrap_or_default()
}

/// A `ringscrape` command with a cleared environment and all cloud endpoints pointed at the mock
/// `cloud`, so that no real metadata service is contacted.
fn command(dir: &Path, cloud: SocketAddr) -> Command {
    let mut command = Command::new(engine::ringscrape());
    command.env_clear().current_dir(dir).env("HOME", dir);
    for name in [
        "AWS_EC2_METADATA_SERVICE_ENDPOINT",
        "AWS_ENDPOINT_URL_STS",
        "AZURE_AUTHORITY_HOST",
        "AZURE_POD_IDENTITY_AUTHORITY_HOST",
        "HTTPS_PROXY",
    ] {
        command.env(name, format!("http://{cloud}"));
    }
    command.env("GCE_METADATA_HOST", cloud.to_string());
    command
}

/// A configuration builder. The URL of each remote-write endpoint and discovery source ends in its
/// name.
#[derive(Default)]
struct Setup {
    endpoints: String,
    jobs: String,
    more: &'static str,
    variables: Vec<(&'static str, String)>,
    cloud: Option<SocketAddr>,
}

impl Setup {
    fn endpoint(&mut self, name: &str, base: &str, keys: &str) {
        let queue = "queue_config: {batch_send_deadline: 100ms, min_backoff: 500ms}";
        self.endpoints += &format!("- {{name: {name}, url: '{base}/{name}', {queue}, {keys}}}\n");
    }

    fn source(&mut self, name: &str, base: &str, keys: &str) {
        let source = format!("{{url: '{base}/{name}', refresh_interval: 3s, {keys}}}");
        self.jobs += &format!("- {{job_name: {name}, http_sd_configs: [{source}]}}\n");
    }

    fn start(self, dir: &Path) -> Agent<'_> {
        let target = Exporter::start(|_| Page::text("x 1\n"));
        let config = format!(
            "global: {{scrape_interval: 1s}}\nremote_write:\n{}scrape_configs:\n{}\
             - {{job_name: one, static_configs: [{{targets: ['{}']}}]}}\n{}",
            self.endpoints,
            self.jobs,
            target.address(),
            self.more
        );
        write(dir, "config.yml", &config);
        let address = net::free_address();
        let mut command = command(dir, self.cloud.unwrap_or(target.address()));
        command
            .envs(self.variables)
            .args(["run", "--config.file=config.yml", "--storage.path=data"])
            .args(["--log.level=debug", "--config.enable-read-api"])
            .arg(format!("--web.listen-address={address}"));
        let mut process = Process::spawn("ringscrape", &mut command);
        process.wait_serving(|| http::get(address, "/-/ready"));
        Agent {
            process,
            address,
            dir,
            target,
        }
    }
}

struct Agent<'a> {
    process: Process,
    address: SocketAddr,
    dir: &'a Path,
    target: Exporter,
}

impl Agent<'_> {
    fn get(&self, path: &str) -> String {
        http::get(self.address, path)
            .map(|response| response.text())
            .unwrap_or_default()
    }

    /// Waits until the entry of endpoint `name` in `/api/v1/overview` contains `text`.
    fn shows(&self, name: &str, text: &str) {
        let shown = || {
            let overview: Value = self.get("/api/v1/overview").parse().unwrap_or_default();
            let all = overview["data"]["endpoints"]
                .as_array()
                .into_iter()
                .flatten();
            let own = all.filter(|value| value["name"] == name || name.is_empty());
            own.map(Value::to_string).collect::<String>()
        };
        wait::until(&format!("{name} shows {text:?}"), LIMIT, shown, || {
            shown().contains(text).then_some(())
        });
    }

    fn shows_no_secret(&self) {
        let pages = [
            "/metrics",
            "/api/v1/overview",
            "/api/v1/targets",
            "/api/v1/cluster/configs",
        ];
        for text in pages
            .map(|page| self.get(page))
            .into_iter()
            .chain([self.process.log()])
        {
            assert_eq!(text.lines().find(|line| line.contains("hush")), None);
        }
    }

    /// Asserts that no sample was dropped, and that no secret appears in the API, the log or the
    /// storage.
    fn finish(mut self) {
        let failed = "prometheus_remote_storage_samples_failed_total";
        assert_eq!(
            engine::sum_of_metric(&self.get("/metrics"), failed, &[]),
            0.0
        );
        self.shows_no_secret();
        assert!(self.process.is_alive());
        self.process.kill();
        run(&mut command_in(self.dir, "grep -rl hush data")).expect(1);
    }
}
