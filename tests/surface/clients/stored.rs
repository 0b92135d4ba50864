//! Tests stored configurations with credentials and proxies, which may only connect within
//! `allow_networks`.

use ringscrape_tests::http;

use super::redirects::redirect;
use super::servers::Mock;
use super::{Setup, folder, write};

const SERVICE: &str = "scraping_service:
  enabled: true
  kvstore: {store: local}
  limits: {endpoints: 20}
  secrets: {named: secret}
  allow_networks: [127.0.0.2]
";

#[test]
fn stored_configurations_have_credentials_and_reach_only_what_they_may() {
    let Some(dir) = folder(&[]) else { return };
    let dir = dir.path();
    let mock = Mock::start(redirect);
    write(dir, "secret", "hush-named");
    let agent = Setup {
        more: SERVICE,
        ..Setup::default()
    }
    .start(dir);
    let put = |setup: Setup| {
        let text = format!(
            "remote_write:\n{}scrape_configs:\n{}\
             - {{job_name: stored, static_configs: [{{targets: ['{}']}}]}}",
            setup.endpoints,
            setup.jobs,
            agent.target.address()
        );
        let response =
            http::send(agent.address, "PUT", "/agent/api/v1/config/a", &[], &text).unwrap();
        (response.status, response.text())
    };
    let [open, closed, named] = ["127.0.0.2", "127.0.0.1", "localhost"]
        .map(|host| format!("http://{host}:{}", mock.address.port()));
    let oauth2 = |url: &str, more: &str| {
        format!("oauth2: {{client_id: a, token_url: '{url}/token', {more}}}")
    };
    let proxy = |url: &str| format!("proxy_url: '{}'", url.replace("//", "//ann:hush@"));
    for keys in [
        proxy(&closed),
        proxy(&closed.replace("http", "socks5")),
        oauth2(&closed, ""),
        oauth2(&open, &proxy(&closed)),
    ] {
        let mut setup = Setup::default();
        setup.endpoint("refused", &open, &keys);
        let (status, text) = put(setup);
        assert!(
            status == 400 && text.contains("127.0.0.1 is in none") && !text.contains("hush"),
            "{text}"
        );
    }

    let mut setup = Setup::default();
    setup.endpoint("inline", &open, "authorization: {credentials: hush-inline}");
    setup.endpoint(
        "signed",
        &open,
        "sigv4: {region: r, access_key: id, secret_key: '${secret:named}'}",
    );
    setup.endpoint("moved", &format!("{open}/307/1"), "");
    setup.source("secret", &open, "bearer_token: '${secret:named}'");
    setup.source("by-name", &named, "");
    setup.source("by-redirect", &format!("{open}/302/2/302/1"), "");
    setup.source(
        "by-proxy",
        &open,
        &format!("{}, proxy_connect_header: {{A: [hush]}}", proxy(&named)),
    );
    setup.source("behind-proxy", &named, &proxy(&open));
    setup.source(
        "by-token",
        &open,
        &oauth2(
            &named,
            "endpoint_params: {a: hush}, client_certificate_key: hush",
        ),
    );
    let (status, text) = put(setup);
    assert_eq!(status, 201, "{text}");
    mock.gets("inline", "authorization", "Bearer hush-inline");
    mock.gets("signed", "authorization", "Credential=id/");
    mock.gets("secret", "authorization", "Bearer hush-named");
    agent.shows("", "127.0.0.1 is in none of the networks");
    for name in [
        "by-name",
        "by-redirect",
        "by-proxy",
        "behind-proxy",
        "by-token",
    ] {
        agent
            .process
            .wait_for_line(&[name, "is in none of the networks"]);
        assert!(
            mock.all(name)
                .iter()
                .all(|request| redirect(request).is_some()),
            "{name}"
        );
    }
    assert!(mock.all("token").is_empty());
    let shown = agent.get("/agent/api/v1/configs/a");
    assert!(
        shown.contains("credentials: <secret>") && !shown.contains("hush"),
        "{shown}"
    );
    agent.shows_no_secret();
}
