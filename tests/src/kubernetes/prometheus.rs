//! Finds and starts a Prometheus binary that has Kubernetes discovery, which Debian 12's build
//! lacks.

use std::env;
use std::path::PathBuf;
use std::process::Command;

use crate::engine::{Engine, Running};
use crate::net;

/// A Prometheus to compare with.
#[derive(Debug)]
pub struct Prometheus {
    program: PathBuf,
    /// Whether this is Prometheus 2, which lacks some configuration keys and meta labels.
    pub is_version_2: bool,
}

impl Prometheus {
    /// Uses `RINGSCRAPE_TEST_PROMETHEUS`, or else the first `prometheus` on `PATH` with Kubernetes
    /// discovery.
    pub fn find() -> Option<Self> {
        let knows_kubernetes = |program: &PathBuf| {
            let found = Command::new("grep")
                .args(["-qsF", "__meta_kubernetes_pod_ip"])
                .arg(program)
                .status();
            found.is_ok_and(|status| status.success())
        };
        let program = match env::var_os("RINGSCRAPE_TEST_PROMETHEUS") {
            Some(program) => PathBuf::from(program),
            None => env::split_paths(&env::var_os("PATH")?)
                .map(|folder| folder.join("prometheus"))
                .find(knows_kubernetes)?,
        };
        Self::at(program)
    }

    fn at(program: PathBuf) -> Option<Self> {
        let output = Command::new(&program).arg("--help").output().ok()?;
        // Detect the version from the help text: some builds report no version number.
        let help = [output.stdout, output.stderr].concat();
        let is_version_2 = !String::from_utf8_lossy(&help).contains("--[no-]agent");
        Some(Self {
            program,
            is_version_2,
        })
    }

    /// Like [`Self::find`], but makes do with a `prometheus` that lacks Kubernetes discovery.
    ///
    /// # Panics
    /// If there is none at all.
    pub fn find_or_debians() -> Self {
        let found = Self::find().or_else(|| Self::at("prometheus".into()));
        found.expect("Prometheus is installed")
    }

    /// Starts Prometheus in agent mode with the configuration `text`.
    pub fn start(&self, text: &str) -> Running {
        let address = net::free_address();
        // Older agents require a remote-write endpoint, so add one that drops all samples.
        let endpoint =
            format!("{{url: 'http://{address}/', write_relabel_configs: [action: drop]}}");
        let config = format!("remote_write: [{endpoint}]\n{text}");
        let mut command = Command::new(&self.program);
        command.arg(if self.is_version_2 {
            "--enable-feature=agent"
        } else {
            "--agent"
        });
        Running::start_command(Engine::Agent, command, &config)
    }
}
