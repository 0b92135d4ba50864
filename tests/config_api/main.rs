//! Sends configurations to a node with a local store, through its API and `config-sync`, and checks
//! what is stored, scraped and refused.

mod api;
mod sync;
mod tls;

use std::path::{Path, PathBuf};
use std::time::Duration;

use ringscrape_tests::command::{Output, cli, run};
use ringscrape_tests::engine::{Engine, Running};
use ringscrape_tests::files::write_file;
use ringscrape_tests::{http, wait};
use serde_json::Value;

/// Timeout for every wait in these tests.
const LIMIT: Duration = Duration::from_secs(30);

/// SHA-256 of `abc`, from FIPS 180-2, appendix B.1.
const TOKEN_HASH: &str = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";

/// A node with the scraping service.
struct Node {
    running: Running,
}

impl Node {
    fn start(extra: &[&str]) -> Self {
        let config = "global: {scrape_interval: 1s, scrape_timeout: 900ms}\n\
                      scraping_service: {enabled: true, kvstore: {store: local}}\n";
        let mut command = Engine::Ringscrape.command();
        command.args(extra);
        let running = Running::start_command(Engine::Ringscrape, command, config).ready();
        Self { running }
    }

    fn ask(
        &self,
        method: &str,
        path: &str,
        body: &str,
        headers: &[(&str, &str)],
    ) -> http::Response {
        let path = format!("/agent/api/v1/{path}");
        http::send(self.running.address, method, &path, headers, body).expect("an answer")
    }

    fn names(&self) -> Vec<String> {
        let list = self.ask("GET", "configs", "", &[]).json();
        let names = list["data"]["configs"].as_array().expect("a list").iter();
        names
            .map(|name| name.as_str().unwrap_or_default().to_owned())
            .collect()
    }

    /// Polls `path` until the `data` field of the response satisfies `wanted`.
    #[track_caller]
    fn wait_for(&self, path: &str, wanted: impl Fn(&Value) -> bool) {
        let mut last = Value::Null;
        let found = wait::within(LIMIT, || {
            last = self.ask("GET", path, "", &[]).json()["data"].take();
            wanted(&last).then_some(())
        });
        assert!(found.is_some(), "{path} is {last:#}");
    }

    /// Creates the directory `name` with these files.
    fn files(&self, name: &str, files: &[(&str, &str)]) -> PathBuf {
        let path = self.running.dir().join(name);
        std::fs::create_dir_all(&path).expect("cannot make a directory");
        for (file, text) in files {
            write_file(path.join(file), text);
        }
        path
    }

    /// Runs `ringscrape config-sync`, against this node unless `arguments` has an `--address`.
    fn sync(&self, directory: &Path, arguments: &[&str]) -> Output {
        let mut command = cli(&["config-sync"]);
        if !arguments.contains(&"--address") {
            command.arg(format!("--address=http://{}", self.running.address));
        }
        run(command.arg(directory).args(arguments))
    }
}

/// A configuration with one job and no remote-write endpoint.
fn with_job(job: &str) -> String {
    format!("scrape_configs:\n- job_name: {job}\n")
}
