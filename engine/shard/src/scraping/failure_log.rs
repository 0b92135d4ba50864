//! Appends failed scrapes to the `scrape_failure_log_file` of their job.
//!
//! A shard never waits for the file: it hands lines to a thread, which is started on first use.
//! Lines that do not fit in the queue, or cannot be written, are counted.

use ringscrape_config::Config;
use ringscrape_target::CompactTarget;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, UNIX_EPOCH};
use tracing::warn;

/// Lines of one shard that may wait to be written.
const QUEUE_LINES_MAX: usize = 4096;
/// Longer error messages are truncated.
const REASON_CHARS_MAX: usize = 2000;

/// Creates the `scrape_failure_log_file` of every job that has one. Blocks on the disk.
///
/// # Errors
/// A file cannot be opened for writing.
pub fn create_files(config: &Config) -> Result<(), String> {
    for job in &config.scrape_configs {
        if let Some(path) = &job.failure_log_file {
            open(path).map_err(|error| {
                let job = &job.job_name;
                let path = path.display();
                format!("`scrape_failure_log_file` of job {job:?}: cannot open {path}: {error}")
            })?;
        }
    }
    Ok(())
}

fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().append(true).create(true).open(path)
}

/// One shard's sender of lines to the thread that writes `scrape_failure_log_file`.
#[derive(Debug, Default)]
pub(super) struct FailureLog {
    queue: Option<SyncSender<(PathBuf, String)>>,
    lost: Arc<AtomicU64>,
}

impl FailureLog {
    /// Queues a log line for a failed scrape, if the target's job has a `scrape_failure_log_file`.
    pub(super) fn add(&mut self, target: &CompactTarget, reason: &str, now_ms: i64) {
        let Some(path) = &target.scrape_config.failure_log_file else {
            return;
        };
        let time = UNIX_EPOCH + Duration::from_millis(now_ms.max(0).unsigned_abs());
        let line = serde_json::json!({
            "time": humantime::format_rfc3339_millis(time).to_string(),
            "level": "ERROR",
            "msg": format!("{reason:.REASON_CHARS_MAX$}"),
            "job_name": target.scrape_config.job_name,
            "target": target.scrape_url(),
        });
        if self.queue.is_none() {
            let (queue, lines) = sync_channel(QUEUE_LINES_MAX);
            let lost = self.lost.clone();
            let thread = std::thread::Builder::new().name("failure-log".to_owned());
            let started = thread.spawn(move || write_lines(&lines, &lost));
            self.queue = started.is_ok().then_some(queue);
        }
        let entry = (path.clone(), format!("{line}\n"));
        if self
            .queue
            .as_ref()
            .is_none_or(|queue| queue.try_send(entry).is_err())
        {
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// How many lines were not written.
    pub(super) fn lost(&self) -> u64 {
        self.lost.load(Ordering::Relaxed)
    }
}

/// Appends each received line to its file. The file is opened anew for each line, so that it can be
/// rotated at any time.
fn write_lines(lines: &Receiver<(PathBuf, String)>, lost: &AtomicU64) {
    let mut failing = std::collections::HashSet::new();
    for (path, line) in lines {
        let Err(error) = open(&path).and_then(|mut file| file.write_all(line.as_bytes())) else {
            failing.remove(&path);
            continue;
        };
        lost.fetch_add(1, Ordering::Relaxed);
        if failing.insert(path.clone()) {
            warn!(file = %path.display(), %error, "cannot write to a scrape_failure_log_file");
        }
    }
}
