//! One-shot discovery and validation of `file_sd_configs` files, for `ringscrape check`.

use crate::cell::SourceStatus;
use crate::file;
use crate::job::JobUpdate;
use crate::manager::Discovery;
use ringscrape_config::{ScrapeConfig, files_matching};
use ringscrape_runtime::task;
use ringscrape_target::JobTargets;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

/// Runs discovery for one job until all its sources have responded or `timeout` has passed. Returns
/// its targets and whether all sources have responded.
///
/// # Errors
/// Fails if a tokio runtime cannot be created.
pub fn find_once(job: &Arc<ScrapeConfig>, timeout: Duration) -> io::Result<(JobTargets, bool)> {
    let (mut targets, sources) = find_all_once(std::slice::from_ref(job), timeout)?;
    Ok((
        targets.remove(0),
        sources.iter().all(|source| source.last_success.is_some()),
    ))
}

/// Runs discovery until all sources have responded or `timeout` has passed. Returns the targets of
/// each job and the status of each source.
///
/// # Errors
/// Fails if a tokio runtime cannot be created.
pub fn find_all_once(
    jobs: &[Arc<ScrapeConfig>],
    timeout: Duration,
) -> io::Result<(Vec<JobTargets>, Vec<SourceStatus>)> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let mut latest = vec![None::<JobUpdate>; jobs.len()];
    let sources = task::block_on(&runtime, async {
        let (sender, mut updates) = mpsc::channel(1);
        let mut discovery = Discovery::new(sender);
        discovery.apply(jobs);
        let end = Instant::now() + timeout;
        while latest
            .iter()
            .flatten()
            .filter(|update| update.complete)
            .count()
            < jobs.len()
            && let Ok(Some(update)) = timeout_at(end, updates.recv()).await
        {
            if let Some(index) = jobs.iter().position(|job| job.job_name == update.job_name) {
                latest[index] = Some(update);
            }
        }
        discovery.status().sources()
    });
    runtime.shutdown_background();
    let targets = jobs.iter().zip(latest).map(|(job, update)| {
        ringscrape_target::targets(job, &update.map(|update| update.groups).unwrap_or_default())
    });
    Ok((targets.collect(), sources))
}

/// Checks a job's `file_sd_configs`. Returns a message for each invalid file and each pattern that
/// matches no file.
pub fn check_files(job: &ScrapeConfig) -> Vec<(PathBuf, String)> {
    let patterns = job.file_sd_configs.iter().flat_map(|config| &config.files);
    let of_pattern = |pattern: &PathBuf| {
        let files = files_matching(pattern);
        if files.is_empty() {
            let cause = "there is no such file, so it provides no targets".to_owned();
            return vec![(pattern.clone(), cause)];
        }
        let checked = files.into_iter().filter_map(|path| {
            let cause = file::read(&path, None).err()?;
            Some((path, cause))
        });
        checked.collect()
    };
    patterns.flat_map(of_pattern).collect()
}
