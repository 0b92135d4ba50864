//! A child process wrapper that captures output and kills the child on drop.

use std::io::{BufRead, BufReader, Read};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::http::Response;
use crate::wait;

/// How long a process may take to become ready or to log a line.
const LIMIT: Duration = Duration::from_secs(120);

/// Lines of output shown when a test fails.
const LOG_LINES_SHOWN: usize = 60;

/// A running child process. Dropping it kills the child and, during a panic, prints its last
/// output.
#[derive(Debug)]
pub struct Process {
    name: String,
    child: Child,
    status: Option<ExitStatus>,
    log: Arc<Mutex<String>>,
    readers: Vec<JoinHandle<()>>,
}

impl Process {
    /// Starts `command` and captures stdout and stderr. `name` identifies the process in messages.
    ///
    /// # Panics
    /// If the program cannot be started.
    pub fn spawn(name: &str, command: &mut Command) -> Self {
        command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = command
            .spawn()
            .unwrap_or_else(|error| panic!("cannot start {name}: {error}"));
        let log = Arc::new(Mutex::new(String::new()));
        let mut readers = Vec::new();
        if let Some(out) = child.stdout.take() {
            readers.push(collect(out, &log));
        }
        if let Some(err) = child.stderr.take() {
            readers.push(collect(err, &log));
        }
        Self {
            name: name.to_owned(),
            child,
            status: None,
            log,
            readers,
        }
    }

    /// Everything the process has written so far, both streams in order of arrival.
    pub fn log(&self) -> String {
        self.log.lock().map(|log| log.clone()).unwrap_or_default()
    }

    /// Waits until the output contains `text`, then returns all output. Log lines lag slightly
    /// behind the events that they report.
    ///
    /// # Panics
    /// If `text` does not appear in time.
    #[track_caller]
    pub fn wait_for_log(&self, text: &str) -> String {
        self.wait_for_line(&[text]);
        self.log()
    }

    /// Waits for a line of output that contains all `parts`, and returns it.
    #[track_caller]
    pub fn wait_for_line(&self, parts: &[&str]) -> String {
        let has_all = |line: &&str| parts.iter().all(|part| line.contains(part));
        let what = format!("{} logs {parts:?}", self.name);
        wait::until_some(&what, LIMIT, || {
            self.log().lines().find(has_all).map(str::to_owned)
        })
    }

    /// Waits until `request` is answered with status 200. Panics if the process ends first.
    #[track_caller]
    pub fn wait_serving(&mut self, request: impl Fn() -> std::io::Result<Response>) {
        wait::until_true(&format!("{} is ready", self.name), LIMIT, || {
            assert!(self.is_alive(), "{} has ended", self.name);
            request().is_ok_and(|response| response.status == 200)
        });
    }

    /// The process id.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    fn proc_words(&self, file: &str) -> Vec<String> {
        let text = std::fs::read_to_string(format!("/proc/{}/{file}", self.id()));
        text.expect("the process runs")
            .split_whitespace()
            .map(str::to_owned)
            .collect()
    }

    /// User plus system CPU time in seconds; see proc_pid_stat(5).
    pub fn cpu_seconds(&self) -> f64 {
        let words = self.proc_words("stat");
        words[13..15]
            .iter()
            .flat_map(|ticks| ticks.parse::<f64>())
            .sum::<f64>()
            / 100.0
    }

    /// Reads a memory field of proc_pid_status(5), such as `VmRSS:`, in megabytes.
    pub fn megabytes(&self, name: &str) -> f64 {
        let mut words = self
            .proc_words("status")
            .into_iter()
            .skip_while(|word| word != name);
        let kibibytes = words.nth(1).and_then(|word| word.parse::<f64>().ok());
        kibibytes.expect("a size") * 1024.0 / 1e6
    }

    /// Whether the process has not ended yet.
    pub fn is_alive(&mut self) -> bool {
        self.poll().is_none()
    }

    /// Sends a signal (a `libc::SIG*` number) to this process only.
    pub fn signal(&mut self, signal: i32) {
        if self.poll().is_some() {
            return;
        }
        let id = i32::try_from(self.child.id()).expect("BUG: a process id fits in i32");
        // SAFETY: plain system call; the child is not reaped yet, so its PID cannot have been
        // reused.
        unsafe { libc::kill(id, signal) };
    }

    /// Waits for the process to exit.
    ///
    /// # Panics
    /// If it does not end within `limit`.
    pub fn wait(&mut self, limit: Duration) -> ExitStatus {
        let Some(status) = wait::within(limit, || self.poll()) else {
            panic!("{} did not end within {limit:?}", self.name)
        };
        for reader in self.readers.drain(..) {
            let _ = reader.join();
        }
        status
    }

    /// Sends SIGTERM and waits for the process to exit.
    ///
    /// # Panics
    /// If it does not end within `limit`.
    pub fn terminate(&mut self, limit: Duration) -> ExitStatus {
        self.signal(libc::SIGTERM);
        self.wait(limit)
    }

    /// Sends SIGKILL and waits for the process to exit.
    ///
    /// # Panics
    /// If the process has not exited after 10 s.
    pub fn kill(&mut self) -> ExitStatus {
        self.signal(libc::SIGKILL);
        self.wait(Duration::from_secs(10))
    }

    /// The last lines of output, for failure messages.
    pub fn log_tail(&self) -> String {
        let log = self.log();
        let lines: Vec<&str> = log.lines().collect();
        let from = lines.len().saturating_sub(LOG_LINES_SHOWN);
        format!(
            "last output of {}:\n{}",
            self.name,
            lines[from..].join("\n")
        )
    }

    fn poll(&mut self) -> Option<ExitStatus> {
        if self.status.is_none() {
            self.status = self.child.try_wait().ok().flatten();
        }
        self.status
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if self.poll().is_none() {
            let _ = self.child.kill();
            let _ = self.child.wait();
        }
        if std::thread::panicking() {
            eprintln!("--- {}", self.log_tail());
        }
    }
}

fn collect(stream: impl Read + Send + 'static, log: &Arc<Mutex<String>>) -> JoinHandle<()> {
    let log = Arc::clone(log);
    std::thread::spawn(move || {
        let mut stream = BufReader::new(stream);
        let mut line = Vec::new();
        while stream
            .read_until(b'\n', &mut line)
            .is_ok_and(|count| count > 0)
        {
            if let Ok(mut log) = log.lock() {
                log.push_str(&String::from_utf8_lossy(&line));
            }
            line.clear();
        }
    })
}
