//! Tests Kubernetes discovery against API servers that hold the objects of a small cluster.

mod access;
mod faults;
mod monitors;
mod real;
mod roles;
mod watches;

use std::time::Duration;

use ringscrape_tests::engine::{Engine, Running};
use ringscrape_tests::files::write_file;
use ringscrape_tests::kubernetes::{ApiServer, Prometheus};
use ringscrape_tests::wait;
use serde_json::Value;

/// The timeout for waits. It exceeds both the maximum backoff and the time to detect a dead watch.
const LIMIT: Duration = Duration::from_secs(90);
const META: &str = "__meta_kubernetes_";

fn cluster() -> Vec<Value> {
    serde_json::from_str(include_str!("kubernetes/cluster.json")).expect("a list of objects")
}

/// A job with one `kubernetes_sd_configs` entry, whose scrapes all go to `proxy`.
fn job(name: &str, entry: &str, proxy: &ApiServer) -> String {
    format!(
        "- {{job_name: {name}, proxy_url: '{}', kubernetes_sd_configs: [{{{entry}}}]}}\n",
        proxy.url()
    )
}

/// A job with one `kubernetes_sd_configs` entry, which uses `api` as both the API server and the
/// scrape proxy.
fn job_at(api: &ApiServer, name: &str, keys: &str) -> String {
    job(name, &format!("api_server: '{}', {keys}", api.url()), api)
}

struct Agent {
    running: Running,
}

impl Agent {
    fn start(jobs: &str) -> Self {
        let config = format!("scrape_configs:\n{jobs}");
        let running = Running::start_temp(Engine::Ringscrape, &config, &[]).ready();
        Self { running }
    }

    fn prometheus(program: &Prometheus, jobs: &str) -> Self {
        let running = program.start(&format!("scrape_configs:\n{jobs}")).ready();
        Self { running }
    }

    fn reload(&mut self, jobs: &str) {
        write_file(&self.running.config, format!("scrape_configs:\n{jobs}"));
        self.running.process.signal(libc::SIGHUP);
    }

    fn list(&self, path: &str, key: &str) -> Vec<Value> {
        let response = self.running.get(path).expect("the API answers").json();
        response["data"][key]
            .as_array()
            .cloned()
            .unwrap_or_default()
    }

    fn targets(&self, job: &str) -> Vec<Value> {
        self.list(
            &format!("/api/v1/targets?state=active&scrapePool={job}"),
            "activeTargets",
        )
    }

    /// The distinct values of a `__meta_kubernetes_` label among a job's targets, sorted.
    fn values(&self, job: &str, label: &str) -> String {
        distinct(
            &self.targets(job),
            &format!("/discoveredLabels/{META}{label}"),
        )
    }

    /// The distinct last errors of all discovery sources.
    fn errors(&self) -> String {
        distinct(&self.list("/api/v1/discovery", "sources"), "/lastError")
    }

    fn until(&self, what: &str, look: &dyn Fn() -> String, is_good: &dyn Fn(&str) -> bool) {
        wait::until(what, LIMIT, look, || is_good(&look()).then_some(()));
    }

    fn expect(&self, job: &str, label: &str, values: &str) {
        let what = format!("{label} of {job} is {values:?}");
        self.until(&what, &|| self.values(job, label), &|found| found == values);
    }

    fn expect_error(&self, part: &str) {
        let what = format!("the error has {part:?}");
        self.until(&what, &|| self.errors(), &|found| found.contains(part));
    }

    fn expect_no_error(&self) {
        self.until("no source fails", &|| self.errors(), &str::is_empty);
    }
}

fn distinct(items: &[Value], pointer: &str) -> String {
    let mut values: Vec<&str> = items
        .iter()
        .filter_map(|item| item.pointer(pointer)?.as_str())
        .collect();
    values.sort_unstable();
    values.dedup();
    values.join(" ")
}

/// The list requests that the server has received, sorted, without continuation pages.
fn lists(api: &ApiServer) -> Vec<String> {
    let mut requests = api.state().requests.clone();
    requests.retain(|request| request.contains("limit=") && !request.contains("continue="));
    requests.sort();
    requests
}
