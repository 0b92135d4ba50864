//! Starts and controls the engine under test: ringscrape or Debian's Prometheus agent.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::time::Duration;

use tempfile::TempDir;

use crate::files::{temp_dir, write_file};
use crate::process::Process;
use crate::{debian, http, net, wait};

const METRIC_LIMIT: Duration = Duration::from_secs(60);

/// The program that a test runs as its scrape agent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Engine {
    /// The `ringscrape` binary built with these tests.
    Ringscrape,
    /// Debian's `prometheus --enable-feature=agent`: the reference.
    Agent,
}

impl Engine {
    /// The engine under test: ringscrape, or the Prometheus agent if
    /// `RINGSCRAPE_TEST_SUBJECT=agent`, which validates the test suite itself.
    pub fn subject() -> Self {
        match std::env::var("RINGSCRAPE_TEST_SUBJECT").as_deref() {
            Ok("agent") => Self::Agent,
            _ => Self::Ringscrape,
        }
    }

    /// Name for messages.
    pub fn name(self) -> &'static str {
        match self {
            Self::Ringscrape => "ringscrape",
            Self::Agent => "prometheus agent",
        }
    }

    /// Whether the engine is installed; prints the reason if not. See [`debian::program`].
    pub fn is_there(self) -> bool {
        match self {
            Self::Ringscrape => true,
            Self::Agent => debian::program("prometheus", "prometheus").is_some(),
        }
    }

    /// The command that starts this engine, without a configuration.
    pub fn command(self) -> Command {
        match self {
            Self::Ringscrape => {
                let mut command = Command::new(ringscrape());
                // `RINGSCRAPE_TEST_IO` lets whole test suites run on io_uring or on epoll.
                let io = std::env::var("RINGSCRAPE_TEST_IO");
                command.arg("run").args(io.map(|io| format!("--io={io}")));
                command
            }
            Self::Agent => {
                let mut command = Command::new("prometheus");
                command.arg("--enable-feature=agent");
                command
            }
        }
    }
}

/// A started engine.
#[derive(Debug)]
pub struct Running {
    /// The child process, with its output.
    pub process: Process,
    /// The address on which the engine's API listens.
    pub address: SocketAddr,
    /// The path of the configuration file. The storage is in the same directory.
    pub config: PathBuf,
    engine: Engine,
    command: Command,
    /// The temporary directory, if this value owns it and removes it on drop.
    own_dir: Option<TempDir>,
}

impl Running {
    /// Writes `config` into `dir` and starts the engine on it, with `/-/reload` enabled.
    /// `dir/data` is the storage.
    ///
    /// # Panics
    /// If the process cannot be started.
    pub fn start(engine: Engine, dir: &Path, config: &str, extra: &[&str]) -> Self {
        let path = dir.join("config.yml");
        write_file(&path, config);
        let mut flags = vec!["--web.enable-lifecycle"];
        flags.extend(extra);
        Self::start_on(engine, dir, &path, net::free_address(), &flags)
    }

    /// Starts the engine on an existing configuration file, with only the required flags and
    /// `extra`.
    ///
    /// # Panics
    /// If the process cannot be started.
    pub fn start_on(
        engine: Engine,
        dir: &Path,
        config: &Path,
        address: SocketAddr,
        extra: &[&str],
    ) -> Self {
        let mut command = engine.command();
        command.args(extra);
        Self::spawn(engine, command, dir, config, address)
    }

    /// Starts the engine on `config` in a temporary directory of its own.
    pub fn start_temp(engine: Engine, config: &str, extra: &[&str]) -> Self {
        let mut command = engine.command();
        command.arg("--web.enable-lifecycle").args(extra);
        Self::start_command(engine, command, config)
    }

    /// Starts a prepared command in a temporary directory. Appends the flags for the configuration,
    /// the storage and the address.
    pub fn start_command(engine: Engine, command: Command, config: &str) -> Self {
        let dir = temp_dir();
        let path = dir.path().join("config.yml");
        write_file(&path, config);
        let mut running = Self::spawn(engine, command, dir.path(), &path, net::free_address());
        running.own_dir = Some(dir);
        running
    }

    fn spawn(
        engine: Engine,
        mut command: Command,
        dir: &Path,
        config: &Path,
        address: SocketAddr,
    ) -> Self {
        let storage = match engine {
            Engine::Ringscrape => "storage.path",
            Engine::Agent => "storage.agent.path",
        };
        command.arg(format!("--config.file={}", config.display()));
        command.arg(format!("--{storage}={}/data", dir.display()));
        command.arg(format!("--web.listen-address={address}"));
        Self {
            process: Process::spawn(engine.name(), &mut command),
            address,
            config: config.to_owned(),
            engine,
            command,
            own_dir: None,
        }
    }

    /// Waits until `/-/ready` returns 200. Panics if the process ends first.
    #[track_caller]
    pub fn wait_ready(&mut self) {
        let ready = || http::get(self.address, "/-/ready");
        self.process.wait_serving(ready);
    }

    /// Waits until the engine is ready, and returns it for chaining.
    #[track_caller]
    pub fn ready(mut self) -> Self {
        self.wait_ready();
        self
    }

    /// Restarts the exited process with the same flags, and waits until it is ready.
    pub fn restart(&mut self) {
        self.process = Process::spawn(self.engine.name(), &mut self.command);
        self.wait_ready();
    }

    /// The directory of the engine's configuration file.
    pub fn dir(&self) -> &Path {
        self.config.parent().expect("a file is in a directory")
    }

    /// Replaces the configuration file and requests `/-/reload`.
    pub fn reload(&self, config: &str) -> http::Response {
        write_file(&self.config, config);
        self.send("POST", "/-/reload", "")
    }

    /// Stores a configuration through the API of the scraping service.
    pub fn put_config(&self, name: &str, text: &str) -> http::Response {
        self.send("PUT", &format!("/agent/api/v1/config/{name}"), text)
    }

    /// Sends a request to the engine's API. Panics if there is no response.
    pub fn send(&self, method: &str, path: &str, body: &str) -> http::Response {
        http::send(self.address, method, path, &[], body).expect("the engine answers")
    }

    /// Sends `GET path` to the engine's API.
    ///
    /// # Errors
    /// If the engine does not respond.
    pub fn get(&self, path: &str) -> io::Result<http::Response> {
        http::get(self.address, path)
    }

    /// Sums one of the engine's own metrics over the series that have all `labels`
    /// (`name="value"`), as [`sum_of_metric`] does.
    #[track_caller]
    pub fn metric(&self, name: &str, labels: &[&str]) -> f64 {
        sum_of_metric(&self.metrics(), name, labels)
    }

    /// Waits until the sum of the engine's metric `name` over the series with all `labels` is at
    /// least `least`, and returns it. Metrics lag slightly behind the events that they count.
    #[track_caller]
    pub fn wait_for_metric(&self, name: &str, labels: &[&str], least: f64) -> f64 {
        let what = format!("{name}{labels:?} reaches {least}");
        wait::until_some(&what, METRIC_LIMIT, || {
            Some(self.metric(name, labels)).filter(|value| *value >= least)
        })
    }

    /// Waits until a metric is above zero whose name contains a word from each of `groups`. A group
    /// is a list of words separated by `|`.
    #[track_caller]
    pub fn wait_for_metric_like(&self, groups: &[&str]) {
        let what = format!("a metric like {groups:?} is above zero");
        wait::until_true(&what, METRIC_LIMIT, || {
            !metrics_above_zero(&self.metrics(), groups).is_empty()
        });
    }

    /// The text of `/metrics`. Panics if the engine does not respond in time.
    #[track_caller]
    pub fn metrics(&self) -> String {
        metrics_page(|| self.get("/metrics"))
    }
}

/// Repeats a request for `/metrics` until it succeeds, because the process may be starting.
#[track_caller]
pub(crate) fn metrics_page(get: impl Fn() -> io::Result<http::Response>) -> String {
    let page = || get().ok().filter(|page| page.status == 200);
    wait::until_some("/metrics answers", METRIC_LIMIT, page).text()
}

/// Returns the sample lines of `text` with a value above zero whose metric name contains a word
/// from every group. A group is a list of words separated by `|`.
pub fn metrics_above_zero(text: &str, groups: &[&str]) -> Vec<String> {
    text.lines()
        .filter(|line| !line.starts_with('#'))
        .filter(|line| {
            let name = line.split(['{', ' ']).next().unwrap_or_default();
            let value = line
                .rsplit_once(' ')
                .and_then(|(_, value)| value.parse::<f64>().ok());
            value.is_some_and(|value| value > 0.0)
                && groups
                    .iter()
                    .all(|group| group.split('|').any(|word| name.contains(word)))
        })
        .map(str::to_owned)
        .collect()
}

/// Sums the samples of metric `name` in the exposition `text` that have all `labels`.
///
/// # Panics
/// If `text` is empty, or neither it nor the manual knows the metric. A metric of the manual sums
/// to 0 while it has no series.
#[track_caller]
pub fn sum_of_metric(text: &str, name: &str, labels: &[&str]) -> f64 {
    assert!(!text.is_empty(), "there is no page to read {name} from");
    let is_named = |line: &str| line.split(['{', ' ']).next() == Some(name);
    assert!(
        text.lines().any(is_named) || is_in_manual(name),
        "there is no metric {name}"
    );
    text.lines()
        .filter_map(|line| {
            let rest = line.strip_prefix(name)?;
            let (set, value) = match rest.strip_prefix('{') {
                Some(rest) => rest.rsplit_once("} ")?,
                None => ("", rest.strip_prefix(' ')?),
            };
            let value = value.split(' ').next()?.parse::<f64>().ok()?;
            labels
                .iter()
                .all(|label| set.contains(label))
                .then_some(value)
        })
        .sum()
}

fn is_in_manual(metric: &str) -> bool {
    let row = format!("\n| `{metric}` |");
    include_str!("../../engine/docs/metrics.md").contains(&row)
}

/// The path of the `ringscrape` binary that belongs to these tests.
///
/// Uses `RINGSCRAPE_BIN` if set (the test command sets it). Otherwise builds the binary once with
/// cargo, in the same profile as this test binary.
///
/// # Panics
/// If it cannot be built.
pub fn ringscrape() -> &'static Path {
    static PATH: OnceLock<PathBuf> = OnceLock::new();
    PATH.get_or_init(|| match std::env::var_os("RINGSCRAPE_BIN") {
        Some(path) => PathBuf::from(path),
        None => build(),
    })
}

fn build() -> PathBuf {
    // A test runs as TARGET/PROFILE/deps/NAME-HASH.
    let me = std::env::current_exe().expect("a process knows its own path");
    let folder = me
        .parent()
        .and_then(Path::parent)
        .expect("a test binary lies in a deps folder");
    let profile = match folder.file_name().and_then(|name| name.to_str()) {
        Some("debug") | None => "dev",
        Some(name) => name,
    };
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let status = Command::new(cargo)
        .args(["build", "--package", "ringscrape", "--profile", profile])
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/.."))
        .status();
    assert!(
        status.is_ok_and(|status| status.success()),
        "cannot build the ringscrape binary"
    );
    folder.join("ringscrape")
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str =
        "# TYPE a_b counter\na_b{x=\"1\",y=\"2\"} 3\na_b{x=\"2\"} 4\na_bc 5\nz_fail 0\n";

    #[test]
    fn sums_are_over_the_wanted_series() {
        assert_eq!(sum_of_metric(TEXT, "a_b", &[]), 7.0);
        assert_eq!(sum_of_metric(TEXT, "a_b", &["x=\"1\""]), 3.0);
        assert_eq!(sum_of_metric(TEXT, "a_bc", &[]), 5.0);
        assert_eq!(sum_of_metric(TEXT, "a_b", &["x=\"3\""]), 0.0);
        assert_eq!(sum_of_metric(TEXT, "ringscrape_shards", &[]), 0.0);
    }

    #[test]
    #[should_panic(expected = "there is no metric ringscrape_shard")]
    fn an_unknown_metric_is_an_error() {
        sum_of_metric(TEXT, "ringscrape_shard", &[]);
    }

    #[test]
    #[should_panic(expected = "there is no page")]
    fn a_missing_page_is_an_error() {
        sum_of_metric("", "ringscrape_shards", &[]);
    }

    #[test]
    fn metrics_are_found_by_words() {
        assert_eq!(metrics_above_zero(TEXT, &["x|a_", "bc"]), ["a_bc 5"]);
        assert!(metrics_above_zero(TEXT, &["fail"]).is_empty());
    }
}
