//! Consul discovery: watches the catalog and produces a target for each instance of a service.
//!
//! API: <https://developer.hashicorp.com/consul/api-docs/features/blocking>.

use crate::cloud::variable;
use ringscrape_discovery::prelude::*;
use ringscrape_model::http_client::{Auth, Source::Inline};
use ringscrape_runtime::task;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Instant;
use tokio::sync::{Notify, Semaphore};

pub(crate) static KIND: Kind = Kind {
    schema: Schema {
        name: "consul",
        about: "A target for each instance of a service, healthy or not. Consul allows a client \
                200 connections, so at most 100 requests wait for changes; further services are \
                polled at `refresh_interval`. Labels `__meta_consul_`: `address`, `dc`, `health`, \
                `metadata_KEY`, `namespace`, `node`, `partition`, `service`, `service_address`, \
                `service_id`, `service_metadata_KEY`, `service_port`, `tagged_address_KEY`, \
                `tags`.",
        keys: &[&[
            key("server", Type::Text, "localhost:8500")
                .doc("`host:port`, a URL, or `unix://PATH`."),
            key("scheme", Type::Choice(&["http", "https"]), "http")
                .doc("Used unless `server` includes a scheme."),
            key("path_prefix", Type::Text, "").doc("A path inserted before `/v1/`."),
            key("token", Type::Secret, "")
                .doc("ACL token; else from `$CONSUL_HTTP_TOKEN_FILE` or `$CONSUL_HTTP_TOKEN`."),
            key("username", Type::Text, "").doc("Old form of `basic_auth`."),
            key("password", Type::Secret, "").doc("Old form of `basic_auth`."),
            key("datacenter", Type::Text, "").doc("Default: the Consul agent's datacenter."),
            key("namespace", Type::Text, "").doc("Consul Enterprise only."),
            key("partition", Type::Text, "").doc("Consul Enterprise only."),
            key("services", Type::Texts, "").doc("The services to watch; by default all."),
            key("tags", Type::Texts, "").doc("Instances must have all these tags."),
            key("node_meta", Type::TextMap, "").doc("Nodes must have all this metadata."),
            key("filter", Type::Text, "").doc("A filter expression for the catalog."),
            key("health_filter", Type::Text, "").doc("A filter expression for instances."),
            key("tag_separator", Type::Text, ",").doc("The separator in the label `tags`."),
            key("allow_stale", Type::Flag, "true").doc("Allows reads from non-leader servers."),
            key("refresh_interval", Type::Duration, "30s")
                .doc("Minimum time between two requests for one service."),
        ]],
        http: Http::All,
        check,
    },
    metrics: &[&FAILURES, &DURATION],
    run: |source| Box::pin(run(source)),
};

static FAILURES: Metric = Metric::counter(
    "prometheus_sd_consul_rpc_failures_total",
    "Failed requests to Consul.",
);
static DURATION: Metric = Metric::summary(
    "prometheus_sd_consul_rpc_duration_seconds",
    "Duration of requests to Consul, including time spent waiting for a change.",
);

const LABELS: &[(&str, &str)] = &[
    ("address", "Node.Address"),
    ("node", "Node.Node"),
    ("namespace", "Service.Namespace"),
    ("partition", "Service.Partition"),
    ("service_address", "Service.Address"),
    ("service_id", "Service.ID"),
];

/// The maximum number of blocking queries that all Consul discovery sources together may have open.
const BLOCKING_QUERIES_MAX: usize = 100;
/// The maximum number of non-blocking requests that one Consul discovery source may have open.
const POLLING_QUERIES_MAX: usize = 8;
/// The most services that a stored configuration (one submitted through the API) may watch, since
/// each needs its own task.
const STORED_SERVICES_MAX: usize = 5_000;
const BLOCKING_WAIT: &str = "120s";
/// The request timeout. It covers the wait time of a blocking query ([`BLOCKING_WAIT`]) plus the
/// jitter of up to a sixteenth that Consul adds.
const TIMEOUT: Duration = Duration::from_secs(135);
/// Changes of several services within this time are published together.
const PUBLISH_PAUSE: Duration = Duration::from_millis(100);

fn check(entry: &Check<'_>) {
    entry.require(&["server"]);
    for other in ["authorization", "oauth2"] {
        entry.at_most_one(&["token", other]);
    }
    entry.at_most_one_credential(&["username"]);
    entry.at_most_one_credential(&["password"]);
    if entry.text("server").starts_with("unix://") {
        entry.refuse_stored("server", "give `server` as `host:port`");
    }
}

/// Finds the ACL token in the same order as Consul's own client. Waits until a token file can be
/// read, because without the token Consul would show fewer services and report no error.
async fn token(source: &Source) -> String {
    const FILE: &str = "CONSUL_HTTP_TOKEN_FILE";
    let mut token = source.text("token").to_owned();
    let mut backoff = Backoff::default();
    if let Some(path) = variable(source, FILE).filter(|_| token.is_empty()) {
        token = loop {
            match source.read_file(FILE, &path).await {
                Ok(token) => break token,
                Err(error) => {
                    source.failed(FILE, &error);
                    backoff.wait(&error).await;
                }
            }
        };
        source.recovered(FILE);
    }
    match token.is_empty() {
        true => variable(source, "CONSUL_HTTP_TOKEN").unwrap_or_default(),
        false => token,
    }
}

fn connect(source: &Source, token: &str) -> Api {
    let mut http = HttpClientConfig::clone(source.http());
    if source.has("username") || source.has("password") {
        let [username, password] =
            ["username", "password"].map(|key| Inline(Secret::new(source.text(key))));
        http.auth = Some(Auth::Basic { username, password });
    }
    let server = source.text("server");
    let prefix = source.text("path_prefix").trim_matches('/');
    let api = match server
        .split_once("://")
        .unwrap_or((source.text("scheme"), server))
    {
        ("unix", path) => source.api_on(
            &format!("http://localhost/{prefix}"),
            Client::on_unix_socket(Arc::new(http), path.into()),
        ),
        (scheme, host) => source.api_with(
            &format!("{scheme}://{}/{prefix}", host.trim_end_matches('/')),
            http,
        ),
    };
    api.header("X-Consul-Token", token).timeout(TIMEOUT)
}

struct BlockingPermits(Semaphore);

impl Default for BlockingPermits {
    fn default() -> Self {
        Self(Semaphore::new(BLOCKING_QUERIES_MAX))
    }
}

/// The result so far of watching one service.
enum ServiceState {
    Pending,
    OnlyErrors,
    Group(Arc<TargetGroup>),
}

/// State shared by all service and catalog watches of one `consul_sd_configs` entry.
struct Consul {
    source: Source,
    api: Api,
    datacenter: String,
    blocking_permits: Arc<BlockingPermits>,
    polling_permits: Semaphore,
    services: Mutex<BTreeMap<String, ServiceState>>,
    changed: Notify,
    /// Counts requests that got no usable response, which may mean that the server has restarted.
    outages: AtomicU64,
}

/// The state of one repeated query, for a service or for the catalog.
#[derive(Default)]
struct Watch {
    /// The `X-Consul-Index` of the last response; 0 if there is none.
    index: u64,
    outages_seen: u64,
    pause: Duration,
    backoff: Backoff,
    error: Option<Error>,
}

async fn run(source: Source) {
    let api = connect(&source, &token(&source).await);
    let consul = Arc::new(Consul {
        datacenter: datacenter(&source, &api).await,
        api,
        blocking_permits: source.shared(),
        polling_permits: Semaphore::new(POLLING_QUERIES_MAX),
        services: Mutex::default(),
        changed: Notify::new(),
        outages: AtomicU64::new(0),
        source: source.clone(),
    });
    let _publisher = AbortOnDrop(task::spawn(consul.clone().publish()));
    let named = source.texts("services");
    let mut tasks = BTreeMap::new();
    if !named.is_empty() && !source.has("tags") && !source.has("filter") {
        consul.watch_exactly(&named.iter().map(String::as_str).collect(), &mut tasks);
        return std::future::pending().await;
    }
    let mut watch = Watch::default();
    loop {
        let Some(catalog) = consul.next(None, &mut watch).await else {
            continue;
        };
        let mut wanted = BTreeSet::new();
        for (name, tags) in catalog.entries("") {
            let tags = tags.texts("");
            let has_tags = source.texts("tags").iter().all(|tag| tags.contains(tag));
            if has_tags && (named.is_empty() || named.iter().any(|listed| listed == name)) {
                wanted.insert(name);
            }
        }
        consul.watch_exactly(&wanted, &mut tasks);
    }
}

async fn datacenter(source: &Source, api: &Api) -> String {
    let mut name = source.text("datacenter").to_owned();
    let mut backoff = Backoff::default();
    while name.is_empty() {
        let agent = api.get("/v1/agent/self", &[]).await;
        name = agent
            .as_ref()
            .map(|agent| agent.text("Config.Datacenter"))
            .unwrap_or_default();
        if name.is_empty() {
            let error = agent
                .err()
                .unwrap_or("the Consul agent did not report its datacenter".into());
            source.add(&FAILURES);
            source.failed("", &error);
            backoff.wait(&error).await;
        }
    }
    source.recovered("");
    name
}

impl Consul {
    /// Starts and stops watches so that exactly the `wanted` services are watched.
    fn watch_exactly(
        self: &Arc<Self>,
        wanted: &BTreeSet<&str>,
        tasks: &mut BTreeMap<String, AbortOnDrop>,
    ) {
        const PART: &str = "limit of services";
        if self.source.is_stored() && wanted.len() > STORED_SERVICES_MAX {
            let message = format!("more than {STORED_SERVICES_MAX} services match: narrow `tags`");
            return self.source.failed(PART, &message.into());
        }
        self.source.recovered(PART);
        let mut services = lock(&self.services);
        for (name, _) in tasks.extract_if(.., |name, _| !wanted.contains(name.as_str())) {
            services.remove(&name);
            self.source.recovered(&name);
        }
        for &name in wanted {
            tasks.entry(name.to_owned()).or_insert_with(|| {
                services.insert(name.to_owned(), ServiceState::Pending);
                AbortOnDrop(task::spawn(self.clone().watch_service(name.to_owned())))
            });
        }
        self.changed.notify_one();
    }

    /// Publishes the target groups of all services whenever they change. The first publication
    /// waits until every service has been queried, because it replaces all targets from before a
    /// configuration reload.
    async fn publish(self: Arc<Self>) {
        let mut has_published = false;
        loop {
            self.changed.notified().await;
            let mut groups = Vec::new();
            let mut is_pending = false;
            let mut has_errors = false;
            for found in lock(&self.services).values() {
                match found {
                    ServiceState::Pending => is_pending = true,
                    ServiceState::OnlyErrors => has_errors = true,
                    ServiceState::Group(group) => groups.push(group.clone()),
                }
            }
            if has_published || !(is_pending || has_errors && groups.is_empty()) {
                has_published = true;
                self.source.publish(groups);
            }
            tokio::time::sleep(PUBLISH_PAUSE).await;
        }
    }

    async fn watch_service(self: Arc<Self>, name: String) {
        let mut watch = Watch::default();
        loop {
            let response = self.next(Some(&name), &mut watch).await;
            match (response, lock(&self.services).get_mut(&name)) {
                (Some(instances), Some(found)) => {
                    let targets = instances
                        .items("")
                        .iter()
                        .map(|item| self.target(&name, item));
                    *found = ServiceState::Group(group(&name, targets.collect()));
                }
                (None, Some(found @ ServiceState::Pending)) => *found = ServiceState::OnlyErrors,
                _ => {}
            }
            self.changed.notify_one();
        }
    }

    /// Waits until the next query is due, then queries `service`, or the catalog if that is `None`.
    /// Returns `None` if nothing has changed or the query fails.
    async fn next(&self, service: Option<&str>, watch: &mut Watch) -> Option<Value> {
        match watch.error.take() {
            Some(error) => watch.backoff.wait(&error).await,
            None => tokio::time::sleep(watch.pause).await,
        }
        // Reset the index after an outage: a server that has lost its data would block on the old
        // index until the wait time expires.
        let outages = self.outages.load(Relaxed);
        if std::mem::replace(&mut watch.outages_seen, outages) != outages {
            watch.index = 0;
        }
        let source = &self.source;
        let began = Instant::now();
        let result = self.ask(service, &mut watch.index).await;
        let call = service.map_or("services", |_| "service");
        let took = began.elapsed();
        source.observe(&DURATION, &[("call", call), ("endpoint", "catalog")], took);
        watch.pause = source.duration("refresh_interval").saturating_sub(took);
        match result {
            Ok(changed) => {
                watch.backoff.reset();
                source.recovered(service.unwrap_or_default());
                changed
            }
            Err(error) => {
                source.add(&FAILURES);
                source.failed(service.unwrap_or_default(), &error);
                self.outages
                    .fetch_add(error.status.is_none().into(), Relaxed);
                watch.index = 0;
                watch.error = Some(error);
                None
            }
        }
    }

    async fn ask(&self, service: Option<&str>, index: &mut u64) -> Result<Option<Value>> {
        let source = &self.source;
        let mut query = vec![
            ("dc", source.text("datacenter")),
            ("ns", source.text("namespace")),
            ("partition", source.text("partition")),
            ("stale", source.query_flag("allow_stale")),
        ];
        let pairs = source.text_map("node_meta").iter();
        let pairs: Vec<_> = pairs.map(|(key, value)| format!("{key}:{value}")).collect();
        query.extend(pairs.iter().map(|pair| ("node-meta", pair.as_str())));
        let path = if let Some(name) = service {
            query.push(("filter", source.text("health_filter")));
            query.extend(source.texts("tags").iter().map(|tag| ("tag", tag.as_str())));
            &format!("/v1/health/service/{}", escape(name))
        } else {
            query.push(("filter", source.text("filter")));
            "/v1/catalog/services"
        };
        let index_text = index.to_string();
        let mut permit = self
            .blocking_permits
            .0
            .try_acquire()
            .ok()
            .filter(|_| *index > 0);
        match permit {
            Some(_) => query.extend([("index", index_text.as_str()), ("wait", BLOCKING_WAIT)]),
            None => permit = self.polling_permits.acquire().await.ok(),
        }
        let response = self.api.send(self.api.request(path, &query)?).await?;
        drop(permit);
        let current = response.header("x-consul-index").parse().unwrap_or(0);
        if current > 0 && current == *index {
            return Ok(None);
        }
        *index = if current < *index { 0 } else { current };
        Ok(Some(if service.is_some() {
            response.list()?.into()
        } else {
            response.json()?
        }))
    }

    fn target(&self, service: &str, instance: &Value) -> Target {
        let mut target = Target::new("__meta_consul_");
        target.copy(instance, LABELS);
        let port = instance.number("Service.Port");
        match instance.text("Service.Address").as_str() {
            "" => target.address(&instance.text("Node.Address"), port),
            own => target.address(own, port),
        }
        target.set("service", service);
        target.set("service_port", &port.to_string());
        target.set("dc", &self.datacenter);
        target.set("health", health(instance.items("Checks")));
        // Without tags, the label's value is just two separators.
        let separator = self.source.text("tag_separator");
        target.join(
            "tags",
            &[instance.texts("Service.Tags").join(separator)],
            separator,
        );
        target.copy_map("metadata_", instance.at("Node.Meta"));
        target.copy_map("service_metadata_", instance.at("Service.Meta"));
        target.copy_map("tagged_address_", instance.at("Node.TaggedAddresses"));
        target
    }
}

/// Returns the worst status among an instance's health checks.
fn health(checks: &[Value]) -> &'static str {
    let mut ids = checks.iter().map(|check| check.text("CheckID"));
    if ids.any(|id| id == "_node_maintenance" || id.starts_with("_service_maintenance:")) {
        return "maintenance";
    }
    let occurs = |state: &&str| checks.iter().any(|check| check.text("Status") == *state);
    ["critical", "warning"]
        .into_iter()
        .find(occurs)
        .unwrap_or("passing")
}

#[cfg(test)]
mod tests;
