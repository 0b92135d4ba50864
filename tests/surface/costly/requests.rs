//! Lists the costliest allowed requests to each route, and checks that no route is left out.

use std::io::Write as _;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;

use serde_json::json;

/// Routes that take nothing from the caller that could make them costlier.
const PLAIN: &str = "/ /-/healthy /-/ready /metrics /version /cardinality /cluster /clustering \
    /config /configs /explain /flags /service-discovery /target /targets /debug/ring \
    /web/style.css /web/main.js /api/v0/web/peers /api/v1/cardinality/aggregated \
    /api/v1/cardinality/refused /api/v1/cluster/configs /api/v1/cluster/fitness /api/v1/discovery \
    /api/v1/discovery/jobs /api/v1/metadata /api/v1/overview /api/v1/routing /api/v1/scrape_pools \
    /api/v1/status/buildinfo /api/v1/status/config /api/v1/status/flags /api/v1/status/runtimeinfo \
    /api/v1/targets /agent/api/v1/instances /agent/api/v1/targets /agent/api/v1/metrics/instances \
    /agent/api/v1/metrics/targets /agent/api/v1/logs/instances /agent/api/v1/logs/targets \
    /agent/api/v1/configs/kept /agent/api/v1/configs/kept/status /health /ready /federate \
    /api/v1/features /api/v1/openapi.yaml /api/v1/status/walreplay /runbooks /web/runbooks.md \
    /api/v1/pushes";
/// Routes whose purpose is to stop a node's scrapes.
const STOPPING: [&str; 2] = ["/-/quit", "/api/v1/cluster/drain"];
/// `push/load.rs` has the costliest requests to these routes, which are not text.
const PUSH: [&str; 4] = [
    "/api/v1/write",
    "/api/v1/push",
    "/prometheus/api/v1/write",
    "/prometheus/api/v1/push",
];

pub(super) struct Request {
    method: &'static str,
    path: String,
    body: String,
}

impl Request {
    pub(super) fn new(method: &'static str, path: &str, body: &str) -> Self {
        let path = path.to_owned();
        let body = body.to_owned();
        Self { method, path, body }
    }

    pub(super) fn name(&self) -> String {
        format!("{} {:.90}", self.method, self.path)
    }

    /// Sends the request. Dropping the result hangs up.
    pub(super) fn send(&self, address: SocketAddr) -> TcpStream {
        let Self { method, path, body } = self;
        let length = self.body.len();
        let text = format!(
            "{method} {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\
             Content-Length: {length}\r\n\r\n{body}"
        );
        let mut client = TcpStream::connect(address).expect("the node listens");
        client.write_all(text.as_bytes()).expect("the node reads");
        client
    }
}

/// An expression that matches no value, and takes long to find that out.
pub(super) fn slow_to_match(number: usize) -> String {
    format!("(?:.?){{100}}.*[0-7].{{60}}z{number}")
}

/// Each character of each class is looked up for its other cases.
pub(super) fn slow_to_compile(classes: usize) -> impl Fn(usize) -> String {
    move |number| format!("(?i){}{number}", r"\p{Any}".repeat(classes))
}

/// A selector of `count` expressions for the label `id`, encoded for a query.
pub(super) fn selector(count: usize, expression: impl Fn(usize) -> String) -> String {
    let matchers = (0..count).map(|number| format!("id!~{:?}", expression(number)));
    let text = format!("{{{}}}", Vec::from_iter(matchers).join(","));
    text.bytes().map(|byte| format!("%{byte:02X}")).collect()
}

pub(super) fn rules(count: usize, expression: impl Fn(usize) -> String) -> String {
    let rule = |n| json!({"action": "drop", "source_labels": ["id"], "regex": expression(n)});
    serde_json::Value::from_iter((0..count).map(rule)).to_string()
}

/// A batch of `count` configurations that are slow to check.
pub(super) fn batch(count: usize) -> String {
    let put = |number: usize| {
        let name = format!("c{number}");
        json!({"action": "put", "name": name, "value": config(&name)})
    };
    json!({"changes": Vec::from_iter((0..count).map(put))}).to_string()
}

fn config(job: &str) -> String {
    let rules = rules(450, slow_to_compile(2));
    format!("scrape_configs: [{{job_name: {job}, relabel_configs: {rules}}}]")
}

/// For a cluster with the node `a`, the jobs `fleet` and `large`, and the configuration `kept`.
pub(super) fn costliest() -> Vec<Request> {
    let plain = PLAIN.split(' ').map(|path| Request::new("GET", path, ""));
    let mut all = Vec::from_iter(plain);
    let mut add = |method, path: &str, body: &str| all.push(Request::new(method, path, body));
    let target = format!("target={}job=large", "absent=,".repeat(255));
    let search = format!("search={}", "z".repeat(60_000));
    let mut reads = vec![
        format!("target?{target}"),
        format!("target/series?{target}&limit=10000&stage=before"),
        format!("cluster/owner?{target}&without=a"),
        format!("cluster/targets?scope=all&{search}"),
        format!("discovery/targets?{search}"),
        format!("targets/relabel_steps?scrapePool=fleet&labels=%7B%22id%22:%22{search}%22%7D"),
    ];
    let fixed = [
        "cardinality?by=label&stage=before&limit=1000",
        "cardinality?by=value&label=id&limit=1000",
        "cluster?scope=all",
        "cluster/targets?scope=all&sort=-size&limit=1000",
        "cluster/what-if?leave=a",
        "explain/rules?job=fleet",
        "history?scope=all",
        "scrape_pools/config?scrapePool=fleet",
        "targets/metadata?limit=50000",
    ];
    reads.extend(fixed.map(str::to_owned));
    for (selector, rules) in [
        (selector(32, slow_to_match), rules(100, slow_to_match)),
        (
            selector(7, slow_to_compile(64)),
            rules(7, slow_to_compile(64)),
        ),
    ] {
        reads.extend([
            format!("target/series?{target}&limit=10000&match={selector}"),
            format!("targets/metadata?limit=50000&match_target={selector}"),
            format!("explain/series?job=large&limit=100&match={selector}"),
        ]);
        add("POST", "/api/v1/explain/series?job=large", &rules);
        add("POST", "/api/v1/explain/targets?job=fleet", &rules);
    }
    for path in reads {
        add("GET", &format!("/api/v1/{path}"), "");
    }
    add("POST", &format!("/api/v1/target/fetch?{target}"), "");
    add("POST", &format!("/api/v1/target/error-body?{target}"), "");
    add("POST", "/-/reload", "");
    add("POST", "/api/v1/cluster/undrain", "");
    add("POST", "/api/v1/cluster/forget", &"node=x&".repeat(250_000));
    add("POST", "/debug/ring", &"forget=x&".repeat(200_000));
    add("GET", "/agent/api/v1/configs?contents=true&status=true", "");
    add("POST", "/agent/api/v1/configs?dry_run=true", &batch(200));
    add("PUT", "/agent/api/v1/config/new?dry_run=true", &config("j"));
    add("DELETE", "/agent/api/v1/config/kept?dry_run=true", "");
    all
}

/// The paths that the code in `folder` passes to its router, which cannot list them itself.
fn routes_in(folder: &Path) -> Vec<String> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(folder).expect("the source is there") {
        let path = entry.expect("it can be read").path();
        if path.file_stem().is_some_and(|name| name == "tests") {
            continue;
        } else if path.is_dir() {
            found.extend(routes_in(&path));
        } else if path.extension().is_some_and(|kind| kind == "rs") {
            let text = std::fs::read_to_string(path).expect("it is text");
            let first_text = |call: &str| call.split('"').nth(1).expect("a path").to_owned();
            found.extend(text.split(".route(").skip(1).map(first_text));
        }
    }
    found
}

#[test]
fn every_route_has_its_costliest_request() {
    let mut routes = routes_in(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../engine/api/src"));
    assert!(routes.len() > 50, "the routes have moved: {routes:?}");
    let requests = costliest();
    let paths = requests
        .iter()
        .filter_map(|request| request.path.split('?').next());
    for path in paths.chain(STOPPING).chain(PUSH) {
        routes.retain(|route| {
            let mut parts = route.split('/').zip(path.split('/'));
            route.split('/').count() != path.split('/').count()
                || parts.any(|(pattern, asked)| pattern != asked && !pattern.starts_with('{'))
        });
    }
    assert!(routes.is_empty(), "add these to `costliest`: {routes:?}");
}
