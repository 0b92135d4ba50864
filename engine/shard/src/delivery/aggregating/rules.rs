//! Keeps the list of running aggregation rules for the control loop, and passes changes on.

use super::merging::{self, Job};
use super::rule::{Rule, RuleView};
use super::{Content, Mailbox, Message};
use ringscrape_aggregation::{Merger, Naming};
use ringscrape_config::{Endpoint, ScrapeConfig, settings_hash};
use ringscrape_model::relabel::shaping::AggregationRule;
use ringscrape_wal::definition::Route;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use xxhash_rust::xxh3::xxh3_64;

/// The aggregation rules of a process.
pub struct Aggregation {
    folder: PathBuf,
    node: Option<Arc<str>>,
    shards: Vec<Mailbox>,
    /// The way to the merging thread, which is started for the first rule.
    jobs: Option<mpsc::Sender<Job>>,
    rules: Arc<[Rule]>,
    serials: u64,
    /// The endpoints that the shards know of; `None` before the start.
    endpoints: Option<Arc<[Arc<Endpoint>]>>,
}

impl Aggregation {
    /// No rules yet. `node` is the process's name in a cluster.
    pub fn new(storage_path: &Path, node: Option<Arc<str>>, shards: Vec<Mailbox>) -> Self {
        Self {
            folder: storage_path.join("aggregation"),
            node,
            shards,
            jobs: None,
            rules: Arc::default(),
            serials: 0,
            endpoints: None,
        }
    }

    /// Runs the rules of these endpoints from now on. Call it before the shards get the endpoints
    /// or the jobs' targets.
    pub async fn apply(
        &mut self,
        endpoints: &[Arc<Endpoint>],
        jobs: &[Arc<ScrapeConfig>],
        now_ms: i64,
    ) {
        let mut rules = Vec::<Rule>::new();
        for endpoint in endpoints {
            let shaping = endpoint.shaping();
            for (shaping, rule) in shaping.iter().flat_map(|one| {
                let rules = one.rules.iter();
                rules.map(move |rule| (one, rule))
            }) {
                let node =
                    (self.node.as_ref()).map(|own| (shaping.node_label.clone(), own.to_string()));
                rules.push(self.rule(endpoint, rule, node, endpoints));
            }
        }
        let before = self.endpoints.replace(endpoints.into());
        if rules.is_empty() && before.is_none() {
            merging::remove_unused(&self.folder, &[]);
        } else if rules.is_empty() && before == self.endpoints {
            return;
        }
        let is_in = |list: &[Rule], rule: &Rule| list.iter().any(|own| own.serial == rule.serial);
        let gone = Vec::from_iter(self.rules.iter().filter(|rule| !is_in(&rules, rule)));
        for rule in rules.iter_mut().filter(|rule| !is_in(&self.rules, rule)) {
            let is_replacement = gone.iter().any(|old| may_have_same_names(old, rule));
            rule.after_ms = is_replacement.then_some(now_ms + 2);
        }
        self.rules = rules.into();
        let jobs = jobs.iter().filter(|_| !self.rules.is_empty());
        let jobs_hash = jobs.fold(0, |sum: u64, job| sum.wrapping_add(settings_hash(job)));
        for shard in &self.shards {
            let content = Content::Rules {
                rules: self.rules.clone(),
                endpoints: endpoints.into(),
                merging: self.jobs.clone(),
                jobs_hash,
                at_ms: now_ms,
            };
            shard.send(Message(content)).await;
        }
        if let Some(jobs) = &self.jobs {
            // Ignore the error: a thread that could not be started has been reported.
            let _ = jobs.send(Job::Rules(self.rules.clone()));
        }
    }

    /// The running rule that this one continues, or a new one.
    fn rule(
        &mut self,
        endpoint: &Arc<Endpoint>,
        rule: &Arc<AggregationRule>,
        node: Option<(String, String)>,
        endpoints: &[Arc<Endpoint>],
    ) -> Rule {
        let is_free = |former: &&String| !endpoints.iter().any(|own| own.identity == **former);
        let former = endpoint.former_identities.iter().filter(is_free);
        let (label, name) = node.clone().unwrap_or_default();
        let file = |identity: &String| {
            xxh3_64(format!("{identity}\0{:x}\0{label}\0{name}", rule.fingerprint).as_bytes())
        };
        let files = Vec::from_iter([&endpoint.identity].into_iter().chain(former).map(file));
        (self.jobs).get_or_insert_with(|| merging::start(&self.folder, &self.shards));
        let running = self.rules.iter().find(|own| files.contains(&own.files[0]));
        self.serials += 1;
        Rule {
            serial: running.map_or(self.serials, |own| own.serial),
            endpoint: endpoint.clone(),
            naming: Naming {
                rule: rule.clone(),
                node,
                route: Route::new([endpoint.identity.as_str()]),
            },
            files,
            after_ms: running.and_then(|own| own.after_ms),
            figures: running.map(|own| own.figures.clone()).unwrap_or_default(),
        }
    }

    /// The target keys under which results are logged.
    pub fn result_keys(&self) -> impl Iterator<Item = u64> {
        (self.rules.iter()).flat_map(|rule| Merger::keys(&rule.naming.rule))
    }

    /// The running rules.
    pub fn views(&self) -> Vec<RuleView> {
        self.rules.iter().map(Rule::view).collect()
    }
}

fn may_have_same_names(old: &Rule, new: &Rule) -> bool {
    let (a, b) = (&old.naming.rule, &new.naming.rule);
    let is_renamed =
        |own: &AggregationRule| own.keep_metric_names || !own.output_relabel_configs.is_empty();
    let has_same_suffix =
        (&a.interval_text, &a.by, &a.without) == (&b.interval_text, &b.by, &b.without);
    old.endpoint.identity == new.endpoint.identity
        && (has_same_suffix || is_renamed(a) || is_renamed(b))
}
