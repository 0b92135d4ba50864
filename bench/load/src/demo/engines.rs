//! Starts, watches and stops the demo's ringscrape process ("engine"), or several that form a
//! cluster.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use super::stats;
use crate::error::Error;
use crate::http::client;
use crate::process::{self, Process, Usage};
use crate::sys;

/// How long a ringscrape process may take to become ready, and to exit.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The demo's running ringscrape processes. There is at least one.
pub(super) struct Engines(Vec<Engine>);

struct Engine {
    process: Process,
    listen: SocketAddr,
}

impl Engines {
    /// Starts `count` ringscrape processes. A single one keeps its data and log in `dir`. Cluster
    /// nodes each use a subdirectory.
    ///
    /// # Errors
    /// The program cannot be started, or there is no free port.
    pub(super) fn start(
        count: u16,
        program: &Path,
        config: &Path,
        dir: &Path,
        web_port: u16,
    ) -> Result<Engines, Error> {
        let gossip = free_addresses(count)?;
        let mut engines = Vec::new();
        for index in 0..count {
            let listen = process::free_address(web_port.saturating_add(index))?;
            let mut arguments = vec![
                "run".to_owned(),
                format!("--config.file={}", config.display()),
                format!("--web.listen-address={listen}"),
            ];
            let (name, dir) = if count == 1 {
                ("the engine".to_owned(), dir.to_owned())
            } else {
                let name = format!("node-{}", index + 1);
                let join: Vec<String> = gossip.iter().map(ToString::to_string).collect();
                arguments.extend([
                    "--cluster.enabled".to_owned(),
                    format!("--cluster.node-name={name}"),
                    format!("--cluster.listen-address={}", gossip[usize::from(index)]),
                    format!("--cluster.join-addresses={}", join.join(",")),
                    // Make each node wait for all the others. On a busy machine it might otherwise
                    // start a cluster of its own.
                    format!("--cluster.wait-for-size={count}"),
                ]);
                let dir = dir.join(&name);
                (name, dir)
            };
            std::fs::create_dir_all(&dir)
                .map_err(Error::io(format!("create {}", dir.display())))?;
            arguments.push(format!("--storage.path={}", dir.join("data").display()));
            let process = Process::start(&name, program, &arguments, dir.join("engine.log"), None)?;
            engines.push(Engine { process, listen });
        }
        Ok(Engines(engines))
    }

    /// Waits until all ringscrape processes are ready.
    ///
    /// # Errors
    /// A process exited or was not ready in time, or a signal was received.
    pub(super) fn wait_ready(&mut self) -> Result<(), Error> {
        let end = Instant::now() + TIMEOUT;
        for engine in &mut self.0 {
            while let Err(error) = client::get(engine.listen, "/-/ready") {
                engine.process.check()?;
                if sys::signalled() {
                    return Err(Error::Child("stopped before ringscrape was ready".into()));
                }
                if Instant::now() >= end {
                    return Err(Error::Child(format!(
                        "ringscrape was not ready within {TIMEOUT:?}: {error}"
                    )));
                }
                std::thread::sleep(Duration::from_millis(20));
            }
        }
        Ok(())
    }

    /// Checks that all ringscrape processes are still running.
    ///
    /// # Errors
    /// A process has exited. The error includes the end of its log.
    pub(super) fn check(&mut self) -> Result<(), Error> {
        let mut engines = self.0.iter_mut();
        engines.try_for_each(|engine| engine.process.check())
    }

    /// The base URL of each ringscrape process's API.
    pub(super) fn urls(&self) -> Vec<String> {
        let url = |engine: &Engine| format!("http://{}", engine.listen);
        self.0.iter().map(url).collect()
    }

    /// The total resource use of all ringscrape processes.
    pub(super) fn usage(&self) -> Usage {
        let mut sum = Usage::default();
        for engine in &self.0 {
            let usage = engine.process.usage();
            sum.user_seconds += usage.user_seconds;
            sum.system_seconds += usage.system_seconds;
            sum.anonymous_bytes += usage.anonymous_bytes;
            sum.resident_bytes += usage.resident_bytes;
            sum.write_bytes += usage.write_bytes;
        }
        sum
    }

    /// The share of samples, from 0 to 1, that needed no full parse because their line matched text
    /// cached from an earlier scrape.
    pub(super) fn matched(&self) -> Option<f64> {
        let mut text = String::new();
        for engine in &self.0 {
            let body = client::get(engine.listen, "/metrics").ok()?;
            text.push_str(&String::from_utf8_lossy(&body));
        }
        stats::matched_share(&text)
    }

    /// Stops the ringscrape processes one by one, so that the remaining ones take over the targets.
    ///
    /// # Errors
    /// The error of the first process that did not exit cleanly. The other processes are still
    /// stopped.
    pub(super) fn stop(&mut self) -> Result<(), Error> {
        let mut result = Ok(());
        for engine in &mut self.0 {
            result = result.and(engine.process.stop(TIMEOUT));
        }
        result
    }
}

/// Addresses on loopback that are free and differ from each other.
fn free_addresses(count: u16) -> Result<Vec<SocketAddr>, Error> {
    let mut addresses: Vec<SocketAddr> = Vec::new();
    while addresses.len() < usize::from(count) {
        let address = process::free_address(0)?;
        if !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    Ok(addresses)
}

/// The path of the given program, or else of the current executable.
pub(super) fn program(given: Option<&PathBuf>) -> Result<PathBuf, Error> {
    match given {
        Some(path) => Ok(path.clone()),
        None => std::env::current_exe().map_err(Error::io("find this program")),
    }
}
