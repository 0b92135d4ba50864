//! Tests API server failures: targets are kept, the discovery status shows the error, and updates
//! resume after recovery.

use ringscrape_tests::kubernetes::Fault;

use super::*;

const PODS: &str = "lost report-1-x web-1 web-2";

fn start() -> (ApiServer, Agent) {
    let api = ApiServer::start(&cluster());
    api.state().page_max = Some(2);
    let agent = Agent::start(&job_at(&api, "j", "role: pod"));
    agent.expect("j", "pod_name", PODS);
    // Make a change that only a watch can deliver, to be sure that the watch is running.
    api.state().patch(
        "pods/shop/web-2",
        "/status/conditions/1/status",
        "True".into(),
    );
    agent.expect("j", "pod_ready", "true unknown");
    (api, agent)
}

fn expect_failure(agent: &Agent, error: &str) {
    agent.expect_error(error);
    assert_eq!(agent.values("j", "pod_name"), PODS);
    let failures = "prometheus_sd_kubernetes_failures_total";
    agent.running.wait_for_metric(failures, &[], 1.0);
}

fn expect_recovery(api: &ApiServer, agent: &Agent) {
    api.state().delete("pods/shop/web-1");
    api.state().fault = None;
    agent.expect("j", "pod_name", "lost report-1-x web-2");
    agent.expect_no_error();
}

#[test]
fn after_a_refusal_the_watch_resumes_at_its_bookmark_or_all_is_listed() {
    for (status, error) in [
        (429, "scripted 429"),
        (500, "scripted 500"),
        (403, "ClusterRole"),
        (410, "scripted 410"),
    ] {
        let (api, agent) = start();
        api.state().delete("nodes//n3");
        let bookmark = format!("resourceVersion={}&", api.state().version());
        api.state().fault = Some(Fault::Status(status));
        expect_failure(&agent, error);
        expect_recovery(&api, &agent);
        assert!(
            api.state()
                .requests
                .iter()
                .any(|request| request.contains(&bookmark))
        );
        assert_eq!(
            lists(&api).len() > 1,
            matches!(status, 403 | 410),
            "{status}"
        );
    }
}

#[test]
fn a_server_that_restarts_without_its_history_is_listed_again() {
    let (mut api, agent) = start();
    api.stop();
    expect_failure(&agent, "cannot watch pods");
    api.state().delete("pods/shop/lost");
    api.state().compact();
    api.resume();
    agent.expect("j", "pod_name", "report-1-x web-1 web-2");
    agent.expect_no_error();
}

#[test]
fn a_watch_that_is_too_old_or_breaks_off_counts_as_no_failure() {
    let (api, agent) = start();
    let mut state = api.state();
    state.delete("pods/shop/lost");
    state.fault = Some(Fault::CutWatch);
    state.compact();
    drop(state);
    agent.expect("j", "pod_name", "report-1-x web-1 web-2");
    let before = api.state().requests.len();
    wait::until_true("a cut watch is resumed", LIMIT, || {
        api.state().requests.len() >= before + 2
    });
    let failures = "prometheus_sd_kubernetes_failures_total";
    assert_eq!(agent.running.metric(failures, &[]), 0.0);
}

#[test]
fn a_part_of_a_list_changes_no_target() {
    for (fault, error) in [
        (Fault::HalfList, "the list is incomplete"),
        (Fault::NextPage(410), "cannot list pods"),
    ] {
        let (api, agent) = start();
        let mut state = api.state();
        state.delete("nodes//n3");
        state.compact();
        state.fault = Some(fault);
        drop(state);
        expect_failure(&agent, error);
        expect_recovery(&api, &agent);
    }
}

#[test]
fn a_hanging_watch_and_a_hanging_list_are_given_up() {
    let (api, watching) = start();
    api.state().fault = Some(Fault::Hang);
    let listing = Agent::start(&job_at(&api, "j", "role: node"));
    wait::until_true("both hang", LIMIT, || api.state().hanging >= 2);
    api.state().fault = Some(Fault::Status(503));
    expect_failure(&watching, "cannot watch pods");
    listing.expect_error("cannot list nodes");
    expect_recovery(&api, &watching);
    listing.expect("j", "node_name", "n1 n2");
    watching
        .running
        .process
        .wait_for_log("has sent nothing for");
}

#[test]
fn a_list_comes_compressed_and_a_cut_one_is_asked_for_again() {
    let pod = |n| serde_json::json!({"kind": "Pod", "metadata": {"namespace": "n", "name": format!("p{n}")}});
    let server = ApiServer::start(&Vec::from_iter((0..3_000).map(pod)));
    server.state().compresses = true;
    server.state().fault = Some(Fault::HalfList);
    let config = format!(
        "scrape_configs: [{{job_name: j, kubernetes_sd_configs: [{{role: pod, api_server: '{}'}}]}}]",
        server.url()
    );
    let running = Running::start_temp(Engine::Ringscrape, &config, &[]);
    running
        .process
        .wait_for_log("the compressed list is damaged");
    server.state().fault = None;
    let added = running.wait_for_metric("prometheus_sd_kubernetes_events_total", &["add"], 1.0);
    assert_eq!(added, 3_000.0);
}

#[test]
fn a_list_is_streamed_and_comes_in_pages_if_that_fails() {
    let refused = Fault::Matching("sendInitialEvents", 422);
    for fault in [None, Some(Fault::HalfStream), Some(refused)] {
        let api = ApiServer::start(&cluster());
        api.state().streams = true;
        api.state().fault = fault;
        let agent = Agent::start(&job_at(&api, "j", "role: pod"));
        agent.expect("j", "pod_name", PODS);
        expect_recovery(&api, &agent);
        assert_eq!(lists(&api).len(), usize::from(fault.is_some()), "{fault:?}");
        let failures = "prometheus_sd_kubernetes_failures_total";
        assert_eq!(agent.running.metric(failures, &[]), 0.0);
    }
}
