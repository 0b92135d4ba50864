//! Lists the rules of the configured endpoints, and tells which running rule each continues.

use crate::Counts;

use crate::results::Results;
use crate::stripe::Naming;
use ringscrape_model::division::Division;
use ringscrape_model::relabel::shaping::{AggregationRule, Shaping};
use ringscrape_model::routing::split_member;
use ringscrape_model::settings::Endpoint;
use ringscrape_wal::definition::Route;
use std::sync::{Arc, Mutex, PoisonError};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

/// The process, as results name it.
#[derive(Debug, Clone, Default)]
pub struct Node {
    /// Its name in the cluster, or that of its host.
    pub name: String,
    /// Whether it is a node of a cluster.
    pub is_clustered: bool,
}

/// One rule of one entry of `remote_write`.
#[derive(Debug, Clone)]
pub struct Rule {
    /// Stays the same from the rule's start to its end in this process. Later rules have higher
    /// ones.
    pub serial: u64,
    /// The entry's name, or the identity of its only endpoint.
    pub entry: String,
    /// The entry's endpoints: one for each of its `urls`.
    pub endpoints: Vec<Arc<Endpoint>>,
    /// The rule's settings, and what its results are labelled with.
    pub naming: Naming,
    /// The identities of the endpoints, and then their former ones.
    pub(crate) identities: Vec<Box<str>>,
    /// The names that its checkpoint has, or had under the entry's former identities.
    pub(crate) files: Vec<u64>,
    /// The time of the last results of the rule that this one replaces, if their names may be
    /// equal.
    pub(crate) after_ms: Option<i64>,
    /// Set for a rule that only the previous run had.
    pub(crate) fate: Option<Fate>,
    pub(crate) figures: Arc<Mutex<RuleFigures>>,
}

/// What becomes of a rule of the previous run, once it has read that run's records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fate {
    /// It gives its last results, and their staleness markers.
    Ends,
    /// It is saved for the next run.
    IsSaved,
    /// It gives the results of its open interval, and is saved.
    IsFlushed,
}

/// The rules of the previous run.
#[derive(Debug, Default)]
pub struct Earlier {
    pub(crate) rules: Vec<Rule>,
    /// Whether that was a node of a cluster.
    pub is_clustered: bool,
}

impl Earlier {
    /// Whether there were none.
    pub fn is_empty(&self) -> bool {
        self.rules.is_empty()
    }

    /// The settings of a process that only brings their checkpoints up to the end of the log. It
    /// `flushes` the open intervals too, except for a node, whose peers have ended its results.
    pub fn catching_up(mut self, flushes: bool) -> Settings {
        let fate = match flushes && !self.is_clustered {
            true => Fate::IsFlushed,
            false => Fate::IsSaved,
        };
        self.rules.iter_mut().for_each(|own| own.fate = Some(fate));
        Settings {
            generation: 1,
            earlier: self.rules,
            ..Settings::default()
        }
    }
}

/// The counters and gauges of one rule, as of its last interval.
#[derive(Debug, Clone, Copy, Default)]
pub struct RuleFigures {
    /// What has happened to the input samples.
    pub counts: Counts,
    /// The samples and staleness markers of results.
    pub results: u64,
    /// Checkpoints that could not be written.
    pub saves_failed: u64,
    /// Gauge: the inputs that have not ended.
    pub inputs: u64,
    /// Gauge: the series of results that have not ended.
    pub series: u64,
    /// Gauge: the end of the interval whose results come next, in milliseconds since the epoch.
    pub open_ms: i64,
    /// Whether an interval has ended, and no sample has been an input yet.
    pub matches_nothing: bool,
}

impl RuleFigures {
    /// For how long the next results have been due.
    pub fn lag_ms(&self, now_ms: i64) -> Option<i64> {
        (self.open_ms > 0).then(|| (now_ms - self.open_ms).max(0))
    }
}

impl Rule {
    /// Its counters and gauges.
    pub fn figures(&self) -> RuleFigures {
        *self.figures.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Names the rule's parcels in a handover. It is equal on nodes that group series alike.
    pub(crate) fn parcel_id(&self) -> u64 {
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

/// What the shards and the aggregator do from some time on.
#[derive(Debug, Default)]
pub struct Settings {
    /// Rises with each change.
    pub generation: u64,
    /// When they were made. The rules that are not among them end then.
    pub at_ms: i64,
    /// Which jobs are scraped.
    pub jobs: JobHashes,
    /// All rules.
    pub rules: Vec<Rule>,
    /// The rules of the previous run that no configured rule continues.
    pub earlier: Vec<Rule>,
    /// All endpoints.
    pub endpoints: Arc<[Arc<Endpoint>]>,
}

impl Settings {
    /// The earlier rules, and then the configured ones.
    pub fn all_rules(&self) -> impl Iterator<Item = &Rule> {
        self.earlier.iter().chain(&self.rules)
    }
}

/// The rules of a process.
#[derive(Debug, Default)]
pub struct Rules {
    node: Node,
    serials: u64,
    settings: Arc<Settings>,
}

impl Rules {
    /// No rules yet. The first ones continue or replace the `earlier` ones.
    pub fn new(node: Node, earlier: Earlier) -> Self {
        Self {
            node,
            serials: earlier.rules.len() as u64,
            settings: Arc::new(Settings {
                earlier: earlier.rules,
                ..Settings::default()
            }),
        }
    }

    /// The latest settings.
    pub fn settings(&self) -> &Arc<Settings> {
        &self.settings
    }

    /// The target keys under which this node's results are logged, and those of the staleness
    /// markers for the results of other nodes.
    pub fn keys(&self) -> (Vec<u64>, Vec<u64>) {
        let namings = || self.settings.all_rules().map(|rule| &rule.naming);
        (
            namings().flat_map(Results::keys).collect(),
            Vec::from_iter(namings().map(|own| Results::ending_key(&own.rule))),
        )
    }

    /// Makes the rules of these endpoints the running ones. Returns whether the settings are new.
    pub fn apply(&mut self, endpoints: &[Arc<Endpoint>], jobs: JobHashes, now_ms: i64) -> bool {
        let before = self.settings.clone();
        if before.generation > 0 && *before.endpoints == *endpoints && before.jobs == jobs {
            return false;
        }
        let mut rules = Vec::<Rule>::new();
        for members in endpoints.chunk_by(|a, b| name_of(a) == name_of(b)) {
            if let Some(shaping) = members[0].shaping() {
                let rule = |rule| self.rule((members, shaping), rule, endpoints);
                rules.extend(shaping.rules.iter().map(rule));
            }
        }
        let is_in = |list: &[Rule], rule: &Rule| list.iter().any(|own| own.serial == rule.serial);
        let running = self.running();
        let gone = Vec::from_iter(running.iter().filter(|rule| !is_in(&rules, rule)));
        for rule in rules.iter_mut().filter(|rule| !is_in(running, rule)) {
            let alike = gone.iter().filter(|old| may_have_same_names(old, rule));
            if let Some(old) = alike.max_by_key(|old| likeness(old, rule)) {
                (rule.after_ms, rule.naming.stripes) = (Some(now_ms + 2), old.naming.stripes);
            }
        }
        let mut earlier = match before.generation {
            0 => gone.into_iter().cloned().collect(),
            _ => before.earlier.clone(),
        };
        for rule in &mut earlier {
            let mut own = endpoints.iter().filter(|own| name_of(own) == rule.entry);
            rule.naming.is_typed = own.any(|own| own.otlp().is_some());
        }
        self.settings = Arc::new(Settings {
            generation: before.generation + 1,
            at_ms: now_ms,
            jobs,
            rules,
            earlier,
            endpoints: endpoints.into(),
        });
        true
    }

    /// The rules that the next settings may continue.
    fn running(&self) -> &[Rule] {
        match self.settings.generation {
            0 => &self.settings.earlier,
            _ => &self.settings.rules,
        }
    }

    /// The running rule that this one continues, or a new one.
    fn rule(
        &mut self,
        (members, shaping): (&[Arc<Endpoint>], &Shaping),
        rule: &Arc<AggregationRule>,
        endpoints: &[Arc<Endpoint>],
    ) -> Rule {
        let is_free = |name: &&str| {
            !endpoints
                .iter()
                .any(|own| name_of(own) == *name || own.identity == *name)
        };
        let former = members.iter().flat_map(|one| &one.former_identities);
        // Of several entries that have come from one, the first continues it.
        let is_first = |name: &&String| {
            let first = endpoints
                .iter()
                .find(|own| own.former_identities.contains(name));
            first.is_some_and(|own| name_of(own) == name_of(&members[0]))
        };
        let former = Vec::from_iter(former.filter(is_first).map(String::as_str).filter(is_free));
        let present = members.iter().map(|one| one.identity.as_str());
        let divisions = members.iter().filter_map(|one| Division::route_entry(one));
        let mut route = Vec::from_iter(present.clone().map(Box::from).chain(divisions));
        route.sort_unstable();
        route.dedup();
        let has_label = self.node.is_clustered || shaping.is_node_label_set;
        let mut naming = Naming {
            rule: rule.clone(),
            node: has_label.then(|| (shaping.node_label.clone(), self.node.name.clone())),
            tenants: members[0].routing().tenants.clone(),
            route: Route::new(route.iter().map(|one| &**one)),
            stripes: rule.fingerprint,
            is_typed: members[0].otlp().is_some(),
        };
        let (label, node) = naming.node.clone().unwrap_or_default();
        let rest = format!(
            "{:x}\0{label}\0{node}{}",
            rule.fingerprint,
            tenant_text(&naming)
        );
        let entry = name_of(&members[0]);
        let of_urls = former
            .iter()
            .filter_map(|one| Some(split_member(one)?.0))
            .filter(is_free);
        let names = [entry]
            .into_iter()
            .chain(former.iter().copied())
            .chain(of_urls);
        let files = Vec::from_iter(names.map(|name| xxh3_64(format!("{name}\0{rest}").as_bytes())));
        self.serials += 1;
        let running = (self.running().iter()).find(|own| files.contains(&own.files[0]));
        naming.stripes = running.map_or(naming.stripes, |own| own.naming.stripes);
        Rule {
            serial: running.map_or(self.serials, |own| own.serial),
            entry: entry.to_owned(),
            endpoints: members.to_vec(),
            naming,
            identities: present.chain(former).map(Box::from).collect(),
            files,
            after_ms: running.and_then(|own| own.after_ms),
            fate: None,
            figures: running.map(|own| own.figures.clone()).unwrap_or_default(),
        }
    }
}

/// The endpoint's identity, or the name of the entry of whose `urls` it is one.
fn name_of(endpoint: &Endpoint) -> &str {
    let member = split_member(&endpoint.identity).filter(|_| endpoint.routing().spread.is_some());
    member.map_or(&endpoint.identity, |(name, _)| name)
}

/// The settings that decide a group's tenant.
fn tenant_text(naming: &Naming) -> String {
    (naming.tenants.as_ref()).map_or_else(String::new, |tenants| {
        format!(
            "\0{}\0{}",
            tenants.label,
            tenants.default.as_deref().unwrap_or_default()
        )
    })
}

fn may_have_same_names(old: &Rule, new: &Rule) -> bool {
    let (a, b) = (&old.naming.rule, &new.naming.rule);
    let is_renamed =
        |own: &AggregationRule| own.keep_metric_names || !own.output_relabel_configs.is_empty();
    let has_same_suffix =
        (&a.interval_text, &a.by, &a.without) == (&b.interval_text, &b.by, &b.without);
    let has_same_entry =
        old.entry == new.entry || (old.identities.iter()).any(|one| new.identities.contains(one));
    has_same_entry && (has_same_suffix || is_renamed(a) || is_renamed(b))
}

/// Tells which of several removed rules a new one is most likely to stand for.
fn likeness(old: &Rule, new: &Rule) -> [bool; 3] {
    let (a, b) = (&old.naming.rule, &new.naming.rule);
    [
        a.has(&b.outputs),
        a.selectors == b.selectors,
        a.name == b.name,
    ]
}
