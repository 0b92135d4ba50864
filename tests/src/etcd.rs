//! Starts a real etcd on loopback or in a network namespace. Tests can kill, pause, restart and
//! compact it.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::place::Place;
use crate::process::Process;
use crate::{debian, http};

/// An etcd server and its data directory.
pub struct Etcd {
    dir: PathBuf,
    /// Where clients connect.
    pub address: SocketAddr,
    peer: SocketAddr,
    place: Place,
    process: Option<Process>,
}

impl Etcd {
    /// Starts etcd and waits until it is healthy. Returns `None` if etcd is not installed.
    pub fn start(dir: &Path) -> Option<Self> {
        Self::start_at(dir, Place::Loopback)
    }

    /// Like `start`. In a namespace, etcd has its usual ports.
    pub fn start_at(dir: &Path, place: Place) -> Option<Self> {
        debian::program("etcd", "etcd-server")?;
        let mut etcd = Self {
            dir: dir.join("etcd"),
            address: place.address(2379),
            peer: place.address(2380),
            place,
            process: None,
        };
        etcd.run();
        Some(etcd)
    }

    /// Starts or restarts etcd on its existing data directory.
    pub fn run(&mut self) {
        let url = format!("http://{}", self.address);
        let peer = format!("http://{}", self.peer);
        let mut command = match &self.place {
            Place::Loopback => Command::new("etcd"),
            Place::Host(lan, host) => lan.command(*host, Path::new("etcd")),
        };
        command
            .args(["--name", "test", "--logger", "zap", "--log-level", "warn"])
            .arg("--data-dir")
            .arg(&self.dir)
            .args(["--listen-client-urls", &url])
            .args(["--advertise-client-urls", &url])
            .args(["--listen-peer-urls", &peer])
            .args(["--initial-advertise-peer-urls", &peer])
            .args(["--initial-cluster", &format!("test={peer}")]);
        let mut process = Process::spawn("etcd", &mut command);
        process.wait_serving(|| self.place.get(self.address, "/health"));
        self.process = Some(process);
    }

    /// Kills etcd with SIGKILL.
    pub fn kill(&mut self) {
        self.process.take().expect("etcd runs").kill();
    }

    /// Sends a `libc::SIG*` signal.
    pub fn signal(&mut self, signal: i32) {
        self.process.as_mut().expect("etcd runs").signal(signal);
    }

    /// Compacts the history up to the current revision.
    pub fn compact(&self) {
        let ask = |path: &str, body: &str| {
            let response = http::send(self.address, "POST", path, &[], body);
            response.expect("etcd answers").expect(200).json()
        };
        let now = ask("/v3/kv/range", r#"{"key":"YQ=="}"#);
        let revision = now["header"]["revision"].as_str().expect("a revision");
        let body = format!(r#"{{"revision":"{revision}","physical":true}}"#);
        ask("/v3/kv/compaction", &body);
    }
}
