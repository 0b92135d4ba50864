//! Test helpers for providers: a scripted HTTP server, and a harness that runs discovery against
//! it.

use ringscrape_config::{Config, ScrapeConfig, read_instance};
use ringscrape_discovery::prelude::lock;
pub use ringscrape_discovery::prelude::{Labels, Value, json};
use ringscrape_discovery::{Discovery, JobUpdate, SourceStatus, register};
use ringscrape_runtime::background::Background;
use ringscrape_wire::server::{self, After, Request};
use std::io::{self, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;

/// Calls `attempt` until it succeeds, and panics with its last error after a minute.
#[track_caller]
pub fn eventually<T>(mut attempt: impl FnMut() -> Result<T, String>) -> T {
    let began = Instant::now();
    loop {
        match attempt() {
            Ok(value) => return value,
            Err(cause) => assert!(began.elapsed().as_secs() < 60, "{cause}"),
        }
        std::thread::sleep(Duration::from_millis(5) + began.elapsed() / 20);
    }
}

/// Waits until `condition` holds, for at most a minute.
#[track_caller]
pub fn wait_until(mut condition: impl FnMut() -> bool) {
    eventually(|| condition().then_some(()).ok_or("timed out".into()));
}

/// A scripted HTTP response.
#[derive(Clone)]
pub struct Reply {
    /// The HTTP status, or `None` if the request is never answered.
    status: Option<u16>,
    headers: String,
    body: String,
    missing_bytes: usize,
}

impl From<Value> for Reply {
    fn from(value: Value) -> Self {
        Self::text(value.to_string()).header("Content-Type", "application/json")
    }
}

impl Reply {
    /// Status 200 with this body.
    pub fn text(body: impl Into<String>) -> Self {
        Self {
            status: Some(200),
            headers: String::new(),
            body: body.into(),
            missing_bytes: 0,
        }
    }

    /// A reply that is never sent; the connection stays open.
    pub fn never() -> Self {
        Self {
            status: None,
            ..Self::text("")
        }
    }

    /// Sets the status.
    pub fn status(mut self, status: u16) -> Self {
        self.status = Some(status);
        self
    }

    /// Adds a header field.
    pub fn header(mut self, name: &str, value: &str) -> Self {
        self.headers += &format!("{name}: {value}\r\n");
        self
    }

    /// Closes the connection before the announced length is reached.
    pub fn cut_short(mut self) -> Self {
        self.missing_bytes = 1;
        self
    }
}

/// An HTTP server on loopback. It runs until the tests end.
#[derive(Clone, Default)]
pub struct Server {
    address: String,
    routes: Arc<Mutex<Vec<(String, Reply)>>>,
    requests: Arc<Mutex<Vec<String>>>,
}

fn decoded(text: &str) -> String {
    percent_encoding::percent_decode_str(text)
        .decode_utf8_lossy()
        .into_owned()
}

/// Whether `request` matches `pattern`: a method, an exact path, and words that must occur anywhere
/// in the request.
fn fits(pattern: &str, request: &str) -> bool {
    let mut words = pattern.split_whitespace();
    let start = words.by_ref().take(2).collect::<Vec<_>>().join(" ");
    request.split(['?', '\n']).next() == Some(&decoded(&start))
        && words.all(|word| request.contains(word))
}

impl Server {
    /// Starts a server that responds with 404 until routes are added.
    pub fn start() -> Self {
        let own = Self::default();
        let shared = own.clone();
        let running =
            server::Server::start(&[Ipv4Addr::LOCALHOST.into()], 0, move |sent, stream| {
                let address = sent.local.to_string();
                Self {
                    address,
                    ..shared.clone()
                }
                .respond(sent, stream)
            });
        let address = Box::leak(Box::new(running)).address().to_string();
        Self { address, ..own }
    }

    fn respond(&self, sent: &Request, stream: &mut TcpStream) -> io::Result<After> {
        let mut request = format!(
            "{} {}\n",
            sent.method,
            decoded(&sent.target.replace('+', " "))
        );
        for (name, value) in &sent.headers {
            request += &format!("{name}: {value}\n");
        }
        request += &format!("\n{}", String::from_utf8_lossy(&sent.body));
        let route = lock(&self.routes)
            .iter()
            .rfind(|route| fits(&route.0, &request))
            .cloned();
        lock(&self.requests).push(request);
        let reply = route.map_or(Reply::text("no route").status(404), |route| route.1);
        let Some(status) = reply.status else {
            return Ok(After::KeepAlive);
        };
        let headers = self.fill(&reply.headers);
        let body = self.fill(&reply.body);
        let length = body.len() + reply.missing_bytes;
        let head = format!("HTTP/1.1 {status} \r\nConnection: close\r\nContent-Length: {length}");
        stream.write_all(format!("{head}\r\n{headers}\r\n{body}").as_bytes())?;
        Ok(After::Close)
    }

    /// Replaces `$URL` and `$ADDRESS` in `text` with this server's URL and address.
    pub fn fill(&self, text: &str) -> String {
        text.replace("$URL", &self.url())
            .replace("$ADDRESS", &self.address)
    }

    /// The server's `host:port`, which replaces `$ADDRESS` in discovery settings and replies.
    pub fn address(&self) -> String {
        self.address.clone()
    }

    /// The server's base URL, which replaces `$URL` in discovery settings and replies.
    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Sets the reply for requests that match a pattern such as `GET /servers page=2`. The last
    /// matching route wins.
    pub fn on(&self, pattern: &str, reply: impl Into<Reply>) {
        lock(&self.routes).push((pattern.to_owned(), reply.into()));
    }

    /// All requests so far, with decoded URLs.
    pub fn requests(&self) -> Vec<String> {
        lock(&self.requests).clone()
    }

    /// Waits for a request that matches `pattern`.
    #[track_caller]
    pub fn assert_asked(&self, pattern: &str) {
        eventually(|| match self.requests() {
            all if all.iter().any(|request| fits(pattern, request)) => Ok(()),
            all => Err(format!("no request matches {pattern:?}: {all:#?}")),
        });
    }

    /// Runs discovery with the settings `entry`, and redirects all its API requests to this server.
    pub fn discover(&self, kind: &str, entry: &str) -> Run {
        Run::start(&jobs(&job_text(kind, &self.fill(entry))), Some(self))
    }
}

/// Runs discovery with the settings `entry`, without redirecting its requests to a mock server.
pub fn discover(kind: &str, entry: &str) -> Run {
    Run::start(&jobs(&job_text(kind, entry)), None)
}

/// Returns a configuration with one job that has this discovery entry, starting at line 4.
pub fn job_text(kind: &str, entry: &str) -> String {
    let entry = entry.replace('\n', "\n    ");
    format!("scrape_configs:\n- job_name: a\n  {kind}_sd_configs:\n  - {entry}\n")
}

/// Reads a configuration.
pub fn parse_config(text: &str) -> Result<Config, String> {
    register(crate::KINDS);
    Config::parse(Path::new("c.yml"), text, &|_| None).map_err(|error| format!("{error:#}"))
}

/// The jobs of a valid configuration.
pub fn jobs(text: &str) -> Vec<Arc<ScrapeConfig>> {
    parse_config(text).unwrap().scrape_configs
}

/// Returns the validation errors for an entry in a configuration file; empty if it is valid.
pub fn problems(kind: &str, entry: &str) -> String {
    parse_config(&job_text(kind, entry))
        .err()
        .unwrap_or_default()
}

/// Returns the validation errors for discovery settings in a stored configuration (one submitted
/// through the API); empty if they are valid.
pub fn stored_problems(kind: &str, entry: &str) -> String {
    let defaults = parse_config("").unwrap().defaults;
    let read = read_instance(&job_text(kind, entry), &defaults, &Default::default());
    read.err()
        .into_iter()
        .flatten()
        .map(|problem| problem.message + "\n")
        .collect()
}

/// A running discovery.
pub struct Run {
    /// The discovery itself, for reading its status and metrics.
    pub discovery: Discovery,
    updates: mpsc::Receiver<JobUpdate>,
    /// The most recent update of the job's targets that the test has read.
    pub last: Option<JobUpdate>,
    runtime: Background,
}

impl Run {
    /// Starts jobs, with their requests diverted to `server` if there is one.
    pub fn start(jobs: &[Arc<ScrapeConfig>], server: Option<&Server>) -> Self {
        let (sender, updates) = mpsc::channel(64);
        let mut discovery = Discovery::new(sender);
        if let Some(server) = server {
            discovery.divert_requests(&server.url());
        }
        let runtime = Background::start("control").unwrap();
        let mut run = Self {
            discovery,
            updates,
            last: None,
            runtime,
        };
        run.reload(jobs);
        run
    }

    /// Replaces the jobs.
    pub fn reload(&mut self, jobs: &[Arc<ScrapeConfig>]) {
        let _entered = self.runtime.enter();
        self.discovery.apply(jobs);
    }

    /// The status of the first discovery source.
    pub fn status(&self) -> SourceStatus {
        self.discovery.status().sources().remove(0)
    }

    /// The sum of all samples of the metric `name`, one of the metrics that discovery exposes about
    /// itself.
    pub fn metric(&self, name: &str) -> f64 {
        let mut samples = self.discovery.status().samples();
        samples.retain(|sample| [sample.metric.name, sample.suffix].concat() == name);
        assert!(!samples.is_empty(), "there is no metric named {name}");
        samples.iter().map(|sample| sample.value).sum()
    }

    /// The targets as they are now, each with the labels of its group.
    pub fn current(&mut self) -> Vec<Labels> {
        while let Ok(update) = self.updates.try_recv() {
            self.last = Some(update);
        }
        let mut targets = Vec::new();
        for group in self.last.iter().flat_map(|update| &update.groups) {
            for own in &group.targets {
                targets.push(Labels::from_pairs(group.labels.iter().chain(own.iter())));
            }
        }
        targets
    }

    /// Waits for the first targets, and panics if the source fails instead.
    #[track_caller]
    pub fn targets(&mut self) -> Vec<Labels> {
        eventually(|| {
            let targets = self.current();
            let status = self.status();
            assert!(
                status.last_success.is_some() || status.last_error.is_empty(),
                "{}",
                status.last_error
            );
            self.last
                .as_ref()
                .map(|_| targets)
                .ok_or(format!("{status:?}"))
        })
    }

    /// Waits for targets that meet a condition.
    #[track_caller]
    pub fn until(&mut self, is_met: &dyn Fn(&[Labels]) -> bool) -> Vec<Labels> {
        eventually(|| match self.current() {
            targets if self.last.is_some() && is_met(&targets) => Ok(targets),
            targets => Err(format!("{targets:?} {:?}", self.status())),
        })
    }

    /// Waits until the source fails, and returns its error.
    #[track_caller]
    pub fn error(&mut self) -> String {
        self.error_with("")
    }

    /// Waits until the source fails with an error that contains `words`.
    #[track_caller]
    pub fn error_with(&mut self, words: &str) -> String {
        eventually(|| match self.status().last_error {
            error if !error.is_empty() && error.contains(words) => Ok(error),
            error => Err(format!("the error is {error:?}, without {words:?}")),
        })
    }
}

/// The `__address__` of each target.
pub fn addresses(targets: &[Labels]) -> Vec<&str> {
    targets
        .iter()
        .map(|target| target.get("__address__"))
        .collect()
}

/// Asserts that a target has exactly the `expected` labels. `prefix` is prepended to every expected
/// name except `instance` and those that start with `__`.
#[track_caller]
pub fn assert_labels(target: &Labels, prefix: &str, expected: &[(&str, &str)]) {
    let expected = Labels::from_pairs(expected.iter().map(|&(name, value)| {
        let is_plain = name == "instance" || name.starts_with("__");
        ([if is_plain { "" } else { prefix }, name].concat(), value)
    }));
    let lacks = |labels: &Labels, (name, value): &(&str, &str)| labels.get(name) != *value;
    let missing: Vec<_> = expected.iter().filter(|pair| lacks(target, pair)).collect();
    let extra: Vec<_> = target
        .iter()
        .filter(|pair| lacks(&expected, pair))
        .collect();
    assert!(
        *target == expected,
        "missing: {missing:?}\nnot expected: {extra:?}"
    );
}

/// As [`assert_labels`], for labels written as `name=value` with white space between them.
#[track_caller]
pub fn assert_label_lines(target: &Labels, prefix: &str, expected: &str) {
    let pairs = expected
        .split_whitespace()
        .map(|pair| pair.split_once('=').unwrap());
    assert_labels(target, prefix, &pairs.collect::<Vec<_>>());
}
