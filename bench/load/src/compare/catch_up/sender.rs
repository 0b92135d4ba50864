//! Runs a build of ringscrape, to write a backlog or to send one.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::{empty, rest, sum};
use crate::compare::machine;
use crate::error::Error;
use crate::fleet;
use crate::http::client;
use crate::process::{self, Process};

/// How long a sender may make no progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// A ringscrape program.
pub(super) struct Build(PathBuf);

/// A ringscrape process, which is killed on drop.
pub(super) struct Running {
    process: Process,
    web: SocketAddr,
}

/// What sending a storage folder took.
#[derive(Default)]
pub(super) struct Sent {
    pub(super) samples: u64,
    pub(super) samples_failed: u64,
    pub(super) bytes: u64,
    /// Whether the receiver has taken zstd rather than snappy.
    pub(super) is_zstd: bool,
    /// From the start of the process until the last sample was acknowledged.
    pub(super) seconds: f64,
    pub(super) cpu_seconds: f64,
    /// The peak.
    pub(super) resident_bytes: u64,
}

/// The remote write URL of the receiver at `address`.
pub(super) fn url(address: SocketAddr) -> String {
    format!("http://{address}/api/v1/write")
}

impl Build {
    /// The builds of `--program`, or else this one.
    pub(super) fn all(programs: &[PathBuf]) -> Result<Vec<Build>, Error> {
        if programs.is_empty() {
            let own = std::env::current_exe().map_err(Error::io("find this program"))?;
            return Ok(vec![Build(own)]);
        }
        let build = |program: &PathBuf| {
            machine::version(program).map_err(Error::io(format!("start {}", program.display())))?;
            Ok(Build(program.clone()))
        };
        programs.iter().map(build).collect()
    }

    /// The program's file name.
    pub(super) fn name(&self) -> String {
        self.0.file_name().unwrap_or_default().display().to_string()
    }

    /// Starts it with this configuration, and with its files in `dir`.
    pub(super) fn start(&self, config: &str, dir: &Path) -> Result<Running, Error> {
        let file = dir.join("config.yml");
        let web = process::free_address(0)?;
        fleet::write(&file, config)?;
        let arguments = [
            "run".to_owned(),
            format!("--config.file={}", file.display()),
            format!("--storage.path={}", dir.join("data").display()),
            format!("--web.listen-address={web}"),
        ];
        let wal = dir.join("agent.log");
        let process = Process::start(&self.name(), &self.0, &arguments, wal, None)?;
        Ok(Running { process, web })
    }

    /// Copies the files of an earlier process from `written` to `dir`, and sends what they hold for
    /// `receiver`. Nothing is scraped meanwhile.
    pub(super) fn send(
        &self,
        written: &Path,
        dir: &Path,
        receiver: SocketAddr,
    ) -> Result<Sent, Error> {
        empty(dir)?;
        copy(written, dir).map_err(Error::io(format!("copy {}", written.display())))?;
        let url = url(receiver);
        let config = format!("remote_write:\n  - url: {url}\n");
        self.start(&config, dir)?.wait_until_sent()
    }
}

impl Running {
    /// Sleeps while checking that the process is alive.
    pub(super) fn pause(&mut self, length: Duration) -> Result<(), Error> {
        let end = Instant::now() + length;
        while Instant::now() < end {
            rest(&mut self.process)?;
        }
        Ok(())
    }

    fn wait_until_sent(&mut self) -> Result<Sent, Error> {
        let began = Instant::now();
        let mut sent = Sent::default();
        while began.elapsed() < Duration::from_secs_f64(sent.seconds) + STALL_TIMEOUT {
            rest(&mut self.process)?;
            let Ok(page) = client::get(self.web, "/metrics") else {
                continue;
            };
            let usage = self.process.usage();
            sent.resident_bytes = sent.resident_bytes.max(usage.resident_bytes);
            let samples = sum(&page, "prometheus_remote_storage_samples_total");
            let failed = sum(&page, "prometheus_remote_storage_samples_failed_total");
            if (samples, failed) != (sent.samples, sent.samples_failed) {
                sent.samples = samples;
                sent.samples_failed = failed;
                sent.bytes = sum(&page, "prometheus_remote_storage_bytes_total");
                sent.seconds = began.elapsed().as_secs_f64();
                sent.cpu_seconds = usage.cpu_seconds();
            } else if samples + failed > 0
                && sum(&page, "ringscrape_remote_storage_left_samples") == 0
                && sum(&page, "prometheus_remote_storage_samples_pending") == 0
            {
                sent.is_zstd = is_zstd(&page);
                return Ok(sent);
            }
        }
        let text = format!("no sample of the backlog was acknowledged for {STALL_TIMEOUT:?}");
        Err(Error::Child(text))
    }
}

/// Whether no shard has fallen back to snappy, by a page of metrics.
fn is_zstd(page: &[u8]) -> bool {
    String::from_utf8_lossy(page).lines().any(|line| {
        line.starts_with("ringscrape_remote_storage_compression{")
            && line.ends_with("compression=\"snappy\"} 0")
    })
}

/// Copies the contents of a directory.
fn copy(from: &Path, to: &Path) -> std::io::Result<()> {
    std::fs::create_dir_all(to)?;
    for entry in std::fs::read_dir(from)? {
        let entry = entry?;
        let kind = entry.file_type()?;
        let to = to.join(entry.file_name());
        if kind.is_dir() {
            copy(&entry.path(), &to)?;
        } else if kind.is_file() {
            std::fs::copy(entry.path(), to)?;
        }
    }
    Ok(())
}
