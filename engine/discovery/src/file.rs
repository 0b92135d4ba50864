//! File discovery (`file_sd_configs`): reads target groups from files, and again when they change.
//!
//! Source: Prometheus discovery/file/file.go. A file that cannot be read or parsed keeps its
//! previous groups; a deleted file loses them.

use crate::cell::SourceCell;
use crate::metrics::{Counters, FILE_SCAN, FILE_WATCHER_ERRORS};
use crate::sync::lock;
use crate::watch::Watcher;
use ringscrape_config::{FileSdConfig, files_matching, text};
use ringscrape_target::TargetGroup;
use ringscrape_target::groups::{self, ParsedGroups};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};
use tokio::sync::{Notify, Semaphore};

/// How long to wait for further changes after one is noticed, before the files are read.
const SETTLE_TIME: Duration = Duration::from_millis(50);

/// The pause after a read, as a multiple of the time the read took. It keeps a large, constantly
/// changing file from using a whole core.
const PAUSE_FACTOR: u32 = 4;
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// The most threads that read files at once. A hung disk blocks one thread per source.
const READING_THREADS: usize = 64;

/// State shared by all file sources.
#[derive(Debug, Clone)]
pub(crate) struct FileContext {
    watcher: Watcher,
    reads: Arc<Semaphore>,
}

impl FileContext {
    pub(crate) fn new(counters: &Counters) -> Self {
        Self {
            watcher: Watcher::new(counters.series.counter(&FILE_WATCHER_ERRORS, &[])),
            reads: Arc::new(Semaphore::new(READING_THREADS)),
        }
    }
}

/// The parsed target groups of each file.
type Files = BTreeMap<PathBuf, ParsedGroups>;

/// Runs one `file_sd_configs` entry on the control thread until it is aborted. Files are read on
/// blocking threads.
pub(super) async fn run(config: FileSdConfig, cell: Arc<SourceCell>, shared: FileContext) {
    let changed = Arc::new(Notify::new());
    let mut watched = shared.watcher.subscribe(&config.files, changed.clone());
    let mut known = Files::new();
    loop {
        let patterns = config.files.clone();
        let state = cell.clone();
        let reading = move || {
            // Renew the watches before reading, so that no change is missed.
            watched.renew();
            let files = read_all(&patterns, known, &state);
            (watched, files)
        };
        // Acquiring the permit and running the blocking task fail only when the runtime shuts down.
        let Ok(permit) = shared.reads.acquire().await else {
            return;
        };
        let began = Instant::now();
        let Ok(read) = ringscrape_runtime::task::blocking(reading).await else {
            return;
        };
        drop(permit);
        (watched, known) = read;
        let groups = known.values().flat_map(|parsed| &parsed.groups);
        cell.counters
            .series
            .observe(&FILE_SCAN, &[], began.elapsed());
        cell.publish(groups.cloned().collect());
        tokio::time::sleep((began.elapsed() * PAUSE_FACTOR).min(PAUSE_MAX)).await;
        let refresh = Duration::from_millis(config.refresh_interval_ms);
        if tokio::time::timeout(refresh, changed.notified())
            .await
            .is_ok()
        {
            tokio::time::sleep(SETTLE_TIME).await;
        }
    }
}

/// Reads the groups of all matching files, parsing only what has changed. A file with an error
/// keeps its groups from `known`.
fn read_all(patterns: &[PathBuf], mut known: Files, cell: &SourceCell) -> Files {
    let paths: BTreeSet<PathBuf> = patterns
        .iter()
        .flat_map(|pattern| files_matching(pattern))
        .collect();
    let mut files = Files::new();
    let mut times = Vec::new();
    let mut errors = Vec::new();
    for path in paths {
        if let Ok(time) = path.metadata().and_then(|metadata| metadata.modified()) {
            times.push((path.display().to_string(), time));
        }
        let before = known.remove(&path);
        let parsed = read(&path, before.as_ref()).map_err(|cause| {
            cell.counters.file_read_errors.fetch_add(1, Relaxed);
            errors.push(format!("{}: {cause}", path.display()));
        });
        files.extend(parsed.ok().or(before).map(|parsed| (path, parsed)));
    }
    *lock(&cell.files) = times;
    match errors.is_empty() {
        true => cell.record_recovery(""),
        false => cell.record_failure("", &errors.join("; ")),
    }
    files
}

pub(super) fn read(path: &Path, before: Option<&ParsedGroups>) -> Result<ParsedGroups, String> {
    let bytes = text::read_bytes(path, text::DOCUMENT_BYTES_MAX);
    let mut bytes = bytes.map_err(|cause| cause.to_string())?;
    ParsedGroups::read(&mut bytes, before, |bytes| parse(path, bytes, before))
}

fn parse(
    path: &Path,
    bytes: &[u8],
    before: Option<&ParsedGroups>,
) -> Result<Vec<Arc<TargetGroup>>, String> {
    let shown = path.display().to_string();
    let extra = ("__meta_filepath", shown.as_str());
    let is_json = path
        .extension()
        .is_some_and(|extension| extension.eq_ignore_ascii_case("json"));
    if is_json {
        return groups::from_json_after(before, bytes, &shown, extra);
    }
    groups::from_yaml(&text::decode(bytes)?, &shown, extra)
}
