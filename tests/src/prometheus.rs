//! Runs Debian's Prometheus as a remote-write receiver, and queries it.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;

use crate::files::temp_dir;
use crate::process::Process;
use crate::{debian, http, net};

/// How long Prometheus may take to shut down.
const LIMIT: Duration = Duration::from_secs(120);

/// A Prometheus server with a temporary storage.
#[derive(Debug)]
pub struct Prometheus {
    /// The address on which Prometheus' API listens.
    pub address: SocketAddr,
    /// The latest child process, with its output.
    pub process: Process,
    command: Command,
    _dir: TempDir,
}

impl Prometheus {
    /// Starts Prometheus with additional `flags`, and waits until it is ready. Returns `None` if it
    /// is not installed.
    ///
    /// # Panics
    /// If it does not become ready.
    pub fn start(flags: &[&str]) -> Option<Self> {
        Self::with_config(Path::new("/dev/null"), flags)
    }

    /// Starts Prometheus with the configuration file `config`, and waits until it is ready. Returns
    /// `None` if it is not installed.
    pub fn with_config(config: &Path, flags: &[&str]) -> Option<Self> {
        Self::start_on(net::free_address(), config, flags)
    }

    /// Like [`Self::with_config`], but listens on `address`.
    pub fn start_on(address: SocketAddr, config: &Path, flags: &[&str]) -> Option<Self> {
        let mut command = Command::new(debian::program("prometheus", "prometheus")?);
        let dir = temp_dir();
        command
            .arg("--web.enable-remote-write-receiver")
            .arg(format!("--config.file={}", config.display()))
            .arg(format!("--storage.tsdb.path={}", dir.path().display()))
            .arg(format!("--web.listen-address={address}"))
            .args(flags);
        Some(Self {
            address,
            process: spawn(&mut command, address),
            command,
            _dir: dir,
        })
    }

    /// Stops Prometheus, keeping its storage.
    pub fn stop(&mut self) {
        self.process.terminate(LIMIT);
    }

    /// Restarts Prometheus after [`Self::stop`].
    pub fn resume(&mut self) {
        self.process = spawn(&mut self.command, self.address);
    }

    /// Runs a query and returns each sample's labels and value; empty if Prometheus does not
    /// respond.
    pub fn samples(&self, query: &str) -> Vec<(Value, f64)> {
        let query: String = query.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let response = http::get(self.address, &format!("/api/v1/query?query={query}"));
        let response = response.map(|response| response.json()).unwrap_or_default();
        let mut samples = Vec::new();
        for series in response["data"]["result"].as_array().into_iter().flatten() {
            let range = series["values"].as_array().into_iter().flatten();
            for sample in range.chain(series.get("value")) {
                let value = sample[1].as_str().and_then(|text| text.parse().ok());
                samples.extend(value.map(|value| (series["metric"].clone(), value)));
            }
        }
        samples
    }
}

fn spawn(command: &mut Command, address: SocketAddr) -> Process {
    let mut process = Process::spawn("prometheus", command);
    process.wait_serving(|| http::get(address, "/-/ready"));
    process
}
