//! Builds the list of rules from the configured endpoints, and matches each to the running rule
//! whose state it continues.

use crate::Counts;

use crate::results::Results;
use crate::stripe::ResultNaming;
use ringscrape_model::division::SeriesDivision;
use ringscrape_model::relabel::shaping::{AggregationRule, Shaping};
use ringscrape_model::routing::split_member;
use ringscrape_model::settings::EndpointConfig;
use ringscrape_wal::definition::Route;
use std::sync::{Arc, Mutex, PoisonError};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The identity of this process in the node label of results.
#[derive(Debug, Clone, Default)]
pub struct Node {
    /// The node's name in the cluster, or else the host name.
    pub name: String,
    /// Whether it is a node of a cluster.
    pub is_clustered: bool,
}

/// One rule of one entry of `remote_write`.
#[derive(Debug, Clone)]
pub struct Rule {
    /// Identifies the rule for as long as it runs in this process. Rules that are added later get
    /// higher numbers.
    pub serial: u64,
    /// The name of the `remote_write` entry, or the identity of its only endpoint.
    pub entry: String,
    /// The entry's endpoints: one for each of its `urls`.
    pub endpoints: Vec<Arc<EndpointConfig>>,
    /// The rule's settings, and what its results are labelled with.
    pub naming: ResultNaming,
    /// The current identities of the endpoints, followed by the identities that they had before a
    /// change of configuration.
    pub(crate) identities: Vec<Box<str>>,
    /// The file numbers under which the rule's checkpoint may be stored: first the current one,
    /// then those derived from former identities.
    pub(crate) checkpoint_files: Vec<u64>,
    /// Set if this rule replaces one whose results may have the same names. This rule's results
    /// must be later than this time.
    pub(crate) results_after_ms: Option<i64>,
    /// Set only for a rule of the previous run that no configured rule continues.
    pub(crate) final_action: Option<FinalAction>,
    pub(crate) stats: Arc<Mutex<RuleStats>>,
}

/// What is done with a rule of the previous run, once the rule has read that run's records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FinalAction {
    /// The rule writes its last results, and then staleness markers for them.
    End,
    /// The rule's checkpoint is saved for the next run.
    Save,
    /// The rule writes the results of its open interval, and its checkpoint is saved.
    FlushAndSave,
}

/// The rules of the previous run.
#[derive(Debug, Default)]
pub struct PreviousRules {
    pub(crate) rules: Vec<Rule>,
    /// Whether the previous run was a node of a cluster.
    pub is_clustered: bool,
}

impl PreviousRules {
    /// Whether the previous run had no rules.
    pub fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    /// Returns the settings for a process that does not scrape, and only brings the rules'
    /// checkpoints up to the end of the WAL. If `flushes` is set, the open intervals get results
    /// too, except on a cluster node, whose results its peers have already marked stale.
    pub fn catch_up_settings(mut self, flushes: bool) -> Settings {
        let fate = match flushes && !self.is_clustered {
            true => FinalAction::FlushAndSave,
            false => FinalAction::Save,
        };
        self.rules
            .iter_mut()
            .for_each(|rule| rule.final_action = Some(fate));
        Settings {
            generation: 1,
            previous_rules: self.rules,
            ..Settings::default()
        }
    }
}

/// The counters and gauges of one rule, as of its last interval.
#[derive(Debug, Clone, Copy, Default)]
pub struct RuleStats {
    /// What has happened to the input samples.
    pub counts: Counts,
    /// The number of samples and staleness markers that were written as results.
    pub results: u64,
    /// Checkpoints that could not be written.
    pub saves_failed: u64,
    /// Gauge: the inputs that have not ended.
    pub inputs: u64,
    /// Gauge: the series of results that have not ended.
    pub series: u64,
    /// Gauge: the end of the interval whose results come next, in milliseconds since the epoch.
    pub open_interval_end_ms: i64,
    /// Whether the rule has completed an interval without ever matching a sample.
    pub matches_nothing: bool,
}

impl RuleStats {
    /// How long ago the open interval ended, or 0 if it has not ended. `None` before the rule has
    /// started.
    pub fn lag_ms(&self, now_ms: i64) -> Option<i64> {
        (self.open_interval_end_ms > 0).then(|| (now_ms - self.open_interval_end_ms).max(0))
    }
}

impl Rule {
    /// The rule's counters and gauges.
    pub fn stats(&self) -> RuleStats {
        *self.stats.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Identifies the rule's snapshots in a handover. Nodes compute the same id if their rules
    /// group series in the same way.
    pub(crate) fn snapshot_id(&self) -> u64 {
        xxh3_64_with_seed(
            tenant_text(&self.naming).as_bytes(),
            self.naming.rule.fingerprint,
        )
    }
}

/// Hashes of the jobs' settings.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct JobHashes {
    /// The hash of all jobs.
    pub all: u64,
    /// The hash of the clustered jobs. The others may differ from node to node.
    pub clustered: u64,
}

/// One version of the aggregation settings, which the shards and the aggregator share.
#[derive(Debug, Default)]
pub struct Settings {
    /// The version number, which rises with each change.
    pub generation: u64,
    /// When these settings were made. A running rule that they omit ends at this time.
    pub at_ms: i64,
    /// Hashes that reveal a change of the scrape jobs.
    pub jobs: JobHashes,
    /// The configured rules of all endpoints.
    pub rules: Vec<Rule>,
    /// The rules of the previous run that no configured rule continues.
    pub previous_rules: Vec<Rule>,
    /// All endpoints.
    pub endpoints: Arc<[Arc<EndpointConfig>]>,
}

impl Settings {
    /// The rules that remain from the previous run, followed by the configured ones.
    pub fn all_rules(&self) -> impl Iterator<Item = &Rule> {
        self.previous_rules.iter().chain(&self.rules)
    }
}

/// Tracks the rules of a process across reloads.
#[derive(Debug, Default)]
pub struct Rules {
    node: Node,
    /// The highest serial number that has been allocated to a rule.
    last_serial: u64,
    settings: Arc<Settings>,
}

impl Rules {
    /// Starts without configured rules. Those of the first `apply` continue or replace the
    /// `earlier` rules of the previous run.
    pub fn new(node: Node, earlier: PreviousRules) -> Self {
        Self {
            node,
            last_serial: earlier.rules.len() as u64,
            settings: Arc::new(Settings {
                previous_rules: earlier.rules,
                ..Settings::default()
            }),
        }
    }

    /// The latest settings.
    pub fn settings(&self) -> &Arc<Settings> {
        &self.settings
    }

    /// Returns two lists of target keys: those of the records with this node's results, and those
    /// of the records with staleness markers for other nodes' results.
    pub fn keys(&self) -> (Vec<u64>, Vec<u64>) {
        let namings = || self.settings.all_rules().map(|rule| &rule.naming);
        (
            namings().flat_map(Results::keys).collect(),
            Vec::from_iter(namings().map(|naming| Results::peer_markers_key(&naming.rule))),
        )
    }

    /// Makes the rules of these endpoints the running ones. Returns whether the settings have
    /// changed.
    pub fn apply(
        &mut self,
        endpoints: &[Arc<EndpointConfig>],
        jobs: JobHashes,
        now_ms: i64,
    ) -> bool {
        let before = self.settings.clone();
        if before.generation > 0 && *before.endpoints == *endpoints && before.jobs == jobs {
            return false;
        }
        let mut rules = Vec::<Rule>::new();
        for members in endpoints.chunk_by(|a, b| entry_name(a) == entry_name(b)) {
            if let Some(shaping) = members[0].shaping.as_ref() {
                let rule = |rule| self.build_rule(members, shaping, rule, endpoints);
                rules.extend(shaping.rules.iter().map(rule));
            }
        }
        let is_in = |list: &[Rule], rule: &Rule| {
            list.iter()
                .any(|other_rule| other_rule.serial == rule.serial)
        };
        let running = self.running_rules();
        let gone = Vec::from_iter(running.iter().filter(|rule| !is_in(&rules, rule)));
        for rule in rules.iter_mut().filter(|rule| !is_in(running, rule)) {
            let alike = gone.iter().filter(|old| may_have_same_names(old, rule));
            if let Some(old) = alike.max_by_key(|old| similarity(old, rule)) {
                rule.results_after_ms = Some(now_ms + 2);
                rule.naming.stripe_seed = old.naming.stripe_seed;
            }
        }
        let mut earlier = match before.generation {
            0 => gone.into_iter().cloned().collect(),
            _ => before.previous_rules.clone(),
        };
        for rule in &mut earlier {
            let mut of_entry = endpoints
                .iter()
                .filter(|endpoint| entry_name(endpoint) == rule.entry);
            rule.naming.declares_types = of_entry.any(|endpoint| endpoint.otlp.is_some());
        }
        self.settings = Arc::new(Settings {
            generation: before.generation + 1,
            at_ms: now_ms,
            jobs,
            rules,
            previous_rules: earlier,
            endpoints: endpoints.into(),
        });
        true
    }

    /// The rules that the next settings may continue.
    fn running_rules(&self) -> &[Rule] {
        match self.settings.generation {
            0 => &self.settings.previous_rules,
            _ => &self.settings.rules,
        }
    }

    /// Builds the `Rule` for one configured rule of the entry whose endpoints are `members`. If a
    /// running rule has the same checkpoint, the new one inherits its serial number and stats.
    fn build_rule(
        &mut self,
        members: &[Arc<EndpointConfig>],
        shaping: &Shaping,
        rule: &Arc<AggregationRule>,
        endpoints: &[Arc<EndpointConfig>],
    ) -> Rule {
        let is_free = |name: &&str| {
            !endpoints
                .iter()
                .any(|endpoint| entry_name(endpoint) == *name || endpoint.identity == *name)
        };
        let former = members
            .iter()
            .flat_map(|endpoint| &endpoint.former_identities);
        // If a reload has split one entry into several, only the first inherits the old entry's
        // state.
        let is_first = |name: &&String| {
            let first = endpoints
                .iter()
                .find(|endpoint| endpoint.former_identities.contains(name));
            first.is_some_and(|endpoint| entry_name(endpoint) == entry_name(&members[0]))
        };
        let former = Vec::from_iter(former.filter(is_first).map(String::as_str).filter(is_free));
        let present = members.iter().map(|endpoint| endpoint.identity.as_str());
        let divisions = members
            .iter()
            .filter_map(|endpoint| SeriesDivision::route_entry(endpoint));
        let mut route = Vec::from_iter(present.clone().map(Box::from).chain(divisions));
        route.sort_unstable();
        route.dedup();
        let has_label = self.node.is_clustered || shaping.is_node_label_set;
        let mut naming = ResultNaming {
            rule: rule.clone(),
            node: has_label.then(|| (shaping.node_label.clone(), self.node.name.clone())),
            tenants: members[0].routing.tenants.clone(),
            route: Route::new(route.iter().map(|entry| &**entry)),
            stripe_seed: rule.fingerprint,
            declares_types: members[0].otlp.is_some(),
        };
        let (label, node) = naming.node.clone().unwrap_or_default();
        let rest = format!(
            "{:x}\0{label}\0{node}{}",
            rule.fingerprint,
            tenant_text(&naming)
        );
        let entry = entry_name(&members[0]);
        let of_urls = former
            .iter()
            .filter_map(|identity| Some(split_member(identity)?.0))
            .filter(is_free);
        let names = [entry]
            .into_iter()
            .chain(former.iter().copied())
            .chain(of_urls);
        let files = Vec::from_iter(names.map(|name| xxh3_64(format!("{name}\0{rest}").as_bytes())));
        self.last_serial += 1;
        let running = self
            .running_rules()
            .iter()
            .find(|rule| files.contains(&rule.checkpoint_files[0]));
        naming.stripe_seed = running.map_or(naming.stripe_seed, |rule| rule.naming.stripe_seed);
        Rule {
            serial: running.map_or(self.last_serial, |rule| rule.serial),
            entry: entry.to_owned(),
            endpoints: members.to_vec(),
            naming,
            identities: present.chain(former).map(Box::from).collect(),
            checkpoint_files: files,
            results_after_ms: running.and_then(|rule| rule.results_after_ms),
            final_action: None,
            stats: running.map(|rule| rule.stats.clone()).unwrap_or_default(),
        }
    }
}

/// The name of the endpoint's `remote_write` entry if that has several `urls`, or else the
/// endpoint's identity.
fn entry_name(endpoint: &EndpointConfig) -> &str {
    let member = split_member(&endpoint.identity).filter(|_| endpoint.routing.spread.is_some());
    member.map_or(&endpoint.identity, |(name, _)| name)
}

/// The settings that decide a group's tenant, as text for hashing.
fn tenant_text(naming: &ResultNaming) -> String {
    naming.tenants.as_ref().map_or_else(String::new, |tenants| {
        format!(
            "\0{}\0{}",
            tenants.label,
            tenants.default.as_deref().unwrap_or_default()
        )
    })
}

fn may_have_same_names(old: &Rule, new: &Rule) -> bool {
    let a = &old.naming.rule;
    let b = &new.naming.rule;
    let is_renamed =
        |rule: &AggregationRule| rule.keep_metric_names || !rule.output_relabel_configs.is_empty();
    let has_same_suffix =
        (&a.interval_text, &a.by, &a.without) == (&b.interval_text, &b.by, &b.without);
    let has_same_entry = old.entry == new.entry
        || old
            .identities
            .iter()
            .any(|identity| new.identities.contains(identity));
    has_same_entry && (has_same_suffix || is_renamed(a) || is_renamed(b))
}

/// Scores how similar a new rule is to a removed one. The new rule is taken to replace the removed
/// rule with the highest score.
fn similarity(old: &Rule, new: &Rule) -> [bool; 3] {
    let a = &old.naming.rule;
    let b = &new.naming.rule;
    [
        a.has(&b.outputs),
        a.selectors == b.selectors,
        a.name == b.name,
    ]
}
