//! Sends requests to an API with a store in memory, and checks the responses.

mod added;
mod agent;
mod races;
mod store;

pub(super) use store::configs;
use store::{Memory, Mode, change};

use super::{Access, Service, Shared, Validate};
use crate::{ApiOptions, Query, TargetStatus, TargetsView, router};
use ringscrape_config::Config;
use ringscrape_server::{Sites, serve};
use ringscrape_service::instance::InstanceRules;
use ringscrape_service::reader::Reader;
use ringscrape_service::status::{NodeConfig, NodeConfigs};
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::mpsc;

/// SHA-256 of `abc`, from FIPS 180-2, appendix B.1.
pub(super) const HASH_OF_ABC: &str =
    "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
/// SHA-256 of the empty text.
pub(super) const HASH_OF_NOTHING: &str =
    "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

/// A fake validator: each line of a text is a job name, and a text containing `bad` is rejected.
#[derive(Debug, Default)]
pub(super) struct Lines {
    asked: AtomicUsize,
}

impl Lines {
    /// How many texts were validated.
    pub(super) fn asked(&self) -> usize {
        self.asked.load(Ordering::Relaxed)
    }
}

impl Validate for Lines {
    fn jobs(&self, _: &Arc<str>, text: &Arc<str>) -> Result<Vec<String>, Vec<String>> {
        self.asked.fetch_add(1, Ordering::Relaxed);
        if text.contains("bad") {
            return Err(vec!["bad".to_owned()]);
        }
        Ok(text.lines().map(str::to_owned).collect())
    }
}

/// The validation rules of a node whose configuration file has one job.
fn rules() -> InstanceRules {
    let text = "scrape_configs: [{job_name: of-file}]\n\
                scraping_service: {enabled: true, kvstore: {store: local}}\n";
    let config = Config::parse(Path::new("c.yml"), text, &|_| None).unwrap();
    let settings = config.scraping_service.clone().unwrap();
    InstanceRules::new(&config, &settings, BTreeMap::new())
}

/// The status of a node that has applied all stored configurations.
fn node_configs(service: &Service) -> NodeConfigs {
    let state = service.store.state.borrow();
    let configs = state.configs.by_name.iter().map(|(name, stored)| {
        let jobs = service.rules.jobs(name, &stored.text);
        let config = NodeConfig {
            revision: stored.revision,
            refusals: jobs.as_ref().err().cloned().unwrap_or_default(),
            jobs: jobs.unwrap_or_default(),
            ..NodeConfig::default()
        };
        (name.to_string(), config)
    });
    NodeConfigs {
        configs: configs.collect(),
        ..NodeConfigs::default()
    }
}

/// The settings of the node under test.
struct Setup {
    options: ApiOptions,
    access: Access,
    mode: Mode,
    is_on: bool,
    is_embedded: bool,
    is_stopping: bool,
    config_bytes_max: u64,
    configs_max: u64,
    targets: fn() -> Vec<TargetStatus>,
}

impl Default for Setup {
    fn default() -> Self {
        Self {
            options: ApiOptions {
                reads_configs: true,
                ..ApiOptions::default()
            },
            access: Access::default(),
            mode: Mode::Works,
            is_on: true,
            is_embedded: false,
            is_stopping: false,
            config_bytes_max: 10_000,
            configs_max: 0,
            targets: Vec::new,
        }
    }
}

/// A running API server and an HTTP client for it.
struct Api {
    url: String,
    client: reqwest::Client,
    memory: Memory,
    shared: Arc<Shared>,
}

struct Answer {
    status: u16,
    headers: reqwest::header::HeaderMap,
    text: String,
}

impl Answer {
    fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap_or_else(|_| panic!("no JSON: {}", self.text))
    }

    fn data(&self) -> Value {
        self.json()["data"].clone()
    }

    fn error(&self) -> String {
        self.json()["data"]["error"]
            .as_str()
            .unwrap_or_default()
            .to_owned()
    }

    #[track_caller]
    fn assert_error(&self, status: u16, part: &str) {
        assert_eq!(self.status, status, "{}", self.text);
        assert!(self.error().contains(part), "{}", self.text);
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name)?.to_str().ok()
    }
}

impl Api {
    async fn start() -> Self {
        Self::with(|_| {}).await
    }

    async fn with(configure: impl FnOnce(&mut Setup)) -> Self {
        let mut setup = Setup::default();
        configure(&mut setup);
        let (queries, mut asked) = mpsc::channel(8);
        let memory = Memory::start(setup.mode);
        let service = setup.is_on.then(|| Service {
            store: memory.handle.clone(),
            rules: Arc::new(Reader::new(rules())),
            access: Arc::new(setup.access),
            is_readable: false,
            is_embedded: setup.is_embedded,
            config_bytes_max: setup.config_bytes_max,
            configs_max: setup.configs_max,
        });
        tokio::spawn(async move {
            if setup.is_stopping {
                return;
            }
            while let Some(query) = asked.recv().await {
                match query {
                    Query::Service(reply) => drop(reply.send(service.clone())),
                    Query::Configs { answer, .. } => {
                        drop(answer.send(service.as_ref().map(node_configs).unwrap_or_default()));
                    }
                    Query::Targets(reply) => {
                        let statuses = (setup.targets)();
                        let view = TargetsView {
                            statuses,
                            ..TargetsView::default()
                        };
                        drop(reply.send(view));
                    }
                    Query::Cluster(reply) => {
                        let fleet = crate::cluster::Fleet {
                            me: "a".into(),
                            now_ms: 0,
                            targets: Vec::new(),
                            timeline: None,
                            local_jobs: Default::default(),
                            peers: None,
                        };
                        drop(reply.send((crate::cluster::status::unclustered(&fleet), fleet)));
                    }
                    other => panic!("{other:?}"),
                }
            }
        });
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let shared = Arc::<Shared>::default();
        let sites = Sites::load(None).unwrap();
        let api = router(queries, setup.options, shared.clone(), sites.clone());
        tokio::spawn(serve(listener, api, sites));
        Self {
            url,
            client: reqwest::Client::new(),
            memory,
            shared,
        }
    }

    async fn ask(&self, method: &str, path: &str, body: &str, headers: &[(&str, &str)]) -> Answer {
        let method = reqwest::Method::from_bytes(method.as_bytes()).unwrap();
        let path = format!("{}/agent/api/v1/{path}", self.url);
        let mut request = self.client.request(method, path).body(body.to_owned());
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let response = request.send().await.unwrap();
        Answer {
            status: response.status().as_u16(),
            headers: response.headers().clone(),
            text: response.text().await.unwrap(),
        }
    }

    async fn get(&self, path: &str) -> Answer {
        self.ask("GET", path, "", &[]).await
    }

    async fn put(&self, name: &str, text: &str) -> Answer {
        self.ask("PUT", &format!("config/{name}"), text, &[]).await
    }

    async fn delete(&self, name: &str) -> Answer {
        self.ask("DELETE", &format!("config/{name}"), "", &[]).await
    }

    async fn batch(&self, query: &str, body: &Value) -> Answer {
        self.ask("POST", &format!("configs{query}"), &body.to_string(), &[])
            .await
    }

    /// The names that are stored.
    fn names(&self) -> Vec<String> {
        self.memory.handle.state.borrow().configs.names()
    }

    /// The `managed_by` of the first configuration.
    async fn first_owner(&self) -> Value {
        self.get("configs?details=true").await.data()["items"][0]["managed_by"].take()
    }
}

/// A configuration with one job.
fn with_job(job: &str) -> String {
    format!("scrape_configs:\n- job_name: {job}\n")
}
