//! Starts and stops discovery tasks as jobs change. One task, called a source, runs for each
//! distinct `*_sd_configs` entry.

use crate::cell::SourceCell;
use crate::job::{Job, JobUpdate, Updates};
use crate::metrics::Counters;
use crate::source::{SharedState, Source};
use crate::status::Status;
use crate::sync::AbortOnDrop;
use crate::{file, http, kind};
use ringscrape_config::sd::SdConfig;
use ringscrape_config::{FileSdConfig, HttpSdConfig, ScrapeConfig};
use ringscrape_runtime::background::Background;
use ringscrape_runtime::task;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use tokio::sync::mpsc;

/// The configuration keys whose values identify a source in logs and on the status page.
const DESCRIBING_KEYS: [&str; 13] = [
    "role",
    "server",
    "servers",
    "host",
    "url",
    "api_server",
    "endpoint",
    "names",
    "paths",
    "services",
    "project",
    "region",
    "zone",
];

/// The settings of one `*_sd_configs` entry.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Entry {
    File(FileSdConfig),
    Http(HttpSdConfig),
    Registered(SdConfig),
}

impl Entry {
    fn all_of(job: &ScrapeConfig) -> Vec<Self> {
        let files = job.file_sd_configs.iter().cloned().map(Self::File);
        let services = job.http_sd_configs.iter().cloned().map(Self::Http);
        let others = job.sd_configs.iter().cloned().map(Self::Registered);
        files.chain(services).chain(others).collect()
    }

    fn new_cell(&self, counters: Arc<Counters>) -> Arc<SourceCell> {
        let mut words = Vec::new();
        let kind = match self {
            Self::File(config) => {
                words.extend(config.files.iter().map(|path| path.display().to_string()));
                "file"
            }
            Self::Http(config) => {
                words.push(without_secrets(&config.url));
                "http"
            }
            Self::Registered(SdConfig {
                schema, settings, ..
            }) => {
                for key in DESCRIBING_KEYS {
                    words.push(without_secrets(settings.text(key)));
                    words.extend(settings.texts(key).iter().map(|text| without_secrets(text)));
                }
                schema.name
            }
        };
        words.retain(|word| !word.is_empty());
        Arc::new(SourceCell::new(kind, words.join(" "), counters))
    }
}

/// An address without user, password and query.
fn without_secrets(address: &str) -> String {
    let address = address.split('?').next().unwrap_or_default();
    address.rsplit('@').next().unwrap_or_default().to_owned()
}

/// Runs discovery for all jobs. Its tasks end when it is dropped.
#[derive(Debug)]
pub struct Discovery {
    jobs: BTreeMap<String, Job>,
    /// The running sources. The task is `None` only while a change is being applied.
    sources: HashMap<Entry, (Arc<SourceCell>, Option<AbortOnDrop>)>,
    updates: Updates,
    counters: Arc<Counters>,
    files: file::FileContext,
    environment: SharedState,
    /// The thread that runs all discovery mechanisms except `file` and `http`. It is started when
    /// it is first needed.
    thread: Option<Background>,
}

impl Discovery {
    /// Creates a discovery that sends to `updates`. A job's first update is sent as soon as a
    /// source has answered. Later ones are limited to four a second. If the channel is full, a job
    /// waits, and merges later changes into its next update.
    pub fn new(updates: mpsc::Sender<JobUpdate>) -> Self {
        Self::sending_to(Updates::Plain(updates))
    }

    fn sending_to(updates: Updates) -> Self {
        let counters = Arc::<Counters>::default();
        Self {
            jobs: BTreeMap::new(),
            sources: HashMap::new(),
            updates,
            files: file::FileContext::new(&counters),
            counters,
            environment: SharedState::default(),
            thread: None,
        }
    }

    /// Starts new jobs and stops removed ones. A source with unchanged settings keeps running, even
    /// if other settings of its job have changed. In that case no update is sent, and the receiver
    /// keeps using the groups it has. Must be called inside a tokio runtime.
    pub fn apply(&mut self, jobs: &[Arc<ScrapeConfig>]) {
        let wanted: HashSet<&str> = jobs.iter().map(|job| job.job_name.as_str()).collect();
        let gone = self
            .jobs
            .keys()
            .filter(|name| !wanted.contains(name.as_str()));
        let gone: Vec<String> = gone.cloned().collect();
        self.change(jobs, gone.iter().map(String::as_str));
    }

    /// Like [`Discovery::apply`], but incremental: `jobs` are new or changed, `gone` are removed,
    /// and all other jobs stay as they are.
    pub fn change<'a>(
        &mut self,
        jobs: &[Arc<ScrapeConfig>],
        mut gone: impl Iterator<Item = &'a str>,
    ) {
        self.reconcile(jobs, &mut gone);
    }

    fn reconcile(&mut self, jobs: &[Arc<ScrapeConfig>], gone: &mut dyn Iterator<Item = &str>) {
        let mut touched = HashSet::new();
        for job in gone.filter_map(|name| self.jobs.remove(name)) {
            touched.extend(Entry::all_of(&job.config));
        }
        for config in jobs {
            let running = self.jobs.get_mut(&config.job_name);
            match &running {
                Some(job) if Arc::ptr_eq(&job.config, config) => continue,
                Some(job) => touched.extend(Entry::all_of(&job.config)),
                None => {}
            }
            let mut cells = Vec::new();
            for entry in Entry::all_of(config) {
                let new = || (entry.new_cell(self.counters.clone()), None);
                let (cell, _) = self.sources.entry(entry.clone()).or_insert_with(new);
                if !cells.iter().any(|other| Arc::ptr_eq(other, cell)) {
                    cells.push(cell.clone());
                }
                touched.insert(entry);
            }
            match running {
                Some(job) => job.configure(config, cells),
                None => {
                    let job =
                        Job::start(config, cells, self.updates.clone(), self.counters.clone());
                    self.jobs.insert(config.job_name.clone(), job);
                }
            }
        }
        // Stop sources last, so that a source that moves from one job to another keeps running.
        for entry in touched {
            let Some((cell, task)) = self.sources.remove(&entry) else {
                continue;
            };
            if cell.is_used() {
                let task = task.or_else(|| self.start(entry.clone(), cell.clone()));
                self.sources.insert(entry, (cell, task));
            }
        }
    }

    fn start(&mut self, entry: Entry, cell: Arc<SourceCell>) -> Option<AbortOnDrop> {
        Some(AbortOnDrop(match entry {
            Entry::File(config) => task::spawn(file::run(config, cell, self.files.clone())),
            Entry::Http(config) => task::spawn(http::run(config, cell)),
            Entry::Registered(config) => {
                let kind = kind::find(config.schema.name)?;
                if self.thread.is_none() {
                    // If the thread cannot be started, the source runs on the caller's runtime.
                    self.thread = Background::start("discovery").ok();
                }
                let _entered = self.thread.as_ref().map(Background::enter);
                let environment = self.environment.clone();
                task::spawn((kind.run)(Source::new(
                    config,
                    kind.metrics,
                    cell,
                    environment,
                )))
            }
        }))
    }

    /// Returns the instance of `T` that all sources share, creating it on first use.
    pub fn shared<T: Default + Send + Sync + 'static>(&self) -> Arc<T> {
        self.environment.shared()
    }

    /// The counters of all jobs together, since the start.
    pub fn counters(&self) -> &Arc<Counters> {
        &self.counters
    }

    /// Returns a view of the sources and jobs that are currently running.
    pub fn status(&self) -> Status {
        let mut seen = HashSet::new();
        let cells = self.jobs.values().flat_map(Job::cells);
        Status {
            cells: cells
                .filter(|cell| seen.insert(Arc::as_ptr(cell)))
                .collect(),
            jobs: self
                .jobs
                .values()
                .map(|job| job.subscriber.clone())
                .collect(),
            counters: self.counters.clone(),
        }
    }
}

#[doc(hidden)]
impl Discovery {
    /// Like [`Discovery::new`], but each update comes with the job settings under which its groups
    /// were discovered. Just after a reload, those can be the earlier settings.
    pub fn with_settings(updates: mpsc::Sender<(JobUpdate, Arc<ScrapeConfig>)>) -> Self {
        Self::sending_to(Updates::WithSettings(updates))
    }

    /// For tests: sends the requests of all sources except `file` and `http` to `origin`, with
    /// their intended origin in the header `x-origin`.
    pub fn divert_requests(&mut self, origin: &str) {
        self.environment.origin_override = Some(origin.to_owned());
    }
}
