//! Runs Prometheus or VictoriaMetrics with its defaults, and reads how much it has taken.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::{empty, rest, sum};
use crate::compare::machine;
use crate::error::Error;
use crate::fleet;
use crate::http::client;
use crate::process::Process;

const START_TIMEOUT: Duration = Duration::from_secs(60);
/// A receiver counts as idle while it uses less than this share of a core for a second.
const IDLE_SHARE: f64 = 0.05;
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy)]
enum Kind {
    Prometheus,
    VictoriaMetrics,
}

/// An installed receiver.
pub(super) struct Receiver {
    kind: Kind,
    program: PathBuf,
    version: String,
}

/// A receiver's process, which is killed on drop.
pub(super) struct Running {
    kind: Kind,
    process: Process,
    address: SocketAddr,
}

/// What a receiver has done since its start.
pub(super) struct Totals {
    pub(super) samples: u64,
    pub(super) cpu_seconds: f64,
}

impl Receiver {
    /// The receivers of `--receiver`, or else both from PATH.
    pub(super) fn all(programs: &[PathBuf]) -> Result<Vec<Receiver>, Error> {
        let usual = ["prometheus", "victoria-metrics"].map(PathBuf::from);
        let programs = if programs.is_empty() {
            &usual
        } else {
            programs
        };
        programs.iter().map(|path| Self::new(path)).collect()
    }

    fn new(program: &Path) -> Result<Receiver, Error> {
        let name = program.file_name().unwrap_or_default().to_string_lossy();
        let kind = match &*name {
            "prometheus" => Kind::Prometheus,
            "victoria-metrics" | "victoria-metrics-prod" => Kind::VictoriaMetrics,
            _ => {
                return Err(Error::Invalid(format!(
                    "--receiver {}: expected a program named prometheus or victoria-metrics",
                    program.display()
                )));
            }
        };
        let action = format!("start {} (see --receiver)", program.display());
        Ok(Receiver {
            kind,
            program: program.to_owned(),
            version: machine::version(program).map_err(Error::io(action))?,
        })
    }

    pub(super) fn name(&self) -> String {
        let name = match self.kind {
            Kind::Prometheus => "Prometheus",
            Kind::VictoriaMetrics => "VictoriaMetrics",
        };
        format!("{name} {}", self.version).trim_end().to_owned()
    }

    /// Starts it with no data in `dir`, and waits until it is ready.
    pub(super) fn start(&self, address: SocketAddr, dir: &Path) -> Result<Running, Error> {
        empty(dir)?;
        let config = dir.join("config.yml");
        let data = dir.join("data");
        fleet::write(&config, "global: {}\n")?;
        let arguments = match self.kind {
            Kind::Prometheus => vec![
                format!("--config.file={}", config.display()),
                format!("--storage.tsdb.path={}", data.display()),
                format!("--web.listen-address={address}"),
                "--web.enable-remote-write-receiver".to_owned(),
            ],
            Kind::VictoriaMetrics => vec![
                format!("-storageDataPath={}", data.display()),
                format!("-httpListenAddr={address}"),
            ],
        };
        let wal = dir.join("receiver.log");
        let mut process = Process::start(&self.name(), &self.program, &arguments, wal, None)?;
        let end = Instant::now() + START_TIMEOUT;
        while let Err(error) = client::get(address, "/-/ready") {
            rest(&mut process)?;
            if Instant::now() >= end {
                return Err(error);
            }
        }
        Ok(Running {
            kind: self.kind,
            process,
            address,
        })
    }
}

impl Running {
    /// Waits until the receiver is idle, so that work which it has deferred counts too.
    pub(super) fn totals(&mut self) -> Result<Totals, Error> {
        let end = Instant::now() + IDLE_TIMEOUT;
        let mut cpu_seconds = self.process.usage().cpu_seconds();
        while Instant::now() < end {
            (0..10).try_for_each(|_| rest(&mut self.process))?;
            let before = std::mem::replace(&mut cpu_seconds, self.process.usage().cpu_seconds());
            if cpu_seconds - before < IDLE_SHARE {
                break;
            }
        }
        let counter = match self.kind {
            Kind::Prometheus => "prometheus_tsdb_head_samples_appended_total",
            Kind::VictoriaMetrics => "vm_rows_inserted_total",
        };
        Ok(Totals {
            samples: sum(&client::get(self.address, "/metrics")?, counter),
            cpu_seconds,
        })
    }
}
