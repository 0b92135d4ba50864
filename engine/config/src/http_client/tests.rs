//! Tests the error messages and hashes of HTTP client settings.

use crate::{Config, hash_endpoint, read_instance, settings_hash};
use std::collections::HashSet;
use std::path::Path;

fn file(text: &str) -> Result<Config, String> {
    Config::parse(Path::new("/etc/c.yml"), text, &|_| None).map_err(|error| format!("{error:#}"))
}

fn endpoint(keys: &str) -> String {
    format!("remote_write: [{{url: 'http://a/', {keys}}}]")
}

#[test]
fn messages_quote_no_secret() {
    for text in [
        include_str!("../../tests/files/http_client.bad.yml"),
        include_str!("../../tests/files/http_client_more.bad.yml"),
    ] {
        let message = file(text).unwrap_err();
        assert!(!message.contains("hush"), "{message}");
    }
}

#[test]
fn stored_configurations_use_nothing_of_the_node() {
    let defaults = file("").unwrap().defaults;
    let secrets = [("s".to_owned(), "hush".to_owned())].into();
    let ids = format!("client_id: {0}, tenant_id: {0}", "a".repeat(32));
    let stored = |keys: &str| read_instance(&endpoint(keys), &defaults, &secrets);
    for keys in [
        "basic_auth: {username_file: f}",
        "http_headers: {A: {files: [f]}}",
        "tls_config: {ca_file: f}",
        "tls_config: {cert: c, key_file: f}",
        "proxy_from_environment: true",
        "oauth2: {client_id: a, token_url: 'http://a/', client_secret_file: f}",
        "oauth2: {client_id: a, token_url: 'http://a/', tls_config: {ca_file: f}}",
        "oauth2: {client_id: a, token_url: 'http://a/', proxy_from_environment: true}",
        "sigv4: {region: r}",
        "sigv4: {region: r, access_key: a, secret_key: b, profile: p}",
        "azuread: {managed_identity: {}}",
        "azuread: {sdk: {}}",
        &format!("azuread: {{workload_identity: {{{ids}}}}}"),
        &format!("azuread: {{certificate: {{{ids}, certificate_path: f}}}}"),
        "google_iam: {}",
    ] {
        file(&endpoint(keys)).unwrap();
        assert!(
            stored(keys).unwrap_err()[0]
                .message
                .contains("stored configurations"),
            "{keys}"
        );
    }
    let good = stored(&format!(
        "azuread: {{oauth: {{{ids}, client_secret: '${{secret:s}}'}}}}"
    ))
    .unwrap();
    assert!(!format!("{good:?}").contains("hush"));
    for keys in [
        "tls_config: {server_name: '${secret:s}:'}",
        "http_headers: {key: {files: '${secret:s}'}}",
        "proxy_url: '${secret:s}'",
    ] {
        assert!(
            !format!("{:?}", stored(keys).unwrap_err()).contains("hush"),
            "{keys}"
        );
    }
}

/// If this test fails, an upgrade makes the endpoints of stored configurations lose their saved
/// positions in the write-ahead log.
#[test]
fn the_digest_never_changes() {
    let config = file(&endpoint(
        "bearer_token: a, http_headers: {A: {values: [b]}}",
    ))
    .unwrap();
    assert_eq!(
        config.remote_write[0].http_client.digest,
        Some(2_902_364_406_266_262_960)
    );
}

#[test]
fn credentials_tell_endpoints_apart_and_paths_do_not_tell_jobs_apart() {
    let of_endpoint = |keys| hash_endpoint(&file(&endpoint(keys)).unwrap().endpoints()[0]);
    let all = [
        "",
        "bearer_token: a",
        "bearer_token: b",
        "bearer_token_file: a",
        "bearer_token_file: b",
        "round_robin_dns: true",
    ];
    assert_eq!(HashSet::from(all.map(of_endpoint)).len(), all.len());
    assert_eq!(
        of_endpoint(""),
        of_endpoint("enable_http2: true, follow_redirects: false")
    );
    let of_job = |keys| {
        settings_hash(
            &file(&format!("scrape_configs: [{{job_name: a, {keys}}}]"))
                .unwrap()
                .scrape_configs[0],
        )
    };
    assert_eq!(of_job(""), of_job("enable_http2: false"));
    assert_ne!(of_job(""), of_job("bearer_token: a"));
    assert_eq!(
        of_job("basic_auth: {username: u, password_file: a}"),
        of_job("basic_auth: {password_file: b, username: u}")
    );
}
