//! Handles reload requests by reading the configuration files on a blocking thread.

use super::service::{ReloadedService, Service, Texts};
use crate::options::Options;
use crate::server::Sites;
use ringscrape_config::{Config, ScrapeConfig};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tracing::{error, info};

/// Timeout for reading the files of the web configuration.
const DISK_TIMEOUT: Duration = Duration::from_secs(10);

type Answer = oneshot::Sender<Result<(), String>>;

/// A request to reload.
struct ReloadRequest {
    texts: Option<Texts>,
    /// Receives the result; `None` for a signal, where the result is only logged.
    answer: Option<Answer>,
}

/// The control loop's handle to the task that reads the files.
pub(super) struct Reloader {
    /// The channel for reload requests. It is unbounded because the reading task may be waiting for
    /// the control loop, which would deadlock if it waited for room here.
    requests: mpsc::UnboundedSender<ReloadRequest>,
    loaded: mpsc::Receiver<Loaded>,
}

/// The result of reading the files.
pub(super) struct Loaded {
    pub(super) config: Result<(Config, Option<ReloadedService>), String>,
    pub(super) reply: Reply,
}

/// The requests that wait until a reload is applied.
pub(super) struct Reply {
    /// The result of reloading the web configuration.
    web: Result<(), String>,
    answers: Vec<Answer>,
}

impl Loaded {
    /// The jobs of the reloaded file; empty if it is invalid.
    pub(super) fn jobs(&self) -> &[Arc<ScrapeConfig>] {
        match &self.config {
            Ok((config, _)) => &config.scrape_configs,
            Err(_) => &[],
        }
    }
}

/// Serves reload requests. Requests that are queued together share one read of the files.
async fn read_all(
    options: Arc<Options>,
    sites: Arc<Sites>,
    mut asked: mpsc::UnboundedReceiver<ReloadRequest>,
    loaded: mpsc::Sender<Loaded>,
) {
    while let Some(mut last) = asked.recv().await {
        let mut answers = Vec::from_iter(last.answer.take());
        while let Ok(mut next) = asked.try_recv() {
            answers.extend(next.answer.take());
            last = next;
        }
        let web = read_web(&sites).await;
        let options = options.clone();
        let reading = crate::task::blocking(move || read(&options, last.texts));
        let config = reading.await.unwrap_or_else(|error| Err(error.to_string()));
        let read = Loaded {
            config,
            reply: Reply { web, answers },
        };
        if loaded.send(read).await.is_err() {
            return;
        }
    }
}

/// Reloads the web configuration, with a timeout because the periodic poll may hold the lock while
/// it waits for a stuck disk.
async fn read_web(sites: &Arc<Sites>) -> Result<(), String> {
    let sites = sites.clone();
    let reading = crate::task::blocking(move || sites.reload());
    let Ok(read) = tokio::time::timeout(DISK_TIMEOUT, reading).await else {
        let reason = format!("the web configuration was not read within {DISK_TIMEOUT:?}");
        error!(
            reason,
            "the web configuration will apply once it can be read"
        );
        return Err(reason);
    };
    read.unwrap_or_else(|error| Err(error.to_string()))
}

fn read(
    options: &Options,
    texts: Option<Texts>,
) -> Result<(Config, Option<ReloadedService>), String> {
    let config = options.load_config().map_err(|error| error.to_string())?;
    let fresh = ReloadedService::read(&config, texts)?;
    Ok((config, fresh))
}

impl Reloader {
    /// Starts the task that reads the files.
    pub(super) fn start(options: Arc<Options>, sites: Arc<Sites>) -> Self {
        let (requests, asked) = mpsc::unbounded_channel();
        let (results, loaded) = mpsc::channel(1);
        crate::task::spawn(read_all(options, sites, asked, results));
        Self { requests, loaded }
    }

    /// Requests a reload of all configuration files.
    pub(super) fn request(&self, service: Option<&Service>, answer: Option<Answer>) {
        let texts = service.map(Service::texts);
        // Ignore the error: the reading task is gone only while the process stops, and the
        // requester then sees its reply channel close.
        let _ = self.requests.send(ReloadRequest { texts, answer });
    }

    /// Waits until the files have been read. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<Loaded> {
        self.loaded.recv().await
    }
}

impl Reply {
    /// Logs whether the configuration was applied, and answers the requests.
    pub(super) fn send(self, file: &Path, applied: Result<(), String>) {
        match &applied {
            Ok(()) => info!(file = %file.display(), "configuration reloaded"),
            Err(reason) => error!(
                reason,
                "cannot use the configuration; the old one stays in force"
            ),
        }
        let result = match (applied, self.web) {
            (Err(config), Err(web)) => Err(format!("{config}; {web}")),
            (config, web) => config.and(web),
        };
        for answer in self.answers {
            let _ = answer.send(result.clone());
        }
    }
}
