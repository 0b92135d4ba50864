//! Tests which stored endpoints take over the backlog of others.

use super::*;
use ringscrape_config::Config;
use ringscrape_service::instance::{Instance, InstanceRules};

fn endpoint(settings: &str) -> Arc<EndpointConfig> {
    let text = "scraping_service: {enabled: true, kvstore: {store: local}}";
    let config = Config::parse(Path::new("/r.yml"), text, &|_| None).expect("a valid file");
    let service = config.scraping_service.as_ref().expect("it is enabled");
    let rules = InstanceRules::new(&config, service, BTreeMap::new());
    let text = format!("scrape_configs: [{{job_name: j}}]\nremote_write: [{{{settings}}}]");
    let instance = Instance::parse("c", &text, &rules).expect("a valid configuration");
    EndpointConfig::of_all(&instance.endpoints).remove(0)
}

fn with_password(password: &str) -> Arc<EndpointConfig> {
    endpoint(&format!(
        "url: 'http://r/', basic_auth: {{username: u, password: {password}}}"
    ))
}

/// Decides the successors. Entries of `all` with the same name are the endpoints of one
/// configuration.
fn settle(succession: &mut EndpointSuccession, all: &[(&str, &Arc<EndpointConfig>)]) {
    let mut by_name = BTreeMap::<&str, Vec<_>>::new();
    for (name, endpoint) in all {
        by_name
            .entry(name)
            .or_default()
            .push(Arc::new(Endpoint::from(&***endpoint)));
    }
    succession.decide_successors(by_name.iter().map(|(name, all)| (*name, Some(&**all))), 0);
}

fn note(succession: &EndpointSuccession, name: &str, endpoint: &Arc<EndpointConfig>) -> bool {
    let endpoints = Endpoint::of_all(std::slice::from_ref(endpoint));
    succession.note_changed_config(name, Some((name, Some(&endpoints))), 0)
}

#[test]
fn the_backlog_stays_with_its_tenant_and_user() {
    for (settings, is_kept) in [
        (
            "url: 'http://r/', basic_auth: {username: u, password: N}",
            true,
        ),
        ("url: 'http://u:N@r/'", true),
        (
            "url: 'http://r/', oauth2: {client_id: c, client_secret: N, token_url: 'http://t/'}",
            true,
        ),
        (
            "url: 'http://r/', basic_auth: {username: N, password: p}",
            false,
        ),
        ("url: 'http://r/', basic_auth: {password: N}", true),
        ("url: 'http://:N@r/'", true),
        (
            "url: 'http://u:N@r/', http_headers: {X-Tenant: {secrets: [N]}}",
            false,
        ),
        ("url: 'http://u:N@r/N'", true),
        ("url: 'http://rN/', bearer_token: t", true),
        ("url: 'http://rN/', bearer_token: tN", false),
        ("url: 'http://u:p@r/insert/N/'", false),
        ("url: 'http://u:N@r/?tenant=N'", false),
        ("url: 'http://u:N@r/', headers: {X-Scope-OrgID: N}", false),
        ("url: 'http://r/', authorization: {credentials: N}", true),
        ("url: 'http://r/', queue_config: {max_shards: N}", true),
        ("url: 'http://r/', downsampling_interval: Nm", true),
    ] {
        let [old, new] = ["1", "2"].map(|word| endpoint(&settings.replace('N', word)));
        let mut succession = EndpointSuccession::default();
        settle(&mut succession, &[("a", &old)]);
        settle(&mut succession, &[("a", &new)]);
        let former = Vec::from_iter(is_kept.then(|| old.identity.clone()));
        assert_eq!(
            succession.resolve(&new).former_identities,
            former,
            "{settings}"
        );
    }
}

#[test]
fn no_configuration_takes_the_backlog_of_another() {
    let [old, new] = ["one", "two"].map(with_password);
    for writers in [&["b"][..], &["a", "b"]] {
        let mut succession = EndpointSuccession::default();
        settle(&mut succession, &[(writers[0], &old)]);
        for name in writers {
            assert!(!note(&succession, name, &old));
        }
        settle(&mut succession, &[("a", &new)]);
        assert_eq!(succession.resolve(&new), new);
    }
}

#[test]
fn a_shared_backlog_gets_the_new_password_once_all_have_changed() {
    let [old, new] = ["one", "two"].map(with_password);
    let mut succession = EndpointSuccession::default();
    settle(&mut succession, &[("a", &old), ("b", &old)]);
    settle(&mut succession, &[("a", &new), ("b", &old)]);
    assert!(note(&succession, "b", &new));
    assert_eq!(succession.resolve(&new), new);
    settle(&mut succession, &[("a", &new), ("b", &new)]);
    assert_eq!(succession.resolve(&new).former_identities, [&*old.identity]);
}

#[test]
fn a_new_configuration_gets_nothing_of_a_deleted_one_with_its_name() {
    let [old, new] = ["one", "two"].map(with_password);
    for (is_noted, steps) in [(true, &[&new][..]), (false, &[&new]), (true, &[&old, &new])] {
        let mut succession = EndpointSuccession::default();
        settle(&mut succession, &[("a", &old)]);
        match is_noted {
            true => assert!(!succession.note_changed_config("a", None, 0)),
            false => settle(&mut succession, &[]),
        }
        for endpoint in steps {
            settle(&mut succession, &[("a", endpoint)]);
        }
        assert_eq!(succession.resolve(&new), new);
    }
}

#[tokio::test]
async fn the_file_of_an_earlier_release_is_read() {
    let dir = tempfile::tempdir().unwrap();
    let [first, old, new] = ["one", "two", "three"].map(with_password);
    let file = serde_json::json!({&old.identity: {
        "account": 7, "writers": {"a": null}, "former": [[first.identity, 0]], "is_ambiguous": false
    }});
    std::fs::write(dir.path().join(FILE), file.to_string()).unwrap();
    let mut succession = EndpointSuccession::open(dir.path());
    settle(&mut succession, &[("a", &old)]);
    settle(&mut succession, &[("a", &new)]);
    let former = [&*old.identity, &*first.identity];
    assert_eq!(succession.resolve(&new).former_identities, former);
}

#[test]
fn a_retired_identity_returns_only_to_its_own_configuration() {
    let [old, new] = ["one", "two"].map(with_password);
    let mut succession = EndpointSuccession::default();
    for endpoint in [&old, &new, &old] {
        settle(&mut succession, &[("a", endpoint)]);
    }
    let former = std::slice::from_ref(&new.identity);
    assert_eq!(
        succession.resolve(&old),
        renamed(&old, &old.identity, former)
    );
    settle(&mut succession, &[("a", &old), ("b", &new)]);
    let other = succession.resolve(&new);
    assert!(other.identity != new.identity && other.former_identities.is_empty());
}

#[tokio::test]
async fn a_password_may_change_while_the_node_is_down() {
    let dir = tempfile::tempdir().unwrap();
    let [old, new] = ["hush-one", "hush-two"].map(with_password);
    settle(&mut EndpointSuccession::open(dir.path()), &[("a", &old)]);
    let file = dir.path().join(FILE);
    while !file.exists() {
        tokio::task::yield_now().await;
    }
    assert!(!std::fs::read_to_string(&file).unwrap().contains("hush"));
    let mut next = EndpointSuccession::open(dir.path());
    settle(&mut next, &[("a", &new)]);
    assert_eq!(next.resolve(&new).former_identities, [&*old.identity]);
}

#[test]
fn endpoints_that_differ_only_in_password_do_not_inherit() {
    let [one, two, three, four] = ["one", "two", "three", "four"].map(with_password);
    let cases: [[&[&Arc<EndpointConfig>]; 2]; 5] = [
        [&[&one, &two], &[&three, &four]],
        [&[&one, &two], &[&one, &three]],
        [&[&one, &two], &[&one]],
        [&[&one, &two], &[&three]],
        [&[&one], &[&three, &four]],
    ];
    for steps in cases {
        let mut succession = EndpointSuccession::default();
        for step in steps {
            let all = Vec::from_iter(step.iter().map(|endpoint| ("a", *endpoint)));
            settle(&mut succession, &all);
            for endpoint in step {
                assert_eq!(succession.resolve(endpoint), **endpoint);
            }
        }
    }
}

#[test]
fn former_identities_are_forgotten_after_a_week() {
    let all = ["one", "two", "three"].map(with_password);
    let mut succession = EndpointSuccession::default();
    for (index, now_ms) in [(0, 0), (1, 0), (2, 1), (2, WRITER_RETENTION_MS)] {
        let endpoints = Endpoint::of_all(&all[index..=index]);
        succession.decide_successors([("a", Some(&*endpoints))].into_iter(), now_ms);
    }
    let former = &succession.resolve(&all[2]).former_identities;
    assert_eq!(*former, [&*all[1].identity]);
    assert_eq!(succession.resolve(&all[0]), all[0]);
}
