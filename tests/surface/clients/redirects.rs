//! Redirects remote-write and discovery requests, and checks where samples and secrets are sent.

use ringscrape_tests::server::Request;
use ringscrape_tests::wait;

use super::servers::{Mock, TRUSTING, authority, nginx};
use super::{Setup, folder};
use crate::LIMIT;

/// Redirects `/STATUS/N/rest` to `/rest` at 127.0.0.N with that status code.
pub(super) fn redirect(request: &Request) -> Option<(u16, String)> {
    let mut parts = request.path().splitn(4, '/').skip(1);
    let status = parts.next()?.parse().ok()?;
    let host = parts.next()?;
    let rest = parts.next()?;
    Some((
        status,
        format!("http://127.0.0.{host}:{}/{rest}", request.local.port()),
    ))
}

#[test]
fn no_secret_follows_a_redirect_to_another_host_and_no_sample_is_lost_by_one() {
    let Some(dir) = folder(&["nginx", "openssl"]) else {
        return;
    };
    let dir = dir.path();
    let mock = Mock::start(redirect);
    authority(dir);
    let (_nginx, [secure]) = nginx(dir, &mock, [("server", "proxy_redirect off;")]);
    let fields = "http_headers: {X-A: {values: [open], secrets: [hush]}, Cookie: {values: [hush]}}";
    let secrets = format!("bearer_token: hush, {fields}, {TRUSTING}");
    let mut setup = Setup::default();
    let by = |path: &str| format!("{}/{path}", mock.url);
    setup.source("sd-same", &by("302/1"), &secrets);
    setup.source("sd-other", &by("302/2"), &secrets);
    setup.source("sd-back", &by("302/2/302/1"), &secrets);
    setup.source("sd-plain", &format!("{secure}/302/1"), &secrets);
    setup.source("sd-off", &by("302/1"), "follow_redirects: false");
    setup.endpoint("same", &by("307/1"), &secrets);
    setup.endpoint("open", &by("308/2"), "");
    setup.endpoint("other", &by("307/2"), &secrets);
    setup.endpoint("tenant", &by("307/2"), "headers: {X-Scope-OrgID: a}");
    setup.endpoint("downgrade", &format!("{secure}/307/1"), TRUSTING);
    setup.endpoint("get", &by("302/1"), "");
    setup.endpoint("off", &by("307/1"), "follow_redirects: false");
    let agent = setup.start(dir);
    let arrived = |name: &str| {
        mock.all(name)
            .into_iter()
            .find(|request| redirect(request).is_none())
    };
    for (name, secrets) in [
        ("sd-same", 3),
        ("same", 3),
        ("open", 0),
        ("sd-other", 0),
        ("sd-back", 0),
        ("sd-plain", 0),
    ] {
        wait::until_true(name, LIMIT, || arrived(name).is_some());
        let request = arrived(name).unwrap();
        assert_eq!(
            format!("{:?}", request.headers).matches("hush").count(),
            secrets,
            "{name}"
        );
        assert_eq!(request.header("x-a"), (name != "open").then_some("open"));
        assert_eq!(request.body.is_empty(), name.starts_with("sd-"));
    }
    for name in ["other", "tenant", "downgrade", "get", "off"] {
        agent.shows(name, "redirect is not followed");
        assert!(arrived(name).is_none(), "{name}");
    }
    agent
        .process
        .wait_for_line(&["sd-off", "redirect is not followed"]);
    agent.finish();
}
