//! Tests every TLS and credential setting by sending over HTTPS to nginx, Prometheus and
//! VictoriaMetrics.

use ringscrape_tests::{clock, net, wait};

use super::servers::{ANN, Mock, TRUSTING, authority, nginx, run, serve};
use super::{Setup, folder, read, write};
use crate::LIMIT;

const SELF_SIGNED: &str = "openssl req -x509 -days 2 -newkey ed25519 -nodes -subj /CN=own \
                           -addext subjectAltName=IP:127.0.0.1";

#[test]
fn each_key_of_tls_has_its_effect_and_each_failure_says_what_to_do() {
    let Some(dir) = folder(&["nginx", "openssl", "faketime"]) else {
        return;
    };
    let dir = dir.path();
    let mock = Mock::start(|_| None);
    let ca = authority(dir);
    ca.issue("ann", "/CN=ann", "DNS:ann");
    ca.issue_expired("old", "/CN=old", "IP:127.0.0.1");
    run(dir, &format!("{SELF_SIGNED} -keyout own.key -out own.pem"));
    let earlier = clock::shifted_by("-10d");
    run(
        dir,
        &format!("env {earlier} {SELF_SIGNED} -keyout past.key -out past.pem"),
    );
    let servers = [
        ("server", ""),
        ("server", "ssl_verify_client on;"),
        ("server", "ssl_protocols TLSv1.2;"),
        ("old", ""),
        ("own", ""),
        ("past", ""),
    ];
    let (_nginx, [usual, mutual, tls12, old, own, past]) = nginx(dir, &mock, servers);
    let [ca, cert, key] = ["ca.pem", "ann.pem", "ann.key"].map(|name| read(dir, name));
    let inline = format!("ca: {ca:?}, cert: {cert:?}, key: {key:?}");
    let good = [
        ("system", &usual, "", "HTTP/1.1 TLSv1.3"),
        ("inline", &mutual, &inline, "CN=ann"),
        ("named", &usual, "server_name: server.test", "server.test"),
        ("max", &usual, "max_version: TLS12", "TLSv1.2"),
        ("insecure", &old, "insecure_skip_verify: true", "TLS"),
        ("self-signed", &own, "ca_file: own.pem", "TLS"),
    ];
    let plain = usual.replace("https", "http");
    let bad = [
        ("other-ca", &usual, "ca_file: own.pem", "unknown authority"),
        ("unknown", &own, "", "unknown authority"),
        (
            "name",
            &usual,
            "server_name: b",
            "127.0.0.1, server.test, not for b",
        ),
        (
            "own-name",
            &own,
            "ca_file: own.pem, server_name: b",
            "not for b",
        ),
        ("expired", &old, "", "expired at 2"),
        ("own-expired", &past, "ca_file: past.pem", "expired at 2"),
        ("min", &tls12, "min_version: TLS13", "`min_version`"),
        ("anonymous", &mutual, "", "requires a client certificate"),
        (
            "pair",
            &mutual,
            "cert_file: ann.pem, key_file: old.key",
            "old.key is not the key of",
        ),
        ("plain", &plain, "", "use https instead"),
    ];
    let mut setup = Setup::default();
    setup.variables.push(("SSL_CERT_FILE", "ca.pem".to_owned()));
    for (name, url, keys, _) in good.iter().chain(&bad) {
        setup.endpoint(name, url, &format!("tls_config: {{{keys}}}"));
    }
    setup.endpoint("h2", &usual, "enable_http2: true, round_robin_dns: true");
    setup.source("sd-h2", &usual, "");
    setup.source("sd-h1", &usual, "enable_http2: false");
    setup.source("sd-plain", &plain, "");
    let agent = setup.start(dir);
    for (name, _, _, seen) in good {
        mock.gets(name, "x-tls", seen);
    }
    for (name, version) in [("h2", "HTTP/2"), ("sd-h2", "HTTP/2"), ("sd-h1", "HTTP/1")] {
        mock.gets(name, "x-tls", version);
    }
    for (name, _, _, error) in bad {
        agent.shows(name, error);
        assert!(mock.all(name).is_empty(), "{name}");
    }
    agent
        .process
        .wait_for_line(&["sd-plain", "use https instead"]);
    agent.finish();
}

#[test]
fn credentials_are_sent_and_replaced_files_are_taken_without_a_reload() {
    let Some(dir) = folder(&["nginx", "openssl"]) else {
        return;
    };
    let dir = dir.path();
    let mock = Mock::start(|request| {
        (request.path() == "/echo")
            .then(|| (503, format!("not hush-password in {:?}", request.headers)))
    });
    let ca = authority(dir);
    ca.issue("client", "/CN=first", "DNS:a");
    write(dir, "users", "ann:{PLAIN}hush-password\n");
    let asking = "auth_basic inner; auth_basic_user_file users;";
    let (_nginx, [mutual, guarded]) = nginx(
        dir,
        &mock,
        [("server", "ssl_verify_client on;"), ("server", asking)],
    );
    write(dir, "user", "ann\n");
    write(dir, "secret", "hush-first\n");
    let mut setup = Setup::default();
    setup.endpoint(
        "cert",
        &mutual,
        "tls_config: {ca_file: ca.pem, cert_file: client.pem, key_file: client.key}",
    );
    setup.endpoint("basic", &guarded, &format!("{TRUSTING}, {ANN}"));
    setup.endpoint("nobody", &guarded, TRUSTING);
    setup.source(
        "sd",
        &guarded,
        &format!("{TRUSTING}, basic_auth: {{username_file: user, password_file: secret}}"),
    );
    setup.endpoint("bearer", &mock.url, "bearer_token: hush-token");
    setup.endpoint("late", &mock.url, "bearer_token_file: late");
    setup.endpoint(
        "typed",
        &mock.url,
        "authorization: {type: Key, credentials_file: secret}",
    );
    let fields = "http_headers: {X-A: {values: [open], secrets: [hush-a], files: [secret]}}";
    setup.endpoint("echo", &mock.url, &format!("{ANN}, {fields}"));
    let agent = setup.start(dir);
    mock.gets("cert", "x-tls", "CN=first");
    mock.first("basic");
    mock.gets("bearer", "authorization", "Bearer hush-token");
    mock.gets("typed", "authorization", "Key hush-first");
    let lines = mock
        .first("echo")
        .headers
        .into_iter()
        .filter(|(name, _)| name == "x-a");
    assert_eq!(
        lines.map(|(_, value)| value).collect::<Vec<_>>(),
        ["open", "hush-a", "hush-first"]
    );
    agent.shows("echo", "not <secret> in");
    agent.shows("nobody", "no credentials were sent");
    agent.shows("late", "cannot read `bearer_token_file` late");
    agent
        .process
        .wait_for_line(&["401", "refuses the credentials", "asks for Basic realm="]);

    ca.issue("client", "/CN=second", "DNS:a");
    write(dir, "secret", "hush-password");
    write(dir, "late", "hush-late");
    mock.gets("cert", "x-tls", "CN=second");
    mock.gets("typed", "authorization", "Key hush-password");
    mock.gets("late", "authorization", "Bearer hush-late");
    mock.first("sd");
    agent.finish();
}

#[test]
fn prometheus_and_victoria_metrics_store_what_is_sent_over_https() {
    let Some(dir) = folder(&["prometheus", "victoria-metrics", "openssl", "curl"]) else {
        return;
    };
    let dir = dir.path();
    authority(dir);
    write(dir, "empty.yml", "");
    let web = "tls_server_config: {cert_file: server.pem, key_file: server.key}\n\
        basic_auth_users: {ann: $2b$04$HTwYLqSfZNyhlZOmBVgQK.nWUQ1cKIH3cPZKn46pJzjKqbnCx1G02}";
    write(dir, "web.yml", web);
    let [prometheus, victoria] = [(); 2].map(|()| net::free_address());
    let line = format!(
        "prometheus --config.file=empty.yml --web.config.file=web.yml --storage.tsdb.path=p \
         --web.enable-remote-write-receiver --web.listen-address={prometheus}"
    );
    let _prometheus = serve(dir, &line, prometheus);
    let line = format!(
        "victoria-metrics -httpListenAddr={victoria} -storageDataPath=v -tls \
         -tlsCertFile=server.pem -tlsKeyFile=server.key -httpAuth.username=ann \
         -httpAuth.password=hush-password"
    );
    let _victoria = serve(dir, &line, victoria);
    let mut setup = Setup::default();
    let keys = format!("{TRUSTING}, {ANN}, enable_http2: true");
    setup.endpoint(
        "p",
        &format!("https://{prometheus}/api/v1/write?of="),
        &keys,
    );
    setup.endpoint("v", &format!("https://{victoria}/api/v1/write?of="), &keys);
    setup.endpoint("wrong", &format!("https://ann:hush@{prometheus}"), TRUSTING);
    let agent = setup.start(dir);
    for url in [
        format!("{prometheus}/api/v1/query?query=up"),
        format!("{victoria}/api/v1/export?match%5B%5D=up"),
    ] {
        let line =
            format!("curl -s --noproxy * --cacert ca.pem -u ann:hush-password https://{url}");
        wait::until_true(&url, LIMIT, || run(dir, &line).contains(r#""job":"one""#));
    }
    agent.shows("wrong", "refuses the credentials");
    agent.finish();
}

#[test]
fn failed_requests_are_logged_with_their_series_if_that_is_asked_for() {
    let Some(dir) = folder(&[]) else { return };
    let mock = Mock::start(|_| Some((503, "busy".to_owned())));
    let mut setup = Setup::default();
    let logging = "failed_request_logging: true, metadata_config: {send: false}";
    setup.endpoint("v1", &mock.url, logging);
    setup.endpoint(
        "v2",
        &mock.url,
        &format!("{logging}, protobuf_message: io.prometheus.write.v2.Request"),
    );
    setup.endpoint("quiet", &mock.url, "");
    let agent = setup.start(dir.path());
    for name in ["/v1", "/v2"] {
        agent.process.wait_for_line(&[
            "request has failed",
            name,
            "busy",
            "scrape_duration_seconds",
            "job=",
        ]);
    }
    agent.shows("quiet", "busy");
    assert!(
        !agent
            .process
            .log()
            .lines()
            .any(|line| line.contains("request has failed") && line.contains("/quiet"))
    );
    agent.finish();
}
