//! Tests which stored endpoints take over the backlog of others.

use super::*;
use ringscrape_config::Config;
use ringscrape_service::instance::{Instance, InstanceRules};

fn endpoint(settings: &str) -> Arc<Endpoint> {
    let text = "scraping_service: {enabled: true, kvstore: {store: local}}";
    let config = Config::parse(Path::new("/r.yml"), text, &|_| None).expect("a valid file");
    let service = config.scraping_service.as_ref().expect("it is enabled");
    let rules = InstanceRules::new(&config, service, BTreeMap::new());
    let text = format!("scrape_configs: [{{job_name: j}}]\nremote_write: [{{{settings}}}]");
    let instance = Instance::parse("c", &text, &rules).expect("a valid configuration");
    instance.endpoints[0].clone()
}

fn with_password(password: &str) -> Arc<Endpoint> {
    endpoint(&format!(
        "url: 'http://r/', basic_auth: {{username: u, password: {password}}}"
    ))
}

fn settle(passwords: &mut Passwords, all: &[(&str, &Arc<Endpoint>)]) -> Vec<Arc<Endpoint>> {
    let all = all
        .iter()
        .map(|(name, one)| (*name, std::slice::from_ref(*one)));
    passwords.settle(all, 0)
}

#[test]
fn only_new_tuning_or_a_new_password_of_the_same_user_keeps_the_backlog() {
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
        ("url: 'http://u:N@r/N'", false),
        ("url: 'http://u:N@r/?tenant=N'", false),
        ("url: 'http://u:N@r/', headers: {X-Scope-OrgID: N}", false),
        ("url: 'http://r/', authorization: {credentials: N}", true),
        ("url: 'http://r/', queue_config: {max_shards: N}", true),
        ("url: 'http://r/', downsampling_interval: Nm", false),
    ] {
        let [old, new] = ["1", "2"].map(|word| endpoint(&settings.replace('N', word)));
        let mut passwords = Passwords::default();
        settle(&mut passwords, &[("a", &old)]);
        assert_eq!(settle(&mut passwords, &[("a", &new)]), []);
        let former = Vec::from_iter(is_kept.then(|| old.identity.clone()));
        assert_eq!(
            passwords.resolve(&new).former_identities,
            former,
            "{settings}"
        );
    }
}

#[test]
fn no_configuration_takes_the_backlog_of_another() {
    let [old, new] = ["one", "two"].map(with_password);
    for writers in [&["b"][..], &["a", "b"]] {
        let mut passwords = Passwords::default();
        settle(&mut passwords, &[(writers[0], &old)]);
        for name in writers {
            assert!(!passwords.note(name, std::slice::from_ref(&old)));
        }
        assert_eq!(settle(&mut passwords, &[("a", &new)]), []);
        assert_eq!(passwords.resolve(&new), new);
    }
}

#[test]
fn a_shared_backlog_gets_the_new_password_once_all_have_changed() {
    let [old, new] = ["one", "two"].map(with_password);
    let mut passwords = Passwords::default();
    settle(&mut passwords, &[("a", &old), ("b", &old)]);
    assert_eq!(settle(&mut passwords, &[("a", &new), ("b", &old)]), []);
    assert!(passwords.note("b", std::slice::from_ref(&new)));
    let lent = settle(&mut passwords, &[("a", &new), ("b", &new)]);
    assert_eq!(lent, [renamed(&new, &old.identity, &[])]);
}

#[test]
fn a_retired_identity_returns_only_to_its_own_configuration() {
    let [old, new] = ["one", "two"].map(with_password);
    let mut passwords = Passwords::default();
    for endpoint in [&old, &new, &old] {
        settle(&mut passwords, &[("a", endpoint)]);
    }
    let former = std::slice::from_ref(&new.identity);
    assert_eq!(
        passwords.resolve(&old),
        renamed(&old, &old.identity, former)
    );
    settle(&mut passwords, &[("a", &old), ("b", &new)]);
    let other = passwords.resolve(&new);
    assert!(other.identity != new.identity && other.former_identities.is_empty());
}

#[tokio::test]
async fn a_password_may_change_while_the_node_is_down() {
    let dir = tempfile::tempdir().unwrap();
    let [old, new] = ["hush-one", "hush-two"].map(with_password);
    settle(&mut Passwords::open(dir.path()), &[("a", &old)]);
    let file = dir.path().join(FILE);
    while !file.exists() {
        tokio::task::yield_now().await;
    }
    assert!(!std::fs::read_to_string(&file).unwrap().contains("hush"));
    let mut next = Passwords::open(dir.path());
    settle(&mut next, &[("a", &new)]);
    assert_eq!(next.resolve(&new).former_identities, [&*old.identity]);
}

#[test]
fn endpoints_that_differ_only_in_password_neither_lend_nor_inherit() {
    let [one, two, three, four] = ["one", "two", "three", "four"].map(with_password);
    let cases: [[&[&Arc<Endpoint>]; 2]; 5] = [
        [&[&one, &two], &[&three, &four]],
        [&[&one, &two], &[&one, &three]],
        [&[&one, &two], &[&one]],
        [&[&one, &two], &[&three]],
        [&[&one], &[&three, &four]],
    ];
    for steps in cases {
        let mut passwords = Passwords::default();
        for step in steps {
            let all = Vec::from_iter(step.iter().map(|endpoint| ("a", *endpoint)));
            assert_eq!(settle(&mut passwords, &all), []);
            for endpoint in step {
                assert_eq!(passwords.resolve(endpoint), **endpoint);
            }
        }
    }
    let mut passwords = Passwords::default();
    settle(&mut passwords, &[("a", &one), ("b", &two)]);
    assert!(passwords.note("a", &[one, two]));
}

#[test]
fn former_identities_are_forgotten_after_a_week() {
    let all = ["one", "two", "three"].map(with_password);
    let mut passwords = Passwords::default();
    for (index, now_ms) in [(0, 0), (1, 0), (2, 1), (2, REMEMBERED_MS)] {
        passwords.settle([("a", &all[index..=index])].into_iter(), now_ms);
    }
    let former = &passwords.resolve(&all[2]).former_identities;
    assert_eq!(*former, [&*all[1].identity]);
    assert_eq!(passwords.resolve(&all[0]), all[0]);
}

#[test]
fn the_log_of_another_node_is_sent_only_with_equal_settings() {
    let [old, new] = ["one", "two"].map(with_password);
    let senders = |name: &str, own: &[Arc<Endpoint>]| {
        let log = BTreeMap::from([(name.to_owned(), endpoint_hash(&old))]);
        Vec::from_iter(senders_of(&log, own).into_values())
    };
    let heir = renamed(&new, &new.identity, std::slice::from_ref(&old.identity));
    let lent = renamed(&new, &old.identity, &[]);
    assert_eq!(senders(&old.identity, &[heir.clone(), lent]), []);
    let plus = renamed(&old, &format!("{}+", old.identity), &[]);
    let returned = renamed(&old, &old.identity, std::slice::from_ref(&new.identity));
    for (of_log, own) in [(&old, &plus), (&plus, &old), (&old, &returned)] {
        let own = [heir.clone(), own.clone()];
        assert_eq!(senders(&of_log.identity, &own), [Arc::clone(of_log)]);
    }
    let of_file = [renamed(&new, "now", &["before".to_owned()])];
    assert_eq!(senders("before", &of_file), of_file);
}
