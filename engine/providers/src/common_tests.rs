//! Tests the behaviour that all discovery kinds share, with faulty servers and invalid entries.

use crate::testing::*;
use ringscrape_config::{ScrapeConfig, read_instance, settings_hash};
use ringscrape_discovery::prelude::*;
use ringscrape_discovery::{State, register};

/// A kind of service discovery for tests, which fetches a paginated list of host names.
static PAGED: Kind = Kind {
    schema: Schema {
        name: "paged",
        about: "",
        keys: &[&[
            key("pin", Type::Secret, ""),
            key("timeout", Type::Duration, "1m"),
            refresh_interval("30ms"),
        ]],
        http: Http::All,
        check: |_| {},
    },
    metrics: &[&Metric::counter("prometheus_sd_paged_failures_total", "")],
    run: |source| Box::pin(list_pages(source)),
};

async fn list_pages(source: Source) {
    let api = source
        .api("http://paged.test")
        .timeout(source.duration("timeout"));
    let target = |host: &Value| {
        let mut target = Target::new("");
        target.address(&host.text(""), 1);
        target
    };
    loop {
        let hosts = api.pages("/1", &[], "hosts", Next::Link("next"));
        source
            .poll(Box::pin(async {
                Ok(hosts.await?.iter().map(target).collect())
            }))
            .await;
    }
}

fn two_pages() -> Server {
    register(&[&PAGED]);
    let server = Server::start();
    server.on("GET /1", json!({"hosts": ["a"], "next": "/2"}));
    server.on("GET /2", json!({"hosts": ["b"]}));
    server
}

#[test]
fn a_failing_page_keeps_the_targets_and_the_state_says_why() {
    let server = two_pages();
    let mut run = server.discover("paged", "{pin: hush1, bearer_token: hush2}");
    assert_eq!(addresses(&run.targets()), ["a:1", "b:1"]);
    for (reply, words) in [
        (
            Reply::text("no hush1\nhush2").status(401),
            "no <secret> <secret>",
        ),
        (
            Reply::text("").status(429).header("Retry-After", "1"),
            "429",
        ),
        (
            Reply::text("").status(500),
            "GET http://paged.test/2: the response is 500",
        ),
        (Reply::text("{}").cut_short(), "body"),
        (Reply::text("<html>"), "is not JSON"),
        (json!({"next": "/2"}).into(), "no end after 2 pages"),
        (
            json!({"next": "http://other.test/"}).into(),
            "another server",
        ),
    ] {
        server.on("GET /2", reply);
        run.error_with(words);
        assert_eq!(
            (run.status().state, run.status().targets),
            (State::Failing, 2)
        );
    }
    assert!(run.metric("prometheus_sd_refresh_failures_total") >= 7.0);
    assert!(run.metric("prometheus_sd_paged_failures_total") >= 7.0);
    assert_eq!(run.metric("prometheus_sd_discovered_targets"), 2.0);
    server.on("GET /1", json!({"hosts": null}));
    run.until(&|targets| targets.is_empty());
    wait_until(|| run.status().state == State::Up);
}

#[test]
fn a_server_that_hangs_is_given_up_on() {
    let server = two_pages();
    server.on("GET /1", Reply::never());
    let mut run = server.discover("paged", "timeout: 50ms");
    run.error_with("no response within 50ms");
    assert_eq!(run.metric("prometheus_sd_failed_configs"), 1.0);
    assert_eq!((run.current(), run.last), (vec![], None));
}

#[test]
fn equal_entries_share_a_source_across_jobs_and_reloads() {
    let server = two_pages();
    let config = |entries: &[(&str, &str)]| {
        let job = |(name, interval): &(&str, &str)| json!({"job_name": name, "paged_sd_configs": [{"refresh_interval": interval}]});
        jobs(&json!({"scrape_configs": Value::from_iter(entries.iter().map(job))}).to_string())
    };
    let mut run = Run::start(&config(&[("a", "1h"), ("b", "60m")]), Some(&server));
    run.targets();
    assert_eq!(run.status().jobs, ["a", "b"]);
    run.reload(&config(&[("c", "1h")]));
    assert_eq!(
        (run.status().jobs, run.status().targets),
        (vec!["c".to_owned()], 2)
    );
    assert_eq!(server.requests().len(), 2);
    server.on("GET /1", json!({"hosts": ["c"]}));
    run.reload(&config(&[("c", "2h")]));
    run.until(&|targets| {
        assert!(
            !targets.is_empty(),
            "the old targets must stay until the new discovery source answers"
        );
        addresses(targets) == ["c:1"]
    });
    assert_eq!(run.discovery.status().sources().len(), 1);
}

/// Builds a job for the discovery settings `entry`, restricted like a configuration submitted
/// through the API: it may reach only `network` and have only one target.
pub(crate) fn stored(kind: &str, entry: &str, network: &str) -> Vec<Arc<ScrapeConfig>> {
    use ringscrape_model::networks::{Network, Networks};
    let mut jobs = jobs(&job_text(kind, entry));
    let source = &mut Arc::make_mut(&mut jobs[0]).sd_configs[0];
    source.networks = Some(Arc::new(Networks::Listed(
        [Network::parse(network).unwrap()].into(),
    )));
    source.targets_max = Some(1);
    jobs
}

#[test]
fn stored_sources_are_bounded() {
    let server = two_pages();
    let elsewhere = "192.0.2.0/24";
    Run::start(&stored("paged", "{}", elsewhere), Some(&server)).error_with("allow_networks");
    let entry = format!("{{servers: ['{}'], paths: [/]}}", server.address());
    Run::start(&stored("nerve", &entry, elsewhere), None).error_with("allow_networks");
    assert!(server.requests().is_empty());

    let mut run = Run::start(&stored("paged", "{}", "127.0.0.0/8"), Some(&server));
    run.error_with("2 targets; at most 1");
    server.on("GET /1", Reply::text("private").status(500));
    assert!(!run.error_with("500").contains("private"));
    server.on("GET /1", Reply::text(" ".repeat(17 << 20)));
    run.error_with("larger than");
    drop(run);

    let catalog: Value = (0..6_000).map(|n| (n.to_string(), json!([]))).collect();
    server.on("GET /v1/catalog/services", catalog);
    let entry = format!("{{server: '{}', datacenter: d}}", server.address());
    Run::start(&stored("consul", &entry, "127.0.0.0/8"), None).error_with("5000 services");
}

#[test]
fn stored_entries_take_secrets_but_no_files_or_sockets() {
    for (kind, entry) in [
        ("consul", "server: unix:///s"),
        ("consul", "tls_config: {ca_file: f}"),
        ("docker", "host: unix:///s"),
        ("dockerswarm", "{host: 'unix:///s', role: nodes}"),
        ("marathon", "{servers: [s], auth_token_file: f}"),
    ] {
        assert_eq!(problems(kind, entry), "");
        assert!(
            stored_problems(kind, entry).contains("stored configurations"),
            "{entry}"
        );
    }
    assert!(stored_problems("consul", "server: ${secret:s}").contains("may be shown"));
    let text = job_text("consul", "token: ${secret:s}");
    let secrets = [("s".into(), "hush".into())];
    let read = read_instance(&text, &parse_config("").unwrap().defaults, &secrets.into()).unwrap();
    assert_eq!(
        read.scrape_configs[0].sd_configs[0].settings.text("token"),
        "hush"
    );
    assert!(!format!("{read:?}").contains("hush"));
}

#[test]
fn faulty_entries_are_refused_with_their_line() {
    let cases = "\
        dns | ~ | c.yml:4:5: empty entry in `dns_sd_configs`
        dns | name: [a] | c.yml:4:5: unknown key `name` in `dns_sd_configs[]`; did you mean `names`?
        dns | names: [] | `names` is missing or empty
        dns | type: A | `port` is missing or empty
        dns | type: TXT | give one of SRV, A, AAAA, MX, NS
        dns | port: 70000 | c.yml:4:11: `port`: 70000 is more than 65535
        dns | tls_config: {} | unknown key `tls_config`
        triton | basic_auth: {} | unknown key `basic_auth`
        consul | server: '' | `server` is missing or empty
        consul | {token: t, authorization: {}} | only one of `token` and `authorization`
        consul | {password: p, basic_auth: {}} | only one of `password` and `basic_auth`
        docker | host: h | must begin with unix://
        docker | filters: [{value: v}] | unknown key `value` in `filters`
        eureka | server: ftp://u:hush@h | \"h\" must begin with http://
        marathon | {auth_token: t, auth_token_file: f} | only one of
        nerve | paths: [/a, b] | c.yml:4:17: path \"b\" must begin with /";
    for case in cases.lines() {
        let parts: Vec<_> = case.trim().split(" | ").collect();
        let message = problems(parts[0], parts[1]);
        assert!(message.contains(parts[2]), "{case}: {message}");
    }
}

#[test]
fn the_hash_of_a_job_covers_what_decides_its_targets() {
    let hash = |kind, entry: &str| settings_hash(&jobs(&job_text(kind, entry))[0]);
    let plain = hash("consul", "{}");
    assert_eq!(
        plain, 10_010_247_343_658_747_230,
        "the hash must not change, because nodes of different releases compare it"
    );
    assert_eq!(
        plain,
        hash("consul", "{refresh_interval: 1s, scheme: http, tags: []}")
    );
    for entry in [
        "tags: [a]",
        "token: t",
        "allow_stale: no",
        "node_meta: {a: b}",
        "bearer_token: t",
    ] {
        assert_ne!(plain, hash("consul", entry), "{entry}");
    }
    let with_file = |path| {
        hash(
            "marathon",
            &format!("{{servers: [s], auth_token_file: {path}}}"),
        )
    };
    assert_eq!(with_file("a"), with_file("b"));
}

#[test]
fn a_stored_refresh_ends_when_its_responses_are_too_large_together() {
    let server = Server::start();
    let services = vec![json!({"ServiceName": "a"}); 40];
    server.on("GET /v1/services", json!([{"Services": services}]));
    server.on("GET /v1/service/a", Reply::text(" ".repeat(1 << 20) + "[]"));
    let entry = format!("server: {}", server.url());
    Run::start(&stored("nomad", &entry, "127.0.0.0/8"), None).error_with("too large together");
}

#[test]
fn a_password_in_a_body_follows_no_redirect_to_another_host() {
    let server = Server::start();
    let other = Server::start();
    let elsewhere = other.url().replace("127.0.0.1", "localhost");
    server.on(
        "POST /rpc/api",
        Reply::text("").status(307).header("Location", &elsewhere),
    );
    server
        .discover("uyuni", "{server: $URL, username: u, password: p}")
        .error_with("is 307");
    assert!(other.requests().is_empty());
}

#[test]
fn a_source_that_never_answered_does_not_delay_reloads() {
    let server = Server::start();
    let job = job_text("nomad", &format!("server: {}", server.url()));
    let config = |host| jobs(&format!("{job}  static_configs: [{{targets: [{host}]}}]"));
    let mut run = Run::start(&config("a"), None);
    run.until(&|targets| addresses(targets) == ["a"]);
    // After a reload, new targets are published once all discovery sources have answered or a
    // timeout has passed. One source here never answers, and repeated reloads must not restart the
    // timeout.
    let mut hosts = ["b", "c"].into_iter().cycle();
    wait_until(|| {
        run.reload(&config(hosts.next().unwrap()));
        addresses(&run.current()) != ["a"]
    });
}
