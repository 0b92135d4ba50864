//! Tests that the jobs of objects follow their Secrets and ConfigMaps, whatever the role allows.

use super::*;

const NAME: &str = "scrapeConfig/shop/a";

/// Starts with an object whose Secret `own` does not exist yet.
fn start(fault: Option<Fault>, refresh_interval: &str) -> (ApiServer, Agent) {
    let api = ApiServer::start(&[secret("shop", "unused", "sesame-0")]);
    let keys = json!({"bearerTokenSecret": {"name": "own", "key": "token"}});
    api.state().put(&scrape_config(&api, "a", keys));
    api.state().fault = fault;
    let agent = Agent::start(&section_with(
        &api,
        &format!("refresh_interval: {refresh_interval}"),
    ));
    expect_state(&agent, NAME, "refused", "shop/secrets/own");
    (api, agent)
}

fn expect_followed(api: &ApiServer, agent: &Agent, token: &str) {
    api.state().put(&secret("shop", "own", token));
    expect_sent(api, agent, "/a", &format!("Bearer {token}"));
    expect_state(agent, NAME, "accepted", "");
}

fn expect_kept(api: &ApiServer, agent: &Agent, reason: &str, token: &str) {
    expect_state(agent, NAME, "stale", reason);
    api.state().scrapes.clear();
    expect_sent(api, agent, "/a", &format!("Bearer {token}"));
}

#[test]
fn a_secret_is_watched_by_name_and_its_job_outlasts_refusals_and_a_replacement() {
    let (api, agent) = start(None, "1d");
    expect_followed(&api, &agent, "sesame-1");
    expect_followed(&api, &agent, "sesame-2");
    for request in api
        .state()
        .requests
        .iter()
        .filter(|request| request.contains("secrets"))
    {
        assert!(
            request.contains("/shop/secrets?fieldSelector=metadata.name=own&"),
            "{request}"
        );
    }
    api.state().delete("secrets/shop/own");
    expect_kept(&api, &agent, "has been deleted", "sesame-2");
    expect_followed(&api, &agent, "sesame-3");
    api.state().fault = Some(Fault::Matching("/secrets", 403));
    expect_kept(&api, &agent, "scripted 403", "sesame-3");
    api.state().fault = None;
    expect_followed(&api, &agent, "sesame-4");
    expect_followed(&api, &agent, "sesame-5");
    assert!(!(agent.running.process.log() + &agent.errors()).contains("sesame"));
}

#[test]
fn a_secret_that_may_not_be_watched_is_polled_and_a_deleted_one_ends_its_job() {
    let (api, agent) = start(Some(Fault::Matching("/secrets?", 403)), "1s");
    expect_followed(&api, &agent, "sesame-1");
    expect_followed(&api, &agent, "sesame-2");
    agent.expect_no_error();
    let failures = "prometheus_sd_kubernetes_failures_total";
    assert_eq!(agent.running.metric(failures, &[]), 0.0);
    api.state().delete("secrets/shop/own");
    expect_state(&agent, NAME, "refused", "does not exist");
    expect_targets(&agent, NAME, &[]);
}

#[test]
fn without_any_permission_the_reason_says_what_to_grant_and_config_maps_still_work() {
    let (api, agent) = start(Some(Fault::Matching("/secrets", 403)), "1s");
    expect_state(&agent, NAME, "refused", "grant `get`, `list` and `watch`");
    let metadata = json!({"namespace": "shop", "name": "map"});
    api.state()
        .put(&json!({"kind": "ConfigMap", "metadata": metadata, "data": {"k": "plain"}}));
    let keys =
        json!({"authorization": {"credentials": {"configMap": {"name": "map", "key": "k"}}}});
    api.state().put(&scrape_config(&api, "b", keys));
    expect_sent(&api, &agent, "/b", "Bearer plain");
}
