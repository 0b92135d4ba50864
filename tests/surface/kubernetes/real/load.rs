//! Measures the load on an idle kube-apiserver, by its audit log, and checks Secrets under real
//! roles.

use super::super::monitors::{expect_sent, expect_state, in_namespace, object, secret};
use super::super::watches::connections;
use super::*;

const NAMESPACES: usize = 40;
const MONITORS: usize = 60;
const IDLE: Duration = Duration::from_secs(60);

const AUDIT_POLICY: &str = "
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [ResponseStarted, ResponseComplete]
rules: [{level: Metadata, users: ['system:serviceaccount:shop:agent']}]
";

/// The URLs of the agent's requests so far.
fn requests(dir: &Path) -> Vec<String> {
    let log = std::fs::read_to_string(dir.join("audit.log")).unwrap_or_default();
    let url = |line| {
        Some(
            serde_json::from_str::<Value>(line).ok()?["requestURI"]
                .as_str()?
                .to_owned(),
        )
    };
    log.lines().filter_map(url).collect()
}

fn list(items: &[Value]) -> String {
    json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string()
}

/// A ServiceMonitor with a Secret of its own, and the service that it selects.
fn monitored(number: usize, proxy: &ApiServer) -> [Value; 4] {
    let namespace = format!("n{}", number % NAMESPACES);
    let name = format!("m{number}");
    let metadata = json!({"namespace": namespace, "name": name, "labels": {"app": name}});
    let ports = json!([{"name": "web", "port": 80}]);
    let subsets = json!([{"addresses": [{"ip": "192.0.2.1"}], "ports": ports}]);
    let endpoint = json!({
        "port": "web", "path": format!("/{name}"), "interval": "5s", "proxyUrl": proxy.url(),
        "bearerTokenSecret": {"name": name, "key": "token"},
    });
    let spec = json!({"selector": {"matchLabels": {"app": name}}, "endpoints": [endpoint]});
    let service = json!({"clusterIP": "None", "ports": ports});
    [
        json!({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": service}),
        json!({"apiVersion": "v1", "kind": "Endpoints", "metadata": metadata, "subsets": subsets}),
        secret(&namespace, &name, "sesame-1"),
        in_namespace(&namespace, object("ServiceMonitor", &name, spec)),
    ]
}

#[test]
#[ignore = "needs kube-apiserver, and watches it for a minute"]
fn sixty_monitors_in_forty_namespaces_leave_an_idle_api_server_alone() {
    let folder = temp_dir();
    let proxy = ApiServer::start(&[]);
    let dir = folder.path();
    write_file(dir.join("audit.yml"), AUDIT_POLICY);
    let flags = "--audit-policy-file=audit.yml --audit-log-path=audit.log";
    let Some(mut server) = RealServer::start(dir, flags) else {
        return;
    };
    kubectl(
        dir,
        APPLY,
        &DEFINITION
            .replace("pod", "service")
            .replace("Pod", "Service"),
    );
    let names = (0..NAMESPACES)
        .map(|n| format!("n{n}"))
        .chain(["shop".to_owned()]);
    let namespace = |name| {
        let metadata = json!({"name": name, "labels": {"watched": "yes"}});
        json!({"apiVersion": "v1", "kind": "Namespace", "metadata": metadata})
    };
    let mut objects: Vec<_> = names.map(namespace).collect();
    objects.extend((0..MONITORS).flat_map(|number| monitored(number, &proxy)));
    kubectl(dir, APPLY, &list(&objects));
    let access = server.agent_access(dir);
    let agent = Agent::start(&format!(
        "kubernetes_monitors: {{{access}, kinds: [ServiceMonitor], refresh_interval: 1d, \
         namespace_selector: watched=yes}}"
    ));
    let scraped = || proxy.state().scrapes.len().to_string();
    agent.until("all are scraped", &scraped, &|count| {
        count == MONITORS.to_string()
    });

    // Monitors, namespaces, three resources in each namespace, and the Secrets.
    let watches = || {
        let seconds = |url: &String| url.split_once("timeoutSeconds=")?.1.parse::<f64>().ok();
        Vec::from_iter(requests(dir).iter().filter_map(seconds))
    };
    let all_run = || watches().len() >= 2 + 3 * NAMESPACES + MONITORS;
    wait::until_true("all watches run", LIMIT, all_run);
    let before = requests(dir).len();
    std::thread::sleep(IDLE);
    let idle = requests(dir).split_off(before);
    let renewals: f64 = watches().iter().map(|seconds| 10.0 / seconds).sum();
    let count = || connections(&agent, server.port);
    eprintln!(
        "{} connections, {} requests in {IDLE:?}, {renewals:.2} renewals in 10 s",
        count(),
        idle.len()
    );
    assert!(idle.len() as u64 <= IDLE.as_secs() / 10, "{idle:#?}");
    assert!(renewals <= 1.0 && (1..=4).contains(&count()));

    kubectl(dir, APPLY, &secret("n7", "m7", "sesame-2").to_string());
    expect_sent(&proxy, &agent, "/m7", "Bearer sesame-2");
    kubectl(dir, "label namespace n8 watched-", "");
    expect_state(&agent, "serviceMonitor/n8/m48", "ignored", "");

    // The watches after a restart are checked against roles that allow less: to watch the Secrets
    // of one namespace, to get those of another, and nothing elsewhere.
    let patch = json!([
        {"op": "test", "path": "/rules/9/resources/0", "value": "secrets"},
        {"op": "remove", "path": "/rules/9"},
    ]);
    kubectl(
        dir,
        "patch clusterrole ringscrape --type=json --patch-file=in",
        &patch.to_string(),
    );
    for (namespace, verbs) in [("n1", "get,list,watch"), ("n2", "get")] {
        kubectl(
            dir,
            &format!("-n {namespace} create role r --verb={verbs} --resource=secrets"),
            "",
        );
        let binding = "create rolebinding r --role=r --serviceaccount=shop:agent";
        kubectl(dir, &format!("-n {namespace} {binding}"), "");
    }
    server.process.kill();
    agent.expect_error("cannot watch");
    server.restart(dir);
    expect_state(&agent, "serviceMonitor/n3/m3", "stale", "403 Forbidden");
    for name in ["serviceMonitor/n1/m1", "serviceMonitor/n2/m2"] {
        expect_state(&agent, name, "accepted", "");
    }
    kubectl(dir, APPLY, &secret("n1", "m1", "sesame-3").to_string());
    proxy.state().scrapes.clear();
    expect_sent(&proxy, &agent, "/m1", "Bearer sesame-3");
    expect_sent(&proxy, &agent, "/m3", "Bearer sesame-1");
    let count = || connections(&agent, server.port);
    wait::until_true("few connections are left", 2 * LIMIT, || count() <= 4);
}
