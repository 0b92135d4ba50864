//! Tests how watches are shared: namespaces follow a wider watch, and all share HTTP/2 connections.

use std::net::{SocketAddr, TcpStream};
use std::path::Path;

use ringscrape_tests::certificates::Authority;
use ringscrape_tests::command::command_in;
use ringscrape_tests::files::temp_dir;
use ringscrape_tests::kubernetes::Fault;
use ringscrape_tests::process::Process;
use ringscrape_tests::{debian, net};

use super::*;

const SHOP: &str = "lost web-1 web-2";

fn jobs(api: &ApiServer) -> [String; 2] {
    [
        job_at(api, "all", "role: pod"),
        job_at(api, "shop", "role: pod, namespaces: {names: [shop]}"),
    ]
}

/// Checks that the job `shop` sees a pod go and come.
fn expect_changes(api: &ApiServer, agent: &Agent) {
    let pod = api.state().delete("pods/shop/web-1");
    agent.expect("shop", "pod_name", "lost web-2");
    api.state().put(&pod);
    agent.expect("shop", "pod_name", SHOP);
}

#[test]
fn a_namespace_has_no_watch_of_its_own_while_all_are_watched() {
    let api = ApiServer::start(&cluster());
    let [all, shop] = jobs(&api);
    let mut agent = Agent::start(&all);
    agent.expect("all", "namespace", "batch shop");
    agent.reload(&format!("{all}{shop}"));
    agent.expect("shop", "pod_name", SHOP);
    expect_changes(&api, &agent);

    // The error of the wider watch is shown for both jobs, and its new list reaches both.
    api.state().fault = Some(Fault::Status(410));
    let states = |agent: &Agent| distinct(&agent.list("/api/v1/discovery", "sources"), "/state");
    agent.until("both fail", &|| states(&agent), &|states| {
        states == "failing"
    });
    let pod = api.state().delete("pods/shop/web-2");
    api.state().fault = None;
    agent.expect("shop", "pod_name", "lost web-1");
    api.state().put(&pod);
    agent.expect_no_error();
    let has_own = || lists(&api).iter().any(|request| request.contains("/shop/"));
    assert!(!has_own());

    agent.reload(&shop);
    wait::until_true("the namespace is listed", LIMIT, has_own);
    expect_changes(&api, &agent);
}

#[test]
fn a_namespace_is_watched_by_itself_until_all_may_be_watched() {
    let api = ApiServer::start(&cluster());
    api.state().fault = Some(Fault::Matching("/v1/pods?", 403));
    let agent = Agent::start(&jobs(&api).concat());
    agent.expect("shop", "pod_name", SHOP);
    expect_changes(&api, &agent);
    api.state().fault = Some(Fault::Matching("/shop/pods?", 403));
    agent.expect("all", "namespace", "batch shop");
    agent.expect_no_error();
    expect_changes(&api, &agent);
}

/// How many TCP connections the agent has open to `port`.
pub(super) fn connections(agent: &Agent, port: u16) -> usize {
    let folder = format!("/proc/{}", agent.running.process.id());
    let files = std::fs::read_dir(format!("{folder}/fd")).expect("the process runs");
    let sockets: Vec<_> = files
        .flatten()
        .filter_map(|file| file.path().read_link().ok())
        .collect();
    let table = std::fs::read_to_string(format!("{folder}/net/tcp")).expect("the process runs");
    let inodes = table.lines().filter_map(|line| {
        let columns: Vec<_> = line.split_whitespace().collect();
        columns[2]
            .ends_with(&format!(":{port:04X}"))
            .then(|| format!("socket:[{}]", columns[9]))
    });
    let own = inodes.filter(|name| sockets.iter().any(|path| path == Path::new(name)));
    own.collect::<std::collections::BTreeSet<_>>().len()
}

/// Starts nginx with TLS in front of `api`, allowing 10 streams on an HTTP/2 connection, and an
/// agent that watches the pods of 25 namespaces through it. `protocol` is `http2` or empty.
/// nginx cuts a response after that much `silence`.
fn behind_nginx(
    dir: &Path,
    api: &ApiServer,
    protocol: &str,
    silence: &str,
) -> Option<(Process, SocketAddr, Agent)> {
    debian::program("nginx", "nginx").and(debian::program("openssl", "openssl"))?;
    let authority = Authority::new(dir, "ca");
    authority.issue("server", "/CN=server", "IP:127.0.0.1");
    let address = net::free_address();
    let behind = api.url();
    let folders = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|kind| format!("{kind}_temp_path {kind};"))
        .concat();
    let config = format!(
        "daemon off; master_process off; pid nginx.pid; events {{}}
         http {{ access_log off; {folders} server {{
           listen {address} ssl {protocol}; http2_max_concurrent_streams 10;
           ssl_certificate server.pem; ssl_certificate_key server.key;
           location / {{ proxy_pass {behind}; proxy_buffering off; proxy_read_timeout {silence}; }} }} }}"
    );
    write_file(dir.join("nginx.conf"), config);
    let nginx = Process::spawn(
        "nginx",
        &mut command_in(dir, "nginx -e stderr -p . -c nginx.conf"),
    );
    wait::until_true("nginx listens", LIMIT, || {
        TcpStream::connect(address).is_ok()
    });
    let others: String = (0..24).map(|n| format!("n{n}, ")).collect();
    let entry = format!(
        "role: pod, api_server: 'https://{address}', tls_config: {{ca_file: '{}'}}, \
         bearer_token: sesame, namespaces: {{names: [{others}shop]}}",
        authority.file().display()
    );
    api.state().token = Some("sesame".to_owned());
    let agent = Agent::start(&job("shop", &entry, api));
    agent.expect("shop", "pod_name", SHOP);
    wait::until_true("all are watched", LIMIT, || watch_seconds(api).len() >= 25);
    expect_changes(api, &agent);
    Some((nginx, address, agent))
}

/// The `timeoutSeconds` of each watch so far.
fn watch_seconds(api: &ApiServer) -> Vec<u64> {
    let requests = api.state().requests.clone();
    let seconds = |request: &String| request.split_once("timeoutSeconds=")?.1.parse().ok();
    requests.iter().filter_map(seconds).collect()
}

#[test]
fn over_http2_long_watches_share_as_few_connections_as_the_server_allows() {
    let dir = temp_dir();
    let api = ApiServer::start(&cluster());
    let Some((_nginx, address, agent)) = behind_nginx(dir.path(), &api, "http2", "1h") else {
        return;
    };
    let count = || connections(&agent, address.port()).to_string();
    agent.until("there are 3 connections", &count, &|count| count == "3");
    assert!(watch_seconds(&api).iter().all(|seconds| *seconds >= 300));
}

#[test]
fn over_http1_watches_are_short_and_have_a_connection_each() {
    let dir = temp_dir();
    let api = ApiServer::start(&cluster());
    let Some((_nginx, address, agent)) = behind_nginx(dir.path(), &api, "", "1h") else {
        return;
    };
    wait::until_true("each has a connection", LIMIT, || {
        connections(&agent, address.port()) >= 25
    });
    assert!(watch_seconds(&api).iter().all(|seconds| *seconds < 50));
}

#[test]
#[ignore = "waits a minute for a ping and a request to time out"]
fn a_shared_connection_that_falls_silent_is_given_up() {
    let dir = temp_dir();
    let api = ApiServer::start(&cluster());
    let Some((mut nginx, address, agent)) = behind_nginx(dir.path(), &api, "http2", "1h") else {
        return;
    };
    // The kernel still acknowledges all packets, so TCP notices nothing.
    nginx.signal(libc::SIGSTOP);
    agent.expect_error("cannot watch pods");
    assert_eq!(agent.values("shop", "pod_name"), SHOP);
    nginx.signal(libc::SIGCONT);
    agent.expect_no_error();
    expect_changes(&api, &agent);
    assert!(connections(&agent, address.port()) <= 4);
}

#[test]
#[ignore = "waits twice for a proxy's timeout"]
fn a_proxy_that_cuts_silent_watches_causes_no_error() {
    let dir = temp_dir();
    let api = ApiServer::start(&cluster());
    let Some((_nginx, _, agent)) = behind_nginx(dir.path(), &api, "http2", "11s") else {
        return;
    };
    wait::until_true("all were cut twice", LIMIT, || {
        watch_seconds(&api).len() >= 75
    });
    expect_changes(&api, &agent);
    let failures = "prometheus_sd_kubernetes_failures_total";
    assert_eq!(agent.running.metric(failures, &[]), 0.0);
}
