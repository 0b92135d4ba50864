//! Fetches OAuth 2.0 tokens from a mock with each grant type, and checks that they are used and
//! renewed.

use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering::SeqCst};

use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use ringscrape_tests::engine::Running;
use ringscrape_tests::files::write_file;
use ringscrape_tests::server::Request;
use ringscrape_tests::wait;
use serde_json::{Value, json};

use super::servers::{Mock, TRUSTING, authority, nginx, run};
use super::{Setup, folder, write};
use crate::{LIMIT, ringscrape};

/// The command that creates `rsa.key` and `rsa.pem`.
pub(super) const RSA: &str =
    "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=a -keyout rsa.key -out rsa.pem";

/// The value of a form field in the request body, still URL-encoded.
pub(super) fn field<'a>(request: &'a Request, name: &str) -> Option<&'a str> {
    let mut pairs = str::from_utf8(&request.body).ok()?.split('&');
    pairs.find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

/// Verifies with openssl that a JWT was signed with `rsa.key`, and returns its header and claims.
pub(super) fn verified(dir: &Path, assertion: Option<&str>, digest: &str) -> [Value; 2] {
    let decode = |text| BASE64_URL_SAFE_NO_PAD.decode(text).expect("base64");
    let parts: Vec<_> = assertion.expect("an assertion").split('.').collect();
    write(dir, "signed", &parts[..2].join("."));
    write_file(dir.join("signature"), decode(parts[2]));
    run(
        dir,
        &format!("openssl dgst -{digest} -prverify rsa.key -signature signature signed"),
    );
    [0, 1].map(|at| serde_json::from_slice(&decode(parts[at])).expect("JSON"))
}

pub(super) fn token(name: &str, life_s: u32) -> (u16, String) {
    let token = json!({"access_token": format!("hush-{name}"), "expires_in": life_s});
    (200, token.to_string())
}

fn issuer(request: &Request) -> Option<(u16, String)> {
    let said = String::from_utf8_lossy(&request.body);
    let refusal = (
        401,
        json!({"error": "invalid_client", "error_description": said}).to_string(),
    );
    Some(match &request.path()[1..] {
        "refused" => refusal,
        "form" => field(request, "client_secret").map_or(refusal, |secret| token(secret, 3600)),
        "short" => token("short", 2),
        name => token(name, 3600),
    })
}

#[test]
fn tokens_are_fetched_by_each_grant_type_and_renewed() {
    let Some(dir) = folder(&["nginx", "openssl"]) else {
        return;
    };
    let dir = dir.path();
    let mock = Mock::start(|_| None);
    let issuer = Mock::start(issuer);
    authority(dir);
    run(dir, RSA);
    write(dir, "secret", "hush1");
    let (_nginx, [secure]) = nginx(dir, &issuer, [("server", "")]);
    let oauth2 = |name: &str, base: &str, keys: &str| {
        format!("oauth2: {{client_id: me, token_url: '{base}/{name}', {TRUSTING}, {keys}}}")
    };
    let jwt = "grant_type: 'urn:ietf:params:oauth:grant-type:jwt-bearer', iss: i, audience: a, \
               client_certificate_key_file: rsa.key, client_certificate_key_id: k, \
               signature_algorithm: RS384, claims: {n: 1, sub: other}";
    let mut setup = Setup::default();
    for (name, keys) in [
        ("basic", "client_secret: hush+, scopes: [a, b]"),
        ("form", "client_secret_file: secret"),
        ("short", ""),
        (
            "password",
            "endpoint_params: {grant_type: password, password: hush}",
        ),
        (
            "refused",
            "client_secret: hush+, endpoint_params: {password: hush2}",
        ),
        ("jwt", jwt),
    ] {
        setup.endpoint(name, &mock.url, &oauth2(name, &secure, keys));
    }
    setup.source(
        "sd",
        &mock.url,
        &oauth2("sd", &issuer.url, &format!("proxy_url: '{secure}'")),
    );
    let agent = setup.start(dir);
    for name in ["basic", "short", "password", "jwt", "sd"] {
        mock.gets(name, "authorization", &format!("Bearer hush-{name}"));
    }
    // The credentials below are `me:hush%2B` in base64.
    let basic = issuer.gets("basic", "authorization", "Basic bWU6aHVzaCUyQg==");
    assert_eq!(basic.body, b"grant_type=client_credentials&scope=a+b");
    assert_eq!(
        issuer.first("password").body,
        b"grant_type=password&password=hush"
    );
    issuer.gets("sd", "x-tls", "TLS");
    let [head, claims] = verified(dir, field(&issuer.first("jwt"), "assertion"), "sha384");
    assert_eq!(head, json!({"alg": "RS384", "kid": "k", "typ": "JWT"}));
    assert_eq!(
        json!(["iss", "aud", "sub", "n"].map(|name| &claims[name])),
        json!(["i", "a", "other", 1])
    );
    agent.shows("refused", "responds with 401 Unauthorized: invalid_client");

    mock.gets("form", "authorization", "hush1");
    write(dir, "secret", "hush2");
    mock.gets("form", "authorization", "hush2");
    wait::until_true("a short token is renewed", LIMIT, || {
        issuer.all("short").len() > 1
    });
    wait::until_true("a long one is used again", LIMIT, || {
        mock.all("basic").len() > 1
    });
    // The client remembers whether the secret goes in the header or the form, so it probes only
    // once.
    assert_eq!(
        [issuer.all("basic").len(), issuer.all("form").len()],
        [1, 3]
    );
    agent.finish();
}

#[test]
fn a_scrape_that_gets_401_renews_its_token() {
    let Some(engine) = ringscrape() else { return };
    static ISSUED: AtomicU32 = AtomicU32::new(0);
    let mock = Mock::start(|request| match request.header("authorization") {
        _ if request.path() == "/token" => {
            Some(token(&ISSUED.fetch_add(1, SeqCst).to_string(), 3600))
        }
        Some("Bearer hush-0") => Some((401, String::new())),
        _ => None,
    });
    let config = format!(
        "scrape_configs:\n- job_name: a\n  scrape_interval: 500ms\n  \
         oauth2: {{client_id: me, client_secret: hush, token_url: '{}/token'}}\n  \
         static_configs: [{{targets: ['{}']}}]",
        mock.url,
        mock.url.trim_start_matches("http://")
    );
    let _running = Running::start_temp(engine, &config, &[]).ready();
    mock.gets("metrics", "authorization", "Bearer hush-1");
}
