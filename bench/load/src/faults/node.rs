//! Manages the files and the process of one cluster node, and reads its counters.

use std::fs;
use std::io::{self, Read as _};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use nix::sys::signal::Signal;
use serde_json::json;

use super::evidence::{Counted, INTERVAL, Ms, SECOND, now};
use crate::error::Error;
use crate::http::client;
use crate::process::Process;

/// How long a process may take to stop, or to get ready.
pub(super) const PATIENCE: Ms = 90 * SECOND;
const SMALL_DISK_BYTES: u64 = 64 << 20;

/// Replaces a file atomically.
pub(super) fn write(path: &Path, text: &str) -> Result<(), Error> {
    let draft = path.with_extension("new");
    let written = fs::write(&draft, text).and_then(|()| fs::rename(&draft, path));
    written.map_err(Error::io(format!("write {}", path.display())))
}

/// A mounted tmpfs. Dropping it unmounts it.
pub(super) struct SmallDisk(PathBuf);

impl SmallDisk {
    pub(super) fn mount(path: PathBuf) -> Result<SmallDisk, Error> {
        let options = format!("size={SMALL_DISK_BYTES}");
        let mut command = Command::new("mount");
        command
            .args(["-t", "tmpfs", "-o", &options, "drill"])
            .arg(&path)
            .stderr(Stdio::null());
        match fs::create_dir_all(&path).and_then(|()| command.status()) {
            Ok(status) if status.success() => Ok(SmallDisk(path)),
            _ => Err(Error::Child(format!(
                "cannot mount a tmpfs at {}",
                path.display()
            ))),
        }
    }

    /// Fills the disk completely if `full` is set, and otherwise frees that space again.
    pub(super) fn set_full(&self, full: bool) {
        let path = self.0.join("ballast");
        if !full {
            let _ = fs::remove_file(path);
        } else if let Ok(mut file) = fs::File::options().create(true).append(true).open(path) {
            // The copy is expected to fail once the disk is full.
            let _ = io::copy(&mut io::repeat(0).take(SMALL_DISK_BYTES), &mut file);
        }
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(&self.0).status();
    }
}

/// The program, directory and remote write address that all nodes of a run share.
pub(super) struct Site {
    pub(super) program: PathBuf,
    pub(super) dir: PathBuf,
    pub(super) proxy: SocketAddr,
    pub(super) otlp: Option<&'static str>,
}

/// One cluster node. The same value is kept across restarts of the node's process.
pub(super) struct Node {
    pub(super) number: usize,
    web: SocketAddr,
    pub(super) gossip: SocketAddr,
    dir: PathBuf,
    // `process` is declared before `disk`, so that the process is killed before its disk is
    // unmounted.
    process: Option<Process>,
    pub(super) disk: Option<SmallDisk>,
    /// Whether the node should be running. If so, it is started whenever it has no process.
    pub(super) wanted: bool,
    /// The version of the node's configuration, which each rolling restart increases.
    pub(super) rollout: u32,
    paused: bool,
    leaving: bool,
    /// When the node's process was asked to stop.
    stopping: Option<Ms>,
    starts: u32,
    started: Ms,
    /// The last text of `/metrics` from the current process.
    metrics: String,
    /// The counts of lost samples and missed scrapes, summed over the node's earlier processes.
    former: Counted,
    /// The current text of the node's service discovery file.
    discovered: String,
}

impl Node {
    pub(super) fn new(
        site: &Site,
        number: usize,
        web: SocketAddr,
        gossip: SocketAddr,
        small_disk: bool,
    ) -> Result<Node, Error> {
        let dir = site.dir.join(format!("node-{number}"));
        fs::create_dir_all(dir.join("disk"))
            .map_err(Error::io(format!("create {}", dir.display())))?;
        let disk = small_disk
            .then(|| SmallDisk::mount(dir.join("disk")))
            .transpose()?;
        Ok(Node {
            number,
            web,
            gossip,
            dir,
            process: None,
            disk,
            wanted: false,
            rollout: 0,
            paused: false,
            leaving: false,
            stopping: None,
            starts: 0,
            started: 0,
            metrics: String::new(),
            former: Counted::default(),
            discovered: String::new(),
        })
    }

    /// Writes `text` as the node's service discovery file, if it has changed.
    pub(super) fn discover(&mut self, text: &str) -> Result<(), Error> {
        if self.discovered != text {
            write(&self.dir.join("targets.json"), text)?;
            text.clone_into(&mut self.discovered);
        }
        Ok(())
    }

    /// Whether the node's process should be started now. Starts are at least a second apart.
    pub(super) fn is_due(&self) -> bool {
        self.wanted && self.process.is_none() && now() >= self.started + SECOND
    }

    pub(super) fn start(
        &mut self,
        site: &Site,
        rollout: u32,
        peers: &[String],
    ) -> Result<(), Error> {
        let number = self.number;
        let label = json!({"target_label": "rollout", "replacement": rollout.to_string()});
        let mut config = json!({
            "global": {"scrape_interval": format!("{}s", INTERVAL / SECOND)},
            "scrape_configs": [{
                "job_name": "drill",
                "authorization": {"credentials_file": "scrape-token"},
                "file_sd_configs": [{"files": ["targets.json"]}],
                "relabel_configs": Vec::from_iter((rollout > 0).then_some(label)),
            }],
            "remote_write": [{
                "name": "main",
                "url": format!("http://{}/api/v1/write", site.proxy),
                "authorization": {"credentials_file": "write-token"},
            }],
        });
        if let Some(protocol) = site.otlp {
            config["remote_write"][0]["protocol"] = protocol.into();
        }
        write(&self.dir.join("config.yml"), &config.to_string())?;
        write(
            &self.dir.join("scrape-token"),
            &format!("{number}.{rollout}"),
        )?;
        write(&self.dir.join("write-token"), &format!("{number}.0"))?;
        let mut arguments = vec![
            "run".to_owned(),
            format!("--config.file={}", self.dir.join("config.yml").display()),
            format!("--storage.path={}", self.dir.join("disk/data").display()),
            "--shards=1".to_owned(),
            format!("--web.listen-address={}", self.web),
            "--web.enable-lifecycle".to_owned(),
            "--cluster.enabled".to_owned(),
            format!("--cluster.node-name=node-{number}"),
            format!("--cluster.listen-address={}", self.gossip),
        ];
        if !peers.is_empty() {
            arguments.push(format!("--cluster.join-addresses={}", peers.join(",")));
        }
        self.starts += 1;
        self.started = now();
        self.rollout = rollout;
        let log = site.dir.join(format!("node-{number}.{}.log", self.starts));
        self.process = Some(Process::start(
            &format!("node-{number}"),
            &site.program,
            &arguments,
            log,
            None,
        )?);
        Ok(())
    }

    /// Returns an error with the last lines of the process's log if the process has exited.
    pub(super) fn check(&mut self) -> Result<(), Error> {
        self.process.as_mut().map_or(Ok(()), Process::check)
    }

    /// Whether the node has a process that is neither paused nor stopping.
    pub(super) fn is_running(&self) -> bool {
        self.process.is_some() && !self.paused && self.stopping.is_none()
    }

    pub(super) fn is_stopping(&self) -> bool {
        self.stopping.is_some()
    }

    pub(super) fn is_ready(&self) -> bool {
        self.is_running() && client::get(self.web, "/-/ready").is_ok()
    }

    /// Fetches the node's `/metrics`. If the node does not respond, the previous text is kept.
    pub(super) fn poll(&mut self) {
        if self.process.is_some()
            && !self.paused
            && let Ok(body) = client::get(self.web, "/metrics")
        {
            self.metrics = String::from_utf8_lossy(&body).into_owned();
        }
    }

    /// The sum of a metric's series at the last poll.
    pub(super) fn metric(&self, name: &str) -> u64 {
        let value = |line: &str| {
            let rest = line
                .strip_prefix(name)
                .filter(|rest| rest.starts_with([' ', '{']))?;
            rest.rsplit(' ').next()?.parse::<f64>().ok()
        };
        self.metrics.lines().filter_map(value).sum::<f64>() as u64
    }

    /// The node's counts of lost samples and missed scrapes, summed over its current and earlier
    /// processes.
    pub(super) fn counted(&self) -> Counted {
        let current = Counted {
            refused: self.metric("prometheus_remote_storage_samples_failed_total"),
            dropped: self.metric("prometheus_remote_storage_samples_dropped_total")
                + self.metric("ringscrape_wal_lost_samples_total")
                + self.metric("ringscrape_samples_dropped_total"),
            resent: self.metric("ringscrape_remote_storage_samples_resent_total")
                + self.metric("ringscrape_remote_storage_samples_doubtful_total"),
            slots: self.metric("ringscrape_slots_missed_total")
                + self.metric("ringscrape_takeover_missed_slots_total"),
        };
        self.former.with(current, u64::saturating_add)
    }

    fn signal(&mut self, signal: Signal) {
        if let Some(process) = &mut self.process {
            process.signal(signal);
        }
    }

    pub(super) fn pause(&mut self, paused: bool) {
        self.signal(if paused {
            Signal::SIGSTOP
        } else {
            Signal::SIGCONT
        });
        self.paused = paused && self.process.is_some();
    }

    /// Asks the process to stop. It is started again unless the node has been marked to stay down
    /// (`wanted` is false).
    pub(super) fn stop(&mut self) {
        if self.process.is_some() && self.stopping.is_none() {
            self.poll();
            self.signal(Signal::SIGTERM);
            self.stopping = Some(now());
        }
    }

    /// Stops the node for good. Its disk is deleted once the process has exited.
    pub(super) fn leave(&mut self) {
        self.wanted = false;
        self.leaving = true;
        self.stop();
    }

    /// Kills the process, and returns how many unsent samples it reported last.
    pub(super) fn kill(&mut self) -> u64 {
        let unsent = self
            .metric("ringscrape_remote_storage_left_samples")
            .max(self.metric("prometheus_remote_storage_samples_pending"));
        self.wanted = false;
        self.bury();
        unsent
    }

    fn bury(&mut self) {
        self.former = self.counted();
        self.metrics.clear();
        self.process = None;
        self.stopping = None;
        self.paused = false;
        if self.leaving {
            let _ = fs::remove_dir_all(self.dir.join("disk/data"));
        }
    }

    /// Checks whether the process has ended. Returns an error text if it exited unexpectedly or
    /// uncleanly, or did not stop in time.
    pub(super) fn watch(&mut self) -> Option<String> {
        let complaint = match (self.process.as_mut()?.status(), self.stopping) {
            (Some(status), Some(_)) if status.success() => None,
            // A stop on a full disk rightly fails if it loses samples.
            (Some(status), Some(_))
                if status.code() == Some(1)
                    && self.disk.is_some()
                    && self.process.as_ref()?.has_logged("unsent samples are lost") =>
            {
                None
            }
            (Some(status), Some(_)) => Some(format!("stopped with {status}")),
            (Some(status), None) => Some(format!("ended by itself with {status}")),
            (None, Some(since)) if now() > since + PATIENCE => {
                Some("did not stop in time and was killed".to_owned())
            }
            (None, _) => return None,
        };
        self.bury();
        complaint.map(|text| format!("node-{} {text}", self.number))
    }
}
